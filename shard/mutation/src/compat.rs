//! The bugs of release 0.2.2. Their enum is exhaustive, so it never grows: new bugs are only in [`all`].

use crate::all;

/// Declares the released enum as a subset of the whole list.
macro_rules! released {
    ($($variant:ident)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $(#[doc = "Described by [`Mutation::name`]."] $variant,)*
        }

        impl Mutation {
            /// All variants, in order of declaration.
            pub const ALL: [Mutation; 121] = [$(Mutation::$variant),*];

            /// A short description of the bug, for tables of results.
            pub const fn name(self) -> &'static str {
                self.widen().name()
            }

            #[inline]
            const fn widen(self) -> all::Mutation {
                match self {
                    $(Mutation::$variant => all::Mutation::$variant,)*
                }
            }
        }
    };
}

released! {
    AnswerVoteBeforeDurable ResetVoteOnEqualTerm CountOldTermEntries SkipEmptyEntry TruncateWithoutConflict
    CompactedPrevIsConflict CountStalePersistence ReuseReadId LeaseWhileTransferring LeaseBeyondDrift
    KeepGenerationOnLeave SleepThroughSilence IgnoreLanePromise ReuseVersions TrustLongestLog
    SnapshotWithoutSessions SnapshotWithoutFormat RuleBeforeRaise RaiseBeforeMarks InstallInTwoHalves
    ForgetDirectorySync TornTailIsCorruption CorruptionIsTornTail AcknowledgeBeforeSync ApplyBeyondCommit
    CheckpointWithoutAppliedIndex MergeForgetsDeletions UpdateSharedRows TrimSharedRows AdoptWithoutGift
    JoinBeforeAdoption GiveNewerRows FreeLiveSegment ParseRecycledBytes CopySupersedesNewer ReleaseOnOlderTicket
    DropFrozenBeforePublish AdmitEvictedSession LostForwardIsRefused SuspectVotes LeaseBeforeCommit
    ForgetPromiseOnRestart AcknowledgeUnsynced InstallBeforeIntent CountStaleRound ExpireByClock TrustOldCopy
    StampByWallClock ForgetLateVotes TransferToSlowVoters LeadWithoutDelivery ReadBeforeApplied OneMajority
    CountLearners RetireBeforeCommit NoLastResort KeepTruncatedConfiguration ReviveReplica IgnoreRemoval
    BirthBeforeInventory BirthBeforeBurial WriteInCut ReadHalfRestored ForgetCallGuards ForgetLoggedMembers
    KeepPreparedAnswer ShareOrigin TrustAbsence AdmitRivals ElectOldCopies LockAfterEnd UnlockBeforeAnchor
    ForgetOwedRows ReadPastLock CallPastLock PinBesideLock IgnoreMarks GiveLockedKeys TakePieceAgain TakePagesLate
    StagePieceAgain TakeWithoutLastRound RenameWithoutLastRound TakeWithOldNumbers SweepInHandover
    ExpectAfterWithdrawal RenameWithoutOwner LitterWithoutOwner ForgetEarlierCuts TrustHolds KeepAbandonedHold
    ReleaseMovedRows DecideWithoutAnchor CommitWithoutAnchor LockAnchorAgain KeepLocksOutside EndReplicasAtOnce
    ForgetEndedCopies RefuseListsOnFullDisk TakeWithoutSessions TakeWithoutVersions ReadGivenKeys
    BearWithPresentRange KeepGrant TakeWithoutChanges TakeWithoutKeyChanges SumExpiredRows SumPagesOfExpiredHead
    ForgetCells AbandonCellMove IgnoreReadKeys IgnoreReadSpans TrustTornReads ConfirmWithoutLeading
    ConfirmLapsedMark KeepMarkForever IgnoreOwedRows JoinRunningAttempt RenamePassedCall TrustFailedCall
    ForgetFailedCall
}

/// True if this bug is planted: never, in this build.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub const fn planted(_: Mutation) -> bool {
    false
}

/// True if this bug is planted.
#[cfg(feature = "mutations")]
#[inline]
pub fn planted(mutation: Mutation) -> bool {
    all::planted(mutation.widen())
}

/// Plants a bug, or none. Only one guard exists at a time: waits until the previous one is dropped.
#[cfg(feature = "mutations")]
pub fn plant(mutation: Option<Mutation>) -> crate::Planted {
    all::plant(mutation.map(Mutation::widen))
}

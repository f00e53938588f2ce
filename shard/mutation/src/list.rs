//! The list of bugs that can be planted.

/// Declares the mutations with their names, so that lists are always complete.
macro_rules! mutations {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $($(#[$doc])* $variant,)*
        }

        impl Mutation {
            /// All of them, in the order of the list below.
            pub const ALL: [Mutation; [$($name),*].len()] = [$(Mutation::$variant),*];

            /// What it does, as tables show it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Mutation::$variant => $name,)*
                }
            }
        }
    };
}

mutations! {
    /// A granted vote leaves before the disk holds it.
    AnswerVoteBeforeDurable "answer a vote before it is durable",
    /// Becoming a follower in the same term clears the vote of this term.
    ResetVoteOnEqualTerm "reset the vote on an equal term",
    /// A leader commits entries of earlier terms by counting replicas.
    CountOldTermEntries "count old-term entries",
    /// A leader begins its term without an empty entry.
    SkipEmptyEntry "skip the empty entry of a new term",
    /// A follower truncates its log after the entries of an append, even without a conflict.
    TruncateWithoutConflict "truncate without conflict",
    /// A follower rejects an append from before its base.
    CompactedPrevIsConflict "treat prev in the compacted part as a conflict",
    /// A completed write counts for entries that were overwritten meanwhile.
    CountStalePersistence "count a stale persistence acknowledgement",
    /// All reads of a replica have the same id.
    ReuseReadId "reuse a read id",
    /// A leader continues to read by its lease during a leadership transfer.
    LeaseWhileTransferring "serve a lease read after a transfer began",
    /// A lease is as long as the promise, as if all clocks ran at the same speed.
    LeaseBeyondDrift "serve a lease read beyond clock drift",
    /// A lane keeps its generation although one of its followers follows another leader.
    KeepGenerationOnLeave "keep a lane generation when a follower leaves",
    /// A lane does not wake the groups that rely on another lane when that one is silent.
    SleepThroughSilence "a sleeping group that nobody wakes",
    /// A follower acts before it has processed the promise that its lane made for it.
    IgnoreLanePromise "act before applying the promise of the lane",
    /// A shard that goes on after the loss of most voters gives versions that these may have given.
    ReuseVersions "reuse the versions of lost voters",
    /// The longest log goes on after the loss of most voters, although another replica knows more to be committed.
    TrustLongestLog "take the longest log of those that are left",
    /// A snapshot leaves without the table of sessions.
    SnapshotWithoutSessions "drop the session table in a snapshot",
    /// A snapshot leaves without the shard's format.
    SnapshotWithoutFormat "forget the format in a snapshot",
    /// A release applies commands by the rules of its newest format, not by the shard's.
    RuleBeforeRaise "apply a new rule before the raise",
    /// Shards are raised before every member has marked its directory.
    RaiseBeforeMarks "raise before all have marked their directories",
    /// A snapshot is installed in two commits.
    InstallInTwoHalves "install a snapshot in two halves",
    /// The directory of a new file is not synced.
    ForgetDirectorySync "forget the directory sync",
    /// Damaged batches after the last proven one count as lost content.
    TornTailIsCorruption "take a torn tail for corruption",
    /// Damage to data that was proven to be synced counts as the end of the log.
    CorruptionIsTornTail "take corruption for a torn tail",
    /// The journal reports a batch as durable before it is synced.
    AcknowledgeBeforeSync "acknowledge before the sync",
    /// Entries are applied before they are committed.
    ApplyBeyondCommit "apply beyond commit",
    /// A checkpoint writes rows without their applied index.
    CheckpointWithoutAppliedIndex "checkpoint rows without the applied index",
    /// Joined levels lose their deletions although older rows lie below.
    MergeForgetsDeletions "drop the deletions of joined levels",
    /// The oldest segment is freed although it contains live records.
    FreeLiveSegment "garbage-collect a segment still needed",
    /// Batches from an earlier use of a recycled file count as part of the log.
    ParseRecycledBytes "parse old bytes of a recycled segment",
    /// A rewritten record counts as newer than its original.
    CopySupersedesNewer "rewrite a stale record forward over a newer one",
    /// A message that depends on the next write is sent after the previous one.
    ReleaseOnOlderTicket "release a message on an older persistence ticket",
    /// A frozen memtable is dropped before readers can see its rows in the file.
    DropFrozenBeforePublish "drop a frozen memtable before the new read transaction is published",
    /// A command of an evicted session creates the session again.
    AdmitEvictedSession "admit an evicted session",
    /// A forwarded write whose response was lost counts as refused.
    LostForwardIsRefused "report a lost forward as refused",
    /// A replica that may have lost its log takes part normally.
    SuspectVotes "let a suspect replica vote",
    /// A leader reads by its lease before it has committed anything in its term.
    LeaseBeforeCommit "serve a lease read before an entry of the term is committed",
    /// A restarted voter does not renew its promise to the leader.
    ForgetPromiseOnRestart "forget the promise to a leader on a restart",
    /// A follower acknowledges entries before they are durable.
    AcknowledgeUnsynced "acknowledge an append before it is durable",
    /// A snapshot is installed before its intent is durable.
    InstallBeforeIntent "install a snapshot before its intent is durable",
    /// A response to an earlier round confirms a later read.
    CountStaleRound "count the answer to an earlier round",
    /// Reads treat keys as expired by the clock, before the log says so.
    ExpireByClock "let a read expire a key by the clock alone",
    /// A replica continues although its log ends below the index that it has acknowledged.
    TrustOldCopy "trust an old copy of a disk",
    /// Commands carry timestamps of the leader's wall clock.
    StampByWallClock "stamp commands by a wall clock",
    /// A candidate that times out drops votes that arrive late.
    ForgetLateVotes "forget votes that arrive late",
    /// A leader hands over voluntarily although slow disks would have to write the votes.
    TransferToSlowVoters "hand over when most disks are slow",
    /// A leader whose entries do not arrive continues to lead as long as heartbeats are answered.
    LeadWithoutDelivery "lead while no entry arrives",
    /// A read is served once it is confirmed, before its index is applied.
    ReadBeforeApplied "serve a read before its index is applied",
    /// While two sets of voters must agree, the new one decides alone.
    OneMajority "ask one majority where two must agree",
    /// Learners count towards a quorum.
    CountLearners "count learners as voters",
    /// A removed voter never campaigns, although the change may not be committed.
    RetireBeforeCommit "retire a voter before the change is committed",
    /// A replica that should not lead never campaigns, even if no other one can win.
    NoLastResort "never let a replica lead as a last resort",
    /// A replica keeps using a configuration whose entry was truncated.
    KeepTruncatedConfiguration "keep the members of a truncated entry",
    /// A node lets a replica begin anew under the id of one that has ended there.
    ReviveReplica "let an ended replica begin again",
    /// A replica that was removed from its group does not end.
    IgnoreRemoval "let a removed replica go on voting",
    /// A replica begins before its disk lists it.
    BirthBeforeInventory "start a replica before the inventory is saved",
    /// A replica begins while data of its predecessor are being deleted.
    BirthBeforeBurial "start a replica before its predecessor has ended",
    /// A leader proposes writes between the two steps of a backup's moment.
    WriteInCut "write while a backup holds writes back",
    /// Reads see the part of a backup that is restored already.
    ReadHalfRestored "read while a backup is being restored",
    /// What a program has read may have changed when its writes take effect.
    ForgetCallGuards "let a program write over changes that it has not seen",
    /// After a restart a replica goes by the members of its checkpoint.
    ForgetLoggedMembers "restart with the members of the checkpoint",
    /// A prepared acknowledgement is sent although the replica has done something else since.
    KeepPreparedAnswer "send a prepared acknowledgement that may be outdated",
    /// The writes of a log entry have the name of the first: the others look like repetitions.
    ShareOrigin "take all writes of an entry for one",
    /// A watched key that is absent counts as unchanged, even if it was written meanwhile.
    TrustAbsence "take an absent key for one that was never written",
    /// A peer in another start is admitted although the known one is alive.
    AdmitRivals "admit another start of a living node",
    /// A replica that was started from an old copy needs no more votes than others.
    ElectOldCopies "let a majority of old copies elect a leader",
    /// A lock that arrives again after its transaction has ended locks again.
    LockAfterEnd "lock keys for a transaction that has ended",
    /// A router that does not know whether it has committed unlocks the other shards.
    UnlockBeforeAnchor "unlock without the answer of the anchor",
    /// The anchor does not keep the rows of the other shards.
    ForgetOwedRows "let the anchor forget what it owes",
    /// Reads and scans return the rows below a lock.
    ReadPastLock "read a key that a transaction has locked",
    /// Programs read the rows below a lock.
    CallPastLock "let a program read a key that a transaction has locked",
    /// A backup keeps the rows of a shard that has locks.
    PinBesideLock "back up a shard with locks",
    /// A read of several shards counts although a transaction has written its keys meanwhile.
    IgnoreMarks "read several shards without a second look",
    /// A shard gives keys that a transaction has locked.
    GiveLockedKeys "hand locked keys over",
    /// A piece that arrives again overwrites what was written since.
    TakePieceAgain "take a piece a second time",
    /// A taker stores pages of a collection that it serves already.
    TakePagesLate "take pages behind their head",
    /// Collections keep their numbers when they move, also back into a shard that sweeps their old pages.
    TakeWithOldNumbers "take collections with their old numbers",
    /// A taker sweeps pages whose heads are still on their way.
    SweepInHandover "sweep pages during a handover",
    /// A taker that has withdrawn from a merge begins it again, although the giver has its keys back.
    ExpectAfterWithdrawal "expect keys again after a withdrawal",
    /// Renaming a collection leaves its old key in the page that the sweep goes by.
    RenameWithoutOwner "rename a collection but not its pages' owner",
    /// A repeated release also stores rows that were released elsewhere, and have moved here since.
    ReleaseMovedRows "release rows that have moved here",
    /// A shard aborts a transaction whose anchor it has given away.
    DecideWithoutAnchor "resolve a transaction without its anchor",
    /// Any lock in the anchor's shard is taken for that of the anchor key.
    CommitWithoutAnchor "commit without the lock of the anchor",
    /// An aborted transaction locks its anchor key in the shard to which that has moved.
    LockAnchorAgain "lock an anchor again after it has moved",
    /// A shard keeps the locks of keys that a recovery takes from it.
    KeepLocksOutside "keep locks outside of a mended range",
    /// The replica of an ended group is deleted although no other shard serves its keys.
    EndReplicasAtOnce "end a replica whose keys no shard serves",
    /// A recovery does not look at the copies of groups that have ended.
    ForgetEndedCopies "recover without the copies of ended groups",
    /// A full disk refuses the changes of the lists of nodes and groups, which a recovery needs.
    RefuseListsOnFullDisk "refuse the cluster's lists on a full disk",
    /// The taker does not learn of the writes that the giver has answered.
    TakeWithoutSessions "hand keys over without their sessions",
    /// The taker's versions continue above the rows that it gets, not above those that were deleted.
    TakeWithoutVersions "hand keys over without their counter of versions",
    /// A read is served after its keys have left the shard.
    ReadGivenKeys "read keys that were handed over",
    /// A new replica applies the whole log to today's range.
    BearWithPresentRange "begin a replica with today's range",
    /// Other threads go on reading a leader's rows after it has locked keys, given them away, or transferred the leadership.
    KeepGrant "never revoke a grant to read",
    /// The taker learns that its new keys are watched, but not what has happened to them.
    TakeWithoutChanges "hand keys over without their changes",
}

impl Mutation {
    /// Its number, from 1.
    #[cfg(feature = "mutations")]
    pub(crate) fn number(self) -> u32 {
        self as u32 + 1
    }
}

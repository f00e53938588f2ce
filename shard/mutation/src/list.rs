//! The list of bugs that can be planted. Import it from `flotilla_mutation::all`.

/// Declares the mutations with their names, so that lists are always complete.
macro_rules! mutations {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutation {
            $($(#[$doc])* $variant,)*
        }

        impl Mutation {
            /// All mutations, in order of declaration.
            pub const ALL: [Mutation; [$($name),*].len()] = [$(Mutation::$variant),*];

            /// A short description of the bug, for tables of results.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Mutation::$variant => $name,)*
                }
            }
        }
    };
}

mutations! {
    /// A granted vote is sent before it is durable.
    AnswerVoteBeforeDurable "answer a vote before it is durable",
    /// Becoming a follower in the same term clears the vote of this term.
    ResetVoteOnEqualTerm "reset the vote on an equal term",
    /// A leader commits entries of earlier terms by counting replicas.
    CountOldTermEntries "count old-term entries",
    /// A leader begins its term without an empty entry.
    SkipEmptyEntry "skip the empty entry of a new term",
    /// A follower truncates its log after the entries of an append, even without a conflict.
    TruncateWithoutConflict "truncate without conflict",
    /// A follower rejects an append whose `prev` lies in the compacted part of its log.
    CompactedPrevIsConflict "treat prev in the compacted part as a conflict",
    /// A completed write counts for entries that were overwritten meanwhile.
    CountStalePersistence "count a stale persistence acknowledgement",
    /// All reads of a replica have the same id.
    ReuseReadId "reuse a read id",
    /// A leader continues to read by its lease during a leadership transfer.
    LeaseWhileTransferring "serve a lease read after a transfer began",
    /// A lease is as long as the promise, as if all clocks ran at the same speed.
    LeaseBeyondDrift "serve a lease read beyond clock drift",
    /// A voter states its whole promise to a leader of a release that allows for too little drift.
    TrustEarlierLeases "state the whole promise to an earlier release",
    /// A leader sends entries again because they have not arrived yet.
    ResendWhenSlow "take slow appends for lost",
    /// A sender repeats snapshot chunks that left after the offer which the receiver answers.
    RepeatChunksInFlight "take slow snapshot chunks for lost",
    /// Repeated offers overtake a snapshot's last message while that is checked against the findings.
    OvertakeCheckedEnd "let offers overtake the end of a snapshot",
    /// A leader compacts the log that was written during a snapshot as soon as that is installed.
    CompactAfterSnapshot "drop the log behind an installed snapshot",
    /// A follower whose files were deleted takes entries from a leader that counts on them.
    AcknowledgeWithoutFiles "acknowledge entries into deleted files",
    /// A leader proposes writes although the voters with files are no quorum.
    ProposeWithoutFiles "propose writes for a quorum with deleted files",
    /// A lane keeps its generation although one of its followers follows another leader.
    KeepGenerationOnLeave "keep a lane generation when a follower leaves",
    /// When another lane falls silent, a lane does not wake the groups that rely on its heartbeats.
    SleepThroughSilence "a sleeping group that nobody wakes",
    /// A follower ignores the lease promise that its lane made on its behalf.
    IgnoreLanePromise "act before applying the promise of the lane",
    /// After a forced recovery, a shard reuses row versions that the lost voters may have assigned.
    ReuseVersions "reuse the versions of lost voters",
    /// A forced recovery picks the longest log, even if it lacks an entry that another replica
    /// knows to be committed.
    TrustLongestLog "take the longest log of those that are left",
    /// A snapshot is sent without the session table.
    SnapshotWithoutSessions "drop the session table in a snapshot",
    /// A snapshot is sent without the shard's format.
    SnapshotWithoutFormat "forget the format in a snapshot",
    /// A release applies commands by the rules of its newest format, not by the shard's.
    RuleBeforeRaise "apply a new rule before the raise",
    /// Shards are upgraded to a new format before every node has marked its data directory with
    /// that format.
    RaiseBeforeMarks "raise before all have marked their directories",
    /// A snapshot is installed in two commits.
    InstallInTwoHalves "install a snapshot in two halves",
    /// The directory of a new file is not synced.
    ForgetDirectorySync "forget the directory sync",
    /// Damaged journal batches after the last batch that is proven durable count as lost content.
    TornTailIsCorruption "take a torn tail for corruption",
    /// Damage to data that was proven to be synced counts as the end of the log.
    CorruptionIsTornTail "take corruption for a torn tail",
    /// The journal reports a batch as durable before it is synced.
    AcknowledgeBeforeSync "acknowledge before the sync",
    /// Entries are applied before they are committed.
    ApplyBeyondCommit "apply beyond commit",
    /// A checkpoint writes rows without their applied index.
    CheckpointWithoutAppliedIndex "checkpoint rows without the applied index",
    /// Merging LSM levels drops their tombstones although older rows lie below.
    MergeForgetsDeletions "drop the deletions of joined levels",
    /// A checkpoint updates rows in place although another record shares them.
    UpdateSharedRows "update shared rows in place",
    /// Merging LSM levels removes the merged rows from a table although another record shares them.
    TrimSharedRows "trim rows that another shard shares",
    /// A record refers to a table file whose content was not synced.
    CommitUnsyncedTableFile "commit an unsynced table file",
    /// A record refers to a table file whose folder was not synced.
    CommitUnsyncedTableName "commit a table file with an unsynced name",
    /// Table files are removed while the outcome of a commit is unknown.
    RemoveFilesInDoubt "remove table files while a commit is in doubt",
    /// Table files are removed although a damaged record may refer to them.
    RemoveFilesOfDamagedRecord "remove the table files of a damaged record",
    /// A shard that has shrunk to one table file is recorded as one without levels.
    LoneFileLosesLevels "record a lone table file without levels",
    /// A read point or an export keeps the table files of all shards.
    ReaderHoldsAllFiles "hold the table files of all shards",
    /// A lookup goes on to older levels after a block that cannot be read.
    ReadBelowBadBlock "read below a bad block",
    /// A block stays bad although it can be read again.
    KeepBadBlocks "keep a block bad after its errors have ended",
    /// The part of an extent that ends in a bad block is taken to be empty.
    EstimateNoRows "estimate no rows beside a bad block",
    /// A bad block is given up without deleting the older rows that it had hidden.
    DiscardRevivesOlderRows "revive the rows below a bad block",
    /// A sole voter applies an entry without its unreadable row, although no operator has allowed that.
    GuessUnasked "guess unasked over a bad block",
    /// A key is known again right after its row was guessed.
    ForgetGuessedKeys "forget the keys of a bad block during a replay",
    /// A replica waits for a snapshot although its bad block can be read again.
    KeepRowsLost "give rows up for good at a bad block",
    /// No replica serves while all have a bad block.
    NoReadsOfLastResort "serve nothing while all have a bad block",
    /// A table file stays although few of its rows are in use.
    KeepSparseFiles "keep sparse table files",
    /// A store switches to table files while the previous release may still open it.
    TableFilesBeforeUpgrade "write table files before the upgrade",
    /// A replica passes an adoption with its own, empty rows.
    AdoptWithoutGift "pass an adoption without the gift",
    /// A member that is added after an adoption accepts entries and snapshots from before it.
    JoinBeforeAdoption "feed a later member from before an adoption",
    /// A gift includes memtables that were frozen after the marked one.
    GiveNewerRows "make a gift with newer rows",
    /// The oldest segment is freed although it contains live records.
    FreeLiveSegment "garbage-collect a segment still needed",
    /// Batches from an earlier use of a recycled file count as part of the log.
    ParseRecycledBytes "parse old bytes of a recycled segment",
    /// A rewritten record counts as newer than its original.
    CopySupersedesNewer "rewrite a stale record forward over a newer one",
    /// A message that depends on the next write is sent as soon as the previous write is durable.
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
    /// A restarted voter does not renew its lease promise to the leader.
    ForgetPromiseOnRestart "forget the promise to a leader on a restart",
    /// A follower acknowledges entries before they are durable.
    AcknowledgeUnsynced "acknowledge an append before it is durable",
    /// A snapshot is installed before its intent is durable.
    InstallBeforeIntent "install a snapshot before its intent is durable",
    /// A response to an earlier round confirms a later read.
    CountStaleRound "count the answer to an earlier round",
    /// Reads treat keys as expired by the clock, before the log says so.
    ExpireByClock "let a read expire a key by the clock alone",
    /// A pass over expired rows forgets the expiry times that were written behind it.
    ForgetExpiryBehindPass "forget an expiry behind a running pass",
    /// A replica continues although its log ends below the index that it has acknowledged.
    TrustOldCopy "trust an old copy of a disk",
    /// Commands carry timestamps of the leader's wall clock.
    StampByWallClock "stamp commands by a wall clock",
    /// A candidate that times out drops votes that arrive late.
    ForgetLateVotes "forget votes that arrive late",
    /// A leader transfers leadership voluntarily although the election would need votes from slow
    /// disks.
    TransferToSlowVoters "hand over when most disks are slow",
    /// A leader whose entries do not arrive continues to lead as long as heartbeats are answered.
    LeadWithoutDelivery "lead while no entry arrives",
    /// A read is served once it is confirmed, before its index is applied.
    ReadBeforeApplied "serve a read before its index is applied",
    /// During joint consensus, a majority of the new voters decides alone.
    OneMajority "ask one majority where two must agree",
    /// Learners count towards a quorum.
    CountLearners "count learners as voters",
    /// A removed voter never campaigns, although the change may not be committed.
    RetireBeforeCommit "retire a voter before the change is committed",
    /// A replica that should not lead never campaigns as a last resort, even if no other replica
    /// can win.
    NoLastResort "never let a replica lead as a last resort",
    /// A replica keeps using a configuration whose entry was truncated.
    KeepTruncatedConfiguration "keep the members of a truncated entry",
    /// A node creates a replica again under the id of one that it has removed.
    ReviveReplica "let an ended replica begin again",
    /// A replica that was removed from its group keeps running.
    IgnoreRemoval "let a removed replica go on voting",
    /// A new replica starts before the node's inventory on disk lists it.
    BirthBeforeInventory "start a replica before the inventory is saved",
    /// A new replica starts while the data of its predecessor is still being deleted.
    BirthBeforeBurial "start a replica before its predecessor has ended",
    /// A leader proposes writes between the two steps that establish a backup point.
    WriteInCut "write while a backup holds writes back",
    /// Reads see a partly restored backup.
    ReadHalfRestored "read while a backup is being restored",
    /// A call's writes take effect although the rows that it read have changed since.
    ForgetCallGuards "let a program write over changes that it has not seen",
    /// After a restart a replica uses the members of its checkpoint, ignoring later changes in its
    /// log.
    ForgetLoggedMembers "restart with the members of the checkpoint",
    /// A prepared acknowledgement is sent although the replica has done something else since.
    KeepPreparedAnswer "send a prepared acknowledgement that may be outdated",
    /// All writes of a log entry get the first write's request id, so the later writes are dropped
    /// as duplicates.
    ShareOrigin "take all writes of an entry for one",
    /// A watched key that is absent counts as unchanged, even if it was written meanwhile.
    TrustAbsence "take an absent key for one that was never written",
    /// A second process with a peer's node id is admitted although the known process is alive.
    AdmitRivals "admit another start of a living node",
    /// A replica that was started from an old copy needs no more votes than others.
    ElectOldCopies "let a majority of old copies elect a leader",
    /// A duplicate lock request locks the keys again after its transaction has ended.
    LockAfterEnd "lock keys for a transaction that has ended",
    /// A coordinator that does not know whether the anchor has committed unlocks the other shards.
    UnlockBeforeAnchor "unlock without the answer of the anchor",
    /// At commit, the anchor does not store the rows that the other participants must still
    /// receive.
    ForgetOwedRows "let the anchor forget what it owes",
    /// Reads and scans ignore transaction locks.
    ReadPastLock "read a key that a transaction has locked",
    /// Calls ignore transaction locks when they read.
    CallPastLock "let a program read a key that a transaction has locked",
    /// A backup pins the rows of a shard that still has transaction locks.
    PinBesideLock "back up a shard with locks",
    /// An optimistic multi-shard read succeeds although a transaction has written its keys
    /// meanwhile.
    IgnoreMarks "read several shards without a second look",
    /// A shard hands over keys that a transaction has locked.
    GiveLockedKeys "hand locked keys over",
    /// A duplicate piece of a handover overwrites what was written since.
    TakePieceAgain "take a piece a second time",
    /// The destination of a handover stores pages of a collection that it already serves.
    TakePagesLate "take pages behind their head",
    /// A late piece of a reservation overwrites the pages of a later round.
    StagePieceAgain "stage pages a second time",
    /// A handover ignores what was written to a collection between its copy and `Give`.
    TakeWithoutLastRound "take a collection without its last changes",
    /// A transaction ignores what was written to a collection between its copy and the lock.
    RenameWithoutLastRound "rename a collection without its last changes",
    /// A handover does not renumber collections, even if they move back into a shard that is
    /// sweeping their old pages.
    TakeWithOldNumbers "take collections with their old numbers",
    /// The destination of a handover sweeps collection pages whose head rows have not arrived yet.
    SweepInHandover "sweep pages during a handover",
    /// A destination shard that has withdrawn from a merge begins the merge again, although the
    /// source shard has its keys back.
    ExpectAfterWithdrawal "expect keys again after a withdrawal",
    /// Renaming a collection leaves the old key in its owner page, which the sweep of orphaned
    /// pages relies on.
    RenameWithoutOwner "rename a collection but not its pages' owner",
    /// A collection that loses its last item deletes its owner page although it has litter.
    LitterWithoutOwner "leave litter without an owner page",
    /// A large removal replaces the bounds of stale items instead of widening them.
    ForgetEarlierCuts "forget earlier cuts of a sorted set",
    /// The entry of a long call has no guards, as if it always held all keys that it has read.
    TrustHolds "let a long call write without guards",
    /// A long call that no request joins any more ends without releasing its keys.
    KeepAbandonedHold "keep the hold of an abandoned long call",
    /// A repeated release of a transaction also stores rows that were released in another shard and
    /// handed over since.
    ReleaseMovedRows "release rows that have moved here",
    /// A shard aborts a transaction whose anchor key it has handed over.
    DecideWithoutAnchor "resolve a transaction without its anchor",
    /// Any lock of a transaction in the anchor's shard counts as the lock of the anchor key.
    CommitWithoutAnchor "commit without the lock of the anchor",
    /// An aborted transaction locks its anchor key again in the shard to which the key has moved.
    LockAnchorAgain "lock an anchor again after it has moved",
    /// A shard keeps the locks of keys that a forced recovery removes from its range.
    KeepLocksOutside "keep locks outside of a mended range",
    /// The replica of a removed group is deleted although no other shard serves its keys.
    EndReplicasAtOnce "end a replica whose keys no shard serves",
    /// A forced recovery ignores the remaining replicas of removed groups.
    ForgetEndedCopies "recover without the copies of ended groups",
    /// Changes to the lists of nodes and groups are refused on a full disk, although a forced
    /// recovery needs them.
    RefuseListsOnFullDisk "refuse the cluster's lists on a full disk",
    /// A handover omits the sessions, so the destination cannot deduplicate writes that the source
    /// has answered.
    TakeWithoutSessions "hand keys over without their sessions",
    /// After a handover, the destination's versions continue above those of the received rows, but
    /// not above those of deleted rows.
    TakeWithoutVersions "hand keys over without their counter of versions",
    /// A read is served after its keys have left the shard.
    ReadGivenKeys "read keys that were handed over",
    /// A new replica replays the whole log against the shard's current range instead of its initial
    /// one.
    BearWithPresentRange "begin a replica with today's range",
    /// Direct reads from other threads continue after the leader has locked keys, handed them over,
    /// or transferred leadership.
    KeepGrant "never revoke a grant to read",
    /// A handover tells the destination that its new keys are watched, but omits their history of
    /// changes.
    TakeWithoutChanges "hand keys over without their changes",
    /// As `TakeWithoutChanges`, but only for watches without values.
    TakeWithoutKeyChanges "hand over only the changes with values",
    /// A comparison of replicas ignores the timestamp of its entry, so it sums expired rows that only some stores
    /// still have.
    SumExpiredRows "compare rows that have expired",
    /// A comparison that continues inside a collection sums its pages although its head has expired.
    SumPagesOfExpiredHead "compare the pages of an expired collection",
    /// A split or merge copies the leader's rows although the shard has an open finding.
    HandOverDisputedRows "hand over disputed rows",
    /// A snapshot replaces one of the copies between which a finding has not decided.
    OverwriteDisputedCopy "overwrite a disputed copy",
    /// A replica counts towards the majority that decides a finding, although it has taken a snapshot since.
    CountCopiedReplica "let a copy of disputed rows decide",
    /// A replica is rebuilt from an old snapshot, and applies the entry again that made it differ.
    ReplayAfterRebuild "replay the log of a disputed replica",
    /// Cells are formed anew whenever the nodes change, so the loss of one node moves most shards.
    ForgetCells "form all cells anew",
    /// The planner does not recognize a move to a cell that needs several learners, and removes them.
    AbandonCellMove "abandon a move to another cell",
    /// An optimistic commit does not validate the keys that were only read, which permits write skew.
    IgnoreReadKeys "commit without validating keys that were only read",
    /// An optimistic commit does not validate the spans that were scanned, which permits phantoms.
    IgnoreReadSpans "commit without validating scanned spans",
    /// A write or an exclusive lock is not stopped by the shared locks on its keys.
    WritePastSharedLock "write a key that has a shared lock",
    /// The requests of a parcel are sent alone, under new request ids, although it may have taken effect.
    DissolveParcelInDoubt "dissolve a parcel that is in doubt",
    /// A parcel waits for the lock on one of its keys, like any other request.
    QueueParcelAtLock "let a parcel wait for a lock",
    /// An optimistic transaction that writes nothing is not validated.
    TrustTornReads "commit a read-only transaction without validation",
    /// A transaction takes each row as its shard shows it at the time of that read.
    JudgeExpiryPerRead "judge expiry anew at each read of a transaction",
    /// A transaction commits while a row that it has counted as expired still lives.
    CommitBeforeExpiry "commit before hidden rows have expired",
    /// A replica confirms the mark of a read point without proof that it still leads.
    ConfirmWithoutLeading "confirm a read point without proof of leadership",
    /// A leader confirms the mark of a read point although it has applied entries since.
    ConfirmLapsedMark "confirm a mark that has lapsed",
    /// The mark of a read point never lapses, so a dead router stops the shard.
    KeepMarkForever "never let a mark lapse",
    /// A read point lacks the rows that committed transactions still owe to its shards.
    IgnoreOwedRows "take a read point without the rows that anchors owe",
    /// A caller shares an attempt at a read point that began before its call.
    JoinRunningAttempt "share a read point that was begun earlier",
    /// A router runs a call that was passed back under a new request id.
    RenamePassedCall "run a passed-back call under another request id",
    /// A call that ends in its own error is answered at once, without validating what it has read.
    TrustFailedCall "answer a call's error without validating its reads",
    /// A call that ends in its own error leaves no record in the log, so a duplicate runs again.
    ForgetFailedCall "keep no record of a call that has failed",
    /// The expiry times in a backup are taken for times of the wall clocks.
    RestoreShardTimes "restore expiry times unconverted",
    /// A backup is converted to wall clocks that were hours behind when it was made.
    TrustBackupWallClocks "restore by wall clocks that were wrong",
    /// A transaction compares times that two leaders have converted by different offsets.
    ExtendInheritedLocks "grant further locks to a transaction of an earlier leader",
    /// A call that has read several shards without locks is answered without reading their versions again.
    SkipCallValidation "answer a reading call without validation",
    /// The members of a group commit run again although their commit may have taken effect.
    DissolveGroupInDoubt "dissolve a group commit that is in doubt",
    /// All members of a group commit write with the same version.
    ShareGroupVersion "give the members of a group commit one version",
    /// A guard holds although an earlier member of the same group commit has written its key.
    IgnoreEarlierMember "check a guard without the writes of earlier members",
    /// A search for expired rows does not report when the rows expire that it has skipped.
    ForgetSkippedSections "forget the expiries of skipped sections",
    /// A section is not searched again although the removal of its expired rows has failed.
    TrustRemovalOfExpired "take expired rows that were found for removed",
    /// A checkpoint leaves out the changes of watched keys, but claims to have them.
    OmitChangesSilently "record watches without raising their floors",
    /// The sweep rests although many collections beyond its index may have died.
    TrustFullHeadIndex "take a full index of heads for a complete one",
    /// At the node's limit, every log gives up a follower.
    GiveUpAllLogs "give up more logs than the limit needs",
    /// A log that must shrink also gives up the followers that are only a little behind.
    GiveUpAllFollowers "give up a slow follower with a dead one",
    /// The log stays from the moment at which a snapshot is queued.
    PinLogOfQueuedSnapshot "keep all log while a snapshot is queued",
    /// One checkpoint between an export and its pin compacts the log behind the snapshot.
    PinLastCheckpoint "keep no log for a snapshot that is being pinned",
}

impl Mutation {
    /// The number of this mutation, from 1.
    #[cfg(feature = "mutations")]
    pub(crate) fn number(self) -> u32 {
        self as u32 + 1
    }
}

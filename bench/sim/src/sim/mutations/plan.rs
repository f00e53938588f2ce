//! For each mutation, the kind of simulated run that is likely to reach it, and the scripted scene
//! to try otherwise.
//!
//! A shape of a run changes how often events happen, never which: everything that it makes frequent
//! also happens in other runs, only later.

use std::time::Duration;

use flotilla_mutation::all::Mutation;
use flotilla_shard::FORMAT_NEWEST;

use super::scenes::{
    absent_keys, after_handover, cells, comparison, damage, duplicate_node, ended_groups,
    expiry_pass, failed_checkpoint, gifts, group_commits, late_birth, late_lock, later_member,
    leadership, levels, lost_files, members, old_copy, optimistic,
    overwritten_entries::while_being_written, parcels, procedures, quiescence, quorum_loss,
    read_points, reads, sessions, snapshot_install, timing, upgrade, votes, watches,
};
use crate::sim::disputes;
use crate::sim::judges::Violation;
use crate::sim::options::combined::{Ballast, CombinedOptions};
use crate::sim::options::{Changes, FaultRates, Options};
use crate::sim::{restored_backups, slow_snapshots};

/// Adjusts the options of a simulated run to make certain events frequent.
pub type Shape = fn(&mut Options);

/// A scripted test that drives parts of the product to a state in which a bug shows.
pub type Scene = fn() -> Result<(), Violation>;

/// How to find a mutation.
#[derive(Clone, Copy)]
pub struct Plan {
    /// The shape of simulated runs that are likely to reach the mutation.
    pub life: Option<Shape>,
    /// The scene to try if no simulated run catches the mutation.
    pub scene: Option<Scene>,
}

fn lives(shape: Shape) -> Plan {
    Plan { life: Some(shape), scene: None }
}

fn scene(scene: Scene) -> Plan {
    Plan { life: None, scene: Some(scene) }
}

fn lives_or(shape: Shape, scene: Scene) -> Plan {
    Plan { life: Some(shape), scene: Some(scene) }
}

/// The plan for `mutation`. In simulated runs, pre-vote and check-quorum hide the two mutations
/// about generations.
pub fn of(mutation: Mutation) -> Plan {
    match mutation {
        Mutation::AnswerVoteBeforeDurable
        | Mutation::ReleaseOnOlderTicket
        | Mutation::AcknowledgeUnsynced
        | Mutation::ApplyBeyondCommit => lives(slow_disks),
        Mutation::ResetVoteOnEqualTerm => lives_or(contests, votes::a_candidate_follows_its_rival),
        Mutation::CountOldTermEntries | Mutation::KeepPreparedAnswer => lives(elections),
        Mutation::SkipEmptyEntry => lives_or(read_by_rounds, reads::before_the_first_entry),
        Mutation::TruncateWithoutConflict | Mutation::ShareOrigin => lives(disorder),
        Mutation::CompactedPrevIsConflict => lives(short_logs),
        Mutation::CountStalePersistence => lives_or(overwritten_tails, while_being_written),
        Mutation::ReuseReadId => lives_or(read_by_rounds, reads::after_an_earlier_round),
        Mutation::CountStaleRound => lives_or(read_by_rounds, reads::after_an_earlier_round),
        Mutation::LeaseWhileTransferring => lives_or(transfers, reads::while_handing_over),
        Mutation::LeaseBeyondDrift => lives_or(wild_clocks, reads::with_a_slow_clock),
        Mutation::TrustEarlierLeases => lives(slews_before_the_upgrade),
        Mutation::ResendWhenSlow
        | Mutation::RepeatChunksInFlight
        | Mutation::CompactAfterSnapshot => lives(narrow_links),
        Mutation::OvertakeCheckedEnd => scene(slow_snapshots::the_findings_are_being_read),
        Mutation::LeaseBeforeCommit => lives_or(read_by_lease, reads::before_the_first_entry),
        Mutation::ForgetPromiseOnRestart => lives_or(long_promises, reads::after_a_restart),
        Mutation::KeepGenerationOnLeave => scene(quiescence::who_has_left_is_not_answered_for),
        Mutation::SleepThroughSilence => scene(quiescence::who_has_no_timer_is_woken),
        Mutation::IgnoreLanePromise => scene(quiescence::who_was_answered_for_is_bound),
        Mutation::OneMajority => scene(members::the_old_voters_must_agree),
        Mutation::CountLearners => scene(members::a_learner_does_not_count),
        Mutation::KeepTruncatedConfiguration => scene(members::a_truncated_change_is_gone),
        Mutation::RetireBeforeCommit => scene(members::a_leaving_replica_may_be_needed),
        Mutation::NoLastResort => scene(leadership::one_log_can_win),
        Mutation::ReviveReplica => lives_or(late_messages, late_birth::finds_its_replica_ended),
        Mutation::IgnoreRemoval
        | Mutation::BirthBeforeInventory
        | Mutation::BirthBeforeBurial
        | Mutation::ForgetLoggedMembers => lives(moves),
        Mutation::AdmitRivals => scene(duplicate_node::a_copy_calls_beside_its_original),
        Mutation::TrustOldCopy => scene(old_copy::helps_a_leader_that_lacks_what_it_acknowledged),
        Mutation::ElectOldCopies => scene(old_copy::elect_each_other_before_they_reach_the_newest),
        Mutation::ForgetLateVotes => scene(leadership::votes_arrive_late),
        Mutation::TransferToSlowVoters => scene(leadership::most_disks_are_slow),
        Mutation::LeadWithoutDelivery => scene(leadership::no_entry_arrives),
        Mutation::ReadBeforeApplied => lives(cold_rows),
        Mutation::SnapshotWithoutSessions | Mutation::SnapshotWithoutFormat => lives(short_logs),
        Mutation::RuleBeforeRaise => lives(elections),
        Mutation::RaiseBeforeMarks => lives_or(elections, upgrade::a_member_has_no_mark_yet),
        Mutation::InstallInTwoHalves => lives(torn_installs),
        Mutation::InstallBeforeIntent => {
            lives_or(torn_installs, snapshot_install::power_loss_after_swap)
        }
        Mutation::ForgetDirectorySync | Mutation::AcknowledgeBeforeSync => lives(power_losses),
        Mutation::TornTailIsCorruption => lives(power_losses),
        Mutation::CorruptionIsTornTail => lives_or(rot, damage::in_the_middle),
        Mutation::CheckpointWithoutAppliedIndex => lives(short_logs),
        Mutation::MergeForgetsDeletions => scene(levels::a_deleted_key_stays_deleted),
        Mutation::UpdateSharedRows => scene(gifts::a_gift_keeps_updated_rows),
        Mutation::TrimSharedRows => scene(gifts::a_gift_keeps_merged_rows),
        Mutation::GiveNewerRows => scene(gifts::a_gift_has_no_newer_rows),
        Mutation::AdoptWithoutGift => lives(adoptions),
        Mutation::JoinBeforeAdoption => scene(later_member::gets_the_log_before_an_adoption),
        Mutation::FreeLiveSegment
        | Mutation::ParseRecycledBytes
        | Mutation::CopySupersedesNewer => lives(small_segments),
        Mutation::DropFrozenBeforePublish => {
            lives_or(failing_syncs, failed_checkpoint::a_failed_commit)
        }
        Mutation::AdmitEvictedSession => scene(sessions::come_back),
        Mutation::TrustAbsence => scene(absent_keys::written_and_deleted),
        Mutation::LostForwardIsRefused | Mutation::ForgetCallGuards => lives(elections),
        Mutation::ForgetExpiryBehindPass => scene(expiry_pass::an_expiry_is_written_behind_it),
        Mutation::ExpireByClock => lives_or(renewals, timing::a_renewal_commits_late),
        Mutation::StampByWallClock => lives(wrong_clocks),
        Mutation::SuspectVotes => lives(rot),
        other => of_table_files(other),
    }
}

/// The plans for mutations of table files.
fn of_table_files(mutation: Mutation) -> Plan {
    use super::scenes::table_files::{damage, faults, interleaving, space, switch};
    match mutation {
        Mutation::CommitUnsyncedTableFile => scene(faults::the_machine_stops_at_each_operation),
        Mutation::CommitUnsyncedTableName => {
            scene(interleaving::a_record_changes_between_merge_steps)
        }
        Mutation::RemoveFilesInDoubt => scene(faults::the_disk_fails_at_each_operation),
        Mutation::RemoveFilesOfDamagedRecord => scene(damage::a_damaged_record_keeps_its_files),
        Mutation::LoneFileLosesLevels => scene(space::a_taker_shrinks_to_one_file),
        Mutation::ReaderHoldsAllFiles => scene(interleaving::readers_keep_their_own_files),
        Mutation::ReadBelowBadBlock => scene(damage::a_bad_block_hides_older_rows),
        Mutation::KeepBadBlocks
        | Mutation::EstimateNoRows
        | Mutation::DiscardRevivesOlderRows
        | Mutation::GuessUnasked
        | Mutation::KeepRowsLost => scene(|| crate::sim::damage::lives(1..25).map(drop)),
        // Few lives reach these rules.
        Mutation::ForgetGuessedKeys | Mutation::NoReadsOfLastResort => {
            scene(|| crate::sim::damage::lives([32, 75]).map(drop))
        }
        Mutation::KeepSparseFiles => scene(space::deleted_rows_free_the_disk),
        Mutation::TableFilesBeforeUpgrade => scene(switch::files_wait_for_the_upgrade),
        other => of_costs(other),
    }
}

/// The plans for mutations of the rules that keep logs, records and searches small.
fn of_costs(mutation: Mutation) -> Plan {
    use super::scenes::{retained_logs, watches};
    match mutation {
        Mutation::ForgetSkippedSections | Mutation::TrustRemovalOfExpired => {
            scene(expiry_pass::expiries_lie_in_table_files)
        }
        Mutation::TrustFullHeadIndex => scene(expiry_pass::collections_die_beyond_the_index),
        Mutation::OmitChangesSilently => scene(watches::watchers_lag_behind_a_restart),
        Mutation::GiveUpAllLogs => scene(retained_logs::a_node_misses_more_than_fits),
        Mutation::GiveUpAllFollowers => scene(retained_logs::two_followers_are_behind),
        Mutation::PinLogOfQueuedSnapshot | Mutation::PinLastCheckpoint => {
            scene(retained_logs::a_snapshot_is_queued)
        }
        other => of_requests(other),
    }
}

/// The plans for mutations of transactions, backups, and forced recovery after quorum loss.
fn of_requests(mutation: Mutation) -> Plan {
    match mutation {
        Mutation::AcknowledgeWithoutFiles => scene(lost_files::before_the_leader_knows),
        Mutation::ProposeWithoutFiles => scene(lost_files::when_the_leader_knows),
        Mutation::ForgetCells => scene(cells::a_node_is_replaced),
        Mutation::AbandonCellMove => scene(cells::scattered_shards_gather),
        Mutation::SumExpiredRows | Mutation::SumPagesOfExpiredHead => {
            scene(comparison::one_replica_has_dropped_expired_rows)
        }
        Mutation::HandOverDisputedRows => scene(disputes::a_merge_is_under_way),
        Mutation::OverwriteDisputedCopy => scene(disputes::the_other_copy_needs_a_snapshot),
        Mutation::CountCopiedReplica => scene(disputes::the_absent_voter_needs_a_snapshot),
        Mutation::ReplayAfterRebuild => scene(disputes::the_log_has_the_wrong_entry),
        Mutation::LockAfterEnd => scene(late_lock::a_lock_comes_after_the_abort),
        Mutation::UnlockBeforeAnchor => lives_or(lost_routers, optimistic::a_commit_is_dropped),
        Mutation::ForgetOwedRows => {
            lives_or(lost_routers, optimistic::the_reply_to_a_commit_is_lost)
        }
        Mutation::ReadPastLock | Mutation::CallPastLock | Mutation::IgnoreMarks => {
            lives(transactions)
        }
        Mutation::WriteInCut => lives_or(backups, timing::writes_fall_between_two_pins),
        Mutation::ReadHalfRestored | Mutation::PinBesideLock => lives(backups),
        Mutation::RestoreShardTimes => scene(restored_backups::after_a_correction),
        Mutation::TrustBackupWallClocks => scene(restored_backups::under_wrong_wall_clocks),
        Mutation::TrustLongestLog => scene(quorum_loss::the_newest_log_lacks_what_is_committed),
        Mutation::ReuseVersions => lives(quorum_losses),
        Mutation::TakeWithoutVersions => scene(after_handover::versions_go_on_above_a_deleted_row),
        Mutation::ReleaseMovedRows => {
            scene(after_handover::a_release_comes_again_after_its_key_has_moved)
        }
        Mutation::DecideWithoutAnchor => {
            scene(after_handover::a_former_owner_is_asked_about_a_transaction)
        }
        Mutation::CommitWithoutAnchor => lives_or(
            slow_programs,
            after_handover::an_aborted_transaction_commits_beside_its_anchor,
        ),
        Mutation::LockAnchorAgain => {
            scene(after_handover::an_aborted_transaction_locks_its_anchor_again)
        }
        Mutation::KeepLocksOutside => {
            lives_or(losses_during_faults, after_handover::a_recovery_takes_a_locked_key)
        }
        Mutation::EndReplicasAtOnce | Mutation::ForgetEndedCopies => {
            lives_or(losses_during_faults, ended_groups::the_survivor_has_missed_a_merge)
        }
        Mutation::RefuseListsOnFullDisk => {
            lives_or(losses_on_full_disks, ended_groups::a_merge_ends_on_a_full_disk)
        }
        Mutation::ReadGivenKeys => lives_or(handovers, timing::reads_arrive_after_a_split),
        Mutation::ExpectAfterWithdrawal => {
            scene(after_handover::a_merge_comes_again_after_it_has_stopped)
        }
        Mutation::TakePagesLate => scene(after_handover::pages_come_again_behind_their_head),
        Mutation::StagePieceAgain => {
            scene(after_handover::a_staged_piece_comes_again_after_the_next)
        }
        Mutation::TakeWithOldNumbers => {
            scene(after_handover::a_sweep_ends_after_its_collection_has_returned)
        }
        Mutation::TakePieceAgain => scene(after_handover::a_piece_comes_again_after_a_deletion),
        Mutation::LitterWithoutOwner | Mutation::ForgetEarlierCuts => lives(sorted_sets),
        Mutation::TrustHolds | Mutation::KeepAbandonedHold => lives(long_calls),
        Mutation::GiveLockedKeys
        | Mutation::SweepInHandover
        | Mutation::RenameWithoutLastRound
        | Mutation::TakeWithoutLastRound
        | Mutation::RenameWithoutOwner
        | Mutation::TakeWithoutSessions
        | Mutation::KeepGrant
        | Mutation::BearWithPresentRange => lives(handovers),
        other => of_embedding(other),
    }
}

/// The plans for mutations of optimistic transactions, read points and procedures.
fn of_embedding(mutation: Mutation) -> Plan {
    match mutation {
        Mutation::IgnoreReadKeys => lives_or(programs, optimistic::a_key_that_was_read_changes),
        Mutation::IgnoreReadSpans => lives_or(programs, optimistic::two_insert_into_an_empty_span),
        Mutation::DissolveGroupInDoubt => scene(group_commits::the_reply_to_a_group_is_lost),
        Mutation::ShareGroupVersion => scene(group_commits::a_group_is_watched_and_read),
        Mutation::IgnoreEarlierMember => scene(group_commits::the_guards_of_a_group_differ),
        Mutation::SkipCallValidation => {
            scene(group_commits::a_write_falls_between_the_reads_of_a_call)
        }
        Mutation::DissolveParcelInDoubt => scene(parcels::a_shard_splits_under_a_parcel),
        Mutation::QueueParcelAtLock => scene(parcels::a_parcel_meets_a_lock),
        Mutation::WritePastSharedLock => {
            lives_or(programs, optimistic::a_writer_meets_a_shared_lock)
        }
        Mutation::TrustTornReads => scene(optimistic::reads_are_torn),
        Mutation::JudgeExpiryPerRead | Mutation::CommitBeforeExpiry => lives(programs),
        Mutation::ExtendInheritedLocks => {
            scene(timing::a_transaction_outlasts_a_leader_and_its_wall_clock)
        }
        Mutation::ConfirmLapsedMark => scene(read_points::writes_fall_between_two_marks),
        Mutation::ConfirmWithoutLeading => scene(read_points::a_leader_is_deposed),
        Mutation::KeepMarkForever => scene(read_points::two_routers_mark_in_opposite_orders),
        Mutation::IgnoreOwedRows => lives_or(programs, read_points::a_commit_is_not_released_yet),
        Mutation::JoinRunningAttempt => scene(read_points::a_caller_comes_during_an_attempt),
        Mutation::RenamePassedCall => scene(procedures::a_call_is_repeated_at_another_leader),
        Mutation::TrustFailedCall => scene(procedures::an_error_rests_on_a_lost_batch),
        Mutation::ForgetFailedCall => scene(procedures::a_failed_call_comes_again),
        Mutation::TakeWithoutChanges => {
            lives_or(handovers, watches::keys_move_before_they_are_reported)
        }
        Mutation::TakeWithoutKeyChanges => scene(watches::keys_move_before_they_are_reported),
        other => unreachable!("{other:?} has no plan"),
    }
}

/// Few nodes with much load, and faults in quick succession.
fn busy(options: &mut Options) {
    let ms = Duration::from_millis;
    options.nodes = 3;
    options.replicas = 3;
    options.groups = options.groups.min(2);
    options.clients = 8;
    (options.keys, options.transactions) = (6, 0);
    options.think_max = ms(20);
    options.patience = ms(1000);
    options.fault_interval_max = ms(300);
    options.faults = FaultRates::default();
    options.changes = Changes::default();
    options.handover_interval_max = Duration::ZERO;
}

/// As `handovers`, but splits adopt tables.
fn adoptions(options: &mut Options) {
    handovers(options);
    options.adopt_bytes_min = 0;
}

/// Shards split and merge all the time, while leaders change and replicas move.
fn handovers(options: &mut Options) {
    elections(options);
    (options.keys, options.transactions) = (12, 400);
    (options.handover_interval_max, options.piece_bytes) = (Duration::from_millis(200), 1);
    options.adopt_bytes_min = u64::MAX;
    options.changes = Changes {
        interval_max: Duration::from_secs(5),
        joins_max: 2,
        losses_max: 0,
        starts_newest: true,
    };
}

/// Clients cut sorted sets in a short run without faults.
fn sorted_sets(options: &mut Options) {
    busy(options);
    options.changes = Changes { starts_newest: true, ..Changes::default() };
    (options.has_sorted_sets, options.has_worst_day) = (true, false);
    options.life = Duration::from_secs(5);
}

/// Many calls are long, and some outlast their clients' patience.
fn long_calls(options: &mut Options) {
    sorted_sets(options);
    (options.has_sorted_sets, options.long_calls) = (false, 500);
}

/// Most nodes are lost after a short run.
fn quorum_losses(options: &mut Options) {
    busy(options);
    options.changes.starts_newest = true;
    options.life = Duration::from_secs(5);
    options.has_worst_day = true;
}

/// A run that combines all features, at the newest format and without other faults.
fn combined(options: &mut Options) -> &mut CombinedOptions {
    *options = options.clone().combine(Some(options.life));
    (options.faults, options.changes) = (FaultRates::default(), Changes::default());
    (options.lost, options.has_worst_day) = (0, false);
    options.latency.1 = Duration::from_millis(2);
    options.sync_max = Duration::from_millis(5);
    let combined = options.combined.as_mut().expect("it was just combined");
    (combined.first_format, combined.ballast) = (FORMAT_NEWEST, None);
    (combined.has_harsh_day, combined.saves_merges) = (false, false);
    combined
}

/// Calls run longer than their locks last, while their anchor shards are merged into their other
/// shards.
fn slow_programs(options: &mut Options) {
    combined(options);
    options.save_merges();
}

/// Shards split and merge while a node is down, and then other nodes are lost.
fn losses_during_faults(options: &mut Options) {
    options.life = Duration::from_secs(10);
    let combined = combined(options);
    (combined.has_harsh_day, combined.slow_programs) = (true, 100);
    (options.nodes, options.clients) = (5, 4);
    options.handover_interval_max = Duration::from_millis(100);
    options.think_max = Duration::from_millis(100);
    options.checkpoint_age = Duration::from_secs(1);
}

fn losses_on_full_disks(options: &mut Options) {
    losses_during_faults(options);
    let ballast = Some(Ballast { disk_bytes: 1500 << 10, is_list: true });
    options.combined = options.combined.map(|combined| CombinedOptions { ballast, ..combined });
}

/// Leaders change often, but groups have a leader most of the time.
fn elections(options: &mut Options) {
    busy(options);
    let faults = &mut options.faults;
    (faults.kill, faults.isolation, faults.one_way, faults.transfer) = (15, 20, 20, 60);
    (options.lost, options.doubled) = (20, 20);
}

/// Transactions over three shards that conflict all the time.
fn transactions(options: &mut Options) {
    busy(options);
    (options.groups, options.transactions) = (4, 900);
    options.think_max = Duration::from_millis(10);
    options.changes.starts_newest = true;
}

/// Embedding programs all the time, beside a few transfers.
fn programs(options: &mut Options) {
    transactions(options);
    (options.clients, options.think_max) = (1, Duration::from_millis(100));
    options.embedding.interval_max = Duration::from_millis(100);
    (options.latency.1, options.sync_max) = (Duration::from_millis(2), Duration::from_millis(2));
    options.embedding.without_procedure = 0b011;
}

/// Conflicting transactions, while routers and leaders crash or pause, and messages are late.
fn lost_routers(options: &mut Options) {
    elections(options);
    (options.groups, options.transactions) = (4, 900);
    options.faults.pause = 20;
    options.changes.starts_newest = true;
}

/// Backups all the time, over many shards.
fn backups(options: &mut Options) {
    busy(options);
    options.groups = 4;
    (options.keys, options.transactions) = (8, 300);
    options.think_max = Duration::from_millis(1);
    options.backup_interval_max = Duration::from_millis(100);
}

/// Keys are renewed just before they expire, on slow disks.
fn renewals(options: &mut Options) {
    busy(options);
    options.ttl_max = Some(Duration::from_millis(100));
    options.sync_max = Duration::from_millis(50);
    options.think_max = Duration::from_millis(10);
    options.keys = 2;
}

/// Wall clocks are changed, and leaderships transferred.
fn wrong_clocks(options: &mut Options) {
    elections(options);
    options.ttl_max = Some(Duration::from_secs(10));
    options.drift_max_ppm = 500;
    options.faults.jump = 100;
}

/// Replicas move from node to node all the time, and processes die meanwhile.
fn moves(options: &mut Options) {
    busy(options);
    let interval_max = Duration::from_secs(1);
    options.changes = Changes { interval_max, joins_max: 2, losses_max: 0, starts_newest: true };
    (options.faults.kill, options.faults.kill_in_effects) = (30, 60);
}

/// Messages to replicas that have moved away arrive long after their removal.
fn late_messages(options: &mut Options) {
    moves(options);
    (options.doubled, options.reordered) = (200, 200);
    options.latency.1 = Duration::from_millis(40);
}

fn slow_disks(options: &mut Options) {
    elections(options);
    options.sync_max = Duration::from_millis(50);
    options.disk_stall_max = Duration::from_secs(1);
    options.faults.stall = 20;
}

/// Several candidates at a time.
fn contests(options: &mut Options) {
    elections(options);
    options.election_timeout = options.heartbeat_interval * 4;
    options.latency.1 = Duration::from_millis(40);
    options.lost = 100;
    (options.faults.kill, options.faults.isolation) = (40, 40);
}

/// Leaders are cut off, and when they return, entries that are being written are overwritten.
fn overwritten_tails(options: &mut Options) {
    slow_disks(options);
    let faults = &mut options.faults;
    (faults.kill, faults.isolation, faults.one_way, faults.transfer) = (40, 60, 60, 60);
    options.lost = 50;
}

fn disorder(options: &mut Options) {
    busy(options);
    options.groups = 1;
    options.clients = 12;
    options.think_max = Duration::from_millis(2);
    (options.lost, options.doubled, options.reordered) = (20, 200, 200);
    options.latency.1 = Duration::from_millis(10);
}

/// All clients read and write one key.
fn one_key(options: &mut Options) {
    busy(options);
    options.groups = 1;
    options.keys = 1;
    options.clients = 12;
    options.think_max = Duration::from_millis(40);
    options.sync_max = Duration::from_millis(1);
    options.latency.1 = Duration::from_millis(1);
    options.lane_delay_max = Duration::from_micros(100);
    (options.lost, options.doubled, options.reordered) = (0, 0, 0);
}

fn read_by_rounds(options: &mut Options) {
    one_key(options);
    options.lease_reads = false;
    let faults = &mut options.faults;
    (faults.kill, faults.one_way, faults.slow_link, faults.transfer) = (10, 20, 150, 60);
}

fn read_by_lease(options: &mut Options) {
    read_by_rounds(options);
    options.lease_reads = true;
    options.log_cache_bytes = 0;
    options.sync_max = Duration::from_millis(20);
}

/// Leaderships are transferred, and the old leader does not learn the result.
fn transfers(options: &mut Options) {
    one_key(options);
    options.lease_reads = true;
    (options.faults.transfer, options.faults.slow_link) = (150, 150);
}

/// Leaderships are transferred to replicas that still wait for their disks to apply committed
/// entries.
fn cold_rows(options: &mut Options) {
    one_key(options);
    options.lease_reads = true;
    options.keys = 4;
    options.think_max = Duration::from_millis(10);
    options.memtable_bytes = 4 << 10;
    options.checkpoint_age = Duration::from_millis(200);
    options.merged_bytes = 0;
    options.read_max = Duration::from_millis(200);
    options.faults.transfer = 150;
}

/// Leaders are cut off, and clock speeds vary within a wide bound.
fn wild_clocks(options: &mut Options) {
    one_key(options);
    options.lease_reads = true;
    options.drift_max_ppm = 500_000;
    (options.faults.drift, options.faults.isolation) = (100, 25);
}

/// Leaders of several releases are cut off while NTP slews the clocks.
fn slews_before_the_upgrade(options: &mut Options) {
    wild_clocks(options);
    options.slew_clocks();
    (options.groups, options.clients, options.election_timeout) = (8, 2, Duration::from_secs(1));
}

/// The run goes straight to the check of progress.
fn narrow_links(options: &mut Options) {
    busy(options);
    (options.life, options.embedding.surroundings.checks_catch_up) = (Duration::from_secs(1), true);
}

/// Leaders are cut off while voters restart, and promises last long.
fn long_promises(options: &mut Options) {
    one_key(options);
    options.lease_reads = true;
    options.heartbeat_interval = Duration::from_millis(300);
    options.election_timeout = Duration::from_secs(3);
    (options.faults.kill, options.faults.isolation) = (25, 25);
}

/// Frequent checkpoints and early compaction: a node that was down needs a snapshot.
fn short_logs(options: &mut Options) {
    elections(options);
    options.memtable_bytes = 4 << 10;
    options.checkpoint_age = Duration::from_secs(1);
    options.log_share_bytes = 0;
    options.compact_entries_min = 1;
    options.chunk_bytes = 200;
    (options.lost, options.doubled, options.reordered) = (50, 50, 100);
}

fn torn_installs(options: &mut Options) {
    short_logs(options);
    options.lost = 20;
    (options.faults.power_loss_in_io, options.faults.kill_in_effects) = (60, 40);
}

fn small_segments(options: &mut Options) {
    short_logs(options);
    options.lost = 0;
    options.segment_bytes = 64 << 10;
    options.value_bytes_max = 4000;
    options.faults = FaultRates { kill: 40, power_loss: 40, ..FaultRates::default() };
}

fn power_losses(options: &mut Options) {
    busy(options);
    options.segment_bytes = 64 << 10;
    options.value_bytes_max = 4000;
    options.sync_max = Duration::from_millis(20);
    options.faults.power_loss = 40;
    options.faults.power_loss_in_io = 40;
}

fn failing_syncs(options: &mut Options) {
    short_logs(options);
    options.lost = 0;
    options.merged_bytes = 0;
    options.faults = FaultRates { failed_sync: 100, kill: 20, ..FaultRates::default() };
}

fn rot(options: &mut Options) {
    busy(options);
    options.segment_bytes = 64 << 10;
    options.value_bytes_max = 4000;
    options.faults.bit_rot = 300;
    (options.faults.kill, options.faults.power_loss) = (60, 30);
}

//! One replica of one group: Raft, state machine and descriptor as one IO-free value.
//!
//! Events go in through [`Replica::handle`]; once per turn [`Replica::turn`] returns the resulting
//! [`Effects`] for a lane to perform. The value owns everything of its group: consensus, rows in
//! memory, and requests that wait for a reply.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `effects`, `jobs` | the interface: events in, effects out; the effects that run on other threads |
//! | `start` | options, and the state on disk from which a replica starts |
//! | `consensus` | driving Raft: messages, `Ready`, role changes, applying committed entries |
//! | `dispatch`, `queues` | the arrival of a request; all places where it may wait |
//! | `writes`, `reads`, `calls` | the three kinds of requests, from arrival to reply |
//! | `row_checks` | the rows that a sole voter reads before it proposes writes |
//! | `damage`, `giving_up` | rows that cannot be read; accepting their loss |
//! | `upgrade` | the upgrade of the shard's format |
//! | `locks` | waiting for the locks of transactions over several shards |
//! | `watchers`, `waiters` | long polls for changes; clients blocked on a key |
//! | `history_usage` | the node's memory for the changes that watchers may ask for |
//! | `backup` | consistent backup points over all shards |
//! | `read_points` | rows that are pinned for snapshots and read-only transactions |
//! | `orphan_pins` | the pinned rows of replicas that were removed |
//! | `comparison` | sums of rows, by which replicas are compared |
//! | `handovers` | keys that move to or from a neighbour in a split or merge |
//! | `adoption`, `preflush` | a split that passes tables instead of rows; the checkpoints before it |
//! | `expiry`, `sweep`, `chores` | the shard's clock and expired rows; garbage collection of pages, and within collections |
//! | `compaction`, `retention`, `catch_up`, `log_size`, `log_budget` | checkpoints, log compaction, snapshots |
//! | `membership` | membership changes, including forced recovery |
//! | `read_clock` | the times by which a read judges expiry |
//! | `quiescence` | idle groups that leave their heartbeats to the lane |
//! | `events`, `lag` | what operators see: events, and replicas that lag behind |
//!
//! Each subject keeps its state in one struct, a field of [`Replica`] that is defined in the subject's file.
//!
//! Invariants:
//!
//! * A write is acknowledged only after its entry was committed and applied here.
//! * A read is served only after Raft has confirmed the leadership since the read arrived, by a
//!   round or by a lease, and everything committed by then is applied.
//! * Every request gets exactly one reply. A refusal without `maybe_committed` guarantees that
//!   nothing happened.
//! * A frozen memtable goes to the checkpoint only when the journal holds everything applied to it:
//!   the store is never ahead of the journal.
//! * Back-pressure acts before a proposal, not after. A proposed write is refused only if another
//!   entry has taken its place, or as `maybe_committed`.
//! * A replica whose rows are damaged, or are being replaced, neither applies, nor freezes, nor
//!   serves anything from them.
//!
//! What is absent: threads, clocks, disks, sockets. `now` is an argument of each call.

mod adoption;
mod backup;
mod calls;
mod catch_up;
mod chores;
mod compaction;
mod comparison;
mod consensus;
mod damage;
mod dispatch;
pub mod effects;
mod events;
mod expiry;
mod giving_up;
mod handovers;
mod history_usage;
mod jobs;
mod lag;
mod locks;
mod log_budget;
mod log_size;
mod lost_files;
mod membership;
mod orphan_pins;
mod preflush;
mod queues;
mod quiescence;
mod read_clock;
mod read_points;
pub mod reads;
mod retention;
mod row_checks;
mod start;
mod sweep;
mod upgrade;
mod waiters;
mod watchers;
pub mod writes;

#[doc(hidden)]
pub use crate::compat::in_replica::*;

use crate::descriptor::Descriptor;
use crate::file_losses::FileLosses;
use crate::machine::apply_queue::ApplyQueue;
use crate::machine::{Fetched, Machine};
use crate::replica::effects::{Effects, Event, Now, RowsUnread, answer, refuse};
use crate::replica::reads::Reads;
use crate::replica::writes::absent_keys::AbsentKeys;
use crate::replica::writes::proposals::Proposals;
use crate::request::{Refusal, Request};
use crate::status::PublishedStatus;
use crate::throttle::{WriteAccount, WriteShare};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{self as raft, Index, Position, Raft, ReplicaId, Time};
use flotilla_storage::GroupId;
use flotilla_storage::journal::{Change, Write};
use flotilla_storage::store::{Frozen, View};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use consensus::Inspector;
pub(crate) use history_usage::HistoryUsage;
pub use locks::OverdueTransaction;
#[doc(hidden)]
pub use log_budget::LogBudget;
#[doc(hidden)]
pub use orphan_pins::OrphanPins;
pub use read_clock::shift_ms;
pub use start::{ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES, ReplicaOptions, ReplicaStart};

use adoption::Gifts;
use backup::BackupPoints;
use calls::Calls;
use compaction::SnapshotTransfers;
use comparison::Comparisons;
use events::ReportedEvents;
use expiry::ExpiryState;
use handovers::HandoverProgress;
use lag::Lag;
use locks::LeaderLocks;
use log_size::LogSize;
use membership::Membership;
use quiescence::Quiescence;
use read_points::ReadPoints;
use reads::{Freshness, UnconfirmedRead};
use row_checks::RowChecks;
use sweep::PageSweep;
use upgrade::FormatProposal;
use waiters::Waiters;
use watchers::Watchers;

/// The reason to replace rows whose damage the store has reported.
const DAMAGE_FOUND: &str = "the store found damaged rows";

/// One replica of a Raft group, with its state machine and its waiting requests. It does no IO.
pub struct Replica {
    group: GroupId,
    id: ReplicaId,
    raft: Raft,
    machine: Machine,
    options: ReplicaOptions,
    apply_queue: ApplyQueue,
    proposals: Proposals,
    reads: Reads,
    /// Reads that need no confirmation from other replicas; served in this turn.
    unconfirmed: Vec<UnconfirmedRead>,
    freshness: Freshness,
    /// Writes that wait to be proposed: until the end of the turn, until there is memory for rows,
    /// until a new leader has applied all earlier entries, or while a backup or calls hold them
    /// back.
    queued_writes: VecDeque<Request>,
    row_checks: RowChecks,
    /// The shard's write allowance while memtables are above their limit.
    share: WriteShare,
    preflush: Option<preflush::Preflush>,
    /// Applying is paused until there is memory. Only on a follower, or a leader that has not
    /// caught up yet.
    holds_apply: bool,
    /// The frozen memtable that waits for the journal, and the index up to which it is applied.
    frozen: Option<(Index, Frozen)>,
    /// The last checkpoint contains everything through this index.
    checkpointed: Index,
    /// The highest index that was frozen for a checkpoint.
    frozen_through: Index,
    log: LogSize,
    log_budget: Arc<LogBudget>,
    /// The limit on the log in memory that was last passed to Raft.
    log_cache_bytes_max: u64,
    /// A leader proposes nothing for clients before it has applied this position: the end of its
    /// log at the election, and the term that it won.
    settled_at: Option<Position>,
    events: ReportedEvents,
    expiry: ExpiryState,
    page_sweep: PageSweep,
    chores: chores::Chores,
    absent_keys: AbsentKeys,
    /// The last format that this replica has proposed.
    proposed_format: Option<FormatProposal>,
    snapshots: SnapshotTransfers,
    quiescence: Quiescence,
    lag: Lag,
    membership: Membership,
    backup_points: BackupPoints,
    read_points: ReadPoints,
    /// `None` if the host keeps no pins of removed replicas.
    orphan_pins: Option<OrphanPins>,
    comparisons: Comparisons,
    calls: Calls,
    locks: LeaderLocks,
    handover: HandoverProgress,
    gifts: Gifts,
    watchers: Watchers,
    waiters: Waiters,
    inspector: Option<Box<dyn Inspector>>,
    file_losses: Option<Arc<FileLosses>>,
    /// A snapshot of the file system holds blocks of the store.
    is_disk_shared: Option<Arc<AtomicBool>>,
    /// Other threads may read the rows directly until this time.
    granted_until: Option<Time>,
    /// The node may lead, as last reported: a sole voter leads in any case.
    may_lead: bool,
    suspect: bool,
    /// The rows are damaged or lost.
    rows_lost: bool,
    damage: damage::Damage,
    giving_up: Option<Box<giving_up::GivingUp>>,
    /// An event needs a turn.
    needs_turn: bool,
    /// The rows in memory have changed since their size was last published.
    recount: bool,
    status: Arc<PublishedStatus>,
}

impl Replica {
    /// A replica that starts from the data on disk.
    pub fn new(start: ReplicaStart, now: Now) -> Replica {
        let ReplicaStart { mut meta, shard, applied, raft, restored, .. } = start;
        let ReplicaStart { later_members, log_bytes, options, .. } = start;
        let gifts = Gifts::new(meta.take_adoption_mark());
        let membership = Membership::new(raft.id, &meta, &later_members);
        let (group, id) = (meta.descriptor.group, raft.id);
        let suspect = raft.suspect && !planted(Mutation::SuspectVotes);
        let (rows_lost, is_level) = (restored.needs_snapshot, restored.applied == applied.index);
        assert!(rows_lost || is_level, "Raft applies from the index at which the rows end");
        let log = LogSize::new(restored.base.index, restored.last_index, log_bytes);
        let comparisons = Comparisons::new(&restored);
        let mut replica = Replica {
            group,
            id,
            raft: Raft::new(raft, restored, now.time),
            machine: Machine::new(meta, shard).of_release(options.format_newest),
            options,
            apply_queue: ApplyQueue::new(applied),
            proposals: Proposals::default(),
            reads: Reads::default(),
            unconfirmed: Vec::new(),
            freshness: Freshness::default(),
            queued_writes: VecDeque::new(),
            row_checks: RowChecks::default(),
            share: WriteShare::default(),
            preflush: None,
            holds_apply: false,
            frozen: None,
            checkpointed: applied.index,
            frozen_through: applied.index,
            log,
            log_budget: Arc::default(),
            log_cache_bytes_max: u64::MAX,
            settled_at: None,
            events: ReportedEvents::new(group, id),
            expiry: ExpiryState::default(),
            page_sweep: PageSweep::default(),
            chores: chores::Chores::default(),
            absent_keys: AbsentKeys::default(),
            proposed_format: None,
            snapshots: SnapshotTransfers::default(),
            quiescence: Quiescence::default(),
            lag: Lag::default(),
            membership,
            backup_points: BackupPoints::default(),
            read_points: ReadPoints::default(),
            orphan_pins: None,
            comparisons,
            calls: Calls::default(),
            locks: LeaderLocks::default(),
            handover: HandoverProgress::default(),
            gifts,
            watchers: Watchers::default(),
            waiters: Waiters::default(),
            inspector: None,
            file_losses: None,
            is_disk_shared: None,
            granted_until: None,
            may_lead: true,
            suspect,
            rows_lost,
            damage: damage::Damage::default(),
            giving_up: None,
            needs_turn: true,
            recount: true,
            status: Arc::new(PublishedStatus::of(id)),
        };
        replica.resume_gifts();
        replica.publish(now.time);
        if suspect {
            replica.status.suspect();
        }
        replica
    }

    /// The group's id.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The replica's id.
    pub(crate) fn id(&self) -> ReplicaId {
        self.id
    }

    /// The status that other threads can read without a request.
    pub fn status(&self) -> Arc<PublishedStatus> {
        self.status.clone()
    }

    /// The shard's current descriptor.
    pub fn descriptor(&self) -> &Descriptor {
        self.machine.descriptor()
    }

    /// When [`Event::Tick`] is needed next. Waiting requests have deadlines of their own: see
    /// [`Replica::waiting_until`].
    pub fn next_tick(&self) -> Time {
        let membership = if self.suspect { Time::NEVER } else { self.membership.next_tick() };
        let own = self.raft_tick().min(self.clock_tick()).min(membership).min(self.locks_tick());
        let own = if self.suspect {
            Time::NEVER
        } else {
            own.min(self.lag.next_tick()).min(self.damage.next_tick())
        };
        let own = own
            .min(self.handover_tick())
            .min(self.watchers.next_tick())
            .min(self.read_points.next_tick())
            .min(self.waiters.next_tick());
        self.backup_points.next_tick().map_or(own, |backup| own.min(backup))
    }

    /// The current rows, to compare replicas.
    pub fn view(&self) -> View {
        self.machine.shard().view().at(self.machine.stamp_ms())
    }

    /// The version of the last write that was applied.
    pub fn version(&self) -> u64 {
        self.machine.shard().version()
    }

    /// True if this is the group's preferred leader: see [`Descriptor::preferred`].
    pub fn is_preferred(&self) -> bool {
        self.machine.descriptor().preferred().replica == self.id
    }

    /// Bytes of log that the replica keeps in its journal.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// About how many records the replica keeps in its journal.
    pub(crate) fn log_records(&self) -> u64 {
        self.log.records()
    }

    /// The end of this leader's lease, if it may use one.
    #[doc(hidden)]
    pub fn lease(&self) -> Option<Time> {
        self.raft.lease()
    }

    /// Frees the entries that a follower has applied. Each is a slice of a connection's read buffer, so the cached log of
    /// a quiet shard would keep the traffic of all other shards in memory.
    #[doc(hidden)]
    pub fn release_received_entries(&mut self) {
        if self.raft.role() == flotilla_raft::Role::Follower {
            self.raft.evict_applied();
        }
    }

    /// Bytes of log that the replica keeps in memory.
    pub fn log_cache_bytes(&self) -> u64 {
        self.raft.cached_bytes() as u64
    }

    /// Number of committed writes that are not applied yet, and of those that wait for rows before they are
    /// proposed.
    pub fn queued_to_apply(&self) -> usize {
        self.apply_queue.queued() + self.row_checks.waiting()
    }

    /// The need for a checkpoint, in bytes of memtable: the rows that are not frozen yet, or a
    /// fraction ([`ReplicaOptions::replay_weight`]) of the commands that a restart would apply again,
    /// whichever is more. Rows that are overwritten again and again take no additional memory, but
    /// they take time at a restart.
    pub fn checkpoint_pressure_bytes(&self) -> u64 {
        self.machine
            .shard()
            .active_bytes()
            .max((self.apply_queue.replay_bytes() as f64 * self.options.replay_weight) as u64)
    }

    /// Attaches the node's write allowance. Without one the replica's writes are not throttled.
    pub fn attach_account(&mut self, account: Arc<WriteAccount>) {
        self.share = WriteShare::of(account);
    }

    /// Shares with this replica the states of the disks in which it refuses even deletes.
    #[doc(hidden)]
    pub fn attach_disk(&mut self, losses: Arc<FileLosses>, is_shared: Arc<AtomicBool>) {
        (self.file_losses, self.is_disk_shared) = (Some(losses), Some(is_shared));
    }

    /// True if events since the last turn require another turn. Reads that were served at once
    /// require none.
    pub fn needs_turn(&self) -> bool {
        self.needs_turn
    }

    /// Handles an event. Its effects are returned at once or by the next [`Replica::turn`].
    pub fn handle(&mut self, now: &Now, event: Event, effects: &mut Effects) {
        self.apply_lane_heartbeats(now.time);
        self.handle_event(now, event, effects);
        self.end_lane_reliance();
        self.note_sleep();
    }

    fn tick(&mut self, now: &Now, effects: &mut Effects) {
        self.note_absent(now.time);
        self.set_pause(now.time);
        self.raft.step(now.time, raft::Event::Tick);
        // The tick that completes the last waiting request needs a turn, too.
        let had_waiting = self.has_waiting();
        self.apply_queue.tick();
        self.check_backup_points(now);
        self.check_read_points(now);
        self.check_locks(now, effects);
        self.expire(now, effects);
        self.poll_watchers(now, effects);
        self.waiters.poll(now, &mut self.machine, effects);
        self.needs_turn |= self.raft.has_ready()
            || had_waiting
            || self.clock_needs_turn(now)
            || self.handover_tick().min(self.damage.next_tick()) <= now.time
            || self.membership.next_tick().min(self.lag.next_tick()) <= now.time;
    }

    fn handle_event(&mut self, now: &Now, event: Event, effects: &mut Effects) {
        match &event {
            Event::Request(request) => {
                self.needs_turn |= request.operation.is_write();
                self.note_request(now.time);
            }
            // For Raft's own events, Raft reports whether it needs a turn.
            Event::Message(..) | Event::Tick => {}
            Event::Raft(raft::Event::Persisted(_) | raft::Event::Answered(_)) => {}
            _ => (self.needs_turn, self.recount) = (true, true),
        }
        if self.suspect && !matches!(event, Event::Request(_)) {
            self.handle_suspect(now, event, effects);
            return;
        }
        match event {
            Event::Tick => self.tick(now, effects),
            Event::Request(request) => {
                self.status.requests.count(&request);
                self.request(now, request, effects);
            }
            Event::Raft(event) => self.step_raft(now, event),
            Event::Message(node, message) => {
                self.membership.learn_node(message.from, node);
                self.check_superseded_by(node, message.to, effects);
                self.answer_removed(node, message.from, &message.message, effects);
                self.receive(now, message, effects);
            }
            Event::Note(node, note) => {
                self.receive_gift_note(now, node, &note, effects);
                self.receive_note(node, note, effects);
            }
            Event::Adopted(result) => self.adopted(now, *result, effects),
            Event::Place(placement) => self.set_placement(placement),
            Event::GroupEnded => self.end_as_removed(effects),
            Event::LogUnread { from, error } => {
                self.log_unread(now, from, &error, effects);
                self.raft.step(now.time, raft::Event::FetchFailed { from });
            }
            Event::RowsRead { serial, generation, rows } => {
                self.rows_read(now, serial, generation, rows, effects);
            }
            Event::ReadDamaged { generation, reply, error } => {
                self.read_damaged(now, generation, reply, error, effects);
            }
            Event::ReadUnresolved(read) => self.cold_read_returned(now, *read, effects),
            Event::Unreachable(node) => {
                if let Some(replica) = self.member_on(node) {
                    self.raft.step(now.time, raft::Event::Unreachable(replica));
                }
            }
            Event::Suspected => self.suspect(effects),
            Event::OldCopy => self.mark_old_copy(effects),
            Event::Freeze => {
                self.freeze();
                self.compact(now, effects);
            }
            Event::Checkpointed(position) => self.checkpointed(now, position, effects),
            Event::Trim => self.compact(now, effects),
            Event::Snapshot(event) => self.snapshot_event(now, *event, effects),
            Event::RowsLost { generation } => {
                self.rows_damaged(now, generation, DAMAGE_FOUND, effects);
            }
            Event::Transfer(to) => self.transfer(now, to),
            Event::TransferIfReady(to) => self.transfer_if_ready(now, to),
            Event::MayLead(may_lead) => {
                self.end_quiescence();
                self.set_may_lead(now, may_lead);
            }
            Event::Reluctant(reluctant) => {
                self.end_quiescence();
                // A full disk and lost files are not slow: votes are still written in time.
                let is_slow = reluctant && !now.conditions.is_disk_full && !self.has_lost_files();
                self.raft.step(now.time, raft::Event::SlowDisk(is_slow));
                self.raft.step(now.time, raft::Event::Reluctant(reluctant));
            }
            Event::RaiseFormat(format) => self.raise_format(now, format),
            Event::Describe(node, tell) => tell(self.describe(now, node)),
            Event::PinRows(keys, tell) => tell(self.pin_copy(keys)),
            Event::Compare(order) => self.compare(now, *order, effects),
            Event::Summed { id, generation, sum } => {
                self.slice_summed(now, (id, generation), sum.map(|sum| *sum), effects);
            }
            Event::GoOnAlone(order) => self.force_sole_voter(now, *order),
            Event::CallsRan { serial, ran } => {
                self.calls_ran(now, serial, ran.map(|ran| *ran), effects);
            }
            Event::Reap => {
                self.reap(now, effects);
                self.sweep(now, effects);
            }
            Event::Swept(found) => self.swept(now, found, effects),
            Event::Expired { keys, rest, damaged } => {
                if let Some(generation) = damaged {
                    self.rows_damaged(now, generation, DAMAGE_FOUND, effects);
                }
                self.expired(now, keys, rest);
            }
        }
    }

    fn rows_read(
        &mut self,
        now: &Now,
        serial: u64,
        generation: u64,
        rows: Result<Fetched, RowsUnread>,
        effects: &mut Effects,
    ) {
        match rows {
            rows if RowChecks::is_own(serial) => {
                self.rows_checked(now, serial, generation, rows, effects)
            }
            // Stale: the read was for a removed replica, or from before a snapshot was installed.
            _ if generation < self.machine.shard().generation() => {}
            Err(RowsUnread::Damaged(error)) => self.entry_met_damage(now, serial, error, effects),
            rows => {
                self.damage.end_wait();
                self.apply_queue.fetched(serial, rows.map_err(|error| error.to_string()));
            }
        }
    }

    /// Passes an event to Raft that concerns nothing else.
    fn step_raft(&mut self, now: &Now, event: raft::Event) {
        let is_candidate = self.raft.role() == raft::Role::Candidate;
        if is_candidate && matches!(event, raft::Event::Campaign) {
            // An election is in progress already: starting over would only delay it.
            return;
        }
        let is_awaited = matches!(event, raft::Event::Persisted(_)) && self.awaits_journal();
        self.raft.step(now.time, event);
        self.needs_turn |= self.raft.has_ready() || is_awaited;
    }

    /// True while a frozen memtable or an adoption may wait until entries are durable.
    fn awaits_journal(&self) -> bool {
        self.frozen.is_some() || self.gifts.holds_apply()
    }

    /// Ends a turn: adds to `effects` what the events since the last turn have caused.
    pub fn turn(&mut self, now: &Now, effects: &mut Effects) {
        self.needs_turn = false;
        if self.suspect {
            return self.check_invariants();
        }
        if self.log_cache_bytes_max != now.conditions.log_cache_bytes_max {
            self.log_cache_bytes_max = now.conditions.log_cache_bytes_max;
            let bytes_max = usize::try_from(self.log_cache_bytes_max).unwrap_or(usize::MAX);
            self.raft.limit_cache(bytes_max);
        }
        if self.has_queued_writes() {
            self.share.renew();
        }
        self.check_blocks(now, effects);
        self.poll_giving_up(now, effects);
        self.limit_preflush_writes(now);
        self.propose_queued(now, effects);
        self.start_calls(now, effects);
        self.start_read_round(now, effects);
        self.change_members(now);
        loop {
            self.process_ready(now, effects);
            self.serve_reads(now, effects);
            // Some reads may have found a row whose expiry the log does not confirm yet.
            if !self.reads.needs_time() || !self.log_time(now, effects) {
                break;
            }
        }
        self.do_chores(now, effects);
        // The entries that waiting calls depended on may be applied now.
        self.start_calls(now, effects);
        self.schedule_search(now);
        self.poll_gifts(now, effects);
        self.poll_handover(now, effects);
        self.submit_frozen(effects);
        self.end_lane_reliance();
        self.check_grant();
        self.publish(now.time);
        self.status.publish_stall(self.is_stalled(now));
        self.request_removal_check(now, effects);
        self.check_invariants();
    }

    /// Asserts the invariants that must hold at the end of every turn.
    fn check_invariants(&self) {
        debug_assert!(
            !self.suspect || !self.holds_requests(),
            "a stopped replica holds no request"
        );
        debug_assert!(
            self.frozen_through <= self.apply_queue.applied().index,
            "only applied entries are frozen"
        );
        debug_assert!(
            !self.waiters.has_queues() || self.leads() || self.raft.has_ready(),
            "clients block only at the leader"
        );
        debug_assert!(
            !self.locks.has_blocked() || self.leads() || self.raft.has_ready(),
            "requests wait for locks only at the leader"
        );
    }

    /// Handles Raft's output and proposes the queued writes that it unblocks, until Raft has no
    /// more output.
    fn process_ready(&mut self, now: &Now, effects: &mut Effects) {
        loop {
            self.holds_apply = self.must_hold_apply(now);
            self.raft.pause_apply(
                self.holds_apply
                    || self.apply_queue.is_parked()
                    || self.gifts.holds_apply()
                    || self.is_replacing_rows(),
            );
            let ready = self.raft.ready(now.time);
            let applied_before = self.apply_queue.applied();
            let (more, idle) = (ready.more, ready.is_empty());
            let mut proposed = self.handle_ready(now, ready, effects);
            proposed |= self.apply(now, effects);
            // A new leader's first entries release the writes that waited for them.
            let started = self.start_clock(now);
            proposed |= self.propose_queued(now, effects) | self.log_time(now, effects);
            if !started
                && !proposed
                && !more
                && (idle || self.apply_queue.applied() == applied_before)
            {
                break;
            }
        }
    }

    /// Makes this replica suspect: it may have forgotten a vote or an entry that it acknowledged,
    /// so it no longer takes part.
    fn suspect(&mut self, effects: &mut Effects) {
        tracing::error!(
            group = self.group.0,
            "this replica lost journal content: it neither votes nor acknowledges any more"
        );
        self.suspect = true;
        self.answer_all(&Refusal::Shutdown, effects);
        self.stop_sending(effects);
        self.status.suspect();
    }

    /// The log lacks entries that this replica has acknowledged. Marks it suspect durably, across
    /// restarts.
    fn mark_old_copy(&mut self, effects: &mut Effects) {
        effects.journal.push(Write { group: self.group, ticket: 0, change: Change::Suspect });
        self.suspect(effects);
    }

    /// A suspect replica changes nothing, but it completes every request.
    fn handle_suspect(&mut self, now: &Now, event: Event, effects: &mut Effects) {
        match event {
            Event::Describe(node, tell) => tell(self.describe(now, node)),
            Event::PinRows(keys, tell) => tell(self.pin_copy(keys)),
            Event::ReadDamaged { reply, .. } => answer(reply, Err(Refusal::Suspect), effects),
            Event::ReadUnresolved(read) => {
                refuse(read.reply, read.permit, Refusal::Suspect, effects)
            }
            Event::Snapshot(event) => self.decline_snapshot(&event, effects),
            Event::Message(node, message) if message.to == self.id => {
                self.report_suspect(node, &message.message, effects);
            }
            Event::Message(node, message) => {
                self.check_superseded_by(node, message.to, effects);
            }
            Event::Note(node, note) => self.receive_note(node, note, effects),
            Event::GroupEnded => self.end_as_removed(effects),
            _ => {}
        }
    }

    fn publish(&mut self, now: Time) {
        let applied = self.apply_queue.applied().index;
        self.lag.observe(now, &self.raft);
        let leader = self.raft.leader().and_then(|leader| self.node_of(leader));
        self.status.publish(now, &self.raft, leader, applied);
        let lag = self.lag.of_own(applied);
        self.status.publish_lag(&self.raft, self.machine.descriptor(), lag, self.lag.due());
        if std::mem::take(&mut self.recount) {
            self.status.count_rows(self.machine.shard());
            self.status.publish_pages(self.machine.shard());
        }
        let (is_installing, is_restoring) =
            (self.raft.installing().is_some(), self.machine.restoring().is_some());
        self.status.publish_rows(self.rows_lost, is_installing, is_restoring);
        self.publish_damage();
        self.status.publish_handover(self.is_handing_over());
        self.status.publish_lock(self.oldest_lock());
        self.status.publish_format(self.machine.format());
        self.status.publish_pending(!self.proposals.is_empty() || self.has_queued_writes());
    }

    /// The events that the replica needs at once.
    pub fn awaits(&self) -> raft::Awaits {
        if self.needs_turn || self.awaits_journal() || self.suspect || self.is_replacing_rows() {
            return raft::Awaits::Everything;
        }
        self.raft.awaits()
    }

    /// True if the replica needs a tick now.
    pub fn is_due(&self, now: &Now) -> bool {
        self.next_tick() <= now.time
            || self.waiting_until(now.instant).is_some_and(|until| until <= now.instant)
    }
}

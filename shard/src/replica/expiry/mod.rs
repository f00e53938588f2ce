//! Expiry of rows: the shard's clock, the times in its log, and the search for expired rows.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `log_clock` | the shard's clock, which timestamps log entries |
//! | `pacing` | how fast a large shard is searched |
//!
//! Invariants:
//!
//! * A row counts as expired only once the log says so: a read that finds a row whose expiry time
//!   has passed since the last logged timestamp waits for an entry with the current time. So a
//!   renewal that is in flight takes effect first.
//! * A leader timestamps nothing before it knows the shard's clock: from its predecessor or, if all
//!   replicas were restarted, from the wall clocks of the nodes.
//! * Only the log removes rows. A search merely proposes a removal; rows that were rewritten
//!   meanwhile stay.
//! * No row is read before one may have expired: see `machine::earliest_expiry`.
//!
//! What is absent: the rules for expired rows in commands (`machine`), and the search itself
//! (`lanes`).

pub(super) mod log_clock;
mod pacing;

use super::read_clock::{ReadClock, shift_ms};

use super::Replica;
use crate::command::{Change, Command, Origin, Write};
use crate::format::{FORMAT_20, FORMAT_OLDEST};
use crate::replica::effects::{Effects, ExpiredScan, Now, refuse};
use crate::replica::reads::queue::ReadRequest;
use crate::request::{DISSOLVED, Operation};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{Index, Time};
use flotilla_storage::store::ExpirySearch;
use flotilla_storage::{KeyRange, pages};
use log_clock::LogClock;
use pacing::Pacing;
use std::time::Duration;

/// A leader that does not know the shard's clock waits at most this long for the wall clocks to be
/// compared, which normally happens as soon as nodes are connected.
const CLOCK_COMPARISON_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often a leader that lacks the shard's clock checks whether the wall clocks have been
/// compared.
const COMPARED_INTERVAL: Duration = Duration::from_millis(10);

/// The offset of the shard's clock from the wall clocks is logged when it has changed by this many
/// milliseconds.
const AHEAD_CHANGE_MS: u64 = 100;

/// How often a leader checks the offset while rows can expire.
const AHEAD_INTERVAL: Duration = Duration::from_secs(1);

/// A search begins this long after the first expiry, so that it also finds the rows that follow soon.
const DELAY_MS: u64 = 1000;

/// Pause after a search through the whole shard that found nothing.
const IDLE_PAUSE: Duration = Duration::from_secs(30);

/// Pause after a search through the whole shard that found expired rows.
const PAUSE: Duration = Duration::from_secs(1);

/// A replica's copy of the shard's clock, and the state of its search for expired rows.
#[derive(Default)]
pub(super) struct ExpiryState {
    pub(super) clock: LogClock,
    /// Since when this leader has been waiting for the clock.
    waiting_since: Option<Time>,
    /// When the offset from the wall clocks was last checked.
    offset_checked_at: Time,
    /// The offset that this leader has proposed last.
    ahead_ms: Option<i64>,
    /// A search is in progress.
    is_searching: bool,
    /// The keys that the next search starts with; `None`: the whole shard.
    pub(super) rest: Option<KeyRange>,
    found: usize,
    search: ExpirySearch,
    /// The log index of the last proposed removal.
    removed_at: Index,
    /// The end of the pause after a search; `None`: there is no pause.
    search_at: Option<Time>,
    pacing: Pacing,
    /// When the first expiry calls for a search, if that lies ahead.
    needed_at: Option<Time>,
}

impl ExpiryState {
    /// Resets the state of a leadership that has changed.
    pub(super) fn restart(&mut self) {
        self.waiting_since = None;
        self.ahead_ms = None;
        self.rest = None;
        self.search_at = None;
        self.removed_at = Index(0);
    }

    /// True if the shard's clock is known.
    pub(super) fn knows_time(&self) -> bool {
        self.clock.is_set()
    }
}

impl Replica {
    /// The shard's clock, as the timestamp for a command. Only valid on a settled leader; Raft
    /// refuses the proposals of other replicas.
    pub(super) fn stamp_ms(&mut self, now: &Now) -> u64 {
        let floor_ms = self.machine.clock_floor_ms();
        if planted(Mutation::StampByWallClock) {
            return now.wall_ms.max(floor_ms);
        }
        self.expiry.clock.read(now, floor_ms).unwrap_or(floor_ms)
    }

    /// Starts the shard's clock on a leader that has not synchronized the clock since the replica
    /// started. Returns true if the clock was started.
    pub(super) fn start_clock(&mut self, now: &Now) -> bool {
        if self.expiry.knows_time() || !self.leads() || !self.has_applied_earlier_terms() {
            return false;
        }
        let waiting_since = *self.expiry.waiting_since.get_or_insert(now.time);
        let has_waited = now.time.since(waiting_since) >= CLOCK_COMPARISON_WAIT_MAX;
        let Some(middle_ms) = now.middle_ms().or(has_waited.then_some([now.wall_ms; 2])) else {
            return false;
        };
        let (ahead_ms, floor_ms) = (self.machine.ahead_ms(), self.machine.clock_floor_ms());
        self.expiry.clock.start(now.time, middle_ms, ahead_ms, floor_ms);
        true
    }

    /// The offset of the shard's clock, which shows `clock_ms`, from the wall clocks.
    pub(super) fn ahead_ms(&self, now: &Now, clock_ms: u64) -> i64 {
        let difference =
            |median_ms: u64| clock_ms.cast_signed().wrapping_sub(median_ms.cast_signed());
        now.median_ms().map_or(self.machine.ahead_ms(), difference)
    }

    /// The offset of the shard's clock now, or the logged one if the clock is not known. The log has it only while rows
    /// can expire, and some time after a step of the wall clocks.
    pub(super) fn current_ahead_ms(&self, now: &Now) -> i64 {
        let mut clock = self.expiry.clock;
        let clock_ms = clock.read(now, self.machine.stamp_ms());
        clock_ms.map_or(self.machine.ahead_ms(), |clock_ms| self.ahead_ms(now, clock_ms))
    }

    /// The times by which a read judges expiry. With `is_timed` the time was logged for this read,
    /// so the log alone decides.
    pub(super) fn read_clock(&mut self, now: &Now, is_timed: bool) -> ReadClock {
        let clock_ms = self.expiry.clock.read(now, self.machine.stamp_ms());
        let mut revealed_ms = self.machine.revealed_ms(clock_ms.unwrap_or(0));
        if planted(Mutation::ExpireByClock) {
            revealed_ms = revealed_ms.max(clock_ms.unwrap_or(0));
        }
        ReadClock {
            revealed_ms,
            clock_ms,
            begun_ms: self.expiry.clock.begun_ms(),
            is_final: is_timed,
            shift_ms: clock_ms.map_or(0, |clock_ms| shift_ms(self.ahead_ms(now, clock_ms))),
        }
    }

    /// The times by which a local read judges expiry: the replica's own estimate of the time
    /// decides.
    pub(super) fn local_read_clock(&mut self, now: &Now) -> ReadClock {
        let clock = self.read_clock(now, true);
        let guess_ms = || {
            let median_ms = now.median_ms().unwrap_or(now.wall_ms);
            median_ms.saturating_add_signed(self.machine.ahead_ms())
        };
        let clock_ms = clock.clock_ms.unwrap_or_else(guess_ms).max(clock.revealed_ms);
        ReadClock { revealed_ms: clock_ms, clock_ms: Some(clock_ms), ..clock }
    }

    /// The offset to add to absolute times from clients.
    pub(super) fn shift_ms(&mut self, now: &Now) -> i64 {
        let clock_ms = self.stamp_ms(now);
        shift_ms(self.ahead_ms(now, clock_ms))
    }

    pub(super) fn leads_settled(&self) -> bool {
        self.leads() && self.is_settled()
    }

    /// Handles a read that needs a log entry first: see
    /// [`Event::ReadUnresolved`](crate::replica::effects::Event::ReadUnresolved).
    pub(super) fn read_unresolved(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        if self.leads() {
            self.needs_turn = true;
            match &read.operation {
                Operation::Watch { keys } if read.watched_at.is_none() => {
                    let last = self.raft.last().index;
                    let watched =
                        keys.iter().map(|key| self.absent_keys.watch(now.time, key, last));
                    let known_from = watched.max().unwrap_or(last);
                    let watched_at = Some(known_from);
                    self.reads.wait_for(known_from, ReadRequest { watched_at, ..read });
                }
                gets if gets.is_parcel_of_gets() => {
                    refuse(read.reply, read.permit, DISSOLVED, effects)
                }
                _ => self.reads.wait_for_time(read),
            }
        } else {
            let refusal = self.not_leader(self.raft.leader());
            refuse(read.reply, read.permit, refusal, effects);
        }
    }

    /// True if the clock's offset from the wall clocks should be logged.
    fn must_log_offset(&mut self, now: &Now) -> bool {
        if !self.tracks_offset() || !self.leads_settled() {
            return false;
        }
        self.expiry.offset_checked_at = now.time;
        let clock_ms = self.stamp_ms(now);
        let logged_ms = self.expiry.ahead_ms.unwrap_or(self.machine.ahead_ms());
        self.ahead_ms(now, clock_ms).abs_diff(logged_ms) > AHEAD_CHANGE_MS
    }

    /// Logs the time if reads wait for it, or if its offset from the wall clocks has changed. One
    /// entry serves all waiting reads. Returns true if it proposed one.
    pub(super) fn log_time(&mut self, now: &Now, effects: &mut Effects) -> bool {
        if !self.reads.needs_time() && !self.must_log_offset(now) {
            return false;
        }
        if self.leads() && !self.is_settled() {
            return false;
        }
        let stamp_ms = self.stamp_ms(now);
        let ahead_ms = self.ahead_ms(now, stamp_ms);
        let change = match self.machine.format() > FORMAT_OLDEST {
            true => Change::Time { ahead_ms },
            false => Change::Ceiling { ms: stamp_ms },
        };
        let command = Command {
            origin: Origin::default(),
            stamp_ms,
            value_bytes_max: self.options.value_bytes_max,
            change,
        };
        match self.raft.propose(now.time, command.encode()) {
            Ok(position) => {
                self.expiry.ahead_ms = Some(ahead_ms);
                self.reads.time_logged(position.index);
                true
            }
            Err(error) => {
                let refusal = self.write_refusal(error);
                for read in self.reads.take_untimed() {
                    refuse(read.reply, read.permit, refusal.clone(), effects);
                }
                false
            }
        }
    }

    /// The next time at which a leader must check the clock, or search for expired rows again.
    pub(super) fn clock_tick(&self) -> Time {
        if !self.leads() {
            return Time::NEVER;
        }
        let clock = match self.expiry.waiting_since {
            Some(waiting_since) if !self.expiry.knows_time() => waiting_since + COMPARED_INTERVAL,
            // A quiescent leader needs no timer: it checks the clock's offset when it sends
            // heartbeats.
            _ if self.tracks_offset() && !self.raft.is_asleep() => {
                self.expiry.offset_checked_at + AHEAD_INTERVAL
            }
            _ => Time::NEVER,
        };
        let clock = clock.min(self.expiry.needed_at.unwrap_or(Time::NEVER));
        let clock = clock.min(self.chores.resume_at.unwrap_or(Time::NEVER));
        clock.min(self.expiry.search_at.unwrap_or(Time::NEVER)).min(self.page_sweep.next_tick())
    }

    fn tracks_offset(&self) -> bool {
        self.machine.format() > FORMAT_OLDEST
            && self.machine.may_expire_after(self.machine.stamp_ms())
    }

    /// True if a tick needs a turn because of the clock, or because the next search is due.
    pub(super) fn clock_needs_turn(&mut self, now: &Now) -> bool {
        let searches = self.expiry.search_at.take_if(|at| *at <= now.time).is_some()
            | self.expiry.needed_at.take_if(|at| *at <= now.time).is_some()
            | self.chores.resume_at.take_if(|at| *at <= now.time).is_some()
            | self.page_sweep.search_at.take_if(|at| *at <= now.time).is_some();
        searches || self.leads() && !self.expiry.knows_time() || self.must_log_offset(now)
    }

    /// True if the search for expired rows, or the sweep for orphaned pages, should continue.
    pub fn wants_to_reap(&self, now: &Now) -> bool {
        self.wants_expired(now) || self.wants_to_sweep(now)
    }

    /// The time until a search is needed; `None` if no row expires, or if this replica does not lead.
    fn until_search(&self, now: &Now) -> Option<Duration> {
        let at_ms = self.machine.earliest_expiry.bound_ms().filter(|_| self.leads())?;
        let mut clock = self.expiry.clock;
        let clock_ms = clock.read(now, self.machine.clock_floor_ms())?;
        let left = Duration::from_millis(at_ms.saturating_add(DELAY_MS).saturating_sub(clock_ms));
        let needs_space = now.conditions.is_disk_scarce || now.conditions.is_disk_full;
        Some(if needs_space { left } else { left.max(self.expiry.pacing.pause(now.time)) })
    }

    /// Sets the timer for the first expiry. A distant one is looked at again in between, because the
    /// shard's clock may be corrected, and the disk may fill up.
    pub(super) fn schedule_search(&mut self, now: &Now) {
        let left = self.until_search(now).filter(|left| !left.is_zero());
        self.expiry.needed_at = left.map(|left| now.time + left.min(IDLE_PAUSE));
    }

    fn wants_expired(&self, now: &Now) -> bool {
        self.until_search(now) == Some(Duration::ZERO)
            && !self.expiry.is_searching
            && self.expiry.search_at.is_none_or(|at| now.time >= at)
            && self.apply_queue.applied().index >= self.expiry.removed_at
            && self.read_only_refusal(now).is_none()
            && self.leads_settled()
            && !self.is_replacing_rows()
    }

    /// Searches the next rows for expired ones.
    pub(super) fn reap(&mut self, now: &Now, effects: &mut Effects) {
        if !self.wants_expired(now) {
            return;
        }
        self.expiry.is_searching = true;
        if self.expiry.rest.is_none() || planted(Mutation::ForgetExpiryBehindPass) {
            self.machine.earliest_expiry.begin_pass();
        }
        let view = self.machine.shard().view();
        let range = self.expiry.rest.take().unwrap_or_else(|| {
            let whole = self.machine.descriptor().range.clone();
            self.expiry.search.begin_pass(&view, &whole);
            whole
        });
        let view = self.expiry.search.attach(view, self.expiry.pacing.turn_bytes());
        let now_ms = self.stamp_ms(now);
        effects.expired_scans.push(ExpiredScan { group: self.group, view, range, now_ms });
    }

    /// Handles the result of a search: the expired keys, if any, and the rest of the shard.
    pub(super) fn expired(&mut self, now: &Now, keys: Vec<Bytes>, rest: Option<KeyRange>) {
        self.expiry.is_searching = false;
        let report = self.expiry.search.take_report();
        self.machine.earliest_expiry.note(report.earliest_ms);
        self.expiry.pacing.charge(now.time, &report);
        if !self.leads_settled() {
            return;
        }
        // A key that looks like a page name needs an alias. Before format 20 there are no aliases,
        // so such a row stays until a checkpoint drops it.
        let is_addressable =
            |key: &Bytes| self.machine.format() >= FORMAT_20 || !pages::is_name(key);
        let keys: Vec<Bytes> = keys.into_iter().filter(is_addressable).map(pages::alias).collect();
        self.expiry.found += keys.len();
        if rest.is_none() {
            self.machine.earliest_expiry.complete_pass();
            let found = std::mem::take(&mut self.expiry.found);
            self.expiry.search_at = Some(now.time + if found > 0 { PAUSE } else { IDLE_PAUSE });
        }
        self.expiry.rest = rest;
        if !keys.is_empty() {
            // If the proposal fails, the next search finds the keys again.
            let mut write = Write::Reap { keys };
            if let Ok(position) = self.propose_write(now, &Origin::default(), &mut write) {
                self.expiry.removed_at = position.index;
            }
        }
    }
}

//! Long polls for changes: watchers ask the leader for the changes that they lack, and wait there
//! while there are none.
//!
//! Invariants:
//!
//! * A watcher gets only changes that are applied, and only of keys that the shard has at that
//!   moment.
//! * A replica that no longer leads redirects its watchers. A deposed leader that has not noticed
//!   yet only delays them.
//!
//! What is absent: which changes are kept (`machine::history`), and watchers of several shards (the router's `watch`).

use super::Replica;
use super::history_usage::{HistoryShare, HistoryUsage};
use crate::command::{Change, Changes, Seen, WatchKind};
use crate::format::FORMAT_20;
use crate::machine::WATCHED_FOR_MS;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::replica::reads::ReadRequest;
use crate::request::{Answer, Operation, Refusal, Reply};
use flotilla_raft::{Position, Time};
use std::sync::Arc;
use std::time::Duration;

/// The leader renews a watch without values when less than this is left of it.
const RENEWAL_LEAD_MS: u64 = WATCHED_FOR_MS / 2;

/// Limits on the wait time, the answer size and the number of waiting watchers, regardless of the
/// values in requests.
const WAIT_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const WAITING_MAX: usize = 65_536;

/// The requests that wait at a leader for changes.
#[derive(Default)]
pub(super) struct Watchers {
    waiting: Vec<Watcher>,
    /// The earliest time at which a waiting watcher must be answered.
    due: Option<Time>,
    /// The version of the newest change and that of the shard's range, when the watchers were last
    /// checked.
    last_seen: (u64, u64),
    /// The last entry of this replica that begins or renews a watch of values.
    pub(super) proposed: Position,
    /// The same for the other kinds.
    renewed: Position,
    share: HistoryShare,
}

/// A waiting request for changes. It holds no admission permit: it may wait for long, and would
/// count as work that never finishes.
struct Watcher {
    seen: Box<Seen>,
    bytes_max: usize,
    until: Time,
    reply: Reply,
}

impl Watchers {
    /// When [`Replica::poll_watchers`] is needed next, unless entries are applied.
    pub(super) fn next_tick(&self) -> Time {
        self.due.unwrap_or(Time::NEVER)
    }

    /// True if a watcher waits for its reply.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Refuses all watchers that wait.
    pub(super) fn refuse_all(&mut self, refusal: &Refusal, effects: &mut Effects) {
        self.due = None;
        for watcher in self.waiting.drain(..) {
            answer(watcher.reply, Err(refusal.clone()), effects);
        }
    }
}

impl Replica {
    /// Makes the replica share the memory for changes with all replicas that have the same `usage`.
    pub(crate) fn attach_history_usage(&mut self, usage: Arc<HistoryUsage>) {
        self.watchers.share = HistoryShare::of(usage);
    }

    /// Serves a confirmed request for changes, or lets it wait until there are changes.
    pub(super) fn serve_changes(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        let Operation::Changes { seen, bytes_max, wait_ms } = read.operation else {
            unreachable!("only watchers come here")
        };
        let busy = Refusal::Busy { retry_after: self.options.retry_after };
        if seen.kind() != WatchKind::Values {
            let until_ms = self.machine.history().watched_until_ms(seen.kind(), seen.range());
            if self.leads_settled()
                && until_ms.unwrap_or(0) < self.stamp_ms(now).saturating_add(RENEWAL_LEAD_MS)
            {
                self.renew_watch(now, seen.kind());
            }
            if seen.is_unstarted() {
                // The router asks again until the entry is applied.
                let start = Changes::Next { changes: Vec::new(), through: Some(self.version()) };
                let result = until_ms.map(|_| Answer::Changes(start)).ok_or(busy);
                return answer(read.reply, result, effects);
            }
        }
        if self.watchers.waiting.len() >= WAITING_MAX {
            return refuse(read.reply, read.permit, busy, effects);
        }
        let left = read.deadline.saturating_duration_since(now.instant);
        let wait = Duration::from_millis(wait_ms.into()).min(WAIT_MAX).min(left / 2);
        let bytes_max = (bytes_max as usize).min(ANSWER_BYTES_MAX);
        self.serve_watcher(
            now,
            Watcher { seen, bytes_max, until: now.time + wait, reply: read.reply },
            effects,
        );
    }

    /// Proposes to keep the changes of `kind`, unless such an entry is in flight.
    fn renew_watch(&mut self, now: &Now, kind: WatchKind) {
        if self.format() >= FORMAT_20
            && !self.is_unapplied(self.watchers.renewed)
            && let Some(index) = self.propose_change(now, Change::Watch(kind))
        {
            self.watchers.renewed = Position { index, term: self.raft.term() };
            self.needs_turn = true;
        }
    }

    /// True if an entry that this replica has proposed is of its present term, and not applied yet.
    fn is_unapplied(&self, proposed: Position) -> bool {
        proposed.term == self.raft.term() && proposed.index > self.apply_queue.applied().index
    }

    fn serve_watcher(&mut self, now: &Now, mut watcher: Watcher, effects: &mut Effects) {
        if !self.machine.has_range(watcher.seen.range()) {
            let refusal = Refusal::OutOfRange { descriptor: self.descriptor().clone() };
            return answer(watcher.reply, Err(refusal), effects);
        }
        if self.machine.restoring().is_some_and(|it| it.range.clip(watcher.seen.range()).is_some())
        {
            return answer(watcher.reply, Err(Refusal::Restoring), effects);
        }
        let version = self.version();
        let mut changes = self.machine.history().next(&watcher.seen, version, watcher.bytes_max);
        if changes != Changes::Gone && changes.list().is_empty() && now.time < watcher.until {
            // Advance the watcher's position, so that the next check starts at the current version.
            let range = watcher.seen.range().clone();
            watcher.seen.raise(&range, version);
            self.watchers.due = Some(watcher.until.min(self.watchers.next_tick()));
            return self.watchers.waiting.push(watcher);
        }
        let clock = self.read_clock(now, true);
        changes.for_each_entry(&mut |entry| clock.convert_times(entry));
        answer(watcher.reply, Ok(Answer::Changes(changes)), effects);
    }

    /// True if the values of `key` may be watched by the time that an entry proposed now is applied. Only valid
    /// on a leader that has applied the entries of earlier terms.
    pub(super) fn may_be_watched(&self, key: &[u8]) -> bool {
        self.is_unapplied(self.watchers.proposed) || self.machine.history().is_watched(key)
    }

    /// Answers the watchers that have new changes or have timed out. Then drops the changes that
    /// exceed the memory limit.
    pub(super) fn poll_watchers(&mut self, now: &Now, effects: &mut Effects) {
        if self.machine.history().is_empty() && self.watchers.waiting.is_empty() {
            return self.watchers.share.set(None);
        }
        let state = (self.machine.history().latest(), self.descriptor().epoch.version);
        let has_news = std::mem::replace(&mut self.watchers.last_seen, state) != state;
        if has_news || self.watchers.next_tick() <= now.time {
            self.watchers.due = None;
            for watcher in std::mem::take(&mut self.watchers.waiting) {
                self.serve_watcher(now, watcher, effects);
            }
        }
        self.machine.trim_history(self.watchers.share.bytes_max());
        self.watchers.share.set(Some(self.machine.history().bytes()));
    }
}

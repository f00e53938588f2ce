//! Decides what a leader sends in a turn: to each follower at most a window of appends, or a probe.
//!
//! The commit index is piggybacked on the next message, at the latest on the regular heartbeat.
//! Clients wait for the leader, not for followers, and a separate message for each commit would
//! cost as much as an append. Only a new leader sends it at once: its first commit decides the
//! outcome of writes that earlier leaders proposed.
//!
//! Payloads are shared, never copied: appends to four followers hold four references to the same
//! bytes. Appends leave in the same turn in which the entries go to the leader's own disk.

use crate::{
    core::Core,
    log::fetching::Need,
    message::Message,
    replication::progress::{Progress, ProgressState},
    role::leader::Leader,
    role::node::Node,
    types::{Entry, Index, Position, Time},
};

/// Most bytes of entries in a probe: enough for the entry that opens a term, and little waste if
/// the probe is rejected.
const PROBE_BYTES_MAX: usize = 4 << 10;

impl Node<Leader> {
    /// Sends entries to every follower that can accept them.
    pub(crate) fn replicate(&mut self, now: Time) {
        let commit = self.core.commit();
        for follower in self.role.followers.iter_mut().filter(|it| it.member_since <= commit) {
            let base = self.core.log.base().index;
            if follower.next() <= base && follower.state() != ProgressState::Snapshot {
                // The follower's next entry was compacted. It may have these entries from another
                // leader, so probe at the base first.
                follower.probe_after(base, None);
            }
            if !self.core.rows.lost && follower.take_snapshot_request(now) {
                self.core.snapshots.push(follower.id);
            }
            match follower.state() {
                ProgressState::Probe { sent_at: None } => probe(&mut self.core, follower, now),
                ProgressState::Replicate => pipeline(&mut self.core, follower),
                ProgressState::Probe { .. } | ProgressState::Snapshot => {}
            }
        }
        if self.role.followers.iter().all(|it| it.is_absent || it.commit_sent >= commit) {
            self.role.commit_sent_at = now;
        }
    }

    /// Sends an empty append behind everything that is in flight to the follower at index `at`. The
    /// follower rejects it if entries were lost. On a slow link it only waits for its turn.
    pub(crate) fn check_for_loss(&mut self, at: usize) {
        let follower = &mut self.role.followers[at];
        // Below the base, `replicate` probes anyway.
        if follower.next() > self.core.log.base().index {
            let prev = position_before(&self.core, follower.next());
            send_append(&mut self.core, follower, prev, Vec::new());
        }
    }

    /// Followers that need entries which are not in memory, with the first such index.
    pub(crate) fn fetch_needs(&self) -> impl Iterator<Item = (Need, Index)> + Clone {
        let core = &self.core;
        let limits = &core.options.limits;
        self.role.followers.iter().filter_map(|follower| {
            let next = follower.next();
            let wants = follower.state() == ProgressState::Replicate
                && next <= core.log.last().index
                && follower
                    .window(limits.inflight_messages_max, limits.inflight_bytes_max)
                    .is_some()
                && !core.log.is_cached(next);
            wants.then_some((Need::Follower(follower.id), next))
        })
    }
}

/// Sends a probe: do the logs agree just before the follower's next entry?
fn probe(core: &mut Core, follower: &mut Progress, now: Time) {
    let prev = position_before(core, follower.next());
    let last = core.log.last().index;
    let entries_max = core.options.limits.message_entries_max;
    let entries = core.log.read(follower.next(), last, entries_max, PROBE_BYTES_MAX, false);
    follower.probed(now);
    send_append(core, follower, prev, entries);
}

/// Sends as many entries as the follower's window allows.
fn pipeline(core: &mut Core, follower: &mut Progress) {
    let limits = core.options.limits;
    let last = core.log.last().index;
    while follower.next() <= last {
        let Some(window) = follower.window(limits.inflight_messages_max, limits.inflight_bytes_max)
        else {
            break;
        };
        let prev = position_before(core, follower.next());
        // While appends are in flight, an entry that does not fit waits for the window to open.
        let oversize = follower.inflight_messages() == 0 || window >= limits.message_bytes_max;
        let bytes_max = limits.message_bytes_max.min(window);
        let entries =
            core.log.read(follower.next(), last, limits.message_entries_max, bytes_max, oversize);
        let Some(newest) = entries.last() else { break };
        let bytes = entries.iter().map(Entry::bytes).sum();
        follower.sent(newest.index, bytes);
        send_append(core, follower, prev, entries);
    }
}

fn send_append(core: &mut Core, to: &mut Progress, prev: Position, entries: Vec<Entry>) {
    let (term, commit) = (core.term(), core.commit());
    if prev.index.0 + entries.len() as u64 >= commit.0 {
        to.commit_sent = commit;
    }
    core.send_now(to.id, Message::Append { term, prev, commit, entries });
}

/// Position of the entry before `next`.
fn position_before(core: &Core, next: Index) -> Position {
    let index = next.previous();
    let term = core.log.term_at(index).expect("followers below the base were moved up to it");
    Position { index, term }
}

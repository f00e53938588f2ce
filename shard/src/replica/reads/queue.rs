//! Linearizable reads in flight: batched into rounds, confirmed by Raft, served once applied.
//!
//! A read under a lease waits at most until its index is applied. All others that reach a replica
//! in one turn share one ReadIndex round. A round that Raft confirmed at an index is served as soon
//! as that index is applied, from the rows of that moment, which can only be newer.
//!
//! A read that finds a row whose expiry time has passed since the last logged timestamp waits once
//! more, for an entry with the current time. It is served when that entry is applied.
//!
//! What is absent: looking up rows (`serve`), and how Raft confirms a round.

use crate::admission::Permit;
use crate::request::{Consistency, Marks, Operation, Purpose, Reply, Request};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, ReadId};
use flotilla_storage::KeyRange;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

/// A read and the destination of its reply.
#[derive(Debug)]
pub struct ReadRequest {
    /// The operation; never a write.
    pub operation: Operation,
    /// Where the reply goes.
    pub reply: Reply,
    /// When the caller stops waiting.
    pub deadline: Instant,
    /// When the request entered the node.
    pub entered: Instant,
    /// The request's admission permit.
    pub permit: Permit,
    /// The time was logged for this read, so the log alone decides which rows have expired.
    pub is_timed: bool,
    /// For [`Operation::Watch`]: the index at which the rows are read; from then on the leader
    /// tracks absent keys. `None`: the leader does not track them yet.
    pub watched_at: Option<Index>,
    /// What the read does when it meets a lock.
    pub at_locks: LockPolicy,
    /// The consistency marks for [`Operation::GetMarked`], set when the read is served.
    pub marks: Option<Marks>,
}

/// How a read handles locked keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockPolicy {
    /// Wait for the lock. A scan page first tries whether it ends before the locked keys.
    Wait,
    /// The scan page is valid only if it ends before these locked keys. If the read is served
    /// again, it waits for the locks.
    EndBefore(Box<KeyRange>),
    /// The read has waited already, and keeps waiting for all locks on its keys.
    WaitForAll,
    /// Ignore locks, and return the rows as they were before the transaction.
    Pass,
}

impl ReadRequest {
    /// The read that a request asks for.
    pub fn of(request: Request) -> ReadRequest {
        let Request { operation, consistency, reply, deadline, entered, permit, .. } = request;
        let (operation, at_locks) = match operation.purpose() {
            Purpose::LockedPage { range, rows_max, bytes_max, reverse, keys_only } => {
                let range = range.clone();
                (
                    Operation::Page { range, rows_max, bytes_max, reverse, keys_only },
                    LockPolicy::Pass,
                )
            }
            _ if consistency == Consistency::Local => (operation, LockPolicy::Pass),
            _ => (operation, LockPolicy::Wait),
        };
        let (is_timed, watched_at, marks) = (false, None, None);
        ReadRequest {
            operation,
            reply,
            deadline,
            entered,
            permit,
            is_timed,
            watched_at,
            at_locks,
            marks,
        }
    }

    fn needs_same_leader(&self) -> bool {
        let is_step =
            matches!(self.operation.purpose(), Purpose::Backup { .. } | Purpose::ReadPoint { .. });
        self.is_timed || self.watched_at.is_some() || is_step
    }
}

/// Reads by stage.
#[derive(Debug, Default)]
pub struct Reads {
    /// Reads that arrived in this turn.
    arrived: Vec<ReadRequest>,
    /// Reads that wait for Raft to confirm their ReadIndex round.
    in_round: BTreeMap<ReadId, Vec<ReadRequest>>,
    /// Confirmed reads that wait for their index to be applied, by ascending index.
    confirmed: VecDeque<(Index, Vec<ReadRequest>)>,
    /// Reads that wait for the time to be logged.
    untimed: Vec<ReadRequest>,
    /// No deadline is earlier than this.
    deadline_min: Option<Instant>,
}

impl Reads {
    /// Adds a read that needs a round.
    pub fn arrive(&mut self, read: ReadRequest) {
        self.note_deadline(read.deadline);
        self.arrived.push(read);
    }

    /// Adds a read that needs no round: it may be served when `index` is applied.
    pub fn wait_for(&mut self, index: Index, read: ReadRequest) {
        self.note_deadline(read.deadline);
        self.waiting_for(index).push(read);
    }

    /// The reads to serve when `index` is applied. They must not wait for a later index, which may
    /// belong to an entry without a quorum.
    fn waiting_for(&mut self, index: Index) -> &mut Vec<ReadRequest> {
        let at = self.confirmed.partition_point(|(earlier, _)| *earlier < index);
        if self.confirmed.get(at).is_none_or(|(next, _)| *next != index) {
            self.confirmed.insert(at, (index, Vec::new()));
        }
        &mut self.confirmed[at].1
    }

    /// Adds a confirmed read that must wait for a log entry with the current time.
    pub fn wait_for_time(&mut self, read: ReadRequest) {
        self.note_deadline(read.deadline);
        self.untimed.push(read);
    }

    /// True if reads need a log entry with the current time.
    pub fn needs_time(&self) -> bool {
        !self.untimed.is_empty()
    }

    /// The time was logged at `index`: reads that need it are served once that is applied.
    pub fn time_logged(&mut self, index: Index) {
        for read in std::mem::take(&mut self.untimed) {
            self.wait_for(index, ReadRequest { is_timed: true, ..read });
        }
    }

    /// Takes out the reads for which the time could not be logged.
    pub fn take_untimed(&mut self) -> Vec<ReadRequest> {
        std::mem::take(&mut self.untimed)
    }

    /// Takes out all reads that cannot survive a change of leader: those that wait for an entry
    /// with the time, logged or not, those that watch keys, and steps of backups and read points.
    pub fn take_timed(&mut self) -> Vec<ReadRequest> {
        let mut timed = std::mem::take(&mut self.untimed);
        for (_, reads) in &mut self.confirmed {
            timed.extend(reads.extract_if(.., |read| read.needs_same_leader()));
        }
        timed
    }

    fn note_deadline(&mut self, deadline: Instant) {
        self.deadline_min = Some(self.deadline_min.map_or(deadline, |min| min.min(deadline)));
    }

    /// True if reads have arrived since the last round was started.
    pub fn has_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// Assigns the reads that have arrived to the round `id`.
    pub fn start_round(&mut self, id: ReadId) {
        let arrived = std::mem::take(&mut self.arrived);
        self.in_round.insert(id, arrived);
    }

    /// Takes out the reads that arrived since the last round, to be refused.
    pub fn take_arrived(&mut self) -> Vec<ReadRequest> {
        std::mem::take(&mut self.arrived)
    }

    /// The round `id` is confirmed at `index`. Returns the number of its reads.
    pub fn confirm(&mut self, id: ReadId, index: Index) -> u64 {
        let Some(reads) = self.in_round.remove(&id) else { return 0 };
        let count = reads.iter().map(|read| read.operation.reads() as u64).sum();
        let waiting = self.waiting_for(index);
        if waiting.is_empty() {
            *waiting = reads;
        } else {
            waiting.extend(reads);
        }
        count
    }

    /// Takes out the reads of a round that Raft refused.
    pub fn refuse(&mut self, id: ReadId) -> Vec<ReadRequest> {
        self.in_round.remove(&id).unwrap_or_default()
    }

    /// True if [`Reads::ready`] would return reads.
    pub fn is_ready(&self, applied: Index) -> bool {
        let is_met = |index| index <= applied || planted(Mutation::ReadBeforeApplied);
        self.confirmed.front().is_some_and(|(index, _)| is_met(*index))
    }

    /// Takes out reads that may be served now that everything up to `applied` is applied.
    pub fn ready(&mut self, applied: Index) -> Option<Vec<ReadRequest>> {
        if self.is_ready(applied) {
            return self.confirmed.pop_front().map(|(_, reads)| reads);
        }
        None
    }

    /// Hands every read whose deadline is at or before `now` to `expired`. Cheap while no deadline
    /// has passed.
    pub fn expire(&mut self, now: Instant, mut expired: impl FnMut(ReadRequest)) {
        if self.deadline_min.is_none_or(|min| min > now) {
            return;
        }
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        let mut deadline_min: Option<Instant> = None;
        let single = [&mut self.arrived, &mut self.untimed];
        for reads in confirmed.chain(self.in_round.values_mut()).chain(single) {
            for read in reads.extract_if(.., |read| read.deadline <= now) {
                expired(read);
            }
            let earliest = reads.iter().map(|read| read.deadline).min();
            deadline_min = deadline_min.into_iter().chain(earliest).min();
        }
        self.deadline_min = deadline_min;
    }

    /// True if no read is waiting.
    pub fn is_empty(&self) -> bool {
        self.arrived.is_empty()
            && self.in_round.is_empty()
            && self.confirmed.is_empty()
            && self.untimed.is_empty()
    }

    /// Takes out all reads.
    pub fn drain(&mut self) -> Vec<ReadRequest> {
        let in_round = std::mem::take(&mut self.in_round).into_values().flatten();
        let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, r)| r);
        self.deadline_min = None;
        let (arrived, untimed) =
            (std::mem::take(&mut self.arrived), std::mem::take(&mut self.untimed));
        arrived.into_iter().chain(in_round).chain(confirmed).chain(untimed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Budget;
    use tokio::sync::oneshot;

    /// An entry with the time must be persisted by a quorum; reads that were confirmed already must
    /// not wait for it.
    #[test]
    fn only_reads_that_need_the_time_wait_for_it() {
        let budget = Budget::new(1000);
        let now = Instant::now();
        let read = |key: &'static str| ReadRequest {
            operation: Operation::Get { key: key.into() },
            reply: Reply::Oneshot(oneshot::channel().0),
            deadline: now,
            entered: now,
            permit: budget.acquire(1).expect("there is room"),
            is_timed: false,
            watched_at: None,
            at_locks: LockPolicy::Wait,
            marks: None,
        };
        let mut reads = Reads::default();
        reads.wait_for_time(read("over"));
        reads.time_logged(Index(7));
        reads.wait_for_time(read("later, when nothing can be proposed"));
        assert_eq!(reads.take_untimed().len(), 1);
        reads.arrive(read("by round"));
        reads.start_round(ReadId(1));
        assert_eq!(reads.confirm(ReadId(1), Index(5)), 1);
        reads.wait_for(Index(6), read("by lease"));
        reads.wait_for(Index(5), read("by lease"));
        let mut served = |applied| {
            let ready = std::iter::from_fn(|| reads.ready(Index(applied)));
            ready.flatten().map(|read| read.is_timed).collect::<Vec<_>>()
        };
        assert_eq!(served(4), []);
        assert_eq!(served(5), [false, false]);
        assert_eq!(served(6), [false]);
        assert_eq!(served(7), [true]);
        assert!(reads.is_empty());
    }
}

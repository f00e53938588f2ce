//! A client that tracks keys, and its requests in flight.
//!
//! Replies and changes come from the shards by different paths, so an invalidation can overtake the
//! reply that it is meant for. It is then sent again after that reply. Requests are identified by
//! their positions among the connection's replies.

use super::inbox::{Inbox, Invalidations};
use super::table::Table;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

/// Which keys are tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The keys that the client reads.
    Reads,
    /// The keys that the client reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that have one of the client's prefixes.
    Broadcast,
}

/// The tracking state of one client. Dropping it ends the tracking.
#[derive(Debug)]
pub struct Tracker {
    pub mode: Mode,
    /// The id of the connection that gets the invalidations, if not this one.
    pub redirect: Option<u64>,
    /// True once the connection named by `redirect` was found to be closed.
    pub is_redirect_broken: bool,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub has_opted: bool,
    table: Arc<Table>,
    id: u64,
    inbox: Arc<Inbox>,
    prefixes: Vec<Bytes>,
    /// The position of the request that began the tracking.
    begun_at: Option<u64>,
    /// The keys of the request that is being planned.
    planned: KeyUse,
    in_flight: VecDeque<(u64, KeyUse)>,
}

/// The keys of a request.
#[derive(Debug, Default)]
struct KeyUse {
    read: Vec<Bytes>,
    /// Keys that the request reads, and that were invalidated before its reply.
    overtaken: Vec<Bytes>,
    written: Vec<Bytes>,
}

impl Tracker {
    pub fn new(table: Arc<Table>, mode: Mode) -> Tracker {
        let inbox = Arc::<Inbox>::default();
        Tracker {
            mode,
            redirect: None,
            is_redirect_broken: false,
            has_opted: false,
            id: table.join(inbox.clone()),
            table,
            inbox,
            prefixes: Vec::new(),
            begun_at: None,
            planned: KeyUse::default(),
            in_flight: VecDeque::new(),
        }
    }

    /// The client's prefixes for broadcast mode, sorted.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    pub fn add_prefix(&mut self, prefix: Bytes) {
        if let Err(at) = self.prefixes.binary_search(&prefix) {
            self.prefixes.insert(at, prefix.clone());
            self.table.add_prefix(self.id, prefix);
        }
    }

    /// Records that the request being planned reads these keys.
    pub fn note_reads<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        let is_tracked = |key: &&[u8]| match self.mode {
            Mode::Reads => true,
            Mode::OptIn => self.has_opted,
            Mode::OptOut => !self.has_opted,
            Mode::Broadcast => self.prefixes.iter().any(|prefix| key.starts_with(prefix)),
        };
        // Copy the keys, so that they do not keep the receive buffer alive.
        let keys: Vec<Bytes> = keys.filter(is_tracked).map(Bytes::copy_from_slice).collect();
        if self.mode != Mode::Broadcast && !keys.is_empty() {
            self.table.add_keys(self.id, &keys);
        }
        self.planned.read.extend(keys);
    }

    /// Records that the request being planned writes these keys. They are invalidated with its
    /// reply, so that the client reads its own writes.
    pub fn note_writes<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.mode != Mode::Broadcast {
            self.planned.written.extend(keys.map(Bytes::copy_from_slice));
        }
    }

    /// Records that the current request is planned, and that its reply has this position.
    pub fn note_planned(&mut self, position: u64) {
        self.begun_at.get_or_insert(position);
        if !self.planned.read.is_empty() || !self.planned.written.is_empty() {
            self.in_flight.push_back((position, std::mem::take(&mut self.planned)));
        }
    }

    /// Takes the invalidations that are due once the replies up to `replied` are written. `waker`
    /// is woken when more arrive.
    pub fn take_due(&mut self, replied: u64, waker: &Waker) -> Invalidations {
        let mut due = Invalidations::default();
        while self.in_flight.front().is_some_and(|(position, _)| *position <= replied)
            && let Some((_, request)) = self.in_flight.pop_front()
        {
            request.overtaken.iter().for_each(|key| due.add(key));
            if !request.written.is_empty() {
                self.table.invalidate_for(self.id, &request.written);
            }
        }
        self.inbox.register(waker);
        if let Some(invalid) = self.inbox.take() {
            for (_, request) in &mut self.in_flight {
                request.overtaken.extend(request.read.extract_if(.., |key| invalid.contains(key)));
            }
            // Before its reply to `CLIENT TRACKING` the client has no cache.
            if self.begun_at.is_some_and(|position| position <= replied) {
                due.merge(&invalid);
            }
        }
        due.is_broadcast = self.mode == Mode::Broadcast;
        due
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.table.leave(self.id, &self.prefixes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracker(table: &Arc<Table>, mode: Mode) -> Tracker {
        let mut tracker = Tracker::new(table.clone(), mode);
        tracker.note_planned(0);
        tracker
    }

    fn read(tracker: &mut Tracker, key: &str, position: u64) {
        tracker.note_reads([key.as_bytes()].into_iter());
        tracker.note_planned(position);
    }

    fn due(tracker: &mut Tracker, replied: u64) -> Vec<Bytes> {
        tracker.take_due(replied, Waker::noop()).keys.into_iter().collect()
    }

    #[test]
    fn an_invalidation_that_overtakes_a_reply_is_repeated_behind_it() {
        let table = Arc::default();
        let mut tracker = tracker(&table, Mode::Reads);
        read(&mut tracker, "a", 1);
        read(&mut tracker, "b", 2);
        read(&mut tracker, "a", 3);
        table.invalidate(&["a".into()]);
        for (replied, count) in [(0, 1), (0, 0), (1, 1), (2, 0), (3, 1), (3, 0)] {
            assert_eq!(due(&mut tracker, replied), vec!["a"; count], "after {replied} replies");
        }
    }

    #[test]
    fn a_read_behind_an_own_write_is_not_left_untracked() {
        let table = Arc::default();
        let mut tracker = tracker(&table, Mode::Reads);
        tracker.note_writes([&b"a"[..]].into_iter());
        tracker.note_planned(1);
        read(&mut tracker, "a", 2);
        assert_eq!(due(&mut tracker, 1), ["a"]);
        assert_eq!(due(&mut tracker, 2), ["a"]);
    }

    #[test]
    fn beyond_the_limits_everything_is_invalid() {
        let (table, long) = (Arc::default(), "k".repeat(1 << 20));
        let (mut reader, mut listener) =
            (tracker(&table, Mode::Reads), tracker(&table, Mode::Broadcast));
        listener.add_prefix("k".into());
        table.invalidate(&[long.clone().into()]);
        assert!(listener.take_due(0, Waker::noop()).is_all);
        let mut is_emptied_by = |count: u64| {
            read(&mut reader, &format!("{count}{long}"), count);
            reader.take_due(count, Waker::noop()).is_all
        };
        assert_eq!((1..100).find(|count| is_emptied_by(*count)), Some(64));
    }
}

//! Gives every write of this router a request id (session and sequence number), so that its shard
//! can deduplicate retries.
//!
//! A session numbers its writes across all shards, and tracks a watermark below which all writes
//! are finished: their callers have a result, and they are never sent again. Shards may drop their
//! deduplication records below the watermark.
//!
//! A node has a few sessions, and each thread uses one of them, so that threads do not compete for one
//! counter. A client has only one, because thousands of clients must fit into a shard's session table.
//!
//! Invariants:
//!
//! * A session and a sequence number identify one write, across all shards. Session ids are random,
//!   new at every start, and never reused. A session that a shard has dropped is replaced.
//! * `lowest_unacknowledged` never exceeds an unfinished sequence, and never decreases.
//!
//! What is absent: the shards' records of writes, and retries.

use crate::environment::Environment;
use arc_swap::ArcSwap;
use flotilla_shard::Origin;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of sessions of a node's router; a power of two.
const SESSIONS: usize = 8;

/// The sessions of one router.
#[derive(Debug)]
pub struct Sessions {
    sessions: Vec<ArcSwap<Session>>,
    /// See [`Sessions::begin_slow`].
    slow: Mutex<Option<Arc<Session>>>,
}

impl Sessions {
    /// Creates new sessions with random ids that start now.
    pub fn new(environment: &dyn Environment) -> Sessions {
        Sessions::with_count(SESSIONS, environment)
    }

    /// Creates one session that all threads share.
    pub fn single(environment: &dyn Environment) -> Sessions {
        Sessions::with_count(1, environment)
    }

    fn with_count(count: usize, environment: &dyn Environment) -> Sessions {
        let born_ms = environment.wall_ms();
        let fresh = |_| ArcSwap::from_pointee(Session::fresh(born_ms, environment));
        Sessions { sessions: (0..count).map(fresh).collect(), slow: Mutex::default() }
    }

    /// Allocates a request id for a write of the thread with number `slot`. The write counts as
    /// unfinished until the ticket is dropped.
    pub fn begin(&self, slot: usize) -> Ticket {
        Session::begin(&self.sessions[slot & (self.sessions.len() - 1)].load())
    }

    /// Allocates a new request id for a write that a shard refused because it admits only sessions
    /// that started after `watermark_ms`. The session is replaced for all later writes, and only
    /// once, even if several of its writes are refused.
    pub fn renew(
        &self,
        expired: &Origin,
        watermark_ms: u64,
        environment: &dyn Environment,
    ) -> Ticket {
        let is_it = |session: &Session| session.id == expired.session;
        let slot = self.sessions.iter().find(|slot| is_it(&slot.load()));
        let Some(slot) = slot else {
            // The session was replaced meanwhile. Another one may be new enough for this shard.
            let young = self.sessions.iter().find(|slot| slot.load().born_ms > watermark_ms);
            return match young {
                Some(slot) => Session::begin(&slot.load()),
                None => self.replace(&self.sessions[0], watermark_ms, environment),
            };
        };
        self.replace(slot, watermark_ms, environment)
    }

    /// Allocates a new request id for a long write, in a session that started after `watermark_ms` and has only such
    /// writes. In a busy session the replies of later writes fill the shard's table, which then refuses the old id.
    pub(crate) fn begin_slow(&self, watermark_ms: u64, environment: &dyn Environment) -> Ticket {
        let mut slow = self.slow.lock();
        slow.take_if(|session| session.born_ms <= watermark_ms);
        let born_ms = environment.wall_ms().max(watermark_ms.saturating_add(1));
        Session::begin(slow.get_or_insert_with(|| Arc::new(Session::fresh(born_ms, environment))))
    }

    fn replace(
        &self,
        slot: &ArcSwap<Session>,
        watermark_ms: u64,
        environment: &dyn Environment,
    ) -> Ticket {
        let born_ms = environment.wall_ms().max(watermark_ms.saturating_add(1));
        let fresh = Arc::new(Session::fresh(born_ms, environment));
        let ticket = Session::begin(&fresh);
        slot.store(fresh);
        ticket
    }
}

/// One session: its id, the next sequence, and the finished sequences.
#[derive(Debug)]
struct Session {
    id: u64,
    born_ms: u64,
    next: AtomicU64,
    /// Copy of the window's lowest unfinished sequence, for reads without the lock. It may lag.
    lowest: AtomicU64,
    window: Mutex<Window>,
}

impl Session {
    fn fresh(born_ms: u64, environment: &dyn Environment) -> Session {
        // 0 means "no session".
        Session::new(environment.random().max(1), born_ms)
    }

    fn new(id: u64, born_ms: u64) -> Session {
        Session {
            id,
            born_ms,
            next: AtomicU64::new(1),
            lowest: AtomicU64::new(1),
            window: Mutex::new(Window::new()),
        }
    }

    fn begin(session: &Arc<Session>) -> Ticket {
        let sequence = session.next.fetch_add(1, Ordering::Relaxed);
        // A lagging copy is lower than the true value, which is safe.
        let lowest_unacknowledged = session.lowest.load(Ordering::Acquire);
        assert!(lowest_unacknowledged <= sequence, "an unfinished write counts as finished");
        let origin = Origin {
            session: session.id,
            session_born_ms: session.born_ms,
            sequence,
            lowest_unacknowledged,
        };
        Ticket { session: session.clone(), origin }
    }

    fn finish(&self, sequence: u64) {
        let mut window = self.window.lock();
        let lowest = window.finish(sequence);
        // Stored under the lock, so that the copy never decreases.
        self.lowest.store(lowest, Ordering::Release);
    }
}

/// One unfinished write. Dropping the ticket finishes it: the caller has a result or is gone, and the write
/// is never sent again.
#[derive(Debug)]
pub struct Ticket {
    session: Arc<Session>,
    origin: Origin,
}

impl Ticket {
    /// The write's request id, which is the same for every attempt.
    pub fn origin(&self) -> Origin {
        self.origin
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.session.finish(self.origin.sequence);
    }
}

/// The finished sequences at or above the lowest unfinished one, as a bit set.
///
/// One write that takes five seconds, with a million writes per second after it, costs 640 KiB until it
/// ends.
#[derive(Debug)]
struct Window {
    /// The sequence of the first bit; a multiple of 64.
    base: u64,
    /// A set bit means that the sequence is finished. The first word is never full.
    words: VecDeque<u64>,
}

impl Window {
    /// Creates a window in which only the unused sequence 0 is finished.
    fn new() -> Window {
        Window { base: 0, words: VecDeque::from([1]) }
    }

    /// Marks `sequence` as finished and returns the lowest unfinished one.
    fn finish(&mut self, sequence: u64) -> u64 {
        assert!(sequence >= self.base, "a write was finished twice");
        let offset = sequence - self.base;
        let word = usize::try_from(offset / 64).expect("a window fits the address space");
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let bit = 1 << (offset % 64);
        assert_eq!(self.words[word] & bit, 0, "a write was finished twice");
        self.words[word] |= bit;
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.base += 64;
        }
        self.base + self.words.front().map_or(0, |word| u64::from(word.trailing_ones()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::thread_slot;
    use proptest::prelude::*;
    use std::collections::BTreeSet;
    use std::time::{Duration, Instant};
    use tokio::sync::oneshot;

    /// A wall clock that stays at 1, with random numbers of the system.
    struct Fixed;

    impl Environment for Fixed {
        fn now(&self) -> Instant {
            Instant::now()
        }

        fn wall_ms(&self) -> u64 {
            1
        }

        fn random(&self) -> u64 {
            rand::random()
        }

        fn thread_slot(&self) -> usize {
            thread_slot()
        }

        fn after(&self, _: Duration) -> oneshot::Receiver<()> {
            oneshot::channel().1
        }
    }

    #[test]
    fn the_lowest_waits_for_the_oldest_write() {
        let session = Arc::new(Session::new(7, 1));
        let first = Session::begin(&session);
        let others: Vec<Ticket> = (0..200).map(|_| Session::begin(&session)).collect();
        assert_eq!(first.origin().sequence, 1);
        drop(others);
        let late = Session::begin(&session);
        assert_eq!(late.origin().lowest_unacknowledged, 1);
        drop(first);
        let later = Session::begin(&session);
        assert_eq!(later.origin().lowest_unacknowledged, late.origin().sequence);
        drop(late);
        assert_eq!(Session::begin(&session).origin().lowest_unacknowledged, 203);
    }

    #[test]
    fn threads_share_no_sequence() {
        let sessions = Sessions::new(&Fixed);
        let origins: Vec<Origin> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..20)
                .map(|_| {
                    scope.spawn(|| {
                        (0..500).map(|_| sessions.begin(thread_slot()).origin()).collect::<Vec<_>>()
                    })
                })
                .collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let names: BTreeSet<(u64, u64)> =
            origins.iter().map(|origin| (origin.session, origin.sequence)).collect();
        assert_eq!(names.len(), origins.len());
        assert!(origins.iter().all(|origin| origin.session != 0 && origin.session_born_ms == 1));
        assert!(origins.iter().all(|origin| origin.lowest_unacknowledged <= origin.sequence));
    }

    #[test]
    fn a_forgotten_session_is_replaced_once_for_all_its_writes() {
        let sessions = Sessions::new(&Fixed);
        let (first, second) = (sessions.begin(thread_slot()), sessions.begin(thread_slot()));
        let far = u64::MAX / 2;
        let renewed = sessions.renew(&first.origin(), far, &Fixed);
        assert_ne!(renewed.origin().session, first.origin().session);
        assert!(renewed.origin().session_born_ms > far);
        let again = sessions.renew(&second.origin(), far, &Fixed);
        assert_eq!(again.origin().session, renewed.origin().session, "the same fresh one");
        assert_ne!(again.origin().sequence, renewed.origin().sequence);
        assert_eq!(sessions.begin(thread_slot()).origin().session, renewed.origin().session);
        // Another shard's watermark is even later.
        let later = sessions.renew(&second.origin(), far * 2, &Fixed);
        assert!(later.origin().session_born_ms > far * 2);
    }

    proptest! {
        #[test]
        fn the_window_agrees_with_a_set(order in Just((1..300u64).collect::<Vec<_>>()).prop_shuffle())
        {
            let mut window = Window::new();
            let mut unfinished: BTreeSet<u64> = (1..=300).collect();
            for sequence in order {
                unfinished.remove(&sequence);
                prop_assert_eq!(window.finish(sequence), *unfinished.first().unwrap());
            }
            prop_assert!(window.words.len() <= 1, "finished sequences must not use memory");
        }
    }
}

//! Waiting at a shard's leader until keys may have something to take: the request, its answer, and their bytes.
//!
//! A waiter has a place in one queue of each of its keys. A *turn* is a hint to try a key with an ordinary write or
//! read; it gives nothing away. So every request may be repeated, and a lost one costs only time.
//!
//! What is absent: who gets a turn (`replica::state::waiters`).

use crate::codec;
use bytes::Bytes;

/// A request of a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// Drawn at random. All its requests have the same `keys`, `queue` and `takes`, but the last needs only one key.
    pub waiter: u64,
    /// Keys of one shard, the preferred one first.
    pub keys: Vec<Bytes>,
    /// Names a queue of each key. If one of its waiters finds nothing, none of them would.
    pub queue: Bytes,
    /// The most elements that it takes from a collection. 0: the number of elements says nothing, and the removal of
    /// a key concerns it too.
    pub takes: u32,
    /// What it does.
    pub step: WaitStep,
}

codec! { struct Wait { waiter, keys, queue, takes, step } }

/// What a waiter does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitStep {
    /// Takes its places only if one of the queues has other waiters.
    Arrive,
    /// Takes its places, or keeps them.
    Stay {
        /// From an earlier answer, also of another leader; 0 without one.
        ticket: u64,
        /// The number of the last turn in which it found nothing; 0 without one.
        tried: u64,
        /// Without a turn, the answer comes only when most of the request's time has passed.
        waits: bool,
    },
    /// Gives up its places and turns.
    Leave,
}

codec! {
    enum WaitStep, unknown "unknown step of a waiter" {
        [0] => Arrive,
        [1] => Stay { ticket, tried, waits },
        [2] => Leave,
    }
}

/// Where a waiter stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Lower tickets are served first. 0: it has no place.
    pub ticket: u64,
    /// The first of its turns.
    pub turn: Option<Turn>,
}

codec! { struct Standing { ticket, turn } }

/// A waiter's turn to try a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The key's position in [`Wait::keys`].
    pub key: u32,
    /// Above all numbers that the waiter has sent.
    pub number: u64,
}

codec! { struct Turn { key, number } }

impl Wait {
    /// True if `standing` can answer this request.
    pub(super) fn is_answered_by(&self, standing: &Standing) -> bool {
        standing.turn.is_none_or(|turn| (turn.key as usize) < self.keys.len())
    }
}

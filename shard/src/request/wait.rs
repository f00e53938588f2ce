//! Blocking at a shard's leader until keys may have elements to take: the request, its answer, and
//! their encoding.
//!
//! A waiter has a place in one queue of each of its keys. A *turn* is a hint to try a key with an
//! ordinary write or read; it hands out no data. So every request is idempotent, and a lost one
//! costs only time.
//!
//! What is absent: who gets a turn (`replica::waiters`).

use crate::codec;
use bytes::Bytes;

/// A request of a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The waiter's random id. All its requests have the same `keys`, `queue` and `takes`, but the
    /// last needs only one key.
    pub waiter: u64,
    /// Keys of one shard, the preferred one first.
    pub keys: Vec<Bytes>,
    /// The name of the queue to join on each key. If one waiter of a queue finds nothing, none of
    /// them would.
    pub queue: Bytes,
    /// The most elements that the waiter takes from a collection. 0: the number of elements is
    /// irrelevant, and deleting a key wakes the waiter too.
    pub takes: u32,
    /// The waiter's action.
    pub step: WaitStep,
}

codec! { struct Wait { waiter, keys, queue, takes, step } }

/// The action of a waiter's request on the wait queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitStep {
    /// The waiter joins the queues of its keys only if one of these queues has other waiters.
    Arrive,
    /// The waiter joins the queues of its keys, or stays in them.
    Stay {
        /// The ticket from an earlier answer, even of another leader; 0 if there is none.
        ticket: u64,
        /// The number of the last turn in which the waiter found nothing; 0 if there is none.
        tried: u64,
        /// Long poll: without a turn, the answer comes only when most of the request's time has
        /// passed.
        waits: bool,
    },
    /// Leaves the queues, and gives up all turns.
    Leave,
}

codec! {
    enum WaitStep, unknown "unknown step of a waiter" {
        [0] => Arrive,
        [1] => Stay { ticket, tried, waits },
        [2] => Leave,
    }
}

/// A waiter's position in the queues, and its turn if it has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Lower tickets are served first. 0: the waiter is not queued.
    pub ticket: u64,
    /// The first of the waiter's turns.
    pub turn: Option<Turn>,
}

codec! { struct Standing { ticket, turn } }

/// A waiter's turn to try a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The key's position in [`Wait::keys`].
    pub key: u32,
    /// The turn's number, above all numbers that the waiter has sent.
    pub number: u64,
}

codec! { struct Turn { key, number } }

impl Wait {
    /// True if `standing` can answer this request.
    pub(super) fn is_answered_by(&self, standing: &Standing) -> bool {
        standing.turn.is_none_or(|turn| (turn.key as usize) < self.keys.len())
    }
}

//! Waiting at a shard's leader until keys may have something to take: the request, its answer, and their bytes.
//!
//! A waiter has a place in one queue of each of its keys. A *turn* is a hint to try a key with an ordinary write or
//! read; it gives nothing away. So every request may be repeated, and a lost one costs only time.
//!
//! What is absent: who gets a turn (`replica::state::waiters`).

use crate::codec::{DecodeError, Reader, Writer};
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

/// Where a waiter stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Lower tickets are served first. 0: it has no place.
    pub ticket: u64,
    /// The first of its turns.
    pub turn: Option<Turn>,
}

/// A waiter's turn to try a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The key's position in [`Wait::keys`].
    pub key: u32,
    /// Above all numbers that the waiter has sent.
    pub number: u64,
}

impl Wait {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.waiter);
        out.keys(&self.keys);
        out.bytes(&self.queue);
        out.u32(self.takes);
        match self.step {
            WaitStep::Arrive => out.u8(0),
            WaitStep::Stay { ticket, tried, waits } => {
                out.u8(1);
                out.u64(ticket);
                out.u64(tried);
                out.bool(waits);
            }
            WaitStep::Leave => out.u8(2),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Wait, DecodeError> {
        let (waiter, keys) = (input.u64()?, input.keys()?);
        let (queue, takes) = (input.bytes()?, input.u32()?);
        let step = match input.u8()? {
            0 => WaitStep::Arrive,
            1 => WaitStep::Stay { ticket: input.u64()?, tried: input.u64()?, waits: input.bool()? },
            2 => WaitStep::Leave,
            _ => return Err(DecodeError("unknown step of a waiter")),
        };
        Ok(Wait { waiter, keys, queue, takes, step })
    }

    /// True if `standing` can answer this request.
    pub(super) fn is_answered_by(&self, standing: &Standing) -> bool {
        standing.turn.is_none_or(|turn| (turn.key as usize) < self.keys.len())
    }
}

impl Standing {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.ticket);
        out.bool(self.turn.is_some());
        if let Some(Turn { key, number }) = self.turn {
            out.u32(key);
            out.u64(number);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Standing, DecodeError> {
        let ticket = input.u64()?;
        let turn = match input.bool()? {
            true => Some(Turn { key: input.u32()?, number: input.u64()? }),
            false => None,
        };
        Ok(Standing { ticket, turn })
    }
}

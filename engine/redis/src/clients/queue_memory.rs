//! The memory of open transactions, of all connections together.
//!
//! Clients may send many commands after `MULTI`, and the `EXEC` late or never. Until then no shard has admitted
//! the commands, so they have a limit of their own. Small transactions need no room.

use crate::options::RespOptions;
use flotilla_shard::Budget;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Room is taken in pieces of this size, and the first one is free.
const PIECE_BYTES: usize = 64 << 10;

/// The room for the queued commands of a server: as much as its node has for requests, and enough for one
/// transaction.
#[derive(Debug)]
pub struct QueueMemory {
    /// One permit for each piece.
    free: Arc<Semaphore>,
}

impl QueueMemory {
    /// On a node with `budget`.
    pub fn new(budget: &Budget, options: &RespOptions) -> QueueMemory {
        let bytes_max = usize::try_from(budget.bytes_max()).unwrap_or(usize::MAX);
        let pieces = bytes_max.max(options.transaction_bytes_max) / PIECE_BYTES;
        QueueMemory { free: Arc::new(Semaphore::new(pieces.min(Semaphore::MAX_PERMITS))) }
    }
}

/// The room that one transaction has taken. Dropping it returns the room.
#[derive(Debug, Default)]
pub struct QueueRoom {
    taken: Vec<OwnedSemaphorePermit>,
    pieces: usize,
}

impl QueueRoom {
    /// Takes room for a transaction that has grown to `bytes`. False if others have it.
    pub fn grow(&mut self, all: &QueueMemory, bytes: usize) -> bool {
        let pieces = bytes / PIECE_BYTES;
        if pieces <= self.pieces {
            return true;
        }
        let Ok(missing) = u32::try_from(pieces - self.pieces) else { return false };
        let Ok(permit) = all.free.clone().try_acquire_many_owned(missing) else { return false };
        self.taken.push(permit);
        self.pieces = pieces;
        true
    }
}

//! The open transaction of a connection: the commands since `MULTI`, and the keys of `WATCH`.
//!
//! A client may queue many commands and send `EXEC` late or never. Until then no shard has admitted them, so they have a memory
//! limit of their own.
//!
//! Invariant: the queued bytes are bounded for each transaction, and for all transactions together ([`QueueMemory`]).

use crate::codec::Arguments;
use crate::error::CommandError;
use crate::error_text::EXCEEDS_LIMIT;
use crate::metrics::CommandId;
use crate::options::RespOptions;
use bytes::Bytes;
use flotilla_shard::{Budget, Guard};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Approximate memory of a queued command besides its bytes.
const COMMAND_OVERHEAD_BYTES: usize = 128;

/// Queued requests up to this size are copied, so that they do not keep the receive buffer alive.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// A key with the version that it had at the `WATCH`, or the version since which it has been
/// absent.
pub type WatchedKey = Guard;

/// The commands queued since `MULTI`.
#[derive(Debug, Default)]
pub struct Transaction {
    queued: Vec<(CommandId, Arguments)>,
    bytes: usize,
    reservation: QueueReservation,
    /// A command was refused: the queue is empty and `EXEC` will fail.
    has_failed: bool,
}

impl Transaction {
    /// The number of queued commands.
    pub fn len(&self) -> usize {
        self.queued.len()
    }

    /// Drops all commands and makes `EXEC` fail.
    pub fn fail(&mut self) {
        *self = Transaction { has_failed: true, ..Transaction::default() };
    }

    /// Queues a command; a transaction with more than `bytes_max` bytes fails.
    ///
    /// # Errors
    ///
    /// If the transaction's or the server's memory limit for queued commands is exceeded. The
    /// transaction is then marked as failed.
    pub fn queue(
        &mut self,
        command: CommandId,
        arguments: &Arguments,
        bytes_max: usize,
        memory: &QueueMemory,
    ) -> Result<(), CommandError> {
        self.bytes += arguments.frame_bytes() + COMMAND_OVERHEAD_BYTES;
        if self.bytes > bytes_max {
            self.fail();
            return Err(CommandError::request(format!(
                "ERR the transaction {EXCEEDS_LIMIT} {bytes_max} bytes"
            )));
        }
        if !self.has_failed {
            if !self.reservation.grow(memory, self.bytes) {
                self.fail();
                return Err(CommandError::NO_ROOM_TO_QUEUE);
            }
            self.queued.push((command, arguments.detached(COPIED_BYTES_MAX)));
        }
        Ok(())
    }

    /// The queued commands; `None` if one was refused.
    pub fn into_queued(self) -> Option<Vec<(CommandId, Arguments)>> {
        (!self.has_failed).then_some(self.queued)
    }
}

/// The watched keys of a connection.
#[derive(Debug, Default)]
pub struct WatchedKeys {
    keys: HashMap<Bytes, WatchedKey>,
    /// A `WATCH` failed, so changes of its keys are unknown.
    has_failed: bool,
}

impl WatchedKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds `keys`. A key that is watched already keeps its older version.
    pub fn add(&mut self, keys: Vec<WatchedKey>) {
        for key in keys {
            self.keys.entry(key.key.clone()).or_insert(key);
        }
    }

    /// Records that a `WATCH` failed: the next transaction fails too.
    pub fn note_failed(&mut self) {
        self.has_failed = true;
    }

    /// The keys; `None` if a `WATCH` failed.
    pub fn into_guards(self) -> Option<Vec<Guard>> {
        (!self.has_failed).then(|| self.keys.into_values().collect())
    }
}

/// Memory for queued commands is reserved in pieces of this size. A transaction's first piece needs
/// no reservation.
const PIECE_BYTES: usize = 64 << 10;

/// The memory limit for the queued commands of all open transactions. It equals the node's budget
/// for requests, but is at least enough for one transaction.
#[derive(Debug)]
pub struct QueueMemory {
    /// One permit for each free piece of `PIECE_BYTES`.
    free: Arc<Semaphore>,
}

impl QueueMemory {
    /// Derives the limit from the node's request `budget`.
    pub fn new(budget: &Budget, options: &RespOptions) -> QueueMemory {
        let bytes_max = usize::try_from(budget.bytes_max()).unwrap_or(usize::MAX);
        let pieces = bytes_max.max(options.transaction_bytes_max) / PIECE_BYTES;
        QueueMemory { free: Arc::new(Semaphore::new(pieces.min(Semaphore::MAX_PERMITS))) }
    }
}

/// The queue memory that one transaction has reserved. Dropping it releases the memory.
#[derive(Debug, Default)]
pub struct QueueReservation {
    taken: Vec<OwnedSemaphorePermit>,
    pieces: usize,
}

impl QueueReservation {
    /// Extends the reservation for a transaction that has grown to `bytes`. Returns false if not
    /// enough memory is free.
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

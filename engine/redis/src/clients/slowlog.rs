//! The latest commands that were slow, for `SLOWLOG`.
//!
//! A command is timed from its start to its reply, including its wait for earlier replies of its connection. Commands that
//! need no shard are not timed. Of the arguments only the beginning of the first key is kept, so no value or password is.

use super::Client;
use crate::metrics::CommandId;
use bytes::Bytes;
use flotilla_shard::diagnosis::{Diagnosis, RingBuffer};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

/// Maximum number of entries in the slow log, as in Redis.
pub const SLOW_COMMANDS_MAX: usize = 128;

/// How many bytes of a key the slow log keeps. Every request in flight has a buffer of this size.
const KEY_BYTES: usize = 46;

/// The data that the slow log needs about a running command. The key is copied, since a slice would
/// keep the whole request in memory.
#[derive(Clone, Copy, Debug)]
pub struct CommandSummary {
    pub command: CommandId,
    /// The length of the key; `None` without one.
    key_length: Option<u32>,
    key: [u8; KEY_BYTES],
    /// The number of arguments besides the command's name and the key.
    pub others: u32,
}

impl CommandSummary {
    /// Summarizes a command that has `arguments` arguments after its name, including its first
    /// `key`, if any.
    pub fn new(command: CommandId, key: Option<&[u8]>, arguments: usize) -> CommandSummary {
        let (mut kept, whole) = ([0; KEY_BYTES], key.unwrap_or_default());
        let length = whole.len().min(KEY_BYTES);
        kept[..length].copy_from_slice(&whole[..length]);
        let others = arguments.saturating_sub(usize::from(key.is_some())) as u32;
        CommandSummary { command, key_length: key.map(|key| key.len() as u32), key: kept, others }
    }

    /// The key, if all of it was kept.
    pub fn whole_key(&self) -> Option<&[u8]> {
        self.key.get(..self.key_length? as usize)
    }

    /// The key, shortened as by Redis.
    pub fn key(&self) -> Option<Vec<u8>> {
        let length = self.key_length? as usize;
        let mut key = self.key[..length.min(KEY_BYTES)].to_vec();
        if length > KEY_BYTES {
            key.extend(format!("... ({} more bytes)", length - KEY_BYTES).bytes());
        }
        Some(key)
    }
}

/// An entry of the slow log.
#[derive(Clone, Debug)]
pub struct SlowCommand {
    /// The entry's sequence number, from 0.
    pub id: u64,
    /// When the command finished.
    pub at: SystemTime,
    pub took: Duration,
    pub summary: CommandSummary,
    pub address: SocketAddr,
    /// The client's name, set by `CLIENT SETNAME`.
    pub name: Bytes,
}

/// The slow commands of a server.
#[derive(Debug)]
pub struct SlowCommands {
    /// Holds the threshold above which a command is slow.
    pub diagnosis: Arc<Diagnosis>,
    pub latest: RingBuffer<SlowCommand, SLOW_COMMANDS_MAX>,
    count: AtomicU64,
}

impl SlowCommands {
    /// An empty slow log.
    pub fn new(diagnosis: Arc<Diagnosis>) -> SlowCommands {
        SlowCommands { diagnosis, latest: RingBuffer::default(), count: AtomicU64::new(0) }
    }

    /// Records the duration of a finished command of `client`, and logs the command if it was slow.
    pub fn note(&self, summary: &CommandSummary, took: Duration, client: &Client) {
        self.diagnosis.spikes.note("command", took);
        if self.diagnosis.slow.is_slow(took) {
            let (id, at) = (self.count.fetch_add(1, Relaxed), SystemTime::now());
            let (address, name) = (client.address, client.labels().name);
            self.latest.push(SlowCommand { id, at, took, summary: *summary, address, name });
        }
    }
}

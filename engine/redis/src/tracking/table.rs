//! Which clients of this node have cached which keys.

use super::inbox::{Inbox, Invalidations};
use crate::database::split_stored_key;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::watch;

/// When the tracking table exceeds this many bytes, it is cleared and all client caches are
/// invalidated.
const BYTES_MAX: usize = 64 << 20;

/// The memory of a key besides its bytes, and of each of its readers.
const KEY_BYTES: usize = 160;
const READER_BYTES: usize = 16;

/// The tracking table: which clients of this node have cached which keys.
#[derive(Debug, Default)]
pub struct Table {
    state: Mutex<State>,
    joined: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    inboxes: HashMap<u64, Arc<Inbox>>,
    last_id: u64,
    /// The sorted ids of the clients that have read each key. Ids of clients that have left stay
    /// until the key changes.
    readers: HashMap<Bytes, Vec<u64>>,
    bytes: usize,
    prefixes: BTreeMap<Bytes, Vec<u64>>,
}

impl Table {
    /// Adds a client, and returns its id in this table.
    pub(super) fn join(&self, inbox: Arc<Inbox>) -> u64 {
        let state = &mut *self.state.lock();
        state.last_id += 1;
        state.inboxes.insert(state.last_id, inbox);
        self.joined.send_replace(());
        state.last_id
    }

    /// Removes a client with these prefixes.
    pub(super) fn leave(&self, id: u64, prefixes: &[Bytes]) {
        let state = &mut *self.state.lock();
        state.inboxes.remove(&id);
        for prefix in prefixes {
            let Some(ids) = state.prefixes.get_mut(prefix) else { continue };
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                state.prefixes.remove(prefix);
            }
        }
        if state.inboxes.is_empty() {
            state.invalidate_all();
        }
    }

    pub fn has_clients(&self) -> bool {
        !self.state.lock().inboxes.is_empty()
    }

    /// Reports from now on when clients join.
    pub fn joins(&self) -> watch::Receiver<()> {
        self.joined.subscribe()
    }

    /// Registers client `id` for invalidations of all keys with this prefix.
    pub(super) fn add_prefix(&self, id: u64, prefix: Bytes) {
        self.state.lock().prefixes.entry(prefix).or_default().push(id);
    }

    /// Registers client `id` for an invalidation at the next change of each of these keys.
    pub(super) fn add_keys(&self, id: u64, keys: &[Bytes]) {
        let state = &mut *self.state.lock();
        for key in keys {
            let readers = state.readers.entry(key.clone()).or_insert_with(|| {
                state.bytes += key.len() + KEY_BYTES;
                Vec::new()
            });
            if let Err(at) = readers.binary_search(&id) {
                readers.insert(at, id);
                state.bytes += READER_BYTES;
            }
            if state.bytes > BYTES_MAX {
                state.invalidate_all();
            }
        }
    }

    /// Invalidates, for client `id` alone, those of `keys` that it has read.
    pub(super) fn invalidate_for(&self, id: u64, keys: &[Bytes]) {
        let state = &mut *self.state.lock();
        for key in keys {
            let Some(readers) = state.readers.get_mut(key) else { continue };
            if let Ok(at) = readers.binary_search(&id) {
                readers.remove(at);
                state.bytes -= READER_BYTES;
                state.send(&[id], key);
            }
        }
    }

    /// Sends invalidations for these changed keys, which are given in their stored form. True if
    /// any of them was tracked.
    pub fn invalidate(&self, stored: &[Bytes]) -> bool {
        let mut was_tracked = false;
        for stored in stored {
            let (_, name) = split_stored_key(flotilla_shard::pages::unaliased(stored));
            // Lock once per key, so that no reader waits for long.
            let state = &mut *self.state.lock();
            if let Some((key, readers)) = state.readers.remove_entry(name) {
                state.bytes -= key.len() + KEY_BYTES + readers.len() * READER_BYTES;
                state.send(&readers, &key);
                was_tracked = true;
            }
            for (_, ids) in state.prefixes.iter().filter(|(prefix, _)| name.starts_with(prefix)) {
                // Copy the key, so that it does not keep a shard's whole response in memory.
                state.send(ids, &Bytes::copy_from_slice(name));
                was_tracked = true;
            }
        }
        was_tracked
    }

    /// Invalidates the whole cache of every client, because any key may have changed.
    pub fn invalidate_all(&self) {
        self.state.lock().invalidate_all();
    }
}

impl State {
    fn send(&self, ids: &[u64], key: &Bytes) {
        for inbox in ids.iter().filter_map(|id| self.inboxes.get(id)) {
            inbox.put(|invalid| invalid.add(key));
        }
    }

    fn invalidate_all(&mut self) {
        (self.readers, self.bytes) = (HashMap::new(), 0);
        self.inboxes.values().for_each(|inbox| inbox.put(Invalidations::add_all));
    }
}

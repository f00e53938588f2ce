//! The scripts that this node has seen: those of `EVAL`, and those that it has found in the cluster.

use super::digest::Digest;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The script cache is cleared when it would exceed this many bytes.
const BYTES_MAX: usize = 32 << 20;

/// Approximate memory of a script besides its source.
const SCRIPT_OVERHEAD_BYTES: usize = 128;

/// A node's cache of Lua script sources, by digest.
#[derive(Debug)]
pub struct ScriptCache {
    /// Checks whether a script's source uses only the keys that it declares.
    uses_only_declared_keys: fn(&[u8]) -> bool,
    /// The cached scripts, and their total size in bytes.
    known: Mutex<(HashMap<Digest, CachedScript>, usize)>,
}

/// The source of a script, and whether it uses only its declared keys.
#[derive(Clone, Debug)]
pub struct CachedScript {
    pub source: Bytes,
    pub uses_only_declared_keys: bool,
}

impl ScriptCache {
    /// An empty cache. The function checks whether a source uses only the keys that it declares.
    pub fn new(uses_only_declared_keys: fn(&[u8]) -> bool) -> ScriptCache {
        ScriptCache { uses_only_declared_keys, known: Mutex::default() }
    }

    pub fn find(&self, digest: &Digest) -> Option<CachedScript> {
        self.known.lock().0.get(digest).cloned()
    }

    pub fn add(&self, digest: Digest, source: &Bytes) -> CachedScript {
        let (known, bytes) = &mut *self.known.lock();
        if let Some(known) = known.get(&digest) {
            return known.clone();
        }
        *bytes += source.len() + SCRIPT_OVERHEAD_BYTES;
        if *bytes > BYTES_MAX {
            known.clear();
            *bytes = source.len() + SCRIPT_OVERHEAD_BYTES;
        }
        let script = CachedScript {
            // Copy the source, so that it does not keep the receive buffer alive.
            source: Bytes::copy_from_slice(source),
            uses_only_declared_keys: (self.uses_only_declared_keys)(source),
        };
        known.insert(digest, script.clone());
        script
    }

    pub fn clear(&self) {
        *self.known.lock() = Default::default();
    }
}

//! The temporary keys under which imports build a collection.
//!
//! Each import has a staging key of its own, so the elements of two imports never mix. A set beside the key, the
//! *registry*, lists the imports that have one, so that the next import can remove what a killed one has left. It cannot
//! tell a killed import from a running one, which then finds itself unlisted, and fails.

use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::sync::LazyLock;

use flotilla::server::process::Failure;

use crate::client::resp::{Reply, encode};
use crate::transfer::pipeline::{Pipeline, Request};

/// [`beside`] uses only this many bytes of a longer key, because its result must be a valid key
/// too.
const KEY_BYTES_MAX: usize = 1024;

/// Derives a temporary key that sorts close to `key`, so that it nearly always lies in the same
/// shard and matches the same ACL patterns.
pub fn beside(key: &[u8], suffix: &str) -> Vec<u8> {
    let Some(start) = key.get(..KEY_BYTES_MAX) else {
        return [key, b"\0", suffix.as_bytes()].concat();
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    [start, format!("{:016x}\0{suffix}", hasher.finish()).as_bytes()].concat()
}

/// The random id of the import that this process runs.
pub fn import_id() -> &'static str {
    static ID: LazyLock<String> =
        LazyLock::new(|| format!("{:016x}", RandomState::new().hash_one(0)));
    &ID
}

/// The key under which the import `id` builds the collection `key`.
pub fn staging_key(key: &[u8], id: &str) -> Vec<u8> {
    beside(key, &format!("import-{id}"))
}

/// The set of the ids of the imports that have a staging key for `key`.
pub fn registry_key(key: &[u8]) -> Vec<u8> {
    beside(key, "imports")
}

/// The transaction that removes what the import `id` has staged for `key`.
pub fn removal(key: &[u8], id: &str) -> Request {
    let commands = [
        encode(&[b"MULTI"]),
        encode(&[b"DEL", &staging_key(key, id)]),
        encode(&[b"SREM", &registry_key(key), id.as_bytes()]),
        encode(&[b"EXEC"]),
    ];
    Request { bytes: commands.concat(), commands: commands.len() }
}

/// Removes what earlier imports have staged for `keys`. Error replies are ignored: leftovers do no harm to this import,
/// and an invalid key is reported when it is written.
pub fn remove_leftovers(pipeline: &mut Pipeline<'_>, keys: &[&[u8]]) -> Result<(), Failure> {
    let questions: Vec<_> =
        keys.iter().map(|key| encode(&[b"SMEMBERS", &registry_key(key)])).collect();
    let mut removals = Vec::new();
    for (key, reply) in keys.iter().zip(pipeline.call(&questions)?) {
        let Reply::List(ids) = reply else { continue };
        for id in ids {
            if let Reply::Bulk(Some(id)) = id {
                removals.push(removal(key, &String::from_utf8_lossy(&id)));
            }
        }
    }
    pipeline.request(&removals).map(drop)
}

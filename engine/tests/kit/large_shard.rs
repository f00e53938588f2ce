//! A server with one shard that is large enough for table files.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{Node, eventually, such_that};

/// Shards above 1 MiB get files of up to 8 MiB, soon after a write.
pub const SETTINGS: &str = "[storage]\ncache_bytes = '4MiB'\ncheckpoint_age = '1s'\ndisk_reserve = '64MiB'\nsegment_bytes = '12MiB'\n";

/// Sends `command` with `count` pairs: a name that begins with `prefix`, and 1 KiB that does not compress.
pub fn load(node: &Node, command: &[&str], prefix: &[u8], count: u32) {
    let mut words: Vec<Vec<u8>> = command.iter().map(|word| word.as_bytes().to_vec()).collect();
    let mut noise = DefaultHasher::new();
    for row in 0..count {
        words.push([prefix, format!("{row:05}").as_bytes()].concat());
        let value = (0..128).flat_map(|_| {
            row.hash(&mut noise);
            noise.finish().to_le_bytes()
        });
        words.push(value.collect());
    }
    node.await_ready();
    let mut client = node.client();
    client.send_words(&words);
    let reply = client.text();
    assert!(!reply.starts_with('-'), "{reply}");
}

/// Waits until the metric `flotilla_store_{name}` is at least `least`.
pub fn await_store(node: &Node, name: &str, least: f64) {
    let name = format!("flotilla_store_{name}");
    eventually(&name, || such_that(node.metric(&name), |value| *value >= Some(least)));
}

//! The writes in data directories that later versions must open, and the expected rows.
//!
//! A later release may add writes. The rows of earlier releases are stored in their folders.

use std::collections::BTreeMap;

/// The first keys of the second and the third shard.
pub const BOUNDARIES: [&str; 2] = ["k", "t"];

/// One group of keys per shard. Only the last shard has keys that expire: they advance the shard's
/// clock, which makes it expire sessions.
const GROUPS: [&str; 3] = ["a", "m", "z"];

/// The start of the year 2100, in milliseconds since 1970.
pub const YEAR_2100: u64 = 4_102_444_800_000;

/// The creation time of the session that sends the writes with request ids. It is fixed, not the
/// time of writing, because a node whose clock is behind the creation time would refuse the writes.
const BORN_MS: u64 = 1_763_733_600_000;

/// One write that succeeds.
pub enum Write {
    /// Key, value, and expiry in milliseconds since 1970.
    Put(Vec<u8>, Vec<u8>, Option<u64>),
    /// Deletes a key that exists.
    Delete(Vec<u8>),
}

pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Write {
    Write::Put(key.into(), value.into(), None)
}

/// The writes before the bulk writes, which push them into the checkpoint.
pub fn early() -> Vec<Write> {
    let mut writes = Vec::new();
    for group in GROUPS {
        writes.extend((0..20).map(|n| put(format!("{group}/{n:02}"), format!("first-{n}"))));
        writes.push(put(format!("{group}/empty"), ""));
        writes.push(put(format!("{group}/named"), "first"));
    }
    writes.push(put([0], (0..=255).collect::<Vec<u8>>()));
    writes.push(put([0, 0], "two zeros"));
    writes.push(put([255, 10, 13, 0, 32], "the last key"));
    for n in 0..4 {
        let expires_at = Some(YEAR_2100 + n);
        writes.push(Write::Put(format!("z/expires/{n}").into(), "in 2100".into(), expires_at));
    }
    writes
}

/// Megabytes that move all earlier writes from the journal into the checkpoint: `count` values
/// under four keys.
pub fn bulk(count: usize) -> Vec<Write> {
    let value = |n: usize| vec![b'a' + (n % 26) as u8; 1_000_000];
    (0..count).map(|n| put(format!("a/bulk/{}", n % 4), value(n))).collect()
}

/// The writes after the bulk, which are only in the journal.
pub fn late() -> Vec<Write> {
    let mut writes = Vec::new();
    for group in GROUPS {
        let overwritten = (0..20).step_by(3);
        writes.extend(overwritten.map(|n| put(format!("{group}/{n:02}"), format!("second-{n}"))));
        let removed = (0..20).step_by(5);
        writes.extend(removed.map(|n| Write::Delete(format!("{group}/{n:02}").into())));
        writes.extend((20..25).map(|n| put(format!("{group}/{n:02}"), format!("late-{n}"))));
    }
    writes.push(put([0, 0], [0, 255, 0]));
    writes.push(put("z/expires/1", "no more"));
    writes.push(Write::Put("z/expires/2".into(), "later".into(), Some(YEAR_2100 + 1000)));
    writes.push(Write::Delete("z/expires/3".into()));
    writes.extend((1..4).map(|n| Write::Delete(format!("a/bulk/{n}").into())));
    writes
}

/// A script for Redis clients with one session's writes with request ids, and their replies.
/// Repeating the script must give the same replies.
pub fn named() -> String {
    let mut script = "connect 2\n".to_owned();
    for (group, sequence) in [("a", 1), ("z", 3)] {
        let once = format!("> FLOTILLA.ONCE 8391 {BORN_MS}");
        script += &format!("{once} {sequence} 1 INCR {group}/visits\n< :1\\r\\n\n");
        let next = sequence + 1;
        script += &format!("{once} {next} 1 GETSET {group}/named second\n< $5\\r\\nfirst\\r\\n\n");
    }
    script
}

/// Later writes to the keys of the writes with request ids, so that a retry that took effect again
/// would be visible.
pub fn after_named() -> Vec<Write> {
    let third =
        |group| [put(format!("{group}/visits"), "7"), put(format!("{group}/named"), "third")];
    ["a", "z"].into_iter().flat_map(third).collect()
}

/// The remaining rows after `writes`: key, value and expiry, formatted by [`row`].
pub fn left<'w>(writes: impl IntoIterator<Item = &'w Write>) -> Vec<String> {
    let mut rows = BTreeMap::new();
    for write in writes {
        match write {
            Write::Put(key, value, expiry) => drop(rows.insert(key, (value, *expiry))),
            Write::Delete(key) => assert!(rows.remove(key).is_some(), "{}", word(key)),
        }
    }
    rows.into_iter().map(|(key, (value, expiry))| row(key, value, expiry)).collect()
}

/// A row as a line of text: key, value, and expiry.
pub fn row(key: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> String {
    let value = match value {
        // The bulk values are abbreviated.
        [first, rest @ ..] if rest.len() > 100 && rest.iter().all(|byte| byte == first) => {
            format!("{}*{}", value.len(), word(&[*first]))
        }
        _ => word(value),
    };
    let expiry = expires_at_ms.map_or("never".to_owned(), |ms| ms.to_string());
    format!("{} {value} {expiry}", word(key))
}

/// Bytes as one word, escaped as in scripts for Redis clients.
pub fn word(bytes: &[u8]) -> String {
    match bytes {
        [] => "\"\"".to_owned(),
        _ => bytes.escape_ascii().to_string().replace(' ', "\\x20"),
    }
}

//! Recognizes a file that was passed as a backup or an export by its first bytes, and tells the
//! user how to use such a file.

use std::fmt;
use std::path::Path;

/// Bytes read to recognize a file. The field that marks a Redis dump as the start of an append-only
/// file comes late in its header.
pub(crate) const FIRST_BYTES: usize = 512;

/// For each compression format: its magic bytes, its name, and the command that decompresses it.
const COMPRESSED: [(&[u8], &str, &str); 5] = [
    (b"\x1f\x8b", "gzip", "zcat"),
    (b"\x28\xb5\x2f\xfd", "zstd", "zstdcat"),
    (b"\xfd7zXZ\0", "xz", "xzcat"),
    (b"BZh", "bzip2", "bzcat"),
    (b"\x04\x22\x4d\x18", "lz4", "lz4cat"),
];

/// Header fields, with the value 1, that mark a Redis dump as the start of an append-only file.
const LOG_MARKS: [&[u8]; 2] = [b"aof-base\xc0\x01", b"aof-preamble\xc0\x01"];

/// A recognized kind of file that needs a different command. `Display` prints advice for the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileKind {
    /// An empty file.
    Empty,
    /// A compressed file.
    Compressed {
        /// The name of the compression.
        by: &'static str,
        /// The command that decompresses the file.
        reader: &'static str,
    },
    /// A backup.
    Backup,
    /// Lines of `flotilla export`.
    Export,
    /// A dump of a Redis, such as `dump.rdb`.
    RedisDump,
    /// A Redis append-only file, the beginning of such a file, or its manifest.
    RedisLog,
    /// Commands for `redis-cli --pipe`.
    RedisCommands,
}

impl FileKind {
    /// Recognizes a file by its first bytes.
    pub fn of(first: &[u8]) -> Option<FileKind> {
        let has = |mark: &[u8]| first.windows(mark.len()).any(|part| part == mark);
        if let Some((_, by, reader)) = COMPRESSED.iter().find(|(mark, ..)| first.starts_with(mark))
        {
            return Some(FileKind::Compressed { by, reader });
        }
        Some(match first {
            [] => FileKind::Empty,
            [b'{', ..] => FileKind::Export,
            _ if first.starts_with(b"FLOTILLA BACKUP\n") => FileKind::Backup,
            _ if is_redis_dump(first) => {
                if LOG_MARKS.iter().any(|mark| has(mark)) {
                    FileKind::RedisLog
                } else {
                    FileKind::RedisDump
                }
            }
            _ if first.starts_with(b"file ") && has(b" seq ") => FileKind::RedisLog,
            // An append-only file begins with `SELECT`, possibly after a timestamp.
            [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => {
                let start = &first[..first.len().min(64)].to_ascii_uppercase();
                match start.windows(12).any(|part| part == b"$6\r\nSELECT\r\n") {
                    true => FileKind::RedisLog,
                    false => FileKind::RedisCommands,
                }
            }
            _ => return None,
        })
    }

    /// Recognizes a folder by the names of its entries.
    pub fn of_folder(folder: &Path) -> Option<FileKind> {
        let has = |name: &str| folder.join(name).exists();
        if has("appendonlydir") || has("appendonly.aof") || has("appendonly.aof.manifest") {
            return Some(FileKind::RedisLog);
        }
        has("dump.rdb").then_some(FileKind::RedisDump)
    }
}

/// True also if the magic bytes are cut short, or damaged while the field after them is not.
fn is_redis_dump(first: &[u8]) -> bool {
    let has_magic = |magic: &[u8]| first.starts_with(magic) || magic.starts_with(first);
    let has_field = |name: &[u8]| first.get(9..).is_some_and(|rest| rest.starts_with(name));
    has_magic(b"REDIS0")
        || has_magic(b"VALKEY")
        || has_field(b"\xfa\x09redis-ver")
        || has_field(b"\xfa\x0avalkey-ver")
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileKind::Empty => f.write_str("it is empty: has the command failed that should write it?"),
            FileKind::Compressed { by, reader } => write!(
                f,
                "it is compressed by {by}: pipe it through `{reader}` into this command, with - instead of the file"
            ),
            FileKind::Backup => f.write_str(
                "it is a backup: use `flotilla backup restore`, or for single keys `flotilla backup export FILE | \
                 flotilla import`",
            ),
            FileKind::Export => f.write_str("it is an export: use `flotilla import`"),
            FileKind::RedisDump => f.write_str(
                "it is a dump of a Redis: import the file into a running node, as in `flotilla import dump.rdb`",
            ),
            FileKind::RedisLog => f.write_str(
                "it is an append-only file of a Redis. Let a Redis read a copy of its data directory, `redis-server \
                 --port 6380 --dir COPY --appendonly yes`, and copy the keys from there: `flotilla import --redis \
                 127.0.0.1:6380`",
            ),
            FileKind::RedisCommands => f.write_str(
                "it has commands of the Redis protocol: send them to a node, with `redis-cli -p 7001 --pipe < FILE`",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_recognized_by_their_first_bytes() {
        let aux = |mark: &str, is_log: u8| {
            [b"REDIS0011\xfa\tredis-ver\x057.2.4\xfa", mark.as_bytes(), &[0xc0, is_log]].concat()
        };
        for (first, kind) in [
            (b"".to_vec(), Some(FileKind::Empty)),
            (b"\x1f\x8b\x08\0".to_vec(), Some(FileKind::Compressed { by: "gzip", reader: "zcat" })),
            (b"{\"key\"".to_vec(), Some(FileKind::Export)),
            (aux("\x08aof-base", 0), Some(FileKind::RedisDump)),
            (aux("\x08aof-base", 1), Some(FileKind::RedisLog)),
            (aux("\x0caof-preamble", 1), Some(FileKind::RedisLog)),
            (b"file appendonly.aof.1.base.rdb seq 1 type b\n".to_vec(), Some(FileKind::RedisLog)),
            (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n".to_vec(), Some(FileKind::RedisLog)),
            (b"#TS:1700000000\r\n*2\r\n$6\r\nselect\r\n".to_vec(), Some(FileKind::RedisLog)),
            (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n".to_vec(), Some(FileKind::RedisCommands)),
            (b"PK\x03\x04".to_vec(), None),
            (b"some text".to_vec(), None),
            (b"* a list".to_vec(), None),
        ] {
            assert_eq!(FileKind::of(&first), kind, "{}", first.escape_ascii());
        }
    }
}

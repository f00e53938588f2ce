//! Limits: requests that Redis would execute, but Flotilla refuses.
//!
//! Clients rely on Redis's behaviour: there, the first half of `LRANGE; DEL` in a transaction
//! cannot fail. So a [`Limit`] never becomes the reply of one command among others. It aborts the
//! whole transaction or script without effect, and no script can catch it.
//!
//! What is absent: limits on time and on the size of log entries (`OverlayError`), full disks
//! (`RouteError`), and unsupported features, for which clients probe.

use crate::error_text::{EMPTY_KEY, EXCEEDS_LIMIT, RESERVED_KEYS};

/// A refusal that depends on sizes, on the cluster's format, or on damage. Its text follows the code `ERR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("{EMPTY_KEY}; keys have at least one byte")]
    EmptyKey,
    #[error("the key of {bytes} bytes {EXCEEDS_LIMIT} {bytes_max}")]
    Key { bytes: usize, bytes_max: usize },
    #[error("{RESERVED_KEYS} \\xff\\xffredis are those of databases 1 to 15: use SELECT")]
    KeyOfDatabases,
    #[error(
        "{RESERVED_KEYS} \\xff\\xffredis\\xff or end with \\xff\\xffredis\\xffflotilla:key:7c41e9d20b5 are reserved: \
         choose another one. Those of earlier releases begin with \\xff\\xffredit\\x00 once the upgrade is complete"
    )]
    KeyOfPages,
    #[error("the value of {bytes} bytes {EXCEEDS_LIMIT} {bytes_max}")]
    Value { bytes: usize, bytes_max: usize },
    /// A value would grow beyond the limit. The text begins like that of Redis, whose limit is
    /// higher.
    #[error(
        "string exceeds maximum allowed size (proto-max-bulk-len), which is limits.value_bytes_max here"
    )]
    GrownValue,
    #[error("the name of a channel {EXCEEDS_LIMIT} {bytes_max} bytes")]
    Channel { bytes_max: usize },
    #[error("the messages are too large together: publish fewer at a time")]
    Messages,
    #[error("the reply {EXCEEDS_LIMIT} {bytes_max} bytes: ask for less at a time")]
    Reply { bytes_max: usize },
    #[error("the keys exceed the limit of {bytes_max} bytes in one reply: use SCAN")]
    ListedKeys { bytes_max: usize },
    #[error(
        "{bytes} bytes are more than the {bytes_max} allowed, and nothing was written: do it in parts"
    )]
    Call { bytes: u64, bytes_max: u64 },
    #[error(
        "a collection above 32 MiB cannot be copied within a shard, nor reach another shard while it changes faster than it \
         is copied or an upgrade is unfinished: copy it in parts, or pause its writers"
    )]
    Copy,
    #[error(
        "string exceeds maximum allowed size, or a collection above 32 MiB cannot be copied or moved, \
         or more than 48 MiB of values stored and returned: do it in parts"
    )]
    Steps,
    #[error("the values to sort or to store exceed the limit of a reply: sort less at a time")]
    Sort,
    #[error("the pattern is too long for the elements: use a shorter one")]
    ScanPattern,
    #[error(
        "values of {} and {} bytes are too long for LCS: their product exceeds {cells_max}; compare shorter parts",
        lengths[0],
        lengths[1]
    )]
    Lcs { lengths: [usize; 2], cells_max: usize },
    #[error(
        "{}", flotilla_shard::until_upgraded!("values other than strings wait")
    )]
    FormatWithoutCollections,
    #[error("{}", flotilla_shard::until_upgraded!("databases 1 to 15 wait"))]
    FormatWithoutDatabases,
    #[error("this command needs release 0.2.2 on all nodes: see `flotilla upgrade status`")]
    FormatWithoutCommand,
    #[error(
        "the payload {EXCEEDS_LIMIT} {bytes_max} bytes: use `flotilla export`, or read the collection in parts"
    )]
    Dump { bytes_max: usize },
    #[error(
        "the restored value {EXCEEDS_LIMIT} {bytes_max} bytes, and nothing was written: use `flotilla import`"
    )]
    Restore { bytes_max: usize },
    #[error(
        "the payload has {0}, which Flotilla cannot store: `flotilla import` copies everything else"
    )]
    Unrestorable(&'static str),
    #[error("the stream is damaged: restore the key from a backup, or delete it")]
    DamagedStream,
    #[error(
        "the script of {bytes} bytes {EXCEEDS_LIMIT} {bytes_max}; pass values as arguments instead of writing \
         them into it"
    )]
    ScriptSource { bytes: usize, bytes_max: usize },
    #[error("the script needs more than 64 MiB of memory: work on less at a time")]
    ScriptMemory,
    #[error("the arguments are too large together: pass fewer at a time")]
    ScriptArguments,
    #[error("a function of a library takes and returns at most 1000 values: pass fewer at a time")]
    ScriptValues,
    #[error("the pattern is too long: use at most 10000 bytes")]
    ScriptPattern,
    #[error("tables are nested more than {depth_max} deep: use flatter ones")]
    ScriptNesting { depth_max: usize },
    #[error("the reply is larger than 64 MiB: return less at a time")]
    ScriptReply,
}

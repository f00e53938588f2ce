//! Formats: the bytes that a shard's log, checkpoints and snapshots may contain, and the rules by
//! which its commands are applied.
//!
//! Releases differ in the formats that they read, and replicas that apply one log by different
//! rules diverge. So each shard has its own format, which is stored with its rows and raised by an
//! entry in its own log: every replica changes its rules at the same index. Before that
//! all members of the cluster agree on it (the router's `upgrade`); `docs/operate/upgrading.md` describes
//! the whole procedure.
//!
//! | format | what it added |
//! | --- | --- |
//! | 1 | commands, and shard records of version 2 |
//! | 10 | the entry that raises a format, and shard records that contain theirs; the offset of the shard's clock; members that change; restoring; what programs of clients have done; entries with several writes. Frames: all messages behind kind 7 |
//! | 11 | frames only: questions about the starts and settings of a node; reads of many keys with a limit |
//! | 12 | log entries of up to 32 MiB, whatever the longest value is |
//! | 13 | stores in which large shards have levels |
//! | 14 | users with rights: data directories have a list of them, and frames exchange it |
//! | 15 | transactions over several shards: their steps in logs, their locks in shard records; batches with conditions |
//! | 16 | shards that split and merge: handovers in logs and shard records; what the planner and idle shards send |
//! | 17 | batches with counters; watched ranges and their latest changes in logs and shard records; clients without data |
//! | 18 | frames only: questions of admin servers to each other |
//! | 19 | collections: their heads and pages in logs, stores and frames; clients that wait for keys |
//! | 20 | a commit needs the lock of its anchor; mended ranges keep no locks outside; a step that exceeds a size fails its transaction; takers that withdraw; aliases of keys; the peak size in stores; sessions and cursors by user. Frames: questions of a recovery about handovers; joining in place |
//!
//! No release reads 2 to 9 as its newest format, and shards rise from 1 to 10 in one step.
//! [`FORMAT_FOUNDED`] is the only one of them in data.
//!
//! A format that changes only frames needs no agreement: the handshake exchanges the highest
//! one that a node reads, and nothing newer is sent to it. No shard is raised to such a format, so
//! that it does not prevent a downgrade.

/// A format's number. 0 means none.
pub type Format = u8;

/// The format that every release reads and writes. A shard beyond it has risen.
pub const FORMAT_OLDEST: Format = 1;

/// The format in which the meta group is founded, and with which the directory of a joining node is
/// marked. Both exist only in clusters that have risen, and take over the cluster's format at once.
/// Founders of all releases must begin with the same record. It is format 10 without restores,
/// programs, and entries with several writes.
pub const FORMAT_FOUNDED: Format = 6;

/// The second format of a release.
pub const FORMAT_10: Format = 10;

/// From this format on nodes ask each other which start of a node is the real one. Frames only.
pub const FORMAT_WITH_INQUIRIES: Format = 11;

/// From this format on reads of many keys can have a limit. Frames only.
pub const FORMAT_WITH_LIMITS: Format = 11;

/// From this format on entries of the log may have 32 MiB, and journals make room for longer ones
/// than their files have.
pub const FORMAT_WITH_LONG_ENTRIES: Format = 12;

/// From this format on the store writes the changes of large shards as levels.
pub const FORMAT_WITH_LEVELS: Format = 13;

/// From this format on a cluster may have users. Releases that do not know them would let everyone in, so the mark of
/// the directory keeps those away.
pub const FORMAT_WITH_USERS: Format = 14;

/// From this format on shards lock keys for transactions, and batches may have conditions.
pub const FORMAT_WITH_TRANSACTIONS: Format = 15;

/// From this format on shards hand keys over to each other, so that they split and merge.
pub const FORMAT_WITH_SPLITS: Format = 16;

/// From this format on shards keep the changes of watched keys, and batches may have counters.
pub const FORMAT_WITH_WATCHES: Format = 17;

/// From this format on nodes serve clients without data on their peer ports.
pub const FORMAT_WITH_CLIENTS: Format = 17;

/// From this format on admin servers ask each other on behalf of operators. Frames only.
pub const FORMAT_WITH_ADMIN_QUESTIONS: Format = 18;

/// From this format on values may be collections.
pub const FORMAT_WITH_COLLECTIONS: Format = 19;

/// The fourth format of a release. It has all new bytes and rules since 19.
pub const FORMAT_20: Format = 20;

/// The highest format of logs and stores that this release reads and writes.
pub const FORMAT_NEWEST: Format = FORMAT_20;

/// The highest format whose frames this release reads.
pub const FRAMES_NEWEST: Format = FORMAT_20;

/// The formats that changed only frames. A node that reads one stores the latest format before it.
const FRAMES_ONLY: [Format; 2] = [FORMAT_WITH_INQUIRIES, FORMAT_WITH_ADMIN_QUESTIONS];

/// Why a write with an [alias](flotilla_storage::pages::alias) is refused below [`FORMAT_20`]: earlier releases would store
/// it under another key.
pub const ALIAS_TOO_EARLY: &str = "keys with \\xff\\xffredis\\xff before their last 24 bytes can only be read until the \
    upgrade is complete: `flotilla upgrade finish`, or `Engine::upgrade`";

/// True if data of this format may exist and this release reads it.
pub fn is_readable(format: Format) -> bool {
    matches!(format, FORMAT_OLDEST | FORMAT_FOUNDED..=FORMAT_NEWEST)
}

/// The highest format of logs and stores of a release that reads frames up to `reads`.
pub fn stored_format(reads: Format) -> Format {
    let stored = (FORMAT_OLDEST..=reads).rev().find(|format| !FRAMES_ONLY.contains(format));
    stored.unwrap_or(reads)
}

/// The highest format of frames of a release that stores formats up to `stored`.
pub fn frames_format(stored: Format) -> Format {
    let later = (stored + 1..=FRAMES_NEWEST).take_while(|format| FRAMES_ONLY.contains(format));
    later.last().unwrap_or(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Also for other releases: a node that reads up to 11 has never marked more than 10.
    #[test]
    fn formats_of_frames_are_never_stored() {
        for (reads, stores) in [(1, 1), (10, 10), (11, 10), (12, 12), (18, 17), (19, 19)] {
            assert_eq!(stored_format(reads), stores);
        }
        assert_eq!([1, 10, 12].map(frames_format), [1, 11, 12]);
        assert_eq!(frames_format(FORMAT_NEWEST), FRAMES_NEWEST);
    }
}

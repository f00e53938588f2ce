//! Data formats: the bytes that a shard's log, checkpoints and snapshots may contain, and the rules by
//! which its commands are applied.
//!
//! Releases differ in the formats that they read, and replicas that apply one log by different
//! rules diverge. So each shard has its own format, which is stored with its rows and raised by an
//! entry in its own log: every replica changes its rules at the same index. Before that, all members
//! of the cluster agree on the format (the router's `cluster::upgrade`). `docs/operate/upgrading.md`
//! describes the whole procedure.
//!
//! Each release has one format, and each feature is gated by the format of the release that brought it.
//!
//! | format | what it added |
//! | --- | --- |
//! | 1 | commands, and shard records of version 2 |
//! | 10 | upgrades, the offset of the shard's clock, membership changes, restores, calls, entries with several writes; all peer messages behind kind 7 |
//! | 19 | entries of up to 32 MiB, levels in the store, users, transactions, splits and merges, watches, collections, clients without data; the peer messages for them |
//! | 20 | a commit needs the lock of its anchor; repaired ranges keep no locks outside; a step that exceeds a size fails its transaction; handovers can be withdrawn; aliases of keys; the peak size in stores; sessions and cursors by user; comparisons of replicas; splits by adoption; reservations of pages for large collections that move or are renamed; cells and preferred leaders; read points, and reverse scans in them and under locks; large removals; procedures at leaders; more sessions per shard; peer messages for the recovery of handovers and for joining in place |
//! | 21 | evidence about open findings of comparisons; voters state their whole lease promise; peer messages about lost files; shared locks; watches that stay near their own keys; the names of state machines; parcels; table files; counts in slices; flushes ahead of an adoption |
//! | 22 | a write that reads rows takes a version even without effect; comparisons read shards of one voter; group commits; scripts and transactions in the batches of pipelines; the guard for unwatched keys |
//!
//! Releases have stored only two other numbers: [`FORMAT_FOUNDED`] and [`FORMAT_WITH_USERS`].

/// A format's number. 0 means none.
pub type Format = u8;

/// The format that every release reads and writes.
pub const FORMAT_OLDEST: Format = 1;

/// The format in which the meta group is founded, and with which the directory of a joining node is
/// marked. Both exist only in clusters beyond [`FORMAT_OLDEST`], and adopt the cluster's format at once.
/// Founders of all releases must begin with the same record. It is format 10 without restores,
/// calls, and entries with several writes.
pub const FORMAT_FOUNDED: Format = 6;

/// The format of release 0.2.0.
pub const FORMAT_10: Format = 10;

/// The gate for users, and the mark of a data directory into which a backup with users is restored.
/// The mark locks out releases without users, which would let everyone in. A cluster of such directories
/// may run in this format until its upgrade, with users but without the rest of [`FORMAT_19`].
pub const FORMAT_WITH_USERS: Format = 14;

/// The format of release 0.2.1.
pub const FORMAT_19: Format = 19;

/// The format of release 0.2.2.
pub const FORMAT_20: Format = 20;

/// The format of release 0.2.3.
pub const FORMAT_21: Format = 21;

/// The format of release 0.2.4.
pub const FORMAT_22: Format = 22;

/// The highest format of logs and stores that this release reads and writes.
pub const FORMAT_NEWEST: Format = FORMAT_22;

/// The highest format whose frames this release reads. The upgrade relies on its being the same.
pub const FRAMES_NEWEST: Format = FORMAT_NEWEST;

/// The message for a feature that the cluster's format lacks, as a `&'static str`. The argument begins the
/// sentence: "scripts wait".
#[macro_export]
macro_rules! until_upgraded {
    ($subject:literal) => {
        concat!($subject, " until the upgrade is complete: `flotilla upgrade finish`")
    };
}

/// Why a write with an [alias](flotilla_storage::pages::alias) is refused below [`FORMAT_20`]: earlier releases would store
/// it under another key.
pub const ALIAS_TOO_EARLY: &str =
    until_upgraded!("keys with \\xff\\xffredis\\xff before their last 24 bytes can only be read");

/// True if data of this format may exist and this release reads it.
pub fn is_readable(format: Format) -> bool {
    matches!(format, FORMAT_OLDEST | FORMAT_FOUNDED..=FORMAT_NEWEST)
}

#[doc(hidden)]
pub use crate::compat::in_format::*;

//! The write-ahead log of a node, shared by all of its groups.
//!
//! A node hosts thousands of groups but has one disk, so all groups append to one stream of segment
//! files and share each fsync. [`Journal`] is the synchronous core: `write` adds a round of changes
//! to a batch, `sync` makes it durable. [`JournalThread`] runs it and commits the writes of all
//! lanes together. [`JournalReader`] reads entries from any thread. `docs/internals/formats/journal.md`
//! specifies the bytes and the rules of recovery.
//!
//! Invariants:
//!
//! * Writes that were reported durable survive any crash. Other writes may survive too, but in
//!   order: if a round survives, so do all earlier rounds.
//! * A round (the changes of one `write` call) survives as a whole or not at all.
//! * A failed write or sync stops the journal: the page cache can no longer be trusted. A full disk
//!   does not: the journal keeps the writes queued until there is space.
//! * Damage affects only the groups whose records it hit, never the process. A group that may have
//!   lost data is durably marked *suspect*.
//! * A record that supersedes another one comes after it on disk, and segments are freed oldest
//!   first. So no record outlives the one that superseded it.
//!
//! What is absent: the meaning of the data. Terms are labels; hard states and the metadata of
//! groups are opaque bytes. Consensus decides which entry may replace which, and what a suspect
//! group may still do. The size of the log is not limited: live bytes shrink only by
//! [`Change::Compact`] and [`Change::Death`].
//!
//! | Module | Subject |
//! | --- | --- |
//! | `core`, `plan`, `commit` | writing rounds: batches, segments, one sync for all |
//! | `thread`, `queue`, `health` | group commit, the next round, the state of the journal |
//! | `format/` | encoding of batches and records |
//! | `segments/`, `reserve` | segment files and the reserve |
//! | `index/`, `reader` | live records and their positions; reading entries |
//! | `space` | freeing segments, rewriting live records |
//! | `recovery/` | opening the journal after a crash |

mod change;
mod commit;
mod core;
mod error;
mod format;
mod health;
mod index;
mod metrics;
mod options;
mod plan;
mod queue;
mod reader;
mod recovery;
mod reserve;
mod segments;
mod space;
mod thread;

pub use self::core::{Journal, JournalStats};
pub use change::{Change, LogEntry, STATE_BYTES_MAX, Write};
pub use error::{JournalError, ReadError};
pub use health::{JournalHealth, RoundTimes};
pub use metrics::JournalMetrics;
pub use options::{BLOCK_BYTES, JournalOptions, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
pub use reader::JournalReader;
pub use recovery::{
    Corruption, InspectedBatch, InspectedGroup, InspectedSegment, Inspection, Place, PlaceKind,
    RecoveredGroup, Recovery, inspect, make_room,
};
pub use thread::{Completion, JournalHandle, JournalThread};

//! Changes of a group that the journal makes durable.

use bytes::Bytes;

use crate::GroupId;

/// Maximum length of the hard state in a [`Change::Append`], in bytes.
pub const STATE_BYTES_MAX: usize = 64;

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the group's log; the first is 1.
    pub index: u64,
    /// Raft term of the entry. To the journal it is only a label.
    pub term: u64,
    /// Opaque bytes; may be empty.
    pub payload: Bytes,
}

/// A change of one group, with a ticket that identifies it when the journal reports it as durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The group.
    pub group: GroupId,
    /// Token that the journal reports back once the change is durable, and does not interpret. A
    /// group's writes are reported in the order of submission, so ascending tickets are reported in
    /// ascending order.
    pub ticket: u64,
    /// The change.
    pub change: Change,
}

/// The effect of a write on its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Appends entries and replaces the group's state. After a crash either both survive or
    /// neither.
    Append {
        /// Raft hard state, at most [`STATE_BYTES_MAX`] bytes; `None` = unchanged.
        state: Option<Bytes>,
        /// Contiguous entries, possibly none. If the first index is not above the group's last
        /// index, the entries replace the log from that index on.
        entries: Vec<LogEntry>,
    },
    /// Creates the group. Must be its first change, or the first after a `Death`.
    Birth {
        /// Opaque metadata of the group. Recovery returns it as long as the group exists.
        meta: Bytes,
    },
    /// Removes the group and everything that it wrote. Submit this change from the same lane as the
    /// group's other writes: its durability report then implies that their reports were sent, and
    /// another lane may create the group again.
    Death,
    /// Marks the group as suspect: it may have lost data, and recovery returns it as suspect from
    /// now on. Only `Death` or an operator clears the mark: see
    /// [`JournalOptions::lift_marks`](super::JournalOptions::lift_marks).
    Suspect,
    /// Like `Suspect`, for a group that has certainly lost data. Only `Death` clears this mark.
    Lost,
    /// Compacts the log: everything up to `index` is in a durable checkpoint.
    ///
    /// If the log has an entry at `index` with this `term`, entries above it stay. Otherwise (a
    /// snapshot replaced the log) the log is emptied and continues at `index + 1`. An index at or
    /// below the base, up to which the log is already compacted, has no effect.
    Compact {
        /// Last index to remove.
        index: u64,
        /// Term of the entry at `index`.
        term: u64,
    },
}

//! The upgrade of a shard's format, by an entry of its log.
//!
//! Invariant: a format is proposed only after every node of the cluster has marked its data directory for it.

use super::Replica;
use super::effects::Now;
use crate::command::{Change, Command, Origin};
use crate::format::{FORMAT_20, FORMAT_21, FORMAT_22, Format};
use flotilla_raft::Term;

/// A proposal to upgrade the shard's format. One per term is enough: a leader loses no entry of its
/// own term.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FormatProposal {
    term: Term,
    format: Format,
}

impl Replica {
    /// Proposes `format` if this replica leads and its shard has a lower format. Call this
    /// repeatedly until the shard is upgraded, since the leadership may change.
    pub(super) fn raise_format(&mut self, now: &Now, format: Format) {
        if format >= FORMAT_20 {
            // On a new node no shard has been upgraded yet, and the first snapshot would become one
            // long table, which is slow to divide in a split.
            self.machine.shard().use_levels();
        }
        if format >= FORMAT_21 {
            self.machine.shard().use_table_files();
        }
        if format >= FORMAT_22 {
            self.machine.shard().record_expiries();
        }
        let proposing = Some(FormatProposal { term: self.raft.term(), format });
        let is_needed = self.machine.format() < format && self.proposed_format != proposing;
        if !is_needed || !self.leads() || !self.is_settled() || self.is_replacing_rows() {
            return;
        }
        let command = Command {
            origin: Origin::default(),
            stamp_ms: self.optional_stamp_ms(now),
            value_bytes_max: self.options.value_bytes_max,
            change: Change::RaiseFormat { format },
        };
        if self.raft.propose(now.time, command.encode()).is_ok() {
            self.proposed_format = proposing;
        }
    }

    /// The shard's format, as of the last applied entry.
    pub fn format(&self) -> Format {
        self.machine.format()
    }
}

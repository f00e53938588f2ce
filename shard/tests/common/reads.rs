//! The read pool of a node: looks up rows and expired keys for replicas.

use super::Group;
use flotilla_shard::effects::Event;
use flotilla_shard::{ColdRead, ColdReadOutcome, Reply};

/// Rows per step of a search for expired keys. Small, so that a search takes several steps.
const SCANNED_ROWS_MAX: usize = 2;

impl Group {
    pub(super) fn answer_reads(&mut self, n: u64) -> bool {
        let member = &mut self.members[n as usize - 1];
        if member.reads_held || member.held_reads.is_empty() {
            return false;
        }
        for read in std::mem::take(&mut member.held_reads) {
            self.event(n, read.perform());
        }
        true
    }

    pub(super) fn run_cold_read(&mut self, n: u64, read: ColdRead) {
        let ColdReadOutcome::Answered(result) = read.run() else {
            self.event(n, Event::ReadUnresolved(Box::new(read.request)));
            return;
        };
        match read.request.reply {
            Reply::Oneshot(sender) => drop(sender.send(result)),
            Reply::Peer { node, id } => self.replies.push((node, id, result)),
            Reply::Shared(_) => unreachable!("only lanes share replies"),
        }
    }

    /// Runs the reads of clients that were held, and holds no further ones.
    pub fn run_held_cold_reads(&mut self) {
        for (n, read) in self.held_cold_reads.take().unwrap_or_default() {
            self.run_cold_read(n, read);
        }
    }

    pub(super) fn search_expired(&mut self, n: u64) -> bool {
        let scans = std::mem::take(&mut self.members[n as usize - 1].scans);
        let moved = !scans.is_empty();
        for scan in scans {
            self.event(n, scan.perform(SCANNED_ROWS_MAX));
        }
        moved
    }
}

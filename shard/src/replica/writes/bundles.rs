//! Proposing writes that wait together as one entry: see [`Bundle`].

use super::proposals::{PendingProposal, Place};
use crate::command::{BUNDLED_BYTES_MAX, BUNDLED_WRITES_MAX, Bundle};
use crate::format::FORMAT_10;
use crate::replica::Replica;
use crate::replica::effects::{Effects, Now, refuse};
use crate::request::{Operation, Request};
use flotilla_mutation::{Mutation, planted};

/// Bytes of a write in a bundle beyond its key and value, about.
const WRITE_OVERHEAD_BYTES: usize = 48;

/// Larger writes have an entry of their own: memtables do not copy large values, and one of them would
/// keep the whole bundle in memory.
const WRITE_BYTES_MAX: u64 = 8 << 10;

impl Replica {
    /// How many of the next queued writes can share an entry.
    pub(super) fn bundled(&self, now: &Now) -> usize {
        if self.machine.format() < FORMAT_10 || now.conditions.is_disk_full {
            return 1;
        }
        let mut bytes = 0;
        let fits = |request: &&Request| {
            let Operation::Write(write) = &request.operation else { return false };
            let write_bytes = write.payload_bytes();
            bytes += write_bytes;
            bytes <= BUNDLED_BYTES_MAX
                && write_bytes <= WRITE_BYTES_MAX
                && write.may_share_entry()
                && !self.machine.is_closed_for(write)
                && self.blocker(write).is_none()
        };
        self.queued_writes.iter().take(BUNDLED_WRITES_MAX).take_while(fits).count()
    }

    /// About how many bytes the next `count` queued writes have as one entry.
    fn bundle_bytes(&self, count: usize) -> usize {
        let bytes = self.queued_writes.iter().take(count).map(|request| match &request.operation {
            Operation::Write(write) => write.payload_bytes() as usize + WRITE_OVERHEAD_BYTES,
            _ => 0,
        });
        bytes.sum::<usize>() + 2 * WRITE_OVERHEAD_BYTES
    }

    /// Proposes the next `count` queued writes as one entry. True if that is possible; else they are
    /// refused.
    pub(super) fn propose_bundle(
        &mut self,
        now: &Now,
        count: usize,
        effects: &mut Effects,
    ) -> bool {
        let (stamp_ms, shift_ms) = (self.stamp_ms(now), self.shift_ms(now));
        let begun_ms = self.expiring.clock.begun_ms();
        let bytes = self.bundle_bytes(count);
        let mut bundle = Bundle::new(stamp_ms, self.options.value_bytes_max, bytes);
        let (mut waiting, mut watched) = (Vec::with_capacity(count), Vec::new());
        let first = self.queued_writes.front().map(|request| request.origin);
        for request in self.queued_writes.drain(..count) {
            let Request { operation, mut origin, deadline, entered, sent, permit, reply, .. } =
                request;
            if planted(Mutation::ShareOrigin) {
                origin = first.unwrap_or_default();
            }
            let Operation::Write(mut write) = operation else {
                unreachable!("only writes are queued")
            };
            if shift_ms != 0 {
                write.shift_times(shift_ms);
            }
            write.prolong(begun_ms);
            bundle.push(&origin, &write);
            if self.absent_keys.is_watching() {
                watched.push(write);
            }
            let (name, proposed) = (origin.name(), now.instant);
            let write = PendingProposal { reply, deadline, entered, sent, name, proposed, permit };
            waiting.push(write);
        }
        match self.raft.propose(now.time, bundle.finish()) {
            Ok(position) => {
                self.share.take(count, bytes as u64);
                for write in watched {
                    self.absent_keys.proposed(now.time, &write, position.index);
                }
                for (part, waiting) in (0..).zip(waiting) {
                    let place = Place { index: position.index.0, term: position.term.0, part };
                    self.proposals.push(place, waiting);
                }
                true
            }
            Err(error) => {
                let refusal = self.write_refusal(error);
                for waiting in waiting {
                    refuse(waiting.reply, waiting.permit, refusal.clone(), effects);
                }
                false
            }
        }
    }
}

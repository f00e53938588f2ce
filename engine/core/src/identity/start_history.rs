//! The file `lineage` of a data directory: its own starts, by which other nodes recognize old copies.
//!
//! Other nodes store the last start of this node that they have seen. A directory whose history
//! lacks that start was copied before it, and lacks the node's votes and acknowledgements since
//! then.
//!
//! Each start is recorded here before the file `node` counts it, so no message of this node
//! precedes its entry. A start number without an entry was counted by a release that wrote no
//! entries; then only the numbers are compared.
//!
//! What is absent: what follows for the node's replicas (see `stale_directory`).

use flotilla_router::transport::Start;
use flotilla_shard::{DecodeError, Reader, Writer};

/// The name of the file.
pub(crate) const FILE: &str = "lineage";

/// Maximum length of each list of starts, own and adopted. Older own starts are recognized by their
/// number only.
const KEPT_MAX: usize = 1000;

/// The starts of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartHistory {
    /// The directory's own starts in ascending order; the last is the current start.
    own: Vec<Start>,
    /// Starts of other copies of the directory, whose state this directory no longer needs.
    adopted: Vec<Start>,
}

impl StartHistory {
    /// Records a new current start with the number `boot`.
    pub(crate) fn begin(&mut self, boot: u64) {
        let start = Start::draw(boot);
        // An existing entry with the new start's number belongs to a start that was interrupted
        // before it was counted.
        self.own.retain(|known| known.number < start.number);
        push(&mut self.own, start);
        debug_assert_eq!(self.present(), Some(start), "the last start is the present one");
    }

    /// The current start.
    pub(crate) fn present(&self) -> Option<Start> {
        self.own.last().copied()
    }

    /// True if the start `met`, which a peer has seen, is part of this directory's history or was
    /// adopted, so that no relevant state is missing.
    pub(crate) fn remembers(&self, met: Start) -> bool {
        let is_unrecorded = || {
            self.present().is_some_and(|present| met.number < present.number)
                && !self.own.iter().any(|own| own.number == met.number)
        };
        self.own.contains(&met) || self.adopted.contains(&met) || is_unrecorded()
    }

    /// Accepts a start of another copy of the directory: from now on `remembers` is true for it.
    pub(crate) fn adopt(&mut self, start: Start) {
        push(&mut self.adopted, start);
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        for starts in [&self.own, &self.adopted] {
            out.u32(starts.len() as u32);
            for start in starts {
                out.u32(start.number);
                out.u32(start.nonce);
            }
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<StartHistory, DecodeError> {
        let mut starts = || -> Result<Vec<Start>, DecodeError> {
            let count = input.count(8)?;
            (0..count).map(|_| Ok(Start { number: input.u32()?, nonce: input.u32()? })).collect()
        };
        Ok(StartHistory { own: starts()?, adopted: starts()? })
    }
}

fn push(starts: &mut Vec<Start>, start: Start) {
    starts.push(start);
    starts.drain(..starts.len().saturating_sub(KEPT_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;

    fn started(
        start_history: &StartHistory,
        boots: std::ops::RangeInclusive<u64>,
    ) -> (StartHistory, Start) {
        let mut start_history = start_history.clone();
        boots.for_each(|boot| start_history.begin(boot));
        let present = start_history.present().expect("it was started");
        (start_history, present)
    }

    /// A peer may have been away for many restarts.
    #[test]
    fn a_directory_remembers_all_its_starts() {
        let (early, met) = started(&StartHistory::default(), 1..=3);
        for last in [4, 303, 5000] {
            assert!(started(&early, 4..=last).0.remembers(met), "after start {last}");
        }
        let mut buffer = BytesMut::new();
        early.encode(&mut Writer::new(&mut buffer));
        assert_eq!(StartHistory::decode(&mut Reader::new(buffer.freeze())), Ok(early));
    }

    #[test]
    fn two_copies_do_not_remember_each_other_however_often_they_start() {
        let (before, _) = started(&StartHistory::default(), 1..=3);
        let (_, of_copy) = started(&before, 4..=6);
        for last in [4, 6, 9, 400] {
            let (mut original, _) = started(&before, 4..=last);
            assert!(!original.remembers(of_copy), "after start {last}");
            original.adopt(of_copy);
            assert!(original.remembers(of_copy));
        }
    }

    /// An earlier release wrote no history entries, and neither do starts that end before they are
    /// counted.
    #[test]
    fn numbers_decide_about_starts_with_an_earlier_release() {
        let (start_history, _) = started(&StartHistory::default(), 7..=8);
        let (start_history, present) = started(&start_history, 11..=11);
        for (number, is_remembered) in
            [(1, true), (6, true), (7, false), (10, true), (11, false), (12, false)]
        {
            let met = Start { number, nonce: 0 };
            assert_eq!(start_history.remembers(met), is_remembered, "{met:?}");
        }
        assert_ne!(started(&start_history, 11..=11).1, present);
    }
}

//! The file `lineage` of a data directory: its own starts, by which other nodes recognize old copies.
//!
//! Other nodes keep the last start in which they met this node. A directory that does not remember that start
//! was copied before it, and lacks what the node voted and acknowledged since.
//!
//! Each start is written before the file `node` counts it, so that no message of this node is older than its
//! entry. A number without an entry was counted by a release that wrote none: then the number alone decides.
//!
//! What is absent: what follows for the node's replicas (see `stale_directory`).

use flotilla_router::transport::Start;
use flotilla_shard::{DecodeError, Reader, Writer};

/// The name of the file.
pub(crate) const FILE: &str = "lineage";

/// The number of starts of either kind that are kept. Of earlier own ones only the numbers count.
const KEPT_MAX: usize = 1000;

/// The starts of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartHistory {
    /// In ascending order; the last one is the present one.
    own: Vec<Start>,
    /// Starts of other copies of the directory, from which nothing is missing here that still counts.
    adopted: Vec<Start>,
}

impl StartHistory {
    /// Adds the start with this number, which is the present one from now on.
    pub(crate) fn begin(&mut self, boot: u64) {
        let start = Start::draw(boot);
        // An entry with this number belongs to an attempt that was interrupted before it was counted.
        self.own.retain(|known| known.number < start.number);
        push(&mut self.own, start);
        debug_assert_eq!(self.present(), Some(start), "the last start is the present one");
    }

    /// The present start.
    pub(crate) fn present(&self) -> Option<Start> {
        self.own.last().copied()
    }

    /// True if the directory has the state that its node had in this start, as far as it still counts.
    pub(crate) fn remembers(&self, met: Start) -> bool {
        let is_unrecorded = || {
            self.present().is_some_and(|present| met.number < present.number)
                && !self.own.iter().any(|own| own.number == met.number)
        };
        self.own.contains(&met) || self.adopted.contains(&met) || is_unrecorded()
    }

    /// Nothing that this start has seen is missing here from now on.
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

    /// It wrote no entries, and neither do attempts that end before they are counted.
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

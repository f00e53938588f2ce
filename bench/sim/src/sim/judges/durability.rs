//! Durability: whatever a replica promises in a message must be on its disk when the message is
//! sent, and must still be there after a restart.

use super::group_record::GroupRecord;
use super::{Position, Replica, Rule, Violation};

/// Maximum number of pairs of term and candidate whose votes are kept for a group.
const VOTES_MAX: usize = 1_024;

/// The state of a replica on disk after a restart.
#[derive(Clone, Copy, Debug)]
pub struct ReopenedState<'a> {
    /// The term in the replica's hard state.
    pub term: u64,
    /// The candidate that got the replica's vote in that term.
    pub vote: Option<u64>,
    /// The log begins after this position.
    pub base: Position,
    /// Term and hash of each entry after `base`.
    pub entries: &'a [(u64, u64)],
    /// True if the replica reports that it may have lost data, and does not take part in its Raft
    /// group.
    pub suspect: bool,
    /// True if the simulation damaged or removed synced data on this disk.
    pub damaged: bool,
}

impl GroupRecord {
    /// Term and vote are on the disk of `replica`.
    pub(super) fn hard_state(
        &mut self,
        replica: Replica,
        term: u64,
        vote: Option<u64>,
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let (term_before, vote_before) = book.hard_state;
        book.hard_state = (term, vote);
        if term < term_before {
            let text = format!("its disk went back from term {term_before} to {term}");
            return Err(self.broken(Rule::HardState, replica, &text));
        }
        match vote_before {
            Some(before) if term == term_before && vote != vote_before => {
                let now = vote.map_or("none".to_owned(), |vote| Replica(vote).to_string());
                let text =
                    format!("its vote in term {term} changed from {} to {now}", Replica(before));
                Err(self.broken(Rule::HardState, replica, &text))
            }
            _ => Ok(()),
        }
    }

    /// Checks a granted vote as it leaves the node.
    pub(super) fn voted(
        &mut self,
        replica: Replica,
        term: u64,
        candidate: Replica,
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let (on_disk, vote) = book.hard_state;
        if book.suspect {
            let text = format!("votes in term {term} although it may have lost its log");
            return Err(self.broken(Rule::Promises, replica, &text));
        }
        self.may_promise(replica, "votes")?;
        self.votes.entry((term, candidate)).or_default().insert(replica);
        while self.votes.len() > VOTES_MAX {
            self.votes.pop_first();
        }
        // A vote of a past term is no longer a promise.
        if on_disk > term || (on_disk, vote) == (term, Some(candidate.0)) {
            return Ok(());
        }
        let text = format!(
            "votes for {candidate} in term {term}; its disk says term {on_disk}, vote {vote:?}"
        );
        Err(self.broken(Rule::Promises, replica, &text))
    }

    /// Checks an acknowledgement of the log up to `matched` as it leaves the node.
    pub(super) fn acknowledged(
        &mut self,
        replica: Replica,
        term: u64,
        matched: u64,
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let (last, durable, is_watched) = (book.last(), book.durable, book.is_disk_watched);
        if book.suspect {
            let text = format!("acknowledges {matched} although it may have lost its log");
            return Err(self.broken(Rule::Promises, replica, &text));
        }
        self.may_promise(replica, "acknowledges entries")?;
        let book = self.book(replica);
        // An acknowledgement of an earlier term is no longer a promise.
        if term < book.term || term < book.acknowledged_in {
            return Ok(());
        }
        if term > book.acknowledged_in {
            book.acknowledged = 0;
        }
        book.acknowledged = book.acknowledged.max(matched);
        book.acknowledged_in = term;
        if matched > last || (is_watched && matched > durable) {
            let text = format!(
                "acknowledges {matched} in term {term}; its log ends at {last} and is durable up \
                 to {durable}"
            );
            return Err(self.broken(Rule::Promises, replica, &text));
        }
        Ok(())
    }

    /// Checks a rejection of an append after `prev` as it leaves the node: its `hint` must not lie
    /// beyond `prev`. This holds even if entries were committed after the rejection was written.
    pub(super) fn refused(
        &mut self,
        replica: Replica,
        prev: u64,
        hint: u64,
    ) -> Result<(), Violation> {
        if hint <= prev {
            return Ok(());
        }
        let text = format!(
            "refuses an append behind {prev} because of its entry {hint}: what lies before its base \
             is committed, and in every leader's log"
        );
        Err(self.broken(Rule::LogMatching, replica, &text))
    }

    /// Checks the state that `replica` found on its disk after a restart.
    pub(super) fn reopened(
        &mut self,
        replica: Replica,
        found: &ReopenedState<'_>,
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let (durable, was_suspect) = (book.durable.max(book.acknowledged), book.suspect);
        let is_watched = book.is_disk_watched || book.acknowledged > 0;
        let kept: Vec<(u64, u64)> = (found.base.index + 1..=durable)
            .filter_map(|index| book.at(index).map(|noted| (index, noted.term)))
            .collect();
        let hard_state = book.hard_state;
        book.reopen(found.base, found.entries);
        book.suspect = found.suspect;
        let excused = found.damaged || found.suspect || was_suspect;
        if found.suspect && !found.damaged && !was_suspect {
            let text = "is suspect although its disk was not damaged";
            return Err(self.broken(Rule::DurableLog, replica, text));
        }
        if !excused {
            self.hard_state(replica, found.term, found.vote)?;
        }
        self.book(replica).hard_state = match excused {
            true => hard_state.max((found.term, found.vote)),
            false => (found.term, found.vote),
        };
        if is_watched && !excused {
            self.must_be_found(replica, durable, &kept)?;
        }
        // Entries read from the disk are compared with all other logs, just like newly written
        // entries.
        let (base, mut index) = (found.base, found.base.index);
        self.book(replica).reopen(base, &[]);
        for &(term, hash) in found.entries {
            index += 1;
            self.entry(replica, Position { index, term }, hash)?;
        }
        self.book(replica).reopen(base, found.entries);
        self.must_not_be_lost()
    }

    fn must_be_found(
        &mut self,
        replica: Replica,
        durable: u64,
        kept: &[(u64, u64)],
    ) -> Result<(), Violation> {
        let book = self.book(replica);
        let last = book.last();
        if last < durable {
            let text = format!("its disk had synced up to {durable} and returns up to {last}");
            return Err(self.broken(Rule::DurableLog, replica, &text));
        }
        let other = kept.iter().find(|(index, term)| !book.has(*index, *term));
        match other.copied() {
            Some((index, term)) => {
                let text = format!(
                    "its disk had synced entry {index} of term {term} and returns \
                                    another one"
                );
                Err(self.broken(Rule::DurableLog, replica, &text))
            }
            None => Ok(()),
        }
    }
}

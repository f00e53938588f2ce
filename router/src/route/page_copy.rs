//! Copies the pages of a large collection to another shard while clients still change it.
//!
//! The pages arrive under a [reservation](HandoverStep::Reserve), in rounds. The first round sends all
//! pages. Each further one sends those that are newer than the head was when the round before began, and
//! removes those that are gone. A round during which the collection cannot change makes the copy exact.
//!
//! Invariants:
//!
//! * A piece is resent unchanged until the destination has confirmed it.
//! * A copy ends when the members of the source shard change, since a forced recovery may have undone
//!   writes whose pages were sent.
//! * Dropping a copy ends its reservation.
//!
//! What is absent: keeping the collection from changing, and storing its head. Handovers and
//! transactions do that.

use super::pending::Pending;
use crate::core::RouterCore;
use crate::error::RouteError;
use bytes::Bytes;
use flotilla_shard::pages::{self, OWNER};
use flotilla_shard::{
    Answer, ChangedPages, Descriptor, HandoverAnswer, HandoverOutcome, HandoverQuery, HandoverStep,
    Operation, Row, StagedPages, Write, WriteOutcome,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this many rounds a copy counts as caught up, however much the last one has sent.
const ROUNDS_MAX: u32 = 4;

/// The most pages that one piece removes.
const REMOVED_MAX: usize = 8192;

/// A copy that has nothing to send renews its reservation after this time. Leaders end a reservation
/// after a minute without a piece.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// A collection with pages, in the shard that has it.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) shard: Descriptor,
    pub(crate) key: Bytes,
    /// The collection id.
    pub(crate) number: u128,
}

/// Why a copy cannot advance.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The collection was removed or replaced, or the reservation has ended. Only a new copy helps.
    Ended,
    /// A request has failed. The same copy may be continued.
    Route(RouteError),
}

impl From<RouteError> for CopyError {
    fn from(error: RouteError) -> CopyError {
        CopyError::Route(error)
    }
}

/// The position of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    /// Pages up to this version are in the destination already.
    since: u64,
    /// The next page to read; `None` at the end.
    next: Option<u64>,
    /// The version of the head when the round began.
    begun_at: Option<u64>,
    /// The highest page number when the round began. Later pages are left to the next round, or a
    /// collection that keeps allocating pages would keep the round from ending.
    last_page: u64,
    /// The bytes of the pages read so far.
    pub(crate) bytes: usize,
}

impl Round {
    fn after(since: u64) -> Round {
        Round { since, next: Some(OWNER + 1), begun_at: None, last_page: u64::MAX, bytes: 0 }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.next.is_none()
    }
}

/// How a part of the collection differs from its copy.
pub(crate) struct Difference {
    pub(crate) pages: Vec<(u64, Row)>,
    pub(crate) removed: Vec<u64>,
}

/// The state of one copy.
pub(crate) struct PageCopy {
    core: Arc<RouterCore>,
    pub(crate) source: Source,
    target: Descriptor,
    is_incoming: bool,
    /// The collection id that the destination has reserved.
    pub(crate) number: u128,
    /// The number of pieces that the destination has confirmed.
    pub(crate) pieces: u64,
    /// The piece that the destination may or may not have.
    unconfirmed: Option<StagedPages>,
    confirmed_at: Instant,
    sent: PageSet,
    /// The version of the source shard's members at the first read.
    conf_version: Option<u64>,
    round: Round,
    rounds: u32,
    is_caught_up: bool,
}

impl PageCopy {
    /// Reserves a collection id for `key` in `target`. `is_incoming`: a handover brings the key.
    pub(crate) async fn begin(
        core: &Arc<RouterCore>,
        source: Source,
        target: Descriptor,
        (key, is_incoming): (Bytes, bool),
        deadline: Instant,
    ) -> Result<PageCopy, CopyError> {
        let step = HandoverStep::Reserve { key, is_incoming };
        let number = send(core, &target, step, deadline).await?;
        Ok(PageCopy {
            core: core.clone(),
            source,
            target,
            is_incoming,
            number,
            pieces: 0,
            unconfirmed: None,
            confirmed_at: core.environment.now(),
            sent: PageSet::default(),
            conf_version: None,
            round: Round::after(0),
            rounds: 0,
            is_caught_up: false,
        })
    }

    /// True if the latest round has ended, and the next is expected to be as small as it gets.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Asks for one more round. It is exact if the collection does not change from now on, provided
    /// that the copy was caught up.
    pub(crate) fn fall_behind(&mut self) {
        self.is_caught_up = false;
    }

    /// Copies the next piece.
    pub(crate) async fn advance(&mut self, deadline: Instant) -> Result<(), CopyError> {
        if self.unconfirmed.is_none() {
            let mut round = self.round;
            let Difference { pages, removed } = self.read(&mut round, deadline).await?;
            self.round = round;
            pages.iter().for_each(|(page, _)| self.sent.insert(*page));
            removed.iter().for_each(|page| self.sent.remove(*page));
            if !pages.is_empty() || !removed.is_empty() {
                let (number, serial) = (self.number, self.pieces);
                self.unconfirmed = Some(StagedPages { number, serial, pages, removed });
            }
        }
        self.keep_alive(deadline).await?;
        if self.round.is_over() {
            self.rounds = self.rounds.saturating_add(1);
            let is_small = self.round.bytes <= self.core.options.piece_bytes as usize;
            self.is_caught_up = is_small || self.rounds >= ROUNDS_MAX;
            self.round = Round::after(self.round.begun_at.unwrap_or(self.round.since));
        }
        Ok(())
    }

    /// Sends the unconfirmed piece, or renews the reservation if that is due.
    pub(crate) async fn keep_alive(&mut self, deadline: Instant) -> Result<(), CopyError> {
        let is_due = self.core.environment.now() >= self.confirmed_at + RENEWAL_INTERVAL;
        if is_due || self.unconfirmed.is_some() { self.confirm(deadline).await } else { Ok(()) }
    }

    /// Succeeds if the reservation still lives, with all pieces.
    pub(crate) async fn confirm(&mut self, deadline: Instant) -> Result<(), CopyError> {
        let (number, serial) = (self.number, self.pieces);
        let empty = StagedPages { number, serial, pages: Vec::new(), removed: Vec::new() };
        let piece = self.unconfirmed.get_or_insert(empty).clone();
        let bytes: usize = piece.pages.iter().map(|(_, row)| row.value.len()).sum();
        send(&self.core, &self.target, HandoverStep::Stage(piece), deadline).await?;
        if self.is_incoming {
            self.core.metrics.handed_bytes.inc_by(bytes as u64);
        }
        (self.pieces, self.unconfirmed) = (serial + 1, None);
        self.confirmed_at = self.core.environment.now();
        Ok(())
    }

    /// The next round of a copy that has caught up, for a caller that stores the result itself.
    pub(crate) fn round(&self) -> Round {
        self.round
    }

    /// Reads the next part of `round`, without sending it.
    pub(crate) async fn read(
        &mut self,
        round: &mut Round,
        deadline: Instant,
    ) -> Result<Difference, CopyError> {
        let Some(first) = round.next else {
            return Ok(Difference { pages: Vec::new(), removed: Vec::new() });
        };
        let Source { shard, key, number } = &self.source;
        let query = HandoverQuery::Changed {
            first: pages::name(key, *number, first),
            since: round.since,
            bytes_max: self.core.options.piece_bytes,
        };
        let asked =
            Pending::to_shard(self.core.clone(), shard, Operation::Handover(query), deadline);
        let Answer::Handover(HandoverAnswer::Changed(Some(changed))) = asked.await? else {
            return Err(CopyError::Ended);
        };
        let ChangedPages { conf_version, head_version, last_page, mut pages, unchanged, mut next } =
            *changed;
        if *self.conf_version.get_or_insert(conf_version) != conf_version {
            return Err(CopyError::Ended);
        }
        round.begun_at.get_or_insert(head_version);
        round.last_page = round.last_page.min(last_page);
        let mut removed = Vec::new();
        if head_version > round.since {
            let is_gone = |page: &u64| {
                unchanged.binary_search(page).is_err()
                    && pages.binary_search_by_key(page, |it| it.0).is_err()
            };
            let sent = self.sent.within(first..next.unwrap_or(u64::MAX));
            removed.extend(sent.filter(is_gone).take(REMOVED_MAX + 1));
        }
        if removed.len() > REMOVED_MAX {
            next = removed.pop();
            pages.retain(|(page, _)| Some(*page) < next);
        }
        round.next = next.filter(|page| *page <= round.last_page);
        round.bytes += pages.iter().map(|(_, row)| row.value.len()).sum::<usize>();
        round.bytes += removed.len() * pages::SUFFIX_BYTES;
        Ok(Difference { pages, removed })
    }
}

impl Drop for PageCopy {
    fn drop(&mut self) {
        // If this is lost, the destination's leader ends the reservation.
        let (core, target) = (self.core.clone(), self.target.clone());
        let step = HandoverStep::Unreserve { number: self.number };
        self.core.spawn(async move {
            let deadline = core.environment.now() + Duration::from_secs(1);
            drop(send(&core, &target, step, deadline).await);
        });
    }
}

/// Sends a step of a reservation, and returns the collection id if the reservation lives.
async fn send(
    core: &Arc<RouterCore>,
    target: &Descriptor,
    step: HandoverStep,
    deadline: Instant,
) -> Result<u128, CopyError> {
    let write = Operation::Write(Write::Handover(Box::new(step)));
    match Pending::to_shard(core.clone(), target, write, deadline).await? {
        Answer::Written(WriteOutcome::Handover(HandoverOutcome::Reserved(number))) => Ok(number),
        Answer::Written(WriteOutcome::Handover(HandoverOutcome::Later)) => Err(core.busy().into()),
        _ => Err(CopyError::Ended),
    }
}

/// A set of page numbers, as a sparse bitmap. Most numbers of a collection are consecutive.
#[derive(Default)]
struct PageSet(BTreeMap<u64, u64>);

impl PageSet {
    fn insert(&mut self, page: u64) {
        *self.0.entry(page / 64).or_default() |= 1 << (page % 64);
    }

    fn remove(&mut self, page: u64) {
        let word = self.0.entry(page / 64).or_default();
        *word &= !(1 << (page % 64));
        if *word == 0 {
            self.0.remove(&(page / 64));
        }
    }

    /// The members in `range`, in ascending order.
    fn within(&self, range: Range<u64>) -> impl Iterator<Item = u64> {
        let Range { start, end } = range;
        let pages = self.0.range(start / 64..).flat_map(|(at, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit)
        });
        pages.skip_while(move |page| *page < start).take_while(move |page| *page < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_of_pages_lists_a_range_across_its_words() {
        let mut set = PageSet::default();
        [1, 62, 63, 64, 200, 1 << 50].into_iter().for_each(|page| set.insert(page));
        [200, 7].into_iter().for_each(|page| set.remove(page));
        assert!(set.within(63..1 << 50).eq([63, 64]));
        assert!(set.within(0..u64::MAX).eq([1, 62, 63, 64, 1 << 50]));
        assert_eq!(set.0.len(), 3);
    }
}

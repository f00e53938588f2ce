//! Moves a large collection while it is served: its pages are copied before its key is given away.
//!
//! The key is then unavailable only for the last round of the copy. If no copy is ready after `Give`,
//! because the driver has changed or the collection was replaced just then, the driver copies all pages
//! while the key is away, as it always does before format 20.
//!
//! What is absent: the rounds themselves (`route::page_copy`), and the steps around them (`driver`).

use super::requests;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::page_copy::{CopyError, PageCopy, Source};
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{Descriptor, KeyRange};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long pages are copied before the driver checks both shards again.
const SLICE: Duration = Duration::from_millis(500);

/// A copy that caught up this long ago gets another round before its key is given away.
const STALE: Duration = Duration::from_secs(1);

/// The most copies that are begun for one piece. A collection that is replaced faster than it can be
/// copied would otherwise never move.
const COPIES_MAX: u32 = 4;

/// The copy for the next piece of a handover.
#[derive(Default)]
pub(super) struct EarlyCopy {
    copy: Option<PageCopy>,
    /// The number of copies begun for this piece.
    begun: u32,
    /// When the copy last caught up.
    caught_up_at: Option<Instant>,
}

impl EarlyCopy {
    /// True until the copy has caught up for the first time.
    pub(super) fn is_in_first_rounds(&self) -> bool {
        self.copy.is_some() && self.caught_up_at.is_none()
    }

    /// True if there is a copy for a key outside of `keys`.
    pub(super) fn is_beyond(&self, keys: &KeyRange) -> bool {
        self.copy.as_ref().is_some_and(|it| !keys.contains(&it.source.key))
    }

    /// Copies pages of `source` for a while. Returns true if its key should be given away now.
    pub(super) async fn prepare(
        &mut self,
        core: &Arc<RouterCore>,
        source: Source,
        taker: &Descriptor,
    ) -> Result<bool, RouteError> {
        self.copy.take_if(|it| (&it.source.key, it.source.number) != (&source.key, source.number));
        if self.copy.is_none() && self.begun >= COPIES_MAX {
            return Ok(true);
        }
        match self.advance(core, source, taker).await {
            Ok(is_ready) => Ok(is_ready),
            Err(CopyError::Route(error)) => Err(error),
            Err(CopyError::Ended) => {
                self.begun += u32::from(self.copy.take().is_none());
                Ok(false)
            }
        }
    }

    async fn advance(
        &mut self,
        core: &Arc<RouterCore>,
        source: Source,
        taker: &Descriptor,
    ) -> Result<bool, CopyError> {
        let (now, deadline) = (core.environment.now(), || requests::step_deadline(core));
        let copy = match &mut self.copy {
            Some(copy) => copy,
            none => {
                let key = (source.key.clone(), true);
                let copy = PageCopy::begin(core, source.clone(), taker.clone(), key, deadline());
                let copy = copy.await?;
                (self.begun, self.caught_up_at) = (self.begun + 1, None);
                none.insert(copy)
            }
        };
        copy.source = source;
        if self.caught_up_at.is_some_and(|at| now >= at + STALE) {
            copy.fall_behind();
        }
        while !copy.is_caught_up() && core.environment.now() < now + SLICE {
            copy.advance(deadline()).await?;
            if copy.is_caught_up() {
                self.caught_up_at = Some(core.environment.now());
            }
        }
        Ok(copy.is_caught_up())
    }

    /// Runs the last round for the collection `number` at `key`, which was given away. Returns the
    /// reserved collection id and the number of its pieces; `None` if there is no such copy.
    pub(super) async fn complete(
        &mut self,
        core: &RouterCore,
        key: &[u8],
        number: u128,
    ) -> Result<Option<(u128, u64)>, RouteError> {
        let is_wanted = |it: &&mut PageCopy| it.source.key == key && it.source.number == number;
        let Some(copy) = self.copy.as_mut().filter(is_wanted) else { return Ok(None) };
        // A round that is under way may have begun before the key was given, so another must follow.
        let rounds = if copy.is_caught_up() { 1 } else { 2 };
        for _ in (0..rounds).filter(|_| !planted(Mutation::TakeWithoutLastRound)) {
            copy.fall_behind();
            while !copy.is_caught_up() {
                match copy.advance(requests::step_deadline(core)).await {
                    Ok(()) => {}
                    Err(CopyError::Route(error)) => return Err(error),
                    Err(CopyError::Ended) => {
                        self.copy = None;
                        return Ok(None);
                    }
                }
            }
        }
        Ok(Some((copy.number, copy.pieces)))
    }
}

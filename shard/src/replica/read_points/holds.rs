//! What a leader holds back so that a read point over several shards can succeed: applying, and giving keys away.
//!
//! Invariants:
//!
//! * No stream of read points starves writes or handovers: each makes progress between two holds.
//! * A mark waits only for younger marks (wait-die), so read points do not deadlock, and the oldest never gives way.
//!
//! What is absent: safety. A hold that ends too early only makes the read point start again.

use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest hold, whatever its router asks for.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// No further mark joins a hold once a committed entry has waited this long.
const JOIN_MAX: Duration = Duration::from_millis(2);

/// The marks for which a leader applies nothing.
#[derive(Default)]
pub(in crate::replica) struct ApplyHold {
    /// By the numbers of their pins.
    marks: BTreeMap<u64, Mark>,
    /// When committed entries were first held back, and the last of these entries.
    blocked: Option<(Time, Index)>,
}

struct Mark {
    born_ms: u64,
    until: Time,
}

/// What happens to a mark that arrives.
pub(super) enum MarkAdmission {
    Join,
    /// The mark begins the next hold, when this entry is applied.
    WaitFor(Index),
    Refuse,
}

impl ApplyHold {
    /// True if nothing may be applied now.
    pub(in crate::replica) fn holds(&mut self, now: Time, applied: Index, commit: Index) -> bool {
        if self.marks.is_empty() {
            return false;
        }
        self.expire(now);
        if applied < commit && self.blocked.is_none_or(|(_, last)| last <= applied) {
            self.blocked = Some((now, commit));
        }
        !self.marks.is_empty()
    }

    pub(super) fn admit(&self, now: Time, applied: Index, born_ms: u64) -> MarkAdmission {
        match self.blocked.filter(|(since, last)| applied < *last && *since + JOIN_MAX <= now) {
            None => MarkAdmission::Join,
            Some((_, last)) if self.marks.values().all(|mark| born_ms < mark.born_ms) => {
                MarkAdmission::WaitFor(last)
            }
            Some(_) => MarkAdmission::Refuse,
        }
    }

    pub(super) fn insert(&mut self, now: Time, number: u64, born_ms: u64, length: Duration) {
        let until = match planted(Mutation::KeepMarkForever) {
            true => Time::NEVER,
            false => now + length.min(HOLD_MAX),
        };
        self.marks.insert(number, Mark { born_ms, until });
    }

    /// Ends a mark. True if there was one.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        self.marks.remove(&number).is_some()
    }

    /// Ends the marks that have lapsed. True if there were any.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        let before = self.marks.len();
        self.marks.retain(|_, mark| now < mark.until);
        self.marks.len() < before
    }

    pub(super) fn next_tick(&self) -> Time {
        self.marks.values().map(|mark| mark.until).min().unwrap_or(Time::NEVER)
    }
}

/// A pause between two pieces of a handover. Without it some keys would nearly always be in transit, where no read point
/// can pin them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::replica) enum HandoverHold {
    #[default]
    None,
    /// The pause begins when the present piece has arrived, and the next one is asked for.
    Wanted,
    /// The next piece leaves after this time, whoever wants another pause.
    Until(Time),
}

impl HandoverHold {
    pub(in crate::replica) fn want(&mut self) {
        if *self == HandoverHold::None {
            *self = HandoverHold::Wanted;
        }
    }

    /// True if the piece that is asked for now has to wait.
    pub(in crate::replica) fn defers_piece(&mut self, now: Time) -> bool {
        if *self == HandoverHold::Wanted {
            *self = HandoverHold::Until(now + HOLD_MAX);
        }
        matches!(*self, HandoverHold::Until(until) if now < until)
    }

    /// Allows the next pause, because the handover has made progress.
    pub(in crate::replica) fn note_progress(&mut self) {
        if let HandoverHold::Until(_) = self {
            *self = HandoverHold::None;
        }
    }

    /// Ends the pause, or does without it, because a read point has succeeded.
    pub(super) fn end(&mut self) {
        *self = match *self {
            HandoverHold::Until(_) => HandoverHold::Until(Time(0)),
            HandoverHold::None | HandoverHold::Wanted => HandoverHold::None,
        };
    }
}

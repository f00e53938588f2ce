//! What a node knows about the cluster's subscribers to keyspace events, and who relies on that.
//!
//! Invariant: after [`Audience::forget`] has returned true, no request is in flight that omits its
//! events by earlier knowledge, unless it has taken longer than [`RELIANCE_MAX`].
//!
//! What is absent: asking the other nodes (`commands::audience`).

use super::event_filter::{EVENT_PREFIX, EventFilter};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a subscription waits for requests that omit their events. A client that does not read
/// its replies could otherwise hold it up for ever.
pub const RELIANCE_MAX: Duration = Duration::from_secs(5);

/// What a node knows about the cluster's subscribers to keyspace events.
#[derive(Debug, Default)]
pub struct Audience {
    state: RwLock<State>,
    /// True once another node has asked for the subscriptions of this one.
    pub is_surveyed: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while any event may have a subscriber.
    current: Option<Arc<Survey>>,
    /// Counts the calls of [`Audience::forget`].
    generation: u64,
    /// Earlier surveys on which requests may still rely, and since when they are outdated.
    outdated: Vec<(Weak<Survey>, Instant)>,
}

#[derive(Debug)]
struct Survey {
    filter: EventFilter,
    is_outdated: AtomicBool,
}

impl State {
    fn retire(&mut self) {
        if let Some(survey) = self.current.take() {
            survey.is_outdated.store(true, Ordering::Relaxed);
            self.outdated.push((Arc::downgrade(&survey), Instant::now()));
        }
        self.outdated.retain(|(it, since)| it.strong_count() > 0 && since.elapsed() < RELIANCE_MAX);
    }
}

impl Audience {
    /// Assumes until the next survey that every event has a subscriber. False while requests are in
    /// flight that have assumed otherwise.
    pub fn forget(&self) -> bool {
        let mut state = self.state.write();
        state.generation += 1;
        state.retire();
        state.outdated.is_empty()
    }

    /// The argument for [`Audience::learn`], to be taken before a survey begins.
    pub fn generation(&self) -> u64 {
        self.state.read().generation
    }

    /// Adopts the result of a survey, unless somebody has subscribed since it began.
    pub fn learn(&self, generation: u64, filter: Option<EventFilter>) {
        let mut state = self.state.write();
        let is_same = state.current.as_ref().map(|it| &it.filter) == filter.as_ref();
        if state.generation == generation && !is_same {
            state.retire();
            let is_outdated = AtomicBool::new(false);
            state.current = filter.map(|filter| Arc::new(Survey { filter, is_outdated }));
        }
    }

    /// True if no node has a subscriber for `channel`.
    pub fn ignores(&self, channel: &[u8]) -> bool {
        channel.starts_with(EVENT_PREFIX)
            && self.state.read().current.as_ref().is_some_and(|it| it.filter.ignores(channel))
    }
}

/// The survey by which requests of one connection omit their events, held until they are answered.
#[derive(Debug, Default)]
pub struct Reliance {
    survey: Option<Arc<Survey>>,
    /// True if the request that is being planned relies on the survey.
    is_planning: bool,
    /// The position of the last such request among the connection's replies.
    last: u64,
}

impl Reliance {
    /// True if the request that is being planned may omit its events, by the test `is_ignored`.
    pub fn omits(
        &mut self,
        audience: &Audience,
        is_ignored: impl FnOnce(&EventFilter) -> bool,
    ) -> bool {
        if self.survey.is_none() {
            self.survey.clone_from(&audience.state.read().current);
        }
        let survey = self.survey.as_ref().filter(|it| !it.is_outdated.load(Ordering::Relaxed));
        self.is_planning = survey.is_some_and(|it| is_ignored(&it.filter));
        self.is_planning
    }

    /// Records that the current request is planned, and that its reply has this position.
    pub fn note_planned(&mut self, position: u64) {
        if std::mem::take(&mut self.is_planning) {
            self.last = position;
        }
    }

    /// Records that the requests up to the position `replied` are answered.
    pub fn note_replied(&mut self, replied: u64) {
        if self.last <= replied {
            self.survey = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_waits_for_requests_that_omit_events_and_voids_a_running_survey() {
        let (audience, mut reliance) = (Audience::default(), Reliance::default());
        let begun = audience.generation();
        audience.learn(begun, Some(EventFilter::default()));
        assert!(reliance.omits(&audience, |_| true));
        reliance.note_planned(2);
        reliance.note_replied(1);
        assert!(!audience.forget());
        assert!(!reliance.omits(&audience, |_| true));
        reliance.note_planned(3);
        reliance.note_replied(2);
        assert!(audience.forget());

        audience.learn(begun, Some(EventFilter::default()));
        assert!(!audience.ignores(b"__keyevent@0__:set"));
    }
}

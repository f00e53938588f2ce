//! Signs of life of the starts of a peer.

use crate::peer::starts::Start;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the connections of a peer are looked at while a decision waits for them.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Signs of life of one start of a peer. Exists as long as a connection with it.
#[derive(Debug)]
pub(crate) struct Pulse {
    pub(super) start: Start,
    /// Grows with everything that is received.
    beats: AtomicU64,
}

impl Pulse {
    /// Something was received.
    pub(crate) fn beat(&self) {
        self.beats.fetch_add(1, Relaxed);
    }
}

/// The starts of a peer that are connected, or about to be admitted.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    pulses: Mutex<Vec<Weak<Pulse>>>,
    /// The start that is about to be admitted.
    pub(super) candidate: Mutex<Option<Start>>,
    /// The last start that was judged, and when that was first tried.
    pub(super) first_tried: Mutex<Option<(Start, Instant)>>,
    /// Held during a decision. The last refusal because of another start: when, of which one, and where that is.
    pub(super) verdict: tokio::sync::Mutex<Option<(Instant, Start, String)>>,
}

impl Rivals {
    /// The signs of life of `start`, for a connection with it.
    pub(super) fn pulse(&self, start: Start) -> Arc<Pulse> {
        let mut pulses = self.pulses.lock();
        pulses.retain(|pulse| pulse.strong_count() > 0);
        if let Some(known) = pulses.iter().filter_map(Weak::upgrade).find(|it| it.start == start) {
            return known;
        }
        let pulse = Arc::new(Pulse { start, beats: AtomicU64::new(0) });
        pulses.push(Arc::downgrade(&pulse));
        pulse
    }

    /// The starts that are connected, each with a number that grows with everything that it sends.
    pub(super) fn beats(&self) -> Vec<(Start, u64)> {
        let pulses = self.pulses.lock();
        let connected = pulses.iter().filter_map(Weak::upgrade);
        connected.map(|pulse| (pulse.start, pulse.beats.load(Relaxed))).collect()
    }

    /// True if another start than `start` is alive: it is still connected after `time`, and something has arrived
    /// from it meanwhile. What arrives at once may be older than its end, which closes the connection.
    pub(super) async fn is_other_alive(&self, start: Start, time: Duration) -> bool {
        let beats = |pulse: &Weak<Pulse>| pulse.upgrade().map(|pulse| pulse.beats.load(Relaxed));
        let others: Vec<(Weak<Pulse>, Option<u64>)> = {
            let pulses = self.pulses.lock();
            let others =
                pulses.iter().filter(|it| it.upgrade().is_some_and(|it| it.start != start));
            others.map(|pulse| (pulse.clone(), beats(pulse))).collect()
        };
        let until = Instant::now() + time;
        while others.iter().any(|(pulse, _)| pulse.strong_count() > 0) {
            if Instant::now() >= until {
                return others.iter().any(|(pulse, before)| {
                    let now = beats(pulse);
                    now.is_some() && now != *before
                });
            }
            sleep(LOOK_INTERVAL).await;
        }
        false
    }
}

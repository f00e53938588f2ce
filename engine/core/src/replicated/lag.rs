//! Measures how far a copy is behind its log. It reads the head once a second while the log moves, and nothing while it rests.

use super::StateMachine;
use super::log::Log;
use super::state::LocalState;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);

/// The metrics do not name the machine, so a lag of this length is also logged.
const LOGGED_LAG: Duration = Duration::from_secs(30);

/// Never ends.
pub(super) async fn run<S: StateMachine>(log: &Log, state: &LocalState<S>) {
    loop {
        state.activity.notified().await;
        tokio::time::sleep(INTERVAL).await;
        let (since, mut target, mut is_logged) = (Instant::now(), None, false);
        state.health.lock().behind_since = Some(since);
        loop {
            // A copy that cannot read its log counts as behind.
            if let Ok(head) = log.head().await {
                target.get_or_insert(head.index);
                state.health.lock().lag_commands = head.index.saturating_sub(state.applied().index);
            }
            let reached =
                state.wait_for(move |applied| target.is_some_and(|it| applied.index >= it));
            if tokio::time::timeout(INTERVAL, reached).await.is_ok() {
                break;
            }
            if since.elapsed() >= LOGGED_LAG && !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    name = &*log.name,
                    "a copy of a state machine is far behind its log"
                );
            }
        }
        let mut health = state.health.lock();
        (health.behind_since, health.lag_commands) = (None, 0);
    }
}

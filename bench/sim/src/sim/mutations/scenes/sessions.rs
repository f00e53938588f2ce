//! A session expires after one of its responses was lost, and its client then retries the write.

use flotilla_shard::command::{CommandFailure, Origin, WriteOutcome};
use flotilla_shard::machine::sessions::{SESSION_IDLE_MS, SessionLookup, SessionTable};

use crate::sim::judges::{Judges, Violation};

const COUNTER: &[u8] = b"counter";

/// A counter with a session table, as in a shard.
#[derive(Default)]
struct Counter {
    table: SessionTable,
    value: i64,
    stamp_ms: u64,
}

impl Counter {
    /// Handles an increment, and returns its outcome.
    fn increase(&mut self, origin: &Origin) -> WriteOutcome {
        match self.table.look_up(origin) {
            SessionLookup::Answered(outcome) => outcome.clone(),
            SessionLookup::Refused(failure) => WriteOutcome::Failed(failure),
            SessionLookup::Never => {
                self.value += 1;
                let outcome = WriteOutcome::Number(self.value);
                self.table.record(origin, self.stamp_ms, &outcome);
                outcome
            }
        }
    }

    fn wait(&mut self, duration_ms: u64) {
        let now_ms = self.stamp_ms + duration_ms;
        self.table.advance(self.stamp_ms, now_ms);
        self.stamp_ms = now_ms;
    }
}

/// Reports the response to an increment to the judges. If the session has expired, the outcome
/// stays unknown.
fn tell(judges: &mut Judges, outcome: &WriteOutcome) {
    match outcome {
        WriteOutcome::Number(value) => {
            judges.increment_answered(COUNTER, u64::try_from(*value).unwrap_or(0));
        }
        WriteOutcome::Failed(CommandFailure::SessionExpired { .. }) => {}
        outcome => unreachable!("an increment is not answered with {outcome:?}"),
    }
}

/// An increment must not count twice because its session was forgotten.
///
/// # Errors
///
/// If the increment counts twice.
pub fn come_back() -> Result<(), Violation> {
    let mut judges = Judges::new();
    let mut counter = Counter { stamp_ms: 1_000_000, ..Counter::default() };
    let origin = Origin {
        session: 7,
        session_born_ms: counter.stamp_ms,
        sequence: 1,
        lowest_unacknowledged: 1,
    };
    judges.increment_asked(COUNTER);
    let lost = counter.increase(&origin);
    assert_eq!(lost, WriteOutcome::Number(1), "a new session is admitted");
    // The response is lost, and the client is away for longer than sessions are kept.
    counter.wait(2 * SESSION_IDLE_MS);
    tell(&mut judges, &counter.increase(&origin));
    judges.counter_ended_at(COUNTER, u64::try_from(counter.value).unwrap_or(0));
    judges.verdict()
}

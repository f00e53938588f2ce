//! The audit log: who was refused, and what administrators have done. One line of JSON for each event.
//!
//! Events are those of the target `audit`, from any part of the node. They contain no key, value or password.
//!
//! Invariants:
//!
//! * A client that is refused repeatedly fills neither the disk nor the queue: above a rate limit,
//!   refusals are only counted, and text that the client has sent is truncated.
//! * The file is opened for each line, so that it can be rotated at any time.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use flotilla_router::printable;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The `tracing` target of audit events.
pub(super) const TARGET: &str = "audit";

/// Maximum number of refusals per second that are logged.
const REFUSALS_MAX: u32 = 100;

/// Maximum bytes of a field whose text an unauthenticated client may have chosen. JSON escaping
/// takes up to six times as many.
const FIELD_BYTES_MAX: usize = 128;

/// A `tracing` layer that formats audit events as lines of JSON.
pub(super) struct AuditLayer {
    /// The callback that receives each line.
    put: fn(&[u8]),
    second: Mutex<RefusalWindow>,
}

impl AuditLayer {
    pub(super) fn new(put: fn(&[u8])) -> AuditLayer {
        AuditLayer { put, second: Mutex::default() }
    }
}

/// The refusals of one second.
struct RefusalWindow {
    begun: Instant,
    refusals: u32,
}

impl Default for RefusalWindow {
    fn default() -> RefusalWindow {
        RefusalWindow { begun: Instant::now(), refusals: 0 }
    }
}

impl RefusalWindow {
    /// Counts a refusal at `now`. Returns whether to log it, and how many refusals were not logged
    /// in the previous window.
    fn count(&mut self, now: Instant) -> (bool, u32) {
        let mut unlogged = 0;
        if now.saturating_duration_since(self.begun) >= Duration::from_secs(1) {
            unlogged = self.refusals.saturating_sub(REFUSALS_MAX);
            *self = RefusalWindow { begun: now, refusals: 0 };
        }
        self.refusals += 1;
        (self.refusals <= REFUSALS_MAX, unlogged)
    }
}

struct Fields(Map<String, Value>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let name = if field.name() == "message" { "event" } else { field.name() };
        self.0.insert(name.to_owned(), format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl<S: Subscriber> Layer<S> for AuditLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let mut fields = Fields(Map::from_iter([("time".to_owned(), time.into())]));
        event.record(&mut fields);
        let is_refusal =
            fields.0.get("event").and_then(Value::as_str).is_some_and(|it| it.ends_with("refused"));
        if is_refusal {
            let (is_logged, unlogged) = self.second.lock().count(Instant::now());
            if unlogged > 0 {
                fields.0.insert("unlogged_before".to_owned(), unlogged.into());
            }
            if !is_logged {
                return;
            }
        }
        // Truncate only refusals and paths. Changes by administrators are recorded in full.
        for (name, value) in &mut fields.0 {
            if let Value::String(text) = value
                && (is_refusal || name == "path")
            {
                printable::shorten(text, FIELD_BYTES_MAX);
            }
        }
        (self.put)(printable::json(&format!("{}\n", Value::Object(fields.0))).as_bytes());
    }
}

/// Adds a line to the file.
///
/// # Errors
///
/// The operating system's error.
pub(super) fn append(file: &Path, line: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.create(true).append(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(file)?.write_all(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_is_counted() {
        let mut second = RefusalWindow::default();
        let begun = second.begun;
        let logged = (0..500).filter(|_| second.count(begun).0).count();
        assert_eq!(logged, REFUSALS_MAX as usize);
        assert_eq!(second.count(begun + Duration::from_secs(1)), (true, 400));
        assert_eq!(second.count(begun + Duration::from_secs(2)), (true, 0));
    }
}

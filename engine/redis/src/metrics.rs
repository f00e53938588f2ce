//! Counters of the server. The children of labelled metrics are created once, so that counting is a
//! single atomic addition.

use crate::error::ErrorKind;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The index of a command in the command table, which is sorted by name. Code below the table, such as counters and
/// queues, refers to commands by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId(pub u16);

/// Counters of one server. Clones share them.
#[derive(Clone, Debug)]
pub struct RespMetrics {
    pub(super) connections: IntGauge,
    /// Open connections without TLS.
    pub(super) plain: IntGauge,
    /// Open connections of clients that have not logged in.
    pub(super) anonymous: IntGauge,
    pub(super) connections_accepted: IntCounter,
    pub(super) connections_refused: IntCounter,
    pub(super) connections_stalled: IntCounter,
    pub(super) logins_failed: IntCounter,
    pub(super) denied: IntCounter,
    pub(super) subscribers_dropped: IntCounter,
    pub(super) received_bytes: IntCounter,
    pub(super) sent_bytes: IntCounter,
    pub(super) protocol_errors: IntCounter,
    commands: Vec<IntCounter>,
    errors: Vec<IntCounter>,
    /// Keys that reads found, and those that they did not find.
    lookups: [IntCounter; 2],
    /// Commands in the last second.
    commands_per_second: Arc<AtomicU64>,
    /// The counts at the last reset of the totals.
    reset_at: Arc<Mutex<Totals>>,
}

/// The totals that `INFO` reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) connections_accepted: u64,
    pub(super) connections_refused: u64,
    pub(super) received_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) commands: u64,
    pub(super) errors: u64,
    pub(super) hits: u64,
    pub(super) misses: u64,
}

impl RespMetrics {
    /// Creates the counters and registers them; `command_names` is in the order of the commands' ids.
    ///
    /// # Errors
    ///
    /// If `registry` already has counters of these names.
    pub(crate) fn register_for(
        registry: &Registry,
        command_names: impl Iterator<Item = &'static str>,
    ) -> Result<RespMetrics, prometheus::Error> {
        let counter = |name: &str, help: &str| -> Result<IntCounter, prometheus::Error> {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone()))?;
            Ok(counter)
        };
        let labelled = |name, help, label| labelled(registry, name, help, label);
        let [connections, plain, anonymous] = connections(registry)?;
        let commands = labelled(
            "flotilla_resp_commands_total",
            "Accepted commands of Redis clients, including those that failed.",
            "command",
        )?;
        Ok(RespMetrics {
            lookups: lookups(registry)?,
            commands_per_second: Arc::default(),
            connections,
            plain,
            anonymous,
            connections_accepted: counter(
                "flotilla_resp_connections_accepted_total",
                "Connections of Redis clients that were accepted.",
            )?,
            connections_refused: counter(
                "flotilla_resp_connections_refused_total",
                "Connections of Redis clients that were refused because there were too many.",
            )?,
            logins_failed: counter(
                "flotilla_resp_logins_failed_total",
                "Wrong passwords, and connections closed because the client did not log in.",
            )?,
            denied: counter(
                "flotilla_resp_denied_total",
                "Requests refused because the user has no right to send them.",
            )?,
            connections_stalled: counter(
                "flotilla_resp_connections_stalled_total",
                "Connections closed because the client read none of its replies for too long.",
            )?,
            subscribers_dropped: counter(
                "flotilla_resp_subscribers_dropped_total",
                "Connections closed because the client read its messages too slowly.",
            )?,
            received_bytes: counter(
                "flotilla_resp_received_bytes_total",
                "Bytes received from Redis clients.",
            )?,
            sent_bytes: counter("flotilla_resp_sent_bytes_total", "Bytes sent to Redis clients.")?,
            protocol_errors: counter(
                "flotilla_resp_protocol_errors_total",
                "Connections closed because of an invalid request.",
            )?,
            commands: command_names.map(|name| commands.with_label_values(&[name])).collect(),
            errors: errors(registry)?,
            reset_at: Arc::default(),
        })
    }

    /// Counts a command.
    pub(super) fn taken(&self, command: CommandId) {
        self.commands[usize::from(command.0)].inc();
    }

    /// Counts an error.
    pub(super) fn failed(&self, kind: ErrorKind) {
        self.errors[kind.label()].inc();
    }

    /// The valid commands that have failed so far, by the label of their [`ErrorKind`].
    pub(super) fn refusals(&self) -> Vec<(&'static str, u64)> {
        let all = ErrorKind::LABELS.into_iter().zip(&self.errors).enumerate();
        let valid = all.filter(|(at, _)| *at != ErrorKind::Request.label());
        valid.map(|(_, (label, counter))| (label, counter.get())).collect()
    }

    /// Counts keys that a command has read.
    pub(super) fn looked_up(&self, found: u64, missing: u64) {
        for (counter, count) in self.lookups.iter().zip([found, missing]) {
            if count > 0 {
                counter.inc_by(count);
            }
        }
    }

    /// How many commands there were in the last second.
    pub(super) fn commands_per_second(&self) -> u64 {
        self.commands_per_second.load(Ordering::Relaxed)
    }

    /// Measures how many commands there are in a second, for as long as it is polled.
    pub(super) async fn measure(&self) {
        let (mut at, mut before) = (Instant::now(), self.counted().commands);
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (now, commands) = (Instant::now(), self.counted().commands);
            let rate = (commands - before) as f64 / (now - at).as_secs_f64();
            self.commands_per_second.store(rate.round() as u64, Ordering::Relaxed);
            (at, before) = (now, commands);
        }
    }

    /// The counts since the last reset of the totals.
    pub(super) fn totals(&self) -> Totals {
        // Read in this order, so that no difference is negative: the counters only grow.
        let before = *self.reset_at.lock();
        let now = self.counted();
        Totals {
            connections_accepted: now.connections_accepted - before.connections_accepted,
            connections_refused: now.connections_refused - before.connections_refused,
            received_bytes: now.received_bytes - before.received_bytes,
            sent_bytes: now.sent_bytes - before.sent_bytes,
            commands: now.commands - before.commands,
            errors: now.errors - before.errors,
            hits: now.hits - before.hits,
            misses: now.misses - before.misses,
        }
    }

    /// Restarts the totals from 0. The counters themselves continue.
    pub(super) fn reset_totals(&self) {
        let mut reset_at = self.reset_at.lock();
        *reset_at = self.counted();
    }

    fn counted(&self) -> Totals {
        let sum = |counters: &[IntCounter]| counters.iter().map(IntCounter::get).sum();
        Totals {
            connections_accepted: self.connections_accepted.get(),
            connections_refused: self.connections_refused.get(),
            received_bytes: self.received_bytes.get(),
            sent_bytes: self.sent_bytes.get(),
            commands: sum(&self.commands),
            errors: sum(&self.errors),
            hits: self.lookups[0].get(),
            misses: self.lookups[1].get(),
        }
    }
}

/// The counters of failed commands, by the kind of the error.
fn errors(registry: &Registry) -> Result<Vec<IntCounter>, prometheus::Error> {
    let help = "Commands of Redis clients that failed.";
    let errors = labelled(registry, "flotilla_resp_errors_total", help, "kind")?;
    Ok(ErrorKind::LABELS.iter().map(|label| errors.with_label_values(&[*label])).collect())
}

fn lookups(registry: &Registry) -> Result<[IntCounter; 2], prometheus::Error> {
    let help = "Keys that commands of Redis clients have read, by whether they exist.";
    let lookups = labelled(registry, "flotilla_resp_lookups_total", help, "result")?;
    Ok(["hit", "miss"].map(|result| lookups.with_label_values(&[result])))
}

/// Open connections: all, those without TLS, and those of clients that have not logged in.
fn connections(registry: &Registry) -> Result<[IntGauge; 3], prometheus::Error> {
    let gauges = [
        IntGauge::new("flotilla_resp_connections", "Open connections of Redis clients.")?,
        IntGauge::new(
            "flotilla_resp_plain_connections",
            "Open connections of Redis clients without TLS.",
        )?,
        IntGauge::new(
            "flotilla_resp_anonymous_connections",
            "Open connections of Redis clients that have shown neither a password nor a certificate.",
        )?,
    ];
    gauges.iter().try_for_each(|gauge| registry.register(Box::new(gauge.clone())))?;
    Ok(gauges)
}

fn labelled(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
) -> Result<IntCounterVec, prometheus::Error> {
    let counters = IntCounterVec::new(Opts::new(name, help), &[label])?;
    registry.register(Box::new(counters.clone()))?;
    Ok(counters)
}

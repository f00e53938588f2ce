//! A node's recent events, each with its reason.

use super::RingBuffer;
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use prometheus::{IntCounterVec, Opts, Registry};
use std::time::{Duration, Instant, SystemTime};

/// Maximum number of events that are logged per [`LOGGED_PERIOD`]: ten thousand shards may elect
/// leaders at once.
const LOGGED_MAX: u32 = 100;
const LOGGED_PERIOD: Duration = Duration::from_secs(10);

/// The subject of a node event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A shard has another leader, or a node gives up leading.
    Leader,
    /// A shard's replicas change.
    Move,
    /// A shard has split.
    Split,
    /// Two shards have merged.
    Merge,
    /// Rows are sent to another replica.
    Snapshot,
    /// Writes are stopped, throttled or resumed.
    Writes,
    /// Data on the disk is corrupt.
    Disk,
    /// A node has come or gone.
    Node,
    /// A backup is complete.
    Backup,
}

impl EventKind {
    /// The names of the kinds, in the order of the variants.
    pub const NAMES: [&'static str; 9] =
        ["leader", "move", "split", "merge", "snapshot", "writes", "disk", "node", "backup"];

    /// The kind's name in metrics and in JSON.
    pub fn name(self) -> &'static str {
        EventKind::NAMES[self as usize]
    }
}

/// Something that a node has done or noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEvent {
    /// When the event happened, by the node's wall clock.
    pub at: SystemTime,
    /// The event's category.
    pub kind: EventKind,
    /// The shard; `None` if it concerns the node as a whole.
    pub group: Option<GroupId>,
    /// A sentence without its subject, which is the node: "leads shard 3: …". It names no key.
    pub text: String,
}

/// The latest events of a node.
#[derive(Debug)]
pub struct Events {
    /// Events of the node as a whole. Kept apart from those of shards, so that the elections after
    /// a failure do not evict the failure.
    of_node: RingBuffer<NodeEvent, 256>,
    of_shards: RingBuffer<NodeEvent, 1024>,
    counts: IntCounterVec,
    logged: Mutex<LogRateLimit>,
}

impl Default for Events {
    fn default() -> Events {
        let options = Opts::new("flotilla_events_total", "Events of this node, by their kind.");
        let counts = IntCounterVec::new(options, &["kind"]).expect("name and help are valid");
        for kind in EventKind::NAMES {
            counts.with_label_values(&[kind]);
        }
        let (of_node, of_shards, logged) = Default::default();
        Events { of_node, of_shards, counts, logged }
    }
}

impl Events {
    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.counts.clone()))
    }

    /// Records an event that the caller has already logged.
    pub fn record(&self, kind: EventKind, group: Option<GroupId>, text: impl Into<String>) {
        self.counts.with_label_values(&[kind.name()]).inc();
        let event = NodeEvent { at: SystemTime::now(), kind, group, text: text.into() };
        match group {
            Some(_) => self.of_shards.push(event),
            None => self.of_node.push(event),
        }
    }

    /// Records an event, and writes it to the log.
    pub fn announce(&self, kind: EventKind, group: Option<GroupId>, text: String) {
        let omitted = self.logged.lock().admit(Instant::now());
        if let Some(omitted) = omitted {
            let omitted_before = (omitted > 0).then_some(omitted);
            tracing::info!(event = kind.name(), omitted_before, "this node {text}");
        }
        self.record(kind, group, text);
    }

    /// All retained events, the oldest first.
    pub fn all(&self) -> Vec<NodeEvent> {
        let mut events = [self.of_node.all(), self.of_shards.all()].concat();
        events.sort_by_key(|event| event.at);
        events
    }
}

/// The state of the rate limit for logging events.
#[derive(Debug, Default)]
struct LogRateLimit {
    since: Option<Instant>,
    count: u32,
    omitted: u64,
}

impl LogRateLimit {
    /// `Some` if another event may be logged, with the number of events suppressed since the last
    /// logged one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now >= since + LOGGED_PERIOD) {
            (self.since, self.count) = (Some(now), 0);
        }
        if self.count == LOGGED_MAX {
            self.omitted += 1;
            return None;
        }
        self.count += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_of_elections_do_not_push_out_their_cause() {
        let events = Events::default();
        events.record(EventKind::Node, None, "has lost its connection to node 2");
        for group in 1..=5000 {
            events.record(EventKind::Leader, Some(GroupId(group)), "leads");
        }
        let all = events.all();
        assert_eq!((all.len(), all[0].kind), (1025, EventKind::Node));
        assert!(all.iter().any(|event| event.group == Some(GroupId(5000))));
    }

    #[test]
    fn the_log_says_how_many_it_has_left_out() {
        let (mut logged, now) = (LogRateLimit::default(), Instant::now());
        let taken = (0..LOGGED_MAX + 7).filter_map(|_| logged.admit(now)).count();
        assert_eq!(taken, LOGGED_MAX as usize);
        assert_eq!(logged.admit(now + LOGGED_PERIOD), Some(7));
        assert_eq!(logged.admit(now + LOGGED_PERIOD), Some(0));
    }
}

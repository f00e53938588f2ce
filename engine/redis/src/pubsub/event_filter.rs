//! Which keyspace events a set of subscriptions would receive.

use super::Interest;
use crate::database::{DATABASES, split_stored_key};
use crate::glob::Glob;
use std::collections::BTreeSet;

/// The channels of all keyspace events begin with this.
pub(super) const EVENT_PREFIX: &[u8] = b"__key";

/// Beyond this many patterns, matching them would cost a write more than it can save.
const PATTERNS_MAX: usize = 64;

/// The events of commands on strings and keys for which a filter knows whether they are received.
const EVENTS: [&str; 11] = [
    "set",
    "new",
    "incrby",
    "expire",
    "del",
    "keymiss",
    "expired",
    "persist",
    "incrbyfloat",
    "append",
    "setrange",
];

/// The channel `__key<kind>@<database>__:<name>`.
pub fn event_channel(kind: &str, database: u8, name: &[u8]) -> Vec<u8> {
    let digits = [b'0' + database / 10, b'0' + database % 10];
    let number = &digits[usize::from(database < 10)..];
    [EVENT_PREFIX, kind.as_bytes(), &b"@"[..], number, &b"__:"[..], name].concat()
}

/// False if `pattern` matches no channel that begins with `prefix`.
pub(super) fn may_match_below(pattern: &[u8], prefix: &[u8]) -> bool {
    let literals = pattern.iter().take_while(|byte| !b"*?[\\".contains(*byte));
    literals.zip(prefix).all(|(one, other)| one == other)
}

/// The subscriptions to keyspace events of all nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    channels: BTreeSet<Vec<u8>>,
    patterns: Vec<Glob>,
    /// False if nobody listens to the channel of any key.
    has_keys: bool,
    /// Those of [`EVENTS`] to whose channel nobody listens, in any database.
    ignored: Vec<&'static str>,
}

impl EventFilter {
    /// The filter for these subscriptions; `None` if there are too many.
    pub fn new(interests: &BTreeSet<&Interest>) -> Option<EventFilter> {
        let mut filter = EventFilter::default();
        for interest in interests {
            let (Interest::Channel(name) | Interest::Pattern(name)) = interest;
            filter.has_keys |= may_match_below(name, b"__keyspace@");
            if !interest.is_pattern() {
                filter.channels.insert(name.to_vec());
            } else if filter.patterns.len() < PATTERNS_MAX {
                filter.patterns.push(Glob::new(name));
            } else {
                return None;
            }
        }
        let is_ignored = |event: &&str| {
            (0..DATABASES).all(|it| filter.ignores(&event_channel("event", it, event.as_bytes())))
        };
        filter.ignored = EVENTS.into_iter().filter(is_ignored).collect();
        Some(filter)
    }

    /// True if nobody listens to `channel`, which begins with [`EVENT_PREFIX`].
    pub(super) fn ignores(&self, channel: &[u8]) -> bool {
        !self.channels.contains(channel) && !self.patterns.iter().any(|it| it.matches(channel))
    }

    /// True if nobody listens to the channel of any of `events`.
    pub fn ignores_events(&self, events: &[&'static str]) -> bool {
        events.iter().all(|event| self.ignored.contains(event))
    }

    /// True if nobody listens to the channel of this stored key.
    pub fn ignores_key(&self, stored: &[u8]) -> bool {
        if !self.has_keys {
            return true;
        }
        let (database, key) = split_stored_key(flotilla_shard::pages::unaliased(stored));
        self.ignores(&event_channel("space", database, key))
    }
}

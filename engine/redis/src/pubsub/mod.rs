//! Publish and subscribe: messages from clients to clients, at all nodes.
//!
//! A node sends every message to all others, and each delivers it to its own subscribers:
//!
//! ```text
//! PUBLISH ──> subscriptions here ──> subscribers here
//!        └──> questions to the other nodes ──> their subscriptions ──> their subscribers
//! ```
//!
//! | file | subject |
//! | --- | --- |
//! | `subscriptions` | the subscribers of each channel and pattern, on this node |
//! | `subscriber` | the subscriptions of one client |
//! | `inbox` | a client's unread messages |
//! | `audience`, `event_filter` | which keyspace events have a subscriber on any node; the others are not sent |
//!
//! Invariants:
//!
//! * A subscriber gets each message once at most, and those of one publisher in their order.
//! * Unread messages are bounded: a subscriber that falls behind is disconnected, and delays no publisher.
//!
//! What is absent: the RPC between nodes (`node_questions`). Messages are not stored: a client
//! misses them while it or its node is disconnected.

mod audience;
mod event_filter;
mod inbox;
mod subscriber;
mod subscriptions;

pub use audience::{RELIANCE_MAX, Reliance};
pub use event_filter::{EventFilter, event_channel};
pub use inbox::UNREAD_BYTES_MAX;
pub use subscriber::Subscriber;
pub use subscriptions::Subscriptions;

use bytes::Bytes;

/// A Pub/Sub message, for all subscribers of its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The channel.
    pub channel: Bytes,
    /// The content.
    pub payload: Bytes,
}

/// A channel or a pattern that a client subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Interest {
    /// A channel.
    Channel(Bytes),
    /// All channels whose names match.
    Pattern(Bytes),
}

impl Interest {
    pub fn is_pattern(&self) -> bool {
        matches!(self, Interest::Pattern(_))
    }

    pub fn name_bytes(&self) -> usize {
        let (Interest::Channel(name) | Interest::Pattern(name)) = self;
        name_bytes(name, self.is_pattern())
    }
}

/// False if a subscription with this name receives no keyspace events.
pub fn may_receive_events(name: &[u8], is_pattern: bool) -> bool {
    match is_pattern {
        true => event_filter::may_match_below(name, event_filter::EVENT_PREFIX),
        false => name.starts_with(event_filter::EVENT_PREFIX),
    }
}

/// The estimated memory of a subscription's name. A pattern counts 16 times, since it takes more
/// memory once parsed.
pub fn name_bytes(name: &[u8], is_pattern: bool) -> usize {
    name.len() * if is_pattern { 16 } else { 1 }
}

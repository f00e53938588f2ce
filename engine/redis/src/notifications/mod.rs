//! Keyspace notifications, and the changes of keys that they and `tracking` depend on.
//!
//! ```text
//! write ──> leader runs it, and adds its events to the reply ──> client's node publishes them at all nodes
//! watch of expiry times, at each node ──> timers ──> `expired`, for the subscribers of that node
//!                                               └──> invalidations
//! watch of keys, at each node that tracks ─────────> invalidations
//! ```
//!
//! | file | subject |
//! | --- | --- |
//! | `classes` | which events are enabled, and their messages |
//! | `setting` | `notify-keyspace-events` of the cluster |
//! | `hub` | what the connections of a node share with its feeds |
//! | `expiry_feed`, `key_feed` | following the expiry times of all keys, and their changes |
//! | `watch` | starting and pacing the watch of a feed |
//! | `timers` | when keys will expire |
//! | `expiry` | checking whether keys with due timers have expired |
//!
//! Invariants:
//!
//! * An event is published at most once, and only after it has taken effect.
//! * While no event is wanted and no client tracks keys, nothing here runs but the exchange of the setting.
//!
//! What is absent: the delivery of messages (`pubsub`), and the events of commands
//! (`call::events`).

pub mod classes;
mod expiry;
pub mod expiry_feed;
pub mod hub;
pub mod key_feed;
pub mod setting;
mod timers;
mod watch;

//! The subscribers of each channel and pattern, on this node.

use super::audience::Audience;
use super::event_filter::EVENT_PREFIX;
use super::inbox::Inbox;
use super::{Interest, Message, may_receive_events};
use crate::glob::Glob;
use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most bytes of subscriptions to keyspace events that a node lists.
const LISTED_BYTES_MAX: usize = 64 << 10;

/// The subscriptions of a node's clients.
#[derive(Debug, Default)]
pub struct Subscriptions {
    table: RwLock<Table>,
    pub(crate) audience: Audience,
}

#[derive(Debug, Default)]
struct Table {
    channels: BTreeMap<Bytes, Vec<Arc<Inbox>>>,
    patterns: BTreeMap<Bytes, (Glob, Vec<Arc<Inbox>>)>,
}

impl Subscriptions {
    pub(super) fn add(&self, interest: Interest, inbox: &Arc<Inbox>) {
        let mut table = self.table.write();
        let inboxes = match interest {
            Interest::Channel(channel) => table.channels.entry(channel).or_default(),
            Interest::Pattern(pattern) => {
                let glob = Glob::new(&pattern);
                &mut table.patterns.entry(pattern).or_insert_with(|| (glob, Vec::new())).1
            }
        };
        inboxes.push(inbox.clone());
    }

    pub(super) fn remove(&self, interest: &Interest, inbox: &Arc<Inbox>) {
        let table = &mut *self.table.write();
        let is_other = |other: &Arc<Inbox>| !Arc::ptr_eq(other, inbox);
        match interest {
            Interest::Channel(channel) => {
                let Some(inboxes) = table.channels.get_mut(channel) else { return };
                inboxes.retain(is_other);
                if inboxes.is_empty() {
                    table.channels.remove(channel);
                }
            }
            Interest::Pattern(pattern) => {
                let Some((_, inboxes)) = table.patterns.get_mut(pattern) else { return };
                inboxes.retain(is_other);
                if inboxes.is_empty() {
                    table.patterns.remove(pattern);
                }
            }
        }
    }

    /// Delivers a message to the subscribers on this node, and returns their number. A client
    /// counts once for the channel and once for each matching pattern.
    pub fn deliver(&self, message: &Message) -> u64 {
        let table = self.table.read();
        let listeners = table.channels.get(&message.channel).map_or(&[][..], |inboxes| inboxes);
        listeners.iter().for_each(|inbox| inbox.put(None, message));
        let mut count = listeners.len();
        for (pattern, (glob, inboxes)) in &table.patterns {
            if glob.matches(&message.channel) {
                inboxes.iter().for_each(|inbox| inbox.put(Some(pattern), message));
                count += inboxes.len();
            }
        }
        count as u64
    }

    /// The number of subscribers on this node that a message on `channel` would reach.
    pub fn count(&self, channel: &[u8]) -> u64 {
        let table = self.table.read();
        let patterns = table.patterns.values().filter(|(glob, _)| glob.matches(channel));
        let by_name = table.channels.get(channel).map_or(0, Vec::len);
        (by_name + patterns.map(|(_, inboxes)| inboxes.len()).sum::<usize>()) as u64
    }

    /// The number of clients that subscribe to `channel` by name.
    pub fn listeners(&self, channel: &[u8]) -> u64 {
        self.table.read().channels.get(channel).map_or(0, |inboxes| inboxes.len() as u64)
    }

    /// The channels that clients subscribe to by name; with a `pattern`, only those that match.
    pub fn channels(&self, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let glob = pattern.map(Glob::new);
        let table = self.table.read();
        let names = table.channels.keys();
        names.filter(|name| glob.as_ref().is_none_or(|it| it.matches(name))).cloned().collect()
    }

    /// The patterns that clients subscribe to.
    pub fn patterns(&self) -> Vec<Bytes> {
        self.table.read().patterns.keys().cloned().collect()
    }

    /// The subscriptions that may receive keyspace events; if there are many, the pattern `*`.
    pub(crate) fn event_interests(&self) -> Vec<Interest> {
        let table = self.table.read();
        let channels =
            table.channels.range(Bytes::from_static(EVENT_PREFIX)..).map(|(name, _)| name);
        let channels = channels.take_while(|name| may_receive_events(name, false)).cloned();
        let patterns = table.patterns.keys().filter(|name| may_receive_events(name, true)).cloned();
        let (mut interests, mut bytes) = (Vec::new(), 0);
        for interest in channels.map(Interest::Channel).chain(patterns.map(Interest::Pattern)) {
            bytes += interest.name_bytes();
            if bytes > LISTED_BYTES_MAX {
                return vec![Interest::Pattern(Bytes::from_static(b"*"))];
            }
            interests.push(interest);
        }
        interests
    }

    /// The numbers of channels and of patterns.
    pub fn counts(&self) -> (usize, usize) {
        let table = self.table.read();
        (table.channels.len(), table.patterns.len())
    }
}

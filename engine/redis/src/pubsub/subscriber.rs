//! A client's Pub/Sub subscriptions, and the messages that it has not read yet.

use super::Interest;
use super::inbox::{Delivery, Inbox};
use super::subscriptions::Subscriptions;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Context;

/// The subscriptions and the inbox of one client. Dropping it unsubscribes from everything.
#[derive(Debug)]
pub struct Subscriber {
    subscriptions: Arc<Subscriptions>,
    inbox: Arc<Inbox>,
    interests: BTreeSet<Interest>,
    patterns: usize,
    name_bytes: usize,
}

impl Subscriber {
    /// A subscriber without subscriptions.
    pub fn new(subscriptions: Arc<Subscriptions>) -> Subscriber {
        let interests = BTreeSet::new();
        let inbox = Arc::default();
        Subscriber { subscriptions, inbox, interests, patterns: 0, name_bytes: 0 }
    }

    /// Subscribes to a channel or pattern.
    pub fn add(&mut self, interest: Interest) {
        if self.interests.insert(interest.clone()) {
            self.patterns += usize::from(interest.is_pattern());
            self.name_bytes += interest.name_bytes();
            self.subscriptions.add(interest, &self.inbox);
        }
    }

    /// Unsubscribes from a channel or pattern.
    pub fn remove(&mut self, interest: &Interest) {
        if self.interests.remove(interest) {
            self.patterns -= usize::from(interest.is_pattern());
            self.name_bytes -= interest.name_bytes();
            self.subscriptions.remove(interest, &self.inbox);
        }
    }

    /// The client's subscriptions, channels first.
    pub fn interests(&self) -> &BTreeSet<Interest> {
        &self.interests
    }

    /// The numbers of channels and of patterns.
    pub fn counts(&self) -> [usize; 2] {
        [self.interests.len() - self.patterns, self.patterns]
    }

    /// The estimated memory of the names of all subscriptions.
    pub fn name_bytes(&self) -> usize {
        self.name_bytes
    }

    /// The next unread message. If there is none, the task of `context` is woken when one arrives.
    pub fn poll_next(&self, context: &Context<'_>) -> Option<Delivery> {
        self.inbox.poll_next(context)
    }

    /// The next unread message.
    pub fn take_next(&self) -> Option<Delivery> {
        self.inbox.take_next()
    }

    /// The total size of the unread messages; `None` if the inbox has overflowed.
    pub fn unread_bytes(&self) -> Option<usize> {
        self.inbox.unread_bytes()
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for interest in std::mem::take(&mut self.interests) {
            self.subscriptions.remove(&interest, &self.inbox);
        }
    }
}

//! Invalidations for a client that caches keys, between the replies to its requests.

use super::Connection;
use super::socket::Socket;
use crate::acl::User;
use crate::backend::Backend;
use crate::codec::{Protocol, Replies};
use crate::commands::command::Command;
use crate::tracking::inbox::Invalid;
use bytes::Bytes;
use std::task::Context;

/// Where a client of protocol 2 gets them.
const CHANNEL: &[u8] = b"__redis__:invalidate";

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Called when a request is planned. `is_in_flight`: it is about to enter the pipeline.
    pub(super) fn note_tracked(&mut self, command: &Command, is_in_flight: bool) {
        let Some(tracker) = &mut self.state.tracker else { return };
        let earlier = self.pipeline.replied() + self.pipeline.len() as u64;
        tracker.note_planned(earlier + u64::from(is_in_flight));
        tracker.has_opted &= command.name == "client" || self.state.transaction.is_some();
    }

    /// Writes invalidations to the output buffer if there is room; true if there were any.
    pub(super) fn poll_invalidations(&mut self, context: &Context<'_>) -> bool {
        let has_any = self.state.tracker.is_some() || self.state.client.redirected.is_filled();
        if !has_any || self.unsent() >= self.unread_bytes_max() {
            return false;
        }
        let before = self.unsent();
        if let Some(invalid) = self.state.client.redirected.take() {
            self.write_invalid(&known_to(&self.state.user, invalid));
        }
        if let Some(tracker) = &mut self.state.tracker {
            let mut invalid = tracker.take_due(self.pipeline.replied(), context.waker());
            // Keys that the client has not named are shown as `KEYS` would.
            if invalid.is_broadcast {
                invalid.keys.retain(|key| self.state.user.may_know(key));
            }
            let invalid = known_to(&self.state.user, invalid);
            match tracker.redirect {
                _ if invalid.is_empty() => {}
                Some(id) => self.redirect(id, &invalid),
                None if self.state.protocol == Protocol::Resp3 => self.write_invalid(&invalid),
                None => {}
            }
        }
        self.unsent() > before
    }

    fn redirect(&mut self, id: u64, invalid: &Invalid) {
        if let Some(target) = self.context.server.clients.get(id) {
            target.redirected.put(|waiting| waiting.merge(invalid));
            return target.call();
        }
        if let Some(tracker) = &mut self.state.tracker {
            tracker.is_redirect_broken = true;
        }
        if self.state.protocol == Protocol::Resp3 {
            let mut replies = Replies::new(self.output.buffer(), Protocol::Resp3);
            replies.push(2);
            replies.bulk(b"tracking-redir-broken");
            replies.integer(id as i64);
        }
    }

    fn write_invalid(&mut self, invalid: &Invalid) {
        let protocol = self.state.protocol;
        // Such a client would take them for replies.
        if protocol == Protocol::Resp2 && self.state.subscriber.is_none() {
            return;
        }
        let mut replies = Replies::new(self.output.buffer(), protocol);
        if invalid.is_all {
            write_head(protocol, &mut replies);
            return replies.null();
        }
        let keys: Vec<&Bytes> = invalid.keys.iter().collect();
        for keys in keys.chunks(if invalid.is_broadcast { usize::MAX } else { 1 }) {
            write_head(protocol, &mut replies);
            replies.array(keys.len());
            keys.iter().for_each(|key| replies.bulk(key));
        }
    }
}

/// Invalidates everything instead of naming a key that the user may not know, or no longer: it may be cached.
fn known_to(user: &User, mut invalid: Invalid) -> Invalid {
    if invalid.keys.iter().any(|key| !user.may_know(key)) {
        invalid.add_all();
    }
    invalid
}

fn write_head(protocol: Protocol, replies: &mut Replies<'_>) {
    if protocol == Protocol::Resp3 {
        replies.push(2);
        replies.bulk(b"invalidate");
    } else {
        replies.push(3);
        replies.bulk(b"message");
        replies.bulk(CHANNEL);
    }
}

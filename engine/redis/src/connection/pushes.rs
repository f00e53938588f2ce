//! What a client gets between its replies: Pub/Sub messages and tracking invalidations.

use super::socket::Socket;
use super::{Connection, WRITE_BYTES};
use crate::acl::User;
use crate::backend::Backend;
use crate::codec::{Protocol, Replies};
use crate::commands::audience::announcement;
use crate::commands::command::Command;
use crate::commands::plan::Subscription;
use crate::commands::pubsub::{subscribe, write_message};
use crate::pubsub::UNREAD_BYTES_MAX;
use crate::tracking::inbox::Invalidations;
use bytes::Bytes;
use std::task::Context;

/// The Pub/Sub channel on which RESP2 clients get tracking invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The client reads its messages too slowly.
pub(super) struct SlowSubscriber;

/// Pub/sub messages, which are written between replies.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Changes the client's subscriptions. All earlier replies must be written.
    pub(super) fn change_subscriptions(&mut self, change: Subscription, protocol: Protocol) {
        self.write_messages();
        // A later announcement covers the earlier subscriptions too.
        self.announcement = announcement(&self.context, &change).or(self.announcement.take());
        let mut replies = Replies::new(self.output.buffer(), protocol);
        subscribe(&self.context.server, &mut self.state, change, &mut replies);
    }

    /// True while the output must wait, because it confirms a subscription that other nodes may not
    /// know yet. Also lets subscriptions go on that wait for requests of this connection.
    pub(super) fn poll_announcing(&mut self, context: &mut Context<'_>) -> bool {
        self.state.reliance.note_replied(self.pipeline.replied());
        self.announcement.take_if(|it| it.as_mut().poll(context).is_ready());
        self.announcement.is_some()
    }

    /// Writes all messages to the output buffer: the client is about to end its subscriptions.
    pub(super) fn write_messages(&mut self) {
        let Some(subscriber) = &self.state.subscriber else { return };
        while let Some((pattern, message)) = subscriber.take_next() {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
        }
    }

    /// Writes Pub/Sub messages until the output buffer is full enough to send; true if there were
    /// any.
    pub(super) fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<bool, SlowSubscriber> {
        let mut progressed = false;
        let Some(subscriber) = &self.state.subscriber else { return Ok(progressed) };
        while self.output.len() < WRITE_BYTES
            && let Some((pattern, message)) = subscriber.poll_next(context)
        {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
            progressed = true;
        }
        // The limit is lower while all connections together hold too much unread output.
        let bytes_max = if self.accounting.is_scarce() { WRITE_BYTES } else { UNREAD_BYTES_MAX };
        match subscriber.unread_bytes() {
            Some(bytes) if bytes <= bytes_max => Ok(progressed),
            _ => {
                self.context.server.metrics.subscribers_dropped.inc();
                tracing::info!(
                    address = %self.state.client.address, bytes_max,
                    "closing the connection of a Redis client that reads its messages too slowly"
                );
                Err(SlowSubscriber)
            }
        }
    }
}

/// Invalidations for `CLIENT TRACKING`, which are written between replies.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Records the position of a request that was just planned. `is_in_flight`: the request is about to
    /// enter the pipeline.
    pub(super) fn note_tracked(&mut self, command: &Command, is_in_flight: bool) {
        let position =
            self.pipeline.replied() + self.pipeline.len() as u64 + u64::from(is_in_flight);
        self.state.reliance.note_planned(position);
        let Some(tracker) = &mut self.state.tracker else { return };
        tracker.note_planned(position);
        tracker.has_opted &= command.name == "client" || self.state.transaction.is_some();
    }

    /// Writes invalidations to the output buffer unless it is full; true if there were any.
    pub(super) fn poll_invalidations(&mut self, context: &Context<'_>) -> bool {
        let has_any = self.state.tracker.is_some() || self.state.client.redirected.is_filled();
        if !has_any || self.unsent() >= self.unread_bytes_max() {
            return false;
        }
        let before = self.unsent();
        if let Some(invalid) = self.state.client.redirected.take() {
            self.write_invalid(&flush_if_hidden(&self.state.user, invalid));
        }
        if let Some(tracker) = &mut self.state.tracker {
            let mut invalid = tracker.take_due(self.pipeline.replied(), context.waker());
            // In broadcast mode, leave out keys that are hidden from the user, as `KEYS` does.
            if invalid.is_broadcast {
                invalid.keys.retain(|key| self.state.user.may_know(key));
            }
            let invalid = flush_if_hidden(&self.state.user, invalid);
            match tracker.redirect {
                _ if invalid.is_empty() => {}
                Some(id) => self.redirect(id, &invalid),
                None if self.state.protocol == Protocol::Resp3 => self.write_invalid(&invalid),
                None => {}
            }
        }
        self.unsent() > before
    }

    fn redirect(&mut self, id: u64, invalid: &Invalidations) {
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

    fn write_invalid(&mut self, invalid: &Invalidations) {
        let protocol = self.state.protocol;
        // An unsubscribed RESP2 client would mistake invalidations for replies.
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

/// Replaces the invalidations by a full flush if they name a key that is hidden from the user. The
/// client may have cached it before losing access.
fn flush_if_hidden(user: &User, mut invalid: Invalidations) -> Invalidations {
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

//! Backpressure: how far the connection may read ahead.
//!
//! While requests wait in the node's admission queue, each connection has only a few requests in
//! flight and its socket is not read further, so the requests of a long pipeline take turns with
//! those of other clients.

use super::socket::Socket;
use super::{Connection, TURN_REQUESTS, WRITE_BYTES};
use crate::backend::Backend;
use crate::options::LOGIN_BYTES_MAX;
use std::task::Context;

/// Maximum number of requests that a connection has in flight while requests wait in the node's
/// admission queue.
const CROWDED_REQUESTS_MAX: usize = 16;

/// Expected replies of at least this size are accounted for across all connections before they
/// arrive.
const LARGE_REPLY_BYTES: usize = 64 * 1024;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// True if another request may be accepted. Requests in flight count with the expected size of
    /// their replies.
    pub(super) fn has_capacity(&self) -> bool {
        let options = &self.context.server.options;
        let waiting = self.pipeline.len();
        let unsent = self.unsent();
        if waiting == 0 && unsent == 0 {
            return true;
        }
        if waiting > 0 && self.context.server.budget.is_crowded() {
            let is_full = self.context.server.budget.is_packed()
                || waiting >= CROWDED_REQUESTS_MAX
                || self.pipeline.request_bytes() >= WRITE_BYTES;
            if is_full {
                return false;
            }
        }
        // A connection with refused requests keeps few in flight: its errors wait for earlier
        // replies anyway.
        let requests_max = match self.throttle.is_refused() {
            true => options.pipeline_requests_max.min(TURN_REQUESTS),
            false => options.pipeline_requests_max,
        };
        let bytes = self.pipeline.request_bytes() + waiting * self.reply_bytes + unsent;
        waiting < requests_max
            && self.pipeline.reads() < options.pipeline_reads_max
            && (self.reply_bytes < LARGE_REPLY_BYTES
                || self.accounting.may_start_read(self.reply_bytes))
            && bytes < self.pipeline_bytes_max()
            && unsent < self.unread_bytes_max()
    }

    /// Polls unanswered requests so that they make progress. While any request on the node waits
    /// for admission, the whole pipeline is polled, since that request may be in it. The same holds for
    /// the values that use up the memory for reads.
    pub(super) fn poll_behind(&mut self, context: &mut Context<'_>) {
        let is_crowded = self.context.server.budget.is_crowded();
        match is_crowded || self.accounting.are_values_scarce() {
            true => self.pipeline.poll_all(context),
            false => self.pipeline.poll_ahead(context, self.unsent() > 0),
        }
        let accounting = &self.accounting;
        if accounting.are_values_scarce() {
            self.pipeline
                .postpone_reads(|| accounting.are_values_scarce(), accounting.are_reads_stopped());
        }
        let missing = self.decoder.missing_bytes(&self.input);
        self.large_request_gate.poll_end(context, missing, is_crowded && !self.pipeline.is_empty());
    }

    /// The memory of unread replies and messages, and of stored requests.
    pub(super) fn held_bytes(&self) -> usize {
        let messages = self.state.subscriber.as_ref().and_then(|it| it.unread_bytes());
        self.output.buffered_bytes() + self.read_ahead.held_bytes() + messages.unwrap_or(0)
    }

    /// Accounts for the expected size of large replies.
    pub(super) fn account_expected_replies(&mut self) {
        let are_large = self.reply_bytes >= LARGE_REPLY_BYTES;
        // The reply to a blocked client may be hours away.
        let reads = self.pipeline.reads().saturating_sub(self.is_blocked().into());
        let reads = if are_large { reads } else { 0 };
        self.accounting.expect(reads * self.reply_bytes);
    }

    /// Limit on unread reply bytes; small while all connections together hold many.
    pub(super) fn unread_bytes_max(&self) -> usize {
        let options = &self.context.server.options;
        if self.is_unauthenticated() {
            LOGIN_BYTES_MAX
        } else if self.accounting.is_scarce() {
            options.unread_bytes_max.min(WRITE_BYTES)
        } else {
            options.unread_bytes_max
        }
    }

    /// Limit on the bytes of requests and expected replies in flight; also small while replies that
    /// are not read use up the memory that other clients need.
    pub(super) fn pipeline_bytes_max(&self) -> usize {
        let options = &self.context.server.options;
        match self.accounting.is_scarce() || self.accounting.are_answers_scarce() {
            true => options.pipeline_bytes_max.min(WRITE_BYTES),
            false => options.pipeline_bytes_max,
        }
    }
}

//! What the task of a connection does each time it is woken.

use super::buffers::Output;
use super::messages::FellBehind;
use super::socket::Socket;
use super::{Awaited, Connection, READ_BYTES_MIN, TURN_REQUESTS, Turn, WRITE_BYTES};
use crate::backend::Backend;
use crate::error::ErrorKind;
use bytes::BytesMut;
use std::task::Poll;
use std::time::{Duration, Instant};

/// Bytes that a connection reads before it yields.
const TURN_BYTES: usize = 256 * 1024;

/// Requests that a client without a login gets in one turn: guessing passwords must not slow others down.
const STRANGER_TURN_REQUESTS: usize = 2;

/// How long a client may read none of its replies while unread replies use up the memory that other
/// clients need.
const UNREAD_TIMEOUT_SCARCE: Duration = Duration::from_secs(5);

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Does all work that is possible now, up to the end of the turn. Ready when the connection is
    /// to be closed.
    pub(super) fn poll(&mut self, context: &mut std::task::Context<'_>) -> Poll<()> {
        let begun = Instant::now();
        let may_take = !self.throttle.poll_resting(context);
        let share = if self.is_stranger() { STRANGER_TURN_REQUESTS } else { TURN_REQUESTS };
        let requests = if may_take { share } else { 0 };
        self.turn = Turn { requests, bytes: TURN_BYTES };
        loop {
            // The call that announces a change may come after a message or an element that followed it.
            if self.is_listening() {
                self.take_users();
            }
            if self.is_blocked() && self.poll_blocked(context).is_err() {
                return Poll::Ready(());
            }
            let mut progressed = self.poll_invalidations(context);
            progressed |= self.poll_answers(context);
            match self.poll_messages(context) {
                Ok(wrote) => progressed |= wrote,
                Err(FellBehind) => return Poll::Ready(()),
            }
            if self.pipeline.is_waiting() {
                // Those that have ended meanwhile keep no others waiting.
                self.pipeline.poll_all(context);
                self.start_waiting();
                progressed = true;
            }
            progressed |= self.take_requests();
            if progressed && self.unsent() < WRITE_BYTES {
                continue;
            }
            match self.poll_write(context) {
                Ok(wrote) => progressed |= wrote,
                Err(_) => return Poll::Ready(()),
            }
            if self.is_over() {
                return Poll::Ready(());
            }
            match self.poll_read(context) {
                Ok(read) => progressed |= read,
                Err(_) => return Poll::Ready(()),
            }
            if !progressed {
                self.end_turn(context, begun, requests);
                self.poll_behind(context);
                return self.poll_upkeep(context);
            }
        }
    }

    /// Yields to other tasks of the thread, and pauses if requests were refused.
    fn end_turn(
        &mut self,
        context: &mut std::task::Context<'_>,
        begun: Instant,
        requests_before: usize,
    ) {
        let has_taken = self.turn.requests < requests_before;
        if has_taken && self.throttle.end_turn(begun.elapsed()) {
            self.pipeline.shrink(TURN_REQUESTS);
            // Polled so that the end of the pause wakes the task.
            if self.throttle.poll_resting(context) {
                return;
            }
            context.waker().wake_by_ref();
        }
        if has_taken && self.turn.requests == 0 || self.turn.bytes == 0 {
            context.waker().wake_by_ref();
        }
    }

    /// Updates memory accounting, releases unused buffers, and detects a client that does not read
    /// its replies: then it is ready, and the connection is closed.
    fn poll_upkeep(&mut self, context: &mut std::task::Context<'_>) -> Poll<()> {
        let unsent = self.unsent();
        let idle = self.pipeline.len() == usize::from(self.is_blocked()) && unsent == 0;
        self.upkeep.hold(self.held_bytes());
        if !self.upkeep.poll_tick(context, idle) {
            return Poll::Pending;
        }
        if self.upkeep.has_rested() && idle {
            self.trim();
        }
        let is_scarce = self.upkeep.are_answers_scarce() || self.upkeep.is_scarce();
        let timeout = match is_scarce {
            true => self.context.server.options.unread_timeout.min(UNREAD_TIMEOUT_SCARCE),
            false => self.context.server.options.unread_timeout,
        };
        if unsent > 0 && !self.has_room() && self.upkeep.stuck_for() >= timeout {
            self.context.server.metrics.connections_stalled.inc();
            tracing::info!(
                address = %self.state.client.address, unread_bytes = unsent,
                "closing the connection of a Redis client that does not read its replies"
            );
            return Poll::Ready(());
        }
        // Polls the new timer, so that it wakes the task again.
        self.poll_upkeep(context)
    }

    /// Releases buffers that grew in a burst.
    fn trim(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.is_pipelining = false;
        self.output = Output::default();
        self.scratch = BytesMut::new();
        self.batch = Vec::new();
        self.pipeline.trim();
        self.read_bytes = READ_BYTES_MIN;
    }

    /// Writes finished replies to the output buffer.
    fn poll_answers(&mut self, context: &mut std::task::Context<'_>) -> bool {
        let mut progressed = false;
        let (unread_bytes_max, mut now) = (self.unread_bytes_max(), None);
        while self.unsent() < unread_bytes_max {
            let before = self.unsent();
            let upkeep = &self.upkeep;
            let is_full = || upkeep.is_full();
            let out = self.output.buffer();
            let finished = self.pipeline.poll_front(context, &self.context, out, is_full);
            let Some(finished) = finished else { break };
            if let Some((asked, began)) = &finished.timed {
                let took = now.get_or_insert_with(Instant::now).saturating_duration_since(*began);
                self.context.server.slow_commands.note(asked, took, &self.state.client);
            }
            let has_failed = finished.error.is_some();
            let (found, missing) = finished.looked_up;
            self.context.server.metrics.looked_up(found, missing);
            if let Some(error) = finished.error {
                self.context.server.metrics.failed(error.kind);
                if error.kind == ErrorKind::Busy {
                    self.throttle.note_refused();
                }
            }
            // This reply belongs to the request that is awaited: none was accepted after it.
            if self.pipeline.is_empty() {
                match std::mem::take(&mut self.awaited) {
                    Awaited::Nothing | Awaited::Users => {}
                    Awaited::Blocking => {
                        self.blocking_request = Vec::new();
                        self.closing |= self.state.client.blocked.end();
                    }
                    Awaited::Watch => self.state.note_watched(finished.watched),
                    Awaited::Exec => self.state.note_executed(!finished.is_void && !has_failed),
                }
            }
            let bytes = self.unsent() - before;
            self.reply_bytes = bytes.max(self.reply_bytes - self.reply_bytes / 16);
            self.upkeep.hold(self.held_bytes());
            progressed = true;
        }
        self.expect();
        progressed
    }
}

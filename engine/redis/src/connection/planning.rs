//! Decoding and planning requests.

use super::pipeline::keys::Keys;
use super::pipeline::request::ReplyFormat;
use super::shedding::DroppedRequests;
use super::socket::Socket;
use super::{Barrier, Connection, PlannedRequest};
use crate::backend::Backend;
use crate::clients::slowlog::CommandSummary;
use crate::clients::state::ReplyMode;
use crate::codec::{Arguments, Decoded, ProtocolError, Replies, is_http};
use crate::commands::command::Command;
use crate::commands::plan::Plan;
use crate::commands::{self, table};
use crate::error::CommandError;
use std::time::Instant;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Decodes requests and starts those that may run.
    pub(super) fn take_requests(&mut self) -> bool {
        let mut progressed = false;
        let mut deadline = None;
        while self.has_capacity() && self.barrier == Barrier::Nothing && self.turn.requests > 0 {
            self.turn.requests -= 1;
            if let Some(stalled) = self.stalled.take() {
                if !self.pipeline.admits(&stalled.access) {
                    self.stalled = Some(stalled);
                    break;
                }
                self.enqueue(stalled, &mut deadline);
            } else if self.closing {
                break;
            } else if self.shedding.as_ref().is_some_and(DroppedRequests::is_next) {
                if !self.answer_dropped() {
                    break;
                }
            } else {
                match self.decode() {
                    Ok(Decoded::Incomplete) => {
                        if let Some(piece) = self.read_ahead.take() {
                            self.follow(piece);
                            continue;
                        }
                        self.closing |= self.ended;
                        break;
                    }
                    Ok(Decoded::Request) => self.request(&mut deadline),
                    Ok(Decoded::TooLarge(too_large)) => {
                        self.state.note_refused();
                        let format = self.format();
                        self.refuse(CommandError::of_too_large(&too_large), format);
                    }
                    Err(error) => {
                        self.context.server.metrics.protocol_errors.inc();
                        let format = self.format();
                        self.refuse(CommandError::request(format!("ERR {error}")), format);
                        self.closing = true;
                        self.linger = true;
                    }
                }
            }
            progressed = true;
        }
        self.start_planned(deadline);
        progressed
    }

    /// Decodes the next request from the input.
    fn decode(&mut self) -> Result<Decoded, ProtocolError> {
        // Abandon load shedding's search for request boundaries. It starts over if the client stops
        // reading replies again.
        self.shedding.take_if(|shedding| shedding.is_searching());
        let decoded = self.decoder.decode(&mut self.input, &mut self.arguments)?;
        if decoded != Decoded::Incomplete
            && let Some(shedding) = &mut self.shedding
        {
            shedding.note_taken();
        }
        Ok(decoded)
    }

    /// The reply format of the next request.
    pub(super) fn format(&mut self) -> ReplyFormat {
        let muted = self.state.replies != ReplyMode::On;
        if self.state.replies == ReplyMode::SkipNext {
            self.state.replies = ReplyMode::On;
        }
        ReplyFormat { protocol: self.state.protocol, muted }
    }

    /// Plans the request in `arguments`.
    fn request(&mut self, deadline: &mut Option<Instant>) {
        self.is_pipelining |= !self.input.is_empty() || !self.pipeline.is_empty();
        self.take_users();
        if self.closing {
            return self.arguments.clear();
        }
        if self.refuses() {
            return self.refuse_unplanned(CommandError::STOPPING);
        }
        let Some(command) = table::find(self.arguments.get(0)) else {
            return self.refuse_unknown();
        };
        if self.state.subscriber.is_some() && matches!(command.name, "quit" | "reset") {
            self.write_messages();
        }
        self.context.server.metrics.taken(command.id);
        self.state.client.note_command(command.id);
        let mut format = self.format();
        let at_once = self.pipeline.is_empty();
        let out = if at_once { self.output.buffer() } else { &mut self.scratch };
        let start = out.len();
        let needed_login = self.state.needs_login;
        let planned =
            commands::plan(&self.context.server, &mut self.state, command, &self.arguments, out);
        self.note_tracked(command, !matches!(planned, Ok(Plan::Replied) | Err(_)));
        let request_bytes = self.arguments.frame_bytes();
        let summary = summary(command, &self.arguments);
        if needed_login != self.state.needs_login {
            self.decoder.limit(self.context.server.options.decoder_limits(self.state.needs_login));
        }
        // The plan shares the bytes that it needs; the rest of the buffer can be reused.
        self.arguments.clear();
        self.closing |= self.state.quit;
        // A new protocol version applies from this reply on, and so does `CLIENT REPLY ON`.
        format.protocol = self.state.protocol;
        format.muted &= !self.state.take_unmuted();
        match planned {
            Ok(Plan::Replied) if format.muted => {
                let out = if at_once { self.output.buffer() } else { &mut self.scratch };
                out.truncate(start);
            }
            Ok(Plan::Replied) if at_once => {}
            // `CLIENT REPLY` may have no reply.
            Ok(Plan::Replied) if self.scratch.is_empty() => {}
            Ok(Plan::Replied) => {
                let reply = self.scratch.split().freeze();
                self.pipeline.push_reply(reply, format);
            }
            // Nobody receives the reply, and a backlog of large reads could take hours.
            Ok(plan) if self.is_broken && self.only_replies(command, &plan) => {}
            Ok(plan) => {
                let mut access = self.pipeline.access(command, &plan);
                if self.context.server.has_full_order {
                    access.keys = Keys::All;
                }
                let request = PlannedRequest { plan, access, format, request_bytes, summary };
                self.start_or_wait(request, deadline);
            }
            Err(error) => {
                // Close the connection: some client libraries ignore this error and would wait for
                // messages forever.
                self.closing |= self.context.server.loading.is_some() && command.is_subscription();
                self.refuse(error, format);
            }
        }
    }

    /// True for a read that holds back no later request, so that only its reply shows whether it ran.
    fn only_replies(&mut self, command: &Command, plan: &Plan) -> bool {
        let access = self.pipeline.access(command, plan);
        command.has_flag("readonly")
            && !command.has_flag("blocking")
            && (self.pipeline.admits(&access)
                || matches!(access.keys, Keys::One(_)) && self.lets_wait(plan))
    }

    /// Refuses a request whose command does not exist.
    fn refuse_unknown(&mut self) {
        if is_http(self.arguments.get(0)) {
            self.context.server.metrics.protocol_errors.inc();
            if let Some(unlogged) = self.context.server.http_requests.note() {
                tracing::warn!(
                    address = %self.state.client.address, unlogged,
                    "closing the connection of a Redis client that sends HTTP: the request may come from a web page"
                );
            }
            self.closing = true;
            return;
        }
        let rest = self.arguments.iter_from(1);
        let error = CommandError::unknown_command(self.arguments.get(0), rest);
        self.refuse_unplanned(error);
    }

    /// Refuses the request in `arguments`.
    fn refuse_unplanned(&mut self, error: CommandError) {
        self.arguments.clear();
        self.state.note_refused();
        // A preceding `CLIENT CACHING` applied to this request and is used up, except within a
        // transaction.
        let is_queued = self.state.transaction.is_some();
        self.state.tracker.iter_mut().for_each(|tracker| tracker.has_opted &= is_queued);
        let format = self.format();
        self.refuse(error, format);
    }

    /// Replies with an error, in the order of the requests.
    pub(super) fn refuse(&mut self, error: CommandError, format: ReplyFormat) {
        self.note_failure(error.kind);
        if self.is_unauthenticated() {
            self.throttle.note_refused();
        }
        if format.muted {
            return;
        }
        let at_once = self.pipeline.is_empty();
        let out = if at_once { self.output.buffer() } else { &mut self.scratch };
        Replies::new(out, format.protocol).error(&error.text);
        if !at_once {
            let reply = self.scratch.split().freeze();
            self.pipeline.push_reply(reply, format);
        }
    }
}

/// The summary of a request that the slow log needs, in case it turns out slow.
fn summary(command: &Command, arguments: &Arguments) -> CommandSummary {
    let first =
        usize::try_from(command.keys.first).ok().filter(|at| (1..arguments.len()).contains(at));
    CommandSummary::new(command.id, first.map(|at| arguments.get(at)), arguments.len() - 1)
}

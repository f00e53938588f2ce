//! [`Execution`]: the state of one call while the leader runs its parts.

use super::events::Notifier;
use super::rows::{Abort, RunError, RunResult};
use super::run::Effects;
use crate::acl::User;
use crate::codec::{Arguments, Protocol, Replies};
use crate::cursor::CallScans;
use crate::database::Database;
use crate::options::RespOptions;
use crate::pubsub::{Message, Subscriptions};
use bytes::BytesMut;
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Step, StepOutcome};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a call goes on after a command has failed for lack of rows that its transaction has not
/// locked yet. The time is short because a script may repeat such a command forever.
const DISCOVERY_TIME: Duration = Duration::from_millis(20);

/// Looks a command up and executes it. The command table is built on this module, so the function is passed in.
pub type Dispatch = fn(&mut Execution<'_>, &Arguments, Protocol, &mut BytesMut) -> RunResult;

/// The state shared by the commands and scripts of one call.
pub struct Execution<'a> {
    dispatch: Dispatch,
    pub options: &'a RespOptions,
    pub subscriptions: &'a Subscriptions,
    /// The rows of the shard, with the writes of the call so far.
    pub overlay: &'a mut Overlay,
    /// Set for scripts that must not write.
    pub is_read_only: bool,
    /// The user whose ACL rules apply; `None`: the caller may do everything.
    pub user: Option<Arc<User>>,
    /// The database of the next command's keys.
    pub database: Database,
    /// The Pub/Sub messages to publish once the call has taken effect.
    pub messages: Vec<Message>,
    /// The total size of `messages`, including messages that `forget` has discarded.
    message_bytes: usize,
    /// Makes messages of keyspace events.
    pub notifier: Notifier,
    /// The keyspace events and the request to block that collection commands have produced.
    pub effects: Effects,
    pub scans: CallScans<'a>,
    /// True once a command that may write or publish has been executed.
    pub may_have_effect: bool,
    /// True while the commands come from a script.
    pub is_in_script: bool,
    /// The deadline for executing the call.
    pub until: Instant,
    /// Set once the call is aborted, with the reason.
    pub failed: Option<Abort>,
}

impl<'a> Execution<'a> {
    pub fn new(
        dispatch: Dispatch,
        options: &'a RespOptions,
        subscriptions: &'a Subscriptions,
        overlay: &'a mut Overlay,
        until: Instant,
    ) -> Execution<'a> {
        Execution {
            dispatch,
            options,
            subscriptions,
            overlay,
            is_read_only: false,
            user: None,
            database: Database::default(),
            messages: Vec::new(),
            message_bytes: 0,
            notifier: Notifier::default(),
            effects: Effects::default(),
            scans: CallScans::default(),
            may_have_effect: false,
            is_in_script: false,
            until,
            failed: None,
        }
    }

    /// The total size of the Pub/Sub messages that the call has produced.
    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    /// Adds a message that is published once the call has taken effect.
    pub fn publish(&mut self, message: Message) {
        self.message_bytes += message.channel.len() + message.payload.len();
        self.messages.push(message);
    }

    /// A random number. A call that runs as a transaction gets the same numbers in each of its runs.
    pub fn random_seed(&self) -> u64 {
        self.overlay.repeatable_seed().unwrap_or_else(rand::random)
    }

    /// The maximum size of a command in bytes.
    pub fn bytes_max(&self) -> usize {
        self.options.request_bytes_max
    }

    /// Executes a command, and writes its reply, which may be an error.
    ///
    /// # Errors
    ///
    /// [`Abort`] if the call is aborted. All further commands of the call then fail with the same
    /// error.
    pub fn execute(
        &mut self,
        arguments: &Arguments,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let (start, events) = (out.len(), self.effects.events.len());
        // Stays set if the command panics, so that the call fails even if a script catches the panic with `pcall`.
        self.failed = Some(Abort::Panicked);
        let result = (self.dispatch)(self, arguments, protocol, out);
        self.failed = None;
        match result {
            Ok(()) => {
                let messages = self.notifier.end(&mut self.effects.events);
                messages.into_iter().for_each(|message| self.publish(message));
                Ok(())
            }
            Err(RunError::Error(error)) => {
                out.truncate(start);
                self.effects.events.truncate(events);
                Replies::new(out, protocol).error(&error.text);
                Ok(())
            }
            // The result of this run is discarded. Going on finds the rows that later commands lack,
            // so that one round of locks gets them all.
            Err(RunError::Abort(_)) if self.overlay.lacks_rows() && Instant::now() < self.until => {
                self.until = self.until.min(Instant::now() + DISCOVERY_TIME);
                out.truncate(start);
                self.effects.events.truncate(events);
                Replies::new(out, protocol).null();
                Ok(())
            }
            Err(RunError::Abort(error)) => Err(self.failed.insert(error).clone()),
        }
    }

    /// Executes a read or a write that the client's node has planned.
    ///
    /// # Errors
    ///
    /// As [`Overlay::execute`].
    pub fn execute_step(&mut self, step: Step) -> Result<StepOutcome, OverlayError> {
        self.may_have_effect |= matches!(step, Step::Write(_));
        self.overlay.execute(step)
    }

    /// Makes the call's reply be written to the Raft log even if it writes nothing. See
    /// [`Overlay::insist_on_log`].
    pub fn insist_on_log(&self) {
        self.overlay.insist_on_log();
    }

    /// Undoes all that the call has done so far.
    pub fn forget(&mut self) {
        self.overlay.forget();
        self.effects.events.clear();
        self.messages.clear();
    }
}

//! [`Execution`]: the state of one call while the leader runs its parts.

use super::events::Notifier;
use super::rows::{Abort, RunError, RunResult};
use super::run::Effects;
use crate::acl::User;
use crate::codec::{Arguments, Protocol, Replies};
use crate::database::Database;
use crate::options::RespOptions;
use crate::pubsub::{Message, Subscriptions};
use bytes::BytesMut;
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Step, StepOutcome};
use std::sync::Arc;
use std::time::Instant;

/// Looks a command up and executes it. The command table is built on this module, so the function is passed in.
pub type Dispatch = fn(&mut Execution<'_>, &Arguments, Protocol, &mut BytesMut) -> RunResult;

/// What the commands and scripts of one call share.
pub struct Execution<'a> {
    dispatch: Dispatch,
    pub options: &'a RespOptions,
    pub subscriptions: &'a Subscriptions,
    /// The rows of the shard, with the writes of the call so far.
    pub trial: &'a mut Overlay,
    /// Set for scripts that must not write.
    pub is_read_only: bool,
    /// Whose rights count; `None`: the caller may do everything.
    pub user: Option<Arc<User>>,
    /// The database of the next command's keys.
    pub database: Database,
    /// What was published.
    pub messages: Vec<Message>,
    /// Their size, with those that were forgotten.
    message_bytes: usize,
    /// Makes messages of keyspace events.
    pub notifier: Notifier,
    /// What commands of collections have left.
    pub effects: Effects,
    /// A command that may write or publish was executed.
    pub may_have_effect: bool,
    /// The next commands are those of a script.
    pub is_in_script: bool,
    /// The end of the call's time.
    pub until: Instant,
    /// Why the call must end.
    pub failed: Option<Abort>,
}

impl<'a> Execution<'a> {
    pub fn new(
        dispatch: Dispatch,
        options: &'a RespOptions,
        subscriptions: &'a Subscriptions,
        trial: &'a mut Overlay,
        until: Instant,
    ) -> Execution<'a> {
        Execution {
            dispatch,
            options,
            subscriptions,
            trial,
            is_read_only: false,
            user: None,
            database: Database::default(),
            messages: Vec::new(),
            message_bytes: 0,
            notifier: Notifier::default(),
            effects: Effects::default(),
            may_have_effect: false,
            is_in_script: false,
            until,
            failed: None,
        }
    }

    /// The size of the messages.
    pub fn message_bytes(&self) -> usize {
        self.message_bytes
    }

    /// Adds a message that is published once the call has taken effect.
    pub fn publish(&mut self, message: Message) {
        self.message_bytes += message.channel.len() + message.payload.len();
        self.messages.push(message);
    }

    /// The most bytes of a command.
    pub fn bytes_max(&self) -> usize {
        self.options.request_bytes_max
    }

    /// Executes a command, and writes its reply, which may be an error.
    ///
    /// # Errors
    ///
    /// [`Abort`] if the call must end. So do all further commands.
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
        self.trial.execute(step)
    }

    /// See [`Overlay::insist_on_log`].
    pub fn insist_on_log(&self) {
        self.trial.insist_on_log();
    }

    /// Undoes all that the call has done so far.
    pub fn forget(&mut self) {
        self.trial.forget();
        self.effects.events.clear();
        self.messages.clear();
    }
}

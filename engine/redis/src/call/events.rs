//! The keyspace events of a call's commands become messages, which the client's node publishes.
//!
//! `new` and `keymiss` are the same for all commands: they follow from the keys that were absent before.

use super::Event;
use crate::acl::Touched;
use crate::codec::Arguments;
use crate::commands::command::Command;
use crate::database::Scope;
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use bytes::Bytes;
use flotilla_shard::machine::{Trial, TrialError};
use std::collections::BTreeSet;

/// Further events of a call are dropped: they are logged with its reply.
const BYTES_MAX: usize = 2 << 20;

/// The events of one call.
#[derive(Debug, Default)]
pub struct Notifier {
    /// Those that are wanted.
    pub classes: Classes,
    /// The keys that the present command would create, or misses.
    absent: Vec<Bytes>,
    is_write: bool,
    bytes: usize,
}

impl Notifier {
    /// Called before a command is executed.
    ///
    /// # Errors
    ///
    /// As [`Trial::execute`].
    pub fn begin(
        &mut self,
        (command, is_write): (&Command, bool),
        (scope, arguments): (Scope<'_>, &Arguments),
        trial: &Trial,
    ) -> Result<(), TrialError> {
        self.absent.clear();
        self.is_write = is_write;
        if self.classes.wants(if is_write { b'n' } else { b'm' }) {
            let places = Touched::new(command.shape(), 0, arguments).key_places();
            // The command refuses invalid keys itself.
            for key in places.filter_map(|at| scope.key(arguments.share(at)).ok()) {
                if trial.value(&key)?.is_none() {
                    self.absent.push(key);
                }
            }
        }
        Ok(())
    }

    /// The messages for the `events` of a command that has succeeded, which are taken out.
    pub fn end(&mut self, events: &mut Vec<Event>) -> Vec<Message> {
        let mut messages = Vec::new();
        if !self.classes.is_on() {
            events.clear();
            return messages;
        }
        let mut add = |class, name, key: &[u8]| {
            for message in self.classes.messages(class, name, key) {
                self.bytes += message.channel.len() + message.payload.len() + 8;
                messages.extend((self.bytes <= BYTES_MAX).then_some(message));
            }
        };
        if !self.is_write {
            self.absent.iter().for_each(|key| add(b'm', "keymiss", key));
        }
        // In Redis the target of such a command is new even if it is replaced.
        let target = events.last().filter(|event| event.name.ends_with("_to"));
        let mut absent: BTreeSet<&Bytes> = self.absent.iter().collect();
        if let Some(target) = target {
            absent.clear();
            add(b'n', "new", &target.key);
        }
        for Event { class, name, key } in events.drain(..) {
            if absent.remove(&key) {
                add(b'n', "new", &key);
            }
            add(class, name, &key);
        }
        messages
    }
}

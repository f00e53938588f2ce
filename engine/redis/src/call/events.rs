//! Keyspace events of a call. The leader turns them into messages, which the client's node publishes once the call has taken
//! effect.
//!
//! Collection commands report their own events. Those of writes on strings and keys are derived from the write and its
//! outcome. `new` and `keymiss` are the same for all commands: they follow from the keys that were absent before.

use crate::acl::{AclRequest, CommandShape};
use crate::codec::Arguments;
use crate::database::{Database, Scope};
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use bytes::Bytes;
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Expiry, Step, StepOutcome, Write, WriteOutcome};
use std::collections::BTreeSet;

/// Maximum bytes of keyspace events per call; further events are dropped. Events are written to the
/// Raft log with the call's reply.
const BYTES_MAX: usize = 2 << 20;

/// A change of a key, as keyspace notifications name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The letter of `notify-keyspace-events` that enables this event.
    pub class: u8,
    pub name: &'static str,
    /// The key in its stored form.
    pub key: Bytes,
}

/// Turns the keyspace events of one call into Pub/Sub messages.
#[derive(Debug, Default)]
pub struct Notifier {
    /// The enabled classes of events.
    pub classes: Classes,
    /// The current command's keys that were absent before it ran, for `new` and `keymiss` events.
    absent: Vec<Bytes>,
    is_write: bool,
    bytes: usize,
}

impl Notifier {
    /// Records which keys of a command are absent. Call before the command is executed.
    ///
    /// # Errors
    ///
    /// As [`Overlay::execute`].
    pub fn begin(
        &mut self,
        command: CommandShape,
        is_write: bool,
        scope: Scope<'_>,
        arguments: &Arguments,
        overlay: &Overlay,
    ) -> Result<(), OverlayError> {
        self.absent.clear();
        self.is_write = is_write;
        if self.classes.wants(if is_write { b'n' } else { b'm' }) {
            let places = AclRequest::new(command, 0, arguments).key_places();
            // The command refuses invalid keys itself.
            for key in places.filter_map(|at| scope.key(arguments.share(at)).ok()) {
                if overlay.value(&key)?.is_none() {
                    self.absent.push(key);
                }
            }
        }
        Ok(())
    }

    /// Drains the `events` of a successful command and returns their Pub/Sub messages.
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
        // Redis reports `new` for the destination of a rename, move or copy even if that key
        // existed.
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

/// True if `write` may cause an event of these classes.
pub fn may_notify(write: &Write, classes: Classes) -> bool {
    let possible: &[u8] = match write {
        Write::Put { expiry: Expiry::At(_) | Expiry::After(_), .. } => b"$gn",
        Write::Rename { .. } | Write::Copy { .. } => b"gn",
        Write::Delete { .. } | Write::Take { .. } | Write::Expire { .. } => b"g",
        _ => b"$n",
    };
    possible.iter().any(|class| classes.wants(*class))
}

/// Executes a step, and adds its events.
///
/// # Errors
///
/// As [`Overlay::execute`].
pub fn execute_with_events(
    overlay: &mut Overlay,
    step: Step,
    events: &mut Vec<Event>,
) -> Result<StepOutcome, OverlayError> {
    let Step::Write(write) = step.clone() else { return overlay.execute(step) };
    if let Write::Delete { keys } = &write {
        // The outcome does not say which of the keys existed.
        let mut seen = BTreeSet::new();
        for key in keys {
            if seen.insert(key) && overlay.value(key)?.is_some() {
                events.push(Event { class: b'g', name: "del", key: key.clone() });
            }
        }
    }
    let outcome = overlay.execute(step)?;
    if let StepOutcome::Written(outcome) = &outcome {
        add_events(overlay, write, outcome, events)?;
    }
    Ok(outcome)
}

fn add_events(
    overlay: &Overlay,
    write: Write,
    outcome: &WriteOutcome,
    events: &mut Vec<Event>,
) -> Result<(), OverlayError> {
    let mut add = |class, name, key| events.push(Event { class, name, key });
    match (write, outcome) {
        (_, WriteOutcome::Failed(_)) => {}
        (Write::Put { key, expiry, .. }, WriteOutcome::Put { written: true, .. }) => {
            add(b'$', "set", key.clone());
            if matches!(expiry, Expiry::At(_) | Expiry::After(_)) {
                add(b'g', "expire", key.clone());
                // A key whose expiry time has passed is not stored, so no timer would report its
                // expiry.
                if matches!(expiry, Expiry::At(_)) && overlay.value(&key)?.is_none() {
                    add(b'x', "expired", key);
                }
            }
        }
        (Write::Batch { changes, .. }, WriteOutcome::Batch { written: true, .. }) => {
            changes.iter().for_each(|change| add(b'$', "set", change.key().clone()));
        }
        (Write::Add { key, .. }, _) => add(b'$', "incrby", key),
        (Write::AddFloat { key, .. }, _) => add(b'$', "incrbyfloat", key),
        (Write::Append { key, .. }, _) => add(b'$', "append", key),
        (Write::SetRange { key, .. }, _) => add(b'$', "setrange", key),
        (Write::Take { key }, WriteOutcome::Taken(Some(_))) => add(b'g', "del", key),
        (Write::Expire { key, expiry, .. }, WriteOutcome::Expired { changed: true, .. }) => {
            let event = match expiry {
                Expiry::Never => "persist",
                _ if overlay.value(&key)?.is_some() => "expire",
                _ => "del",
            };
            add(b'g', event, key);
        }
        (Write::Rename { from, to, .. }, WriteOutcome::Renamed { renamed: true, .. }) => {
            let [left, arrived] = match Database::of(&from) == Database::of(&to) {
                true => ["rename_from", "rename_to"],
                false => ["move_from", "move_to"],
            };
            add(b'g', left, from);
            add(b'g', arrived, to);
        }
        (Write::Copy { to, .. }, WriteOutcome::Copied { copied: true, .. }) => {
            add(b'g', "copy_to", to);
        }
        _ => {}
    }
    Ok(())
}

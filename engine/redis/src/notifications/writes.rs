//! The events of writes on strings and keys, as Redis names them.

use super::classes::Classes;
use crate::call::Event;
use crate::database::Database;
use flotilla_shard::machine::{Trial, TrialError};
use flotilla_shard::{Expiry, Step, StepOutcome, Write, WriteOutcome};
use std::collections::BTreeSet;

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
/// As [`Trial::execute`].
pub fn execute(
    trial: &mut Trial,
    step: Step,
    events: &mut Vec<Event>,
) -> Result<StepOutcome, TrialError> {
    let Step::Write(write) = step.clone() else { return trial.execute(step) };
    if let Write::Delete { keys } = &write {
        // The outcome does not say which of the keys existed.
        let mut seen = BTreeSet::new();
        for key in keys {
            if seen.insert(key) && trial.value(key)?.is_some() {
                events.push(Event { class: b'g', name: "del", key: key.clone() });
            }
        }
    }
    let outcome = trial.execute(step)?;
    if let StepOutcome::Written(outcome) = &outcome {
        add_events(trial, write, outcome, events)?;
    }
    Ok(outcome)
}

fn add_events(
    trial: &Trial,
    write: Write,
    outcome: &WriteOutcome,
    events: &mut Vec<Event>,
) -> Result<(), TrialError> {
    let mut add = |class, name, key| events.push(Event { class, name, key });
    match (write, outcome) {
        (_, WriteOutcome::Failed(_)) => {}
        (Write::Put { key, expiry, .. }, WriteOutcome::Put { written: true, .. }) => {
            add(b'$', "set", key.clone());
            if matches!(expiry, Expiry::At(_) | Expiry::After(_)) {
                add(b'g', "expire", key.clone());
                // No row is written that a timer could be set for.
                if matches!(expiry, Expiry::At(_)) && trial.value(&key)?.is_none() {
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
                _ if trial.value(&key)?.is_some() => "expire",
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

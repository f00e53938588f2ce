//! What the last run of each script across shards has done on this node, as a guess at the next one.
//!
//! A wrong guess costs time only, and is corrected by the run that follows it.

use crate::core::RouterCore;
use bytes::Bytes;
use flotilla_shard::calls::Intent;
use flotilla_shard::{NewRow, Operation, Step, Write};
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::OnceLock;

/// A set that grows beyond this is emptied.
const ENTRIES_MAX: usize = 1024;

/// The last runs of scripts, by their hashes.
#[derive(Default)]
pub(super) struct ScriptHistory {
    /// The scripts that have written nothing.
    reading: RwLock<BTreeSet<u64>>,
    /// The declared keys, and the script that has left their shard. Until there is one, calls take no lock here.
    crossing: OnceLock<RwLock<BTreeSet<(u64, u64)>>>,
}

/// True if `write` is likely to write nothing.
pub(super) fn is_likely_read(core: &RouterCore, write: &Write) -> bool {
    match intent_of(core, write) {
        Intent::Script(script) => core.transactions.history.reading.read().contains(&script),
        intent => intent == Intent::Reads,
    }
}

/// True for a script that is likely to use undeclared keys of another shard. Trying it in each shard first would wait for
/// locks in vain, and then lock a key that an earlier run has made up, and that another transaction needs.
pub(crate) fn is_likely_crossing(core: &RouterCore, operation: &Operation) -> bool {
    let Operation::Write(write @ Write::Call(call)) = operation else { return false };
    let Some(crossing) = core.transactions.history.crossing.get() else { return false };
    let (keys, crossing) = (hash_of(&call.keys), crossing.read());
    let mut scripts = crossing.range((keys, 0)..=(keys, u64::MAX));
    scripts.next().is_some()
        && matches!(intent_of(core, write), Intent::Script(script) if crossing.contains(&(keys, script)))
}

/// Notes that `write` has produced these `rows` under locks.
pub(super) fn note_run(core: &RouterCore, write: &Write, rows: &[NewRow]) {
    let (Write::Call(call), Intent::Script(script)) = (write, intent_of(core, write)) else {
        return;
    };
    update(&core.transactions.history.reading, script, rows.is_empty());
    note_keys(core, script, &call.keys, rows.iter().map(|row| &row.key));
}

/// Notes that `write` has only read these `keys`.
pub(super) fn note_unlocked_run<'a>(
    core: &RouterCore,
    write: &Write,
    keys: impl Iterator<Item = &'a Bytes>,
) {
    if let (Write::Call(call), Intent::Script(script)) = (write, intent_of(core, write)) {
        note_keys(core, script, &call.keys, keys);
    }
}

fn note_keys<'a>(
    core: &RouterCore,
    script: u64,
    named: &[Bytes],
    mut used: impl Iterator<Item = &'a Bytes>,
) {
    let map = core.map.load();
    let Some(home) = named.first().and_then(|key| map.lookup(key)) else { return };
    // The keys that earlier attempts have missed follow the declared ones.
    let declared = named.iter().take_while(|key| home.range.contains(key)).count();
    let crossing = core.transactions.history.crossing.get_or_init(RwLock::default);
    update(
        crossing,
        (hash_of(&named[..declared]), script),
        used.any(|key| !home.range.contains(key)),
    );
}

fn update<T: Ord>(set: &RwLock<BTreeSet<T>>, entry: T, holds: bool) {
    let mut set = set.write();
    _ = if holds { set.insert(entry) } else { set.remove(&entry) };
    if set.len() > ENTRIES_MAX {
        set.clear();
    }
}

fn hash_of(keys: &[Bytes]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(keys)
}

fn intent_of(core: &RouterCore, write: &Write) -> Intent {
    match (write, &*core.transactions.interpreter.load()) {
        (Write::Call(call), Some(interpreter)) => interpreter.intent(call),
        (Write::Atomic { steps, .. }, _)
            if steps.iter().all(|it| matches!(it, Step::Get { .. })) =>
        {
            Intent::Reads
        }
        _ => Intent::Writes,
    }
}

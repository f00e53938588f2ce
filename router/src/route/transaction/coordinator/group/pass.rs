//! One pass over the members of a group: each runs over the locked rows as the earlier ones have left them.
//!
//! Invariant: each member that writes has a version of its own, so no two values of a key share one.

use super::Member;
use crate::route::transaction::footprint::Footprint;
use crate::route::transaction::short_run::{BYTES_MAX, Runner, ShortRun};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::machine::LockedRows;
use flotilla_shard::{Codec, Entry, Expiry, Guard, Kind, NewRow, pages};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// No further member runs after this time.
const PASS_MAX: Duration = Duration::from_millis(100);

/// The result of a pass.
pub(super) struct Pass {
    /// The members that have run, in order, each with its position in the group.
    pub(super) runs: Vec<(usize, ShortRun)>,
}

/// The locked rows with the writes of the members so far.
struct ProvisionalRows {
    rows: Arc<LockedRows>,
    written: BTreeSet<Bytes>,
    /// The expiry times that stand for a time to live. Those stay relative, because the clocks of shards may differ.
    relative: BTreeSet<(Bytes, u64)>,
}

impl Pass {
    /// Runs as many of the `members` as fit. Unless `absences_hold`, one of the absent keys that they guard has changed.
    pub(super) fn run(
        runner: &Runner,
        members: &[Arc<Member>],
        locked: Arc<LockedRows>,
        absences_hold: bool,
    ) -> Pass {
        let mut state = ProvisionalRows {
            rows: locked.clone(),
            written: BTreeSet::new(),
            relative: BTreeSet::new(),
        };
        let (mut runs, mut bytes, until) = (Vec::new(), 0, runner.now().map(|now| now + PASS_MAX));
        for (at, member) in members.iter().enumerate().filter(|(_, it)| !it.runs_alone()) {
            let guards = &member.footprint.guards;
            if !absences_hold && guards.iter().any(|guard| guard.absent_at().is_some()) {
                member.send_alone();
                continue;
            }
            let is_rewritten = |guard: &Guard| {
                state.written.contains(&guard.key) && !planted(Mutation::IgnoreEarlierMember)
            };
            let guards_hold =
                guards.iter().all(|guard| holds(guard, &locked) && !is_rewritten(guard));
            let run = runner.run(&member.write, guards_hold, member.seed, state.rows.clone());
            match run.filter(|run| bytes_of(run) <= BYTES_MAX) {
                None => member.send_alone(),
                Some(run) if bytes + bytes_of(&run) > BYTES_MAX => break,
                Some(mut run) => {
                    bytes += bytes_of(&run);
                    state.add(&mut run.rows);
                    runs.push((at, run));
                }
            }
            if runner.now() > until {
                break;
            }
        }
        Pass { runs }
    }

    /// The rows to commit, with their version marks. Of a page or a head, only the last row is needed: watchers learn that
    /// a collection has changed, but not how.
    pub(super) fn rows(&self) -> Vec<NewRow> {
        let writes = Vec::from_iter(
            self.runs.iter().map(|(_, run)| &run.rows).filter(|rows| !rows.is_empty()),
        );
        let is_of_collection = |row: &NewRow| row.kind != Kind::String || pages::is_name(&row.key);
        let (mut reversed, mut later) = (Vec::new(), BTreeMap::new());
        for (offset, rows) in writes.into_iter().enumerate().rev() {
            for row in rows.iter().rev() {
                if later.insert(&row.key, row).is_some_and(is_of_collection)
                    && is_of_collection(row)
                {
                    continue;
                }
                reversed.push(row.clone());
                if offset > 0 && !planted(Mutation::ShareGroupVersion) {
                    reversed.push(NewRow::version_mark(row.key.clone(), offset as u8));
                }
            }
        }
        reversed.reverse();
        reversed
    }
}

impl ProvisionalRows {
    /// Adds the rows that a member has written.
    fn add(&mut self, rows: &mut [NewRow]) {
        if rows.is_empty() {
            return;
        }
        let LockedRows { rows: all, version, now_ms, .. } = Arc::make_mut(&mut self.rows);
        for NewRow { key, value, expiry, kind } in rows {
            let expires_at_ms = match *expiry {
                Expiry::Keep | Expiry::Never => None,
                Expiry::After(after_ms) => {
                    let at_ms = now_ms.saturating_add(after_ms);
                    self.relative.insert((key.clone(), at_ms));
                    Some(at_ms)
                }
                Expiry::At(at_ms) => {
                    if self.relative.contains(&(key.clone(), at_ms)) {
                        *expiry = Expiry::After(at_ms - *now_ms);
                    }
                    Some(at_ms)
                }
            };
            let entry = |value| Entry {
                value,
                version: *version,
                expires_at_ms,
                left_ms: None,
                kind: *kind,
            };
            all.insert(key.clone(), value.clone().map(entry));
            self.written.insert(key.clone());
        }
        *version += u64::from(!planted(Mutation::ShareGroupVersion));
    }
}

fn holds(guard: &Guard, locked: &LockedRows) -> bool {
    match &locked.rows[&guard.key] {
        Some(entry) => entry.version == guard.version,
        None => guard.version == 0 || guard.absent_at().is_some(),
    }
}

fn bytes_of(run: &ShortRun) -> usize {
    run.rows.payload_len() + run.outcome.payload_bytes() as usize
}

/// The keys that `run` has lacked, and those that it has written. Each further lock may raise the versions, so all are
/// taken before the last pass.
pub(super) fn needs_of(run: &ShortRun) -> Footprint {
    let keys = run.rows.iter().map(|row| row.key.slice_ref(pages::key_of(&row.key))).collect();
    Footprint { keys, reads: run.missing.clone(), ..Footprint::default() }
}

//! Permanent keys, and the audit at the end of a combined run.
//!
//! A client writes strings and lists all over the key space, each once, and never deletes them. So
//! their presence can be judged even if part of the history is lost. The audit scans all keys,
//! writes to each shard, and reads a backup.
//!
//! What is absent: the rule for which keys must exist (`judges`).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_router::{PageOptions, RouteError, Router};
use flotilla_shard::{Answer, BatchChange, KeyRange, Operation, Write, WriteOutcome};

use super::backups;
use super::restores;
use super::{AUDITOR, LASTING, Progress};
use crate::sim::clients::lists;
use crate::sim::state::{Phase, SimEvent};
use crate::sim::world::World;

/// The interval between the steps of the clients that write permanent keys and fill the disks.
const INTERVAL: Duration = Duration::from_millis(50);

/// The probability, in thousandths, that a permanent key is written at each client step (every
/// `INTERVAL`).
const WRITES: u64 = 120;

/// The probability, in thousandths per step, that an operator ends an interrupted restore, which
/// holds up all handovers of its shards.
const RESTORES_ENDED: u64 = 30;

/// The infixes of permanent keys. They sort between the other clients' kinds of keys, at which
/// shards are split.
const INFIXES: [&str; 4] = ["b", "j", "mz", "o"];

/// How long the client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(2);

/// How long one attempt at the audit may take.
const AUDIT_MAX: Duration = Duration::from_secs(20);

impl World {
    /// Runs the next steps of the clients that only combined runs have.
    pub(crate) fn run_combined_clients(&mut self) {
        self.sim.after(INTERVAL, SimEvent::CombinedClients);
        self.fill();
        if self.phase == Phase::Faults && self.sim.random.permille(RESTORES_ENDED) {
            self.end_interrupted_restore();
        }
        self.poll_permanent_key_write();
        let may_write = self.phase == Phase::Faults && self.keys.keep_time;
        if may_write && self.lasting.task.is_none() && self.sim.random.permille(WRITES) {
            self.write_permanent_key();
        }
    }

    fn write_permanent_key(&mut self) {
        let random = &mut self.sim.random;
        let (group, infix) = (random.below(self.sim.options.groups), random.pick(&INFIXES));
        let key = Bytes::from(format!("{group:02}/{infix}{}", self.lasting.keys.len()));
        let write = match random.permille(200) {
            true => lists::push(key.clone(), 3, 500),
            false => put(key.clone()),
        };
        self.lasting.keys.push(key.clone());
        self.lasting.task = self.send(|router, now| {
            let written = router.start(Operation::Write(write), now.instant + PATIENCE);
            async move { written.await.is_ok_and(|answer| is_written(&answer)).then_some(key) }
        });
        self.poll_permanent_key_write();
    }

    /// Polls the write of a permanent key.
    pub(crate) fn poll_permanent_key_write(&mut self) {
        let Some(task) = self.lasting.task.take() else { return };
        match self.poll_task(LASTING, task) {
            Progress::Waits(task) => self.lasting.task = Some(task),
            Progress::Done(Some(key)) => {
                self.sim.count("lasting keys");
                self.sim.judges.lasting_key_written(key);
            }
            Progress::Done(None) | Progress::Lost => {}
        }
    }

    /// Begins the audit, or retries a failed one. Returns true once it has passed, and in runs
    /// without an audit.
    pub(crate) fn is_audited(&mut self) -> bool {
        if self.sim.options.combined.is_none() || !self.keys.keep_time {
            return true;
        }
        if self.audit.task.is_none() && !self.audit.has_passed {
            self.audit.task = self.send(|router, now| audit(router, now.instant + AUDIT_MAX));
        }
        self.poll_audit();
        self.audit.has_passed
    }

    /// Polls the audit.
    pub(crate) fn poll_audit(&mut self) {
        let Some(task) = self.audit.task.take() else { return };
        match self.poll_task(AUDITOR, task) {
            Progress::Waits(task) => self.audit.task = Some(task),
            Progress::Lost => {}
            Progress::Done(Err(failure)) => {
                self.sim.trace.describe(self.sim.now, format_args!("no audit: {failure}"));
                self.audit.failure = Some(failure);
            }
            Progress::Done(Ok(found)) => {
                self.sim.count("audits");
                let aside =
                    self.lasting.set_aside.lock().expect("no thread panics while holding it");
                let is_only_aside = |key: &&Bytes| aside.contains(*key) && !found[0].contains(*key);
                let only_aside = self.lasting.keys.iter().filter(is_only_aside).count();
                self.sim.add("lasting keys that are only set aside", only_aside as u64);
                found.iter().for_each(|keys| self.sim.judges.all_keys_read(&(keys | &aside)));
                self.audit.has_passed = true;
            }
        }
    }
}

fn put(key: Bytes) -> Write {
    let changes = vec![BatchChange::Put { key, value: "lasting".into() }];
    Write::Batch { changes, if_all_absent: false }
}

fn is_written(answer: &Answer) -> bool {
    matches!(
        answer,
        Answer::Written(WriteOutcome::Batch { written: true, .. } | WriteOutcome::Called { .. })
    )
}

/// Returns all keys according to a scan, and according to a backup. The error says which step
/// failed.
async fn audit(router: Router, deadline: Instant) -> Result<[BTreeSet<Bytes>; 2], String> {
    let scanned = scan(&router, deadline).await.map_err(|it| format!("a scan fails: {it}"))?;
    write_to_all(&router, deadline).await.map_err(|it| format!("a write fails: {it}"))?;
    let backup = backups::read(router, deadline).await;
    let backup = backup.map_err(|it| format!("a backup fails: {it}"))?;
    Ok([scanned, backup.into_iter().map(|(key, _)| key).collect()])
}

async fn scan(router: &Router, deadline: Instant) -> Result<BTreeSet<Bytes>, RouteError> {
    let options =
        PageOptions { rows_max: 1000, bytes_max: 1 << 20, reverse: false, keys_only: true };
    let (mut keys, mut left) = (BTreeSet::new(), Some(KeyRange::whole()));
    while let Some(range) = left {
        let page = router.page(range, options, deadline).await?;
        keys.extend(page.rows.into_iter().map(|(key, _)| key));
        left = page.rest;
    }
    Ok(keys)
}

/// Writes a key in each shard, and deletes it. Skips the key range of the restores, which has its
/// own judge.
async fn write_to_all(router: &Router, deadline: Instant) -> Result<(), RouteError> {
    let map = router.map();
    let keys = map.pieces().iter().map(|piece| KeyRange::successor(&piece.range.start));
    for key in keys.filter(|key| !restores::range().contains(key)) {
        router.start(Operation::Write(put(key.clone())), deadline).await?;
        router.start(Operation::Write(Write::Delete { keys: vec![key] }), deadline).await?;
    }
    Ok(())
}

//! Restores of backups into the simulated cluster during faults, and readers that must never see a
//! partial restore.
//!
//! The key range of the restores lies in two shards, and clients have no keys there. Each backup is
//! restored there, checked, and deleted again. If a node dies meanwhile, the next restore finds
//! what is left. While shards split and merge, a read of the range is not atomic, so then only the
//! end of a restore is judged.
//!
//! What is absent: the files, which have tests of their own, and judging.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, RestoreError};
use flotilla_router::{PageOptions, RouteError, Router};
use flotilla_shard::{KeyRange, Row};
use flotilla_storage::store::row_of;

use super::disk_filler::BALLAST;
use super::{LOOK, Progress, RESTORES, Rows};
use crate::sim::judges::ShardDigest;
use crate::sim::state::Phase;
use crate::sim::world::World;

/// How long a restore may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The number of rows that a restore sends at once.
const PIECE_ROWS: usize = 3;

/// How many times the concurrent reader reads the range of the restores.
const READER_SCANS: usize = 20;

/// The keys of the restores: the end of one shard, and the next one.
pub(crate) fn range() -> KeyRange {
    KeyRange::prefix("x")
}

impl World {
    /// Restores the rows of a backup, unless two restores are in progress.
    pub(crate) fn restore(&mut self, rows: &Rows) {
        let free = self.restores.restores.iter().position(Option::is_none);
        if let Some(at) = free.filter(|_| matches!(self.phase, Phase::Faults | Phase::Healed)) {
            self.begin_restore(at, rows);
        }
    }

    /// True while a shard refuses requests because of a restore.
    pub(crate) fn has_closed_range(&self) -> bool {
        let is_closed = |group| {
            let hosted = self.hosted(group);
            hosted.iter().any(|(_, it)| it.is_leader() && it.status.is_restoring())
        };
        self.groups().into_iter().any(is_closed)
    }

    /// Ends an interrupted restore, which handovers and the audit wait for. As the manual advises,
    /// the operator runs another restore.
    pub(crate) fn end_interrupted_restore(&mut self) {
        // Poll, because nothing wakes a restore whose node has died.
        (0..RESTORES.len()).for_each(|at| self.poll_restore(at));
        if self.restores.restores.iter().all(Option::is_none)
            && (self.unfinished_handover().is_some() || self.sim.options.combined.is_some())
            && self.has_closed_range()
        {
            self.sim.count("restores that ended an interrupted one");
            self.begin_restore(0, &Rows::default());
        }
    }

    fn begin_restore(&mut self, at: usize, rows: &Rows) {
        let mut lasting = Vec::new();
        for (at, (key, stored)) in rows.iter().enumerate() {
            let row = row_of(key, stored).expect("the rows are whole");
            // Scans, by which the rows are judged, show no pages.
            let is_string = row.flags == 0 && !flotilla_shard::pages::is_name(key);
            // No client would delete the copy of the ballast that an interrupted restore leaves.
            let is_ballast = key.starts_with(BALLAST.as_bytes());
            if row.expires_at_ms.is_none() && is_string && !is_ballast {
                let key = [format!("x{}", at % 10).as_bytes(), key].concat();
                lasting.push((Bytes::from(key), row));
            }
        }
        lasting.sort_by(|(one, _), (other, _)| one.cmp(other));
        let parts = self.parts();
        self.sim.judges.restore_begins(parts.iter().map(|part| {
            let inside = lasting.iter().filter(|(key, _)| part.contains(key));
            seen(part, inside.map(|(key, row)| (key, row.version, &row.value)))
        }));
        let backup = self.sim.random.number();
        let is_alone = self.restores.restores.iter().all(Option::is_none);
        self.restores.alone = [is_alone; 2];
        let moves = self.sim.options.has_handovers();
        self.restores.restores[at] = self.send(move |router, now| {
            restore(router, backup, lasting, moves, now.instant + TIMEOUT)
        });
        if self.restores.look.is_none() && !moves {
            self.restores.look = self.send(|router, now| look(router, now.instant + TIMEOUT));
        }
        self.poll_restore(at);
        self.poll_restore_reader();
    }

    fn parts(&self) -> Vec<KeyRange> {
        if self.sim.options.has_handovers() {
            return vec![range()];
        }
        self.descriptors.iter().filter_map(|shard| range().clip(&shard.range)).collect()
    }

    /// Polls one of the restores.
    pub(crate) fn poll_restore(&mut self, at: usize) {
        let Some(task) = self.restores.restores[at].take() else { return };
        match self.poll_task(RESTORES[at], task) {
            Progress::Waits(task) => self.restores.restores[at] = Some(task),
            Progress::Lost => self.sim.count("restores whose node died"),
            Progress::Done(Ok(seen)) => {
                self.sim.count("restores");
                match self.restores.alone[at] {
                    true => self.sim.judges.restore_ended(&seen),
                    false if self.sim.options.has_handovers() => {}
                    // The concurrent restore may already have deleted the keys that this restore
                    // wrote.
                    false => self.sim.judges.looked(&seen),
                }
            }
            Progress::Done(Err(error)) => {
                self.sim.trace.describe(self.sim.now, format_args!("no restore: {error}"));
                self.sim.count(match error {
                    RestoreError::OlderFormat | RestoreError::Shards(_) => {
                        "restores before the upgrade"
                    }
                    _ => "restores that failed",
                });
            }
        }
    }

    /// Polls the reader of restored rows.
    pub(crate) fn poll_restore_reader(&mut self) {
        let Some(task) = self.restores.look.take() else { return };
        match self.poll_task(LOOK, task) {
            Progress::Waits(task) => self.restores.look = Some(task),
            Progress::Lost => {}
            Progress::Done(seen) => {
                self.sim.add("looks at restored rows", seen.len() as u64);
                self.sim.judges.looked(&seen);
            }
        }
    }
}

/// Restores the rows, reads them, and deletes them.
async fn restore(
    router: Router,
    backup: u64,
    rows: Vec<(Bytes, Row)>,
    borders_move: bool,
    deadline: Instant,
) -> Result<Vec<ShardDigest>, RestoreError> {
    let begun = match router.begin_restore(backup, &range(), deadline).await {
        Err(RestoreError::HasKeys) => {
            // Delete the keys left by a restore whose node died.
            router.delete_range(range(), deadline).await?;
            router.begin_restore(backup, &range(), deadline).await?
        }
        begun => begun?,
    };
    let Begun::Closed(restore) = begun else { unreachable!("each backup is restored once") };
    for piece in rows.chunks(PIECE_ROWS) {
        router.restore_rows(restore, piece, deadline).await?;
    }
    router.finish_restore(restore, &range(), rows.len() as u64, 0, deadline).await?;
    let seen = read(&router, borders_move, deadline).await?;
    router.delete_range(range(), deadline).await?;
    Ok(seen)
}

async fn look(router: Router, deadline: Instant) -> Vec<ShardDigest> {
    let mut all = Vec::new();
    for _ in 0..READER_SCANS {
        // Reads are refused while a restore has closed the range.
        all.extend(read(&router, false, deadline).await.unwrap_or_default());
    }
    all
}

/// Reads the restored rows, each shard at one point in time. If `borders_move`, the rows of all
/// shards form one digest.
async fn read(
    router: &Router,
    borders_move: bool,
    deadline: Instant,
) -> Result<Vec<ShardDigest>, RouteError> {
    let options =
        PageOptions { rows_max: 10_000, bytes_max: 1 << 30, reverse: false, keys_only: false };
    let (mut all, mut rows) = (Vec::new(), Vec::new());
    let mut left = Some(range());
    while let Some(part) = left {
        let page = router.page(part.clone(), options, deadline).await?;
        rows.extend(page.rows);
        if !borders_move || page.rest.is_none() {
            let found = rows.iter().map(|(key, entry)| (key, entry.version, &entry.value));
            all.push(seen(&if borders_move { range() } else { part }, found));
            rows.clear();
        }
        left = page.rest;
    }
    Ok(all)
}

fn seen<'a>(
    part: &KeyRange,
    rows: impl Iterator<Item = (&'a Bytes, u64, &'a Bytes)>,
) -> ShardDigest {
    let (mut hasher, mut count) = (DefaultHasher::new(), 0);
    for row in rows {
        row.hash(&mut hasher);
        count += 1;
    }
    (part.start.to_vec(), count, hasher.finish())
}

//! Backups of the simulated cluster, by the product's router, while faults happen.
//!
//! What is absent: the files, which have tests of their own, and judging.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_router::Router;
use flotilla_router::backup::point::BackupPointError;
use flotilla_storage::store::rows_of;

use super::{BACKUP, BackupTask, Progress, Rows};
use crate::judge::ledger::{Kind, Transaction};
use crate::sim::clients::bank;
use crate::sim::state::{Phase, SimEvent};
use crate::sim::world::World;

/// How long a backup tries to establish a backup point.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The size of a backup's chunks. It is small, so that reading takes a while.
const CHUNK_BYTES: u32 = 500;

impl World {
    /// Begins a backup through a random node, unless one is in progress.
    pub(crate) fn back_up(&mut self) {
        if !matches!(self.phase, Phase::Faults | Phase::Healed) {
            return;
        }
        let pause = self.sim.delay(self.sim.options.backup_interval_max);
        self.sim.after(pause, SimEvent::BackUp);
        if self.backup.is_some() {
            return;
        }
        let began = self.history_clock.stamp(self.sim.now);
        let rows = self.send(|router, now| read(router, now.instant + TIMEOUT));
        self.backup = rows.map(|rows| BackupTask { began, rows });
        self.poll_backup();
    }

    /// Polls the backup.
    pub(crate) fn poll_backup(&mut self) {
        let Some(BackupTask { began, rows }) = self.backup.take() else { return };
        match self.poll_task(BACKUP, rows) {
            Progress::Waits(rows) => self.backup = Some(BackupTask { began, rows }),
            Progress::Lost => self.sim.count("backups whose node died"),
            Progress::Done(Ok(rows)) => {
                self.sim.count("backups");
                let ended = self.history_clock.stamp(self.sim.now);
                let counters = self.keys.all().0;
                let shown = rows.iter().filter(|(key, _)| counters.contains(key));
                let shown: BTreeMap<Vec<u8>, u64> = shown
                    .map(|(key, stored)| (key.to_vec(), number(stored).unsigned_abs()))
                    .collect();
                let value =
                    |key| rows.iter().find(|row| row.0 == key).map_or(0, |row| number(&row.1));
                let seen = self.keys.bank.keys().iter().map(value).enumerate().collect();
                self.ledger.push(Transaction {
                    called: began,
                    returned: ended,
                    kind: Kind::Read,
                    seen,
                });
                self.sim.judges.backed_up(began, ended, &shown);
                self.restore(&rows);
            }
            Progress::Done(Err(error)) => {
                self.sim.trace.describe(self.sim.now, format_args!("no backup: {error}"));
                self.sim.count(match error {
                    BackupPointError::Void(_) => "backups without a moment",
                    BackupPointError::OlderRelease(_) => "backups refused by older releases",
                    _ => "backups that were lost",
                });
            }
        }
    }
}

/// Reads a backup.
pub(crate) async fn read(
    router: Router,
    deadline: std::time::Instant,
) -> Result<Rows, BackupPointError> {
    let cut = router.take_cut(deadline).await?;
    let mut rows = Vec::new();
    for at in 0..cut.shards().len() {
        let mut after = None;
        loop {
            let chunk = cut.chunk(at, after, 0, CHUNK_BYTES).await?;
            rows.extend(rows_of(&chunk.rows).expect("the rows are whole"));
            after = chunk.last;
            if after.is_none() {
                break;
            }
        }
    }
    cut.end().await;
    Ok(rows)
}

/// The number in a stored row; `docs/internals/formats/store.md` has the layout.
fn number(stored: &[u8]) -> i64 {
    bank::number(if stored[4] == 0 { &stored[14..] } else { &stored[22..] })
}

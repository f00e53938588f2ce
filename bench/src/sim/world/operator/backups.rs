//! Backups of the simulated cluster, by the product's router, while faults happen.
//!
//! What is absent: the files, which have tests of their own, and judging.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_router::Router;
use flotilla_router::cut::CutError;
use flotilla_storage::store::rows_of;

use super::bank;
use super::errand::{BACKUP, BackingUp, Progress, Rows};
use super::scene::{Happening, Phase};
use super::world::World;
use crate::judge::ledger::{Kind, Transaction};

/// How long a backup looks for a cut.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Small, so that reading takes a while.
const CHUNK_BYTES: u32 = 500;

impl World {
    /// Begins a backup through some node, unless one is being made.
    pub(super) fn back_up(&mut self) {
        if !matches!(self.phase, Phase::Faults | Phase::Healed) {
            return;
        }
        let pause = self.scene.delay(self.scene.options.backup_interval_max);
        self.scene.after(pause, Happening::BackUp);
        if self.backup.is_some() {
            return;
        }
        let began = self.history_clock.stamp(self.scene.now);
        let rows = self.send(|router, now| read(router, now.instant + TIMEOUT));
        self.backup = rows.map(|rows| BackingUp { began, rows });
        self.go_on_with_backup();
    }

    /// Polls the backup.
    pub(super) fn go_on_with_backup(&mut self) {
        let Some(BackingUp { began, rows }) = self.backup.take() else { return };
        match self.go_on_with(BACKUP, rows) {
            Progress::Waits(rows) => self.backup = Some(BackingUp { began, rows }),
            Progress::Lost => self.scene.count("backups whose node died"),
            Progress::Done(Ok(rows)) => {
                self.scene.count("backups");
                let ended = self.history_clock.stamp(self.scene.now);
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
                self.scene.judges.backed_up((began, ended), &shown);
                self.restore(&rows);
            }
            Progress::Done(Err(error)) => {
                self.scene.trace.describe(self.scene.now, format_args!("no backup: {error}"));
                self.scene.count(match error {
                    CutError::Void(_) => "backups without a moment",
                    CutError::OlderRelease(_) => "backups refused by older releases",
                    _ => "backups that were lost",
                });
            }
        }
    }
}

/// Reads a backup.
pub(super) async fn read(router: Router, deadline: std::time::Instant) -> Result<Rows, CutError> {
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

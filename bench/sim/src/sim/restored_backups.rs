//! Backs up a simulated cluster whose wall clocks were stepped, restores the files in each way, and compares the keys
//! with what clients have read before.
//!
//! The product's code writes and reads the files. It needs a real disk and reads the real wall clock, so the simulated
//! wall clocks count as right when they show about the real time.
//!
//! What is absent: faults during backups and restores (`world::operator`).

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use flotilla::BlockingEngine;
use flotilla::backup::{
    self, BackupError, BackupOptions, Begun, Cancelled, PinnedChunk, RestoreOptions, RestoreTarget,
    Source, SourceShard,
};
use flotilla_router::backup::point::BackupPoint;
use flotilla_shard::{Condition, Expiry, KeyRange, Operation, Row, Write};

use super::clients::embedded::Program;
use super::clients::embedded::table::{KEYS, key_of};
use super::judges::{Rule, Violation};
use super::world::stage::{A, B, Stage};

const HOUR_MS: i64 = 3_600_000;

/// Right wall clocks start this much before the real time, so that virtual time does not overtake it.
const HEAD_START_MS: i64 = 120_000;

/// Offsets of up to a second are not converted, at the source and at the target.
const TOLERANCE_MS: u64 = 2_500;

/// The value and the expiry time of each key.
type Contents = BTreeMap<Bytes, (Bytes, Option<u64>)>;

/// The clocks of the shards were started by wrong wall clocks, which have been corrected since.
///
/// # Errors
///
/// If a way to restore loses, adds or alters a key.
pub fn after_a_correction() -> Result<(), Violation> {
    restore_each_way([-8 * HOUR_MS, 8 * HOUR_MS], 0)?;
    restore_each_way([0, HOUR_MS / 12], 0)
}

/// The clocks of the shards are right, and the wall clocks are hours behind only while the backup is made.
///
/// # Errors
///
/// As [`after_a_correction`].
pub fn under_wrong_wall_clocks() -> Result<(), Violation> {
    restore_each_way([0, 0], -8 * HOUR_MS)
}

fn restore_each_way(shards_ahead_ms: [i64; 2], walls_ahead_ms: i64) -> Result<(), Violation> {
    let directory = tempfile::tempdir().map_err(failed)?;
    let folder = directory.path().join("backups/");
    let mut source = Cluster::with_clocks(shards_ahead_ms)?;
    let hour = Expiry::After(HOUR_MS as u64);
    source.put(B, hour)?;
    source.back_up(&folder)?;
    // The second backup is incremental, so the rows of the first are read with another offset.
    source.set_wall_clocks(0)?;
    for first in [A, B] {
        source.put(first + 1, hour)?;
        source.put(first + 2, Expiry::Never)?;
    }
    let expected = source.contents()?;
    source.set_wall_clocks(walls_ahead_ms)?;
    source.back_up(&folder)?;

    let mut exported = Contents::new();
    let mut export = |key, row: Row| {
        exported.insert(key, (row.value, row.expires_at_ms));
        Ok(())
    };
    backup::read_rows(&folder, &mut export).map_err(failed)?;
    compare("an export", &exported, &expected)?;

    let mut target = Cluster::with_clocks([-3 * HOUR_MS, 2 * HOUR_MS])?;
    target.set_wall_clocks(0)?;
    let clear = async |it: Program| it.router.delete_range(KeyRange::whole(), it.deadline).await;
    target.call(clear).map_err(failed)?;
    backup::restore_into(&mut target, &folder, &Bytes::new(), &mut |_| {}).map_err(failed)?;
    compare("a running cluster", &target.contents()?, &expected)?;

    let other = RestoreOptions::default().split_at(vec![key_of(A + 1), key_of(B + 1)]);
    for (way, options) in [("the same shards", RestoreOptions::default()), ("other shards", other)]
    {
        let data = directory.path().join(way);
        backup::restore_from(&folder, &data, &options, &mut |_| {}).map_err(failed)?;
        compare(way, &served_from(&data).map_err(failed)?, &expected)?;
    }
    Ok(())
}

/// Starts a real node on a restored directory, and reads its keys.
fn served_from(data: &Path) -> Result<Contents, flotilla::Error> {
    let engine = BlockingEngine::open(data)?.with_timeout(Duration::from_secs(60));
    let mut found = Contents::new();
    for key in KEYS {
        if let Some(entry) = engine.get_with(key, &Default::default())? {
            found.insert(key.into(), (entry.value, entry.expires_at.map(unix_ms)));
        }
    }
    engine.shutdown().map(|()| found)
}

fn compare(way: &str, found: &Contents, expected: &Contents) -> Result<(), Violation> {
    for key in expected.keys().chain(found.keys()) {
        let (found, expected) = (found.get(key), expected.get(key));
        let is_same = found.zip(expected).is_some_and(|(one, other)| {
            one.0 == other.0 && one.1.unwrap_or(0).abs_diff(other.1.unwrap_or(0)) <= TOLERANCE_MS
        });
        if !is_same {
            return Err(failed(format!("in {way}, {key:?} is {found:?} instead of {expected:?}")));
        }
    }
    Ok(())
}

fn failed(error: impl ToString) -> Violation {
    Violation::new(Rule::WholeRestores, error.to_string())
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as u64)
}

/// A simulated cluster behind blocking calls, each of which runs the simulation until it has its result.
struct Cluster {
    stage: Stage,
    /// The offset from virtual time with which a wall clock is right.
    right_ms: i64,
}

impl Cluster {
    /// A cluster whose two shards have clocks that are `ahead_ms` ahead, in ascending order. It has the row [`A`].
    fn with_clocks(ahead_ms: [i64; 2]) -> Result<Cluster, Violation> {
        let mut cluster = Cluster { stage: Stage::new()?, right_ms: 0 };
        let virtual_ms = cluster.wall_ms().cast_signed();
        cluster.right_ms = unix_ms(SystemTime::now()).cast_signed() - virtual_ms - HEAD_START_MS;
        for ahead_ms in ahead_ms {
            cluster.set_wall_clocks(ahead_ms)?;
            cluster.stage.wait(6_000)?;
            cluster.stage.restart_all()?;
            // With a row that expires, the first shard logs its offset, and keeps its clock at the second restart.
            cluster.put(A, Expiry::After(HOUR_MS as u64))?;
        }
        Ok(cluster)
    }

    fn wall_ms(&self) -> u64 {
        self.stage.program(0).router.environment().wall_ms()
    }

    /// Steps all wall clocks, and waits until the nodes have compared them.
    fn set_wall_clocks(&mut self, ahead_ms: i64) -> Result<(), Violation> {
        self.stage.set_wall_clocks(self.right_ms + ahead_ms);
        self.stage.wait(200)
    }

    fn call<T: 'static, E: ToString + 'static>(
        &mut self,
        steps: impl AsyncFnOnce(Program) -> Result<T, E> + 'static,
    ) -> Result<T, BackupError> {
        let ended = self.stage.run(2, |it| async move { Some(steps(it).await) });
        let result = ended.map_err(|violation| BackupError::Refused(format!("{violation:?}")))?;
        result.map_err(|error| BackupError::Refused(error.to_string()))
    }

    fn put(&mut self, row: usize, expiry: Expiry) -> Result<(), Violation> {
        let (key, value, condition) = (key_of(row), row.to_string().into(), Condition::Always);
        let put = Write::Put { key, value, condition, return_previous: false, expiry };
        let done = self.call(async |it| it.router.start(Operation::Write(put), it.deadline).await);
        done.map(drop).map_err(failed)
    }

    fn contents(&mut self) -> Result<Contents, Violation> {
        let mut found = Contents::new();
        for row in 0..KEYS.len() {
            let get =
                async move |it: Program| it.router.get_many(vec![key_of(row)], it.deadline).await;
            let entries = self.call(get).map_err(failed)?.into_iter().flatten();
            found.extend(entries.map(|it| (key_of(row), (it.value, it.expires_at_ms))));
        }
        Ok(found)
    }

    fn back_up(&mut self, folder: &Path) -> Result<(), Violation> {
        let point = self.call(async |it| it.router.take_cut(it.deadline).await).map_err(failed)?;
        let shards = point.shards().iter().map(|(shard, pinned)| SourceShard {
            range: shard.range.clone(),
            version: pinned.version,
            keys_estimate: pinned.keys_estimate,
        });
        let mut source =
            PinnedCluster { cluster: self, shards: shards.collect(), point: point.into() };
        let created = backup::create(&mut source, folder, BackupOptions::default(), &mut |_| {});
        created.map(drop).map_err(failed)
    }
}

impl RestoreTarget for Cluster {
    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError> {
        let range = KeyRange::prefix(prefix.clone());
        self.call(async move |it| it.router.begin_restore(backup, &range, it.deadline).await)
    }

    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        self.call(async move |it| it.router.restore_rows(restore, &rows, it.deadline).await)
    }

    fn finish(&mut self, id: u64, prefix: &Bytes, rows: u64, ms: u64) -> Result<(), BackupError> {
        let range = KeyRange::prefix(prefix.clone());
        self.call(async move |it| it.router.finish_restore(id, &range, rows, ms, it.deadline).await)
    }

    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        self.call(async move |it| it.router.cancel_restore(only, it.deadline).await)
    }
}

/// A backup point of a simulated cluster.
struct PinnedCluster<'a> {
    cluster: &'a mut Cluster,
    shards: Vec<SourceShard>,
    point: Rc<BackupPoint>,
}

impl Source for PinnedCluster<'_> {
    fn cluster_name(&self) -> &str {
        "flotilla"
    }

    fn cluster_id(&self) -> u64 {
        1
    }

    fn created(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.cluster.wall_ms())
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        let point = self.point.clone();
        self.cluster.call(async move |_| point.record(at).await)
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        let point = self.point.clone();
        self.cluster.call(async move |_| point.chunk(at, after, since, 1).await)
    }
}

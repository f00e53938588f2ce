//! Damages single bytes of a stopped node's journal, one at a time: an engine without other
//! replicas either serves all data unchanged, or names the shards that lost something and serves
//! all others. The test takes a sample, because each byte needs up to three starts of an engine;
//! `FLIPS=all` tests every meaningful byte.

use crate::kit::{REQUEST_TIMEOUT, builder_in, eventually_async};
use bytes::Bytes;
use flotilla::{Builder, Error, LeaderPreference};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The first keys of the second and the third shard.
const BOUNDARIES: [&str; 2] = ["k-the-lower-boundary", "t-the-upper-boundary"];

/// Approximate number of bytes that are damaged in a normal run.
const SAMPLE: usize = 24;

/// The node's zone. The preference for it is a row of the meta group.
const ZONE: &str = "the-preferred-zone";

type Rows = BTreeMap<&'static str, Option<&'static str>>;

fn builder(directory: &Path) -> Builder {
    builder_in(directory)
        .split_at(BOUNDARIES)
        .zone(ZONE)
        .segment_bytes(12 << 20)
        .disk_reserve_bytes(1 << 20)
        .checkpoint_age(Duration::from_secs(3600))
}

/// All values that each key ever had, in order.
const HISTORY: [(&str, &[Option<&str>]); 7] = [
    ("a-counter", &[None, Some("first of a"), Some("second of a")]),
    ("b-removed", &[None, Some("soon removed"), None]),
    ("m-row", &[None, Some("a row of the middle")]),
    ("m-second", &[None, Some("another row of the middle")]),
    ("z-counter", &[None, Some("first of z"), Some("second of z"), Some("third of z")]),
    ("z-long", &[None, Some("a value that is a little longer than all others are")]),
    ("z-absent", &[None]),
];

fn last() -> Rows {
    HISTORY.into_iter().map(|(key, values)| (key, *values.last().unwrap())).collect()
}

/// The number of the shard that contains a key.
fn shard_of(key: &str) -> usize {
    BOUNDARIES.iter().filter(|boundary| key >= **boundary).count()
}

/// Copies a data directory, without the zeros at the end of long files.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
            continue;
        }
        let content = match fs::read(entry.path()) {
            // A running node replaces small files by renaming temporary ones.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            content => content.unwrap(),
        };
        let used = crate::kit::without_trailing_zeros(&content).len();
        fs::write(&target, &content[..used]).unwrap();
        File::options().write(true).open(&target).unwrap().set_len(content.len() as u64).unwrap();
    }
}

/// Returns the directory of a node that was killed after writing all of `HISTORY`. Nothing was
/// checkpointed, so all data is in the journal.
///
/// The last batch of a killed node may be torn, so damage to it is truncated silently: only a later
/// batch proves that it was complete. So one more batch follows the history, and the test expects
/// nothing of that batch.
async fn written() -> TempDir {
    let (live, dead) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let db = builder(live.path()).start().await.unwrap();
    let rounds = HISTORY.iter().map(|(_, values)| values.len()).max().unwrap();
    for round in 1..rounds {
        for (key, values) in HISTORY {
            match values.get(round) {
                Some(Some(value)) => drop(db.put(key, *value).await.unwrap()),
                Some(None) => drop(db.delete(key).await.unwrap()),
                None => {}
            }
        }
    }
    // Whether the meta group has begun by now would otherwise depend on the machine's speed.
    eventually_async("the meta group stores a row", async || {
        db.prefer_leaders(LeaderPreference::Zone(ZONE.to_owned())).await
    })
    .await;
    db.put("z-not-proven", "proves what came before").await.unwrap();
    copy(live.path(), dead.path());
    db.shutdown().await.unwrap();
    dead
}

/// The only journal file with data.
fn segment(directory: &Path) -> PathBuf {
    fs::read_dir(directory.join("journal"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "segment"))
        .min()
        .unwrap()
}

fn last_place_of(text: &str, content: &[u8]) -> usize {
    let content = crate::kit::without_trailing_zeros(content);
    content.windows(text.len()).rposition(|bytes| bytes == text.as_bytes()).unwrap()
}

/// A copy of a data directory in which the journal's byte `at` is changed.
fn damaged_copy(directory: &Path, at: usize) -> TempDir {
    let damaged = tempfile::tempdir().unwrap();
    copy(directory, damaged.path());
    let path = segment(damaged.path());
    let mut content = fs::read(&path).unwrap();
    content[at] ^= 0x10;
    fs::write(&path, content).unwrap();
    damaged
}

/// Starts an engine without other replicas and reads all keys. Shards in `lost` may return earlier
/// values, or errors.
async fn look(build: Builder, lost: &[usize], place: &str) {
    let db = build.start().await.unwrap();
    for (key, values) in HISTORY {
        let is_lost = lost.contains(&shard_of(key));
        // Only the reads of a lost shard may time out.
        let timeout = if is_lost { Duration::from_millis(300) } else { REQUEST_TIMEOUT };
        match db.with_timeout(timeout).get(key).await {
            Ok(found) => {
                let is = |value: &Option<&str>| found.as_deref() == value.map(str::as_bytes);
                let is_right = values.last().is_some_and(is);
                assert!(
                    is_right || is_lost && values.iter().any(is),
                    "{place}: {key} is {found:?}"
                );
            }
            Err(error) => assert!(is_lost, "{place}: {key}: {error}"),
        }
    }
    for key in ["a-new", "m-new", "z-new"].into_iter().filter(|key| !lost.contains(&shard_of(key)))
    {
        db.put(key, "new").await.unwrap();
        assert_eq!(db.get(key).await, Ok(Some(Bytes::from("new"))), "{place}: {key}");
    }
    db.shutdown().await.unwrap();
}

/// The numbers of the shards with keys that an error names.
fn named(losses: &[String], place: &str) -> Vec<usize> {
    let number = |loss: &String| match (loss.contains(BOUNDARIES[0]), loss.contains(BOUNDARIES[1]))
    {
        (true, false) => 0,
        (true, true) => 1,
        (false, true) => 2,
        (false, false) => panic!("{place}: which shard is that? {loss}"),
    };
    losses.iter().filter(|loss| !loss.contains("the meta group")).map(number).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_byte_harms_only_shards_that_are_named() {
    let pristine = written().await;
    let path = segment(pristine.path());
    let content = fs::read(&path).unwrap();
    let places: Vec<usize> = (0..content.len()).filter(|at| content[*at] != 0).collect();
    let is_complete = std::env::var_os("FLIPS").is_some_and(|flips| flips == "all");
    let step = if is_complete { 1 } else { places.len() / SAMPLE };
    let (mut whole, mut harmed) = (0, 0);
    // The sample might hit only harmless bytes, so a stored value is always damaged too.
    for at in places.into_iter().step_by(step).chain([last_place_of("third of z", &content)]) {
        let place = format!("byte {at}");
        let damaged = damaged_copy(pristine.path(), at);
        let lost = match builder(damaged.path()).start().await {
            Ok(db) => {
                for (key, value) in last() {
                    let found = db.get(key).await;
                    assert_eq!(found, Ok(value.map(Bytes::from)), "{place}: {key}");
                }
                db.shutdown().await.unwrap();
                look(builder(damaged.path()), &[], &place).await;
                whole += 1;
                continue;
            }
            Err(Error::DataLost { losses }) => named(&losses, &place),
            Err(error) => panic!("{place}: {error}"),
        };
        harmed += usize::from(!lost.is_empty());
        for accept in [true, false] {
            look(builder(damaged.path()).accept_data_loss(accept), &lost, &place).await;
        }
    }
    println!("{whole} starts with everything, {harmed} with losses that were named");
    assert!(whole > 0 && harmed > 0, "{whole} whole, {harmed} harmed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_in_the_meta_group_names_no_keys_and_harms_none() {
    let pristine = written().await;
    let content = fs::read(segment(pristine.path())).unwrap();
    let damaged = damaged_copy(pristine.path(), last_place_of(ZONE, &content));
    let Err(Error::DataLost { losses }) = builder(damaged.path()).start().await else {
        panic!("the loss was not reported");
    };
    assert!(matches!(&losses[..], [loss] if loss.contains("has no keys")), "{losses:?}");
    look(builder(damaged.path()).accept_data_loss(true), &[], "the meta group").await;
}

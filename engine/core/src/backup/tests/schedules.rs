//! Retention and buckets on bad days. Each schedule reads every listed backup, and compares it with the rows of its moment.

use super::memory::{Fault, MemoryBucket};
use super::*;
use crate::backup::{BackupFile, delete_unneeded, list, list_unneeded, verify, verify_stream};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;

const YEAR: u64 = 365 * 86_400;

/// A cluster that changes between its backups.
struct Drill {
    cluster: Cluster,
    dice: Dice,
    seconds: u64,
    folder: PathBuf,
    bucket: Option<Arc<MemoryBucket>>,
    /// The rows of each moment, by the time of its backup.
    moments: BTreeMap<SystemTime, Vec<(Bytes, Bytes)>>,
    directory: tempfile::TempDir,
}

fn count(number: usize) -> NonZeroUsize {
    number.try_into().unwrap()
}

fn name(file: &BackupFile) -> &str {
    file.path.file_name().unwrap().to_str().unwrap()
}

impl Drill {
    fn new(has_bucket: bool) -> Drill {
        let (mut cluster, mut dice, directory) =
            (Cluster::new(), Dice(5), flotilla_testkit::directory_in_memory());
        (0..60).for_each(|_| cluster.change(&mut dice));
        let (bucket, url) = has_bucket.then(MemoryBucket::register).unzip();
        let folder = url.unwrap_or_else(|| directory.path().to_owned());
        Drill { cluster, dice, seconds: YEAR, folder, bucket, moments: BTreeMap::new(), directory }
    }

    fn source(&mut self) -> Kept {
        self.seconds += 1;
        let (key, value) = (key(self.dice.roll(150)), self.seconds.to_string().into());
        self.cluster.shards[0].apply(vec![RowChange::Put {
            key,
            value,
            flags: 0,
            expires_at_ms: None,
        }]);
        let source = self.cluster.source(self.seconds, 1 << 20, u64::MAX);
        self.moments.insert(source.created, self.cluster.rows());
        source
    }

    fn try_back_up(
        &mut self,
        is_full: bool,
        adjust: impl FnOnce(&mut Kept),
    ) -> Result<BackupFile, BackupError> {
        let mut source = self.source();
        adjust(&mut source);
        let file =
            create(&mut source, &self.folder, BackupOptions::default().full(is_full), &mut |_| {})?;
        self.moments.insert(file.info.as_ref().unwrap().created, self.cluster.rows());
        Ok(file)
    }

    /// Makes a backup for each letter: full, of changes, or partial. Returns the last.
    fn back_up(&mut self, kinds: &str) -> BackupFile {
        let make = |kind| {
            self.try_back_up(kind == 'F', |it| {
                it.missing.extend((kind == 'p').then(|| it.shards[1].range.clone()))
            })
            .unwrap()
        };
        Vec::from_iter(kinds.chars().map(make)).pop().unwrap()
    }

    /// The kinds of the listed backups, each of which has the rows of its moment.
    fn checked(&self) -> String {
        let check = |file: BackupFile| {
            let info = file.info.unwrap();
            assert!(newest(&file.path) == self.moments[&info.created], "{}", file.path.display());
            if info.missing.is_empty() { info.base.map_or('F', |_| 'c') } else { 'p' }
        };
        list(&self.folder).unwrap().into_iter().map(check).collect()
    }

    fn marker(&self, name: &str) -> String {
        self.bucket
            .as_ref()
            .unwrap()
            .0
            .lock()
            .objects
            .keys()
            .find(|key| key.contains(name))
            .unwrap()
            .clone()
    }

    fn copy(&self, file: &BackupFile, to: &str) {
        let Some(bucket) = &self.bucket else {
            std::fs::copy(&file.path, self.folder.join(to)).unwrap();
            return;
        };
        let (marker, objects) = (self.marker(name(file)), &mut bucket.0.lock().objects);
        objects.insert(marker.replace(name(file), to), objects[&marker].clone());
    }

    fn store(&self, name: &str, content: &[u8]) {
        match &self.bucket {
            Some(bucket) => {
                _ = bucket.0.lock().objects.insert(
                    format!("prod/{name}"),
                    (content.to_vec().into(), SystemTime::UNIX_EPOCH),
                )
            }
            None => std::fs::write(self.folder.join(name), content).unwrap(),
        }
    }
}

#[test]
fn the_newest_stay_with_their_bases_and_two_full_ones() {
    for (made, keep_last, left) in [
        ("FccFccFcc", 1, "FFcc"),
        ("FccFccFcc", 4, "FccFcc"),
        ("FcFcFF", 3, "FcFF"),
        ("FcppFpF", 1, "ppFpF"),
        ("FFFp", 1, "FFFp"),
        ("Fc", usize::MAX, "Fc"),
    ] {
        for mut drill in [false, true].map(Drill::new) {
            let new = drill.back_up(made);
            assert_eq!(drill.checked(), made);
            assert_eq!(
                delete_unneeded(&new, count(keep_last)).unwrap().len(),
                made.len() - left.len()
            );
            assert_eq!(drill.checked(), left);
        }
    }
}

#[test]
fn a_renamed_or_copied_backup_keeps_its_chain() {
    for is_renamed in [false, true] {
        for mut drill in [false, true].map(Drill::new) {
            let precious = drill.back_up("Fcc");
            drill.back_up("c");
            drill.copy(&precious, "before-migration.backup");
            if is_renamed {
                precious.stored.delete().unwrap();
            }
            delete_unneeded(&drill.back_up("ppFFF"), count(2)).unwrap();
            assert_eq!(drill.checked(), "FccppFF");
        }
    }
}

#[test]
fn backups_without_their_base_displace_nothing() {
    for mut drill in [false, true].map(Drill::new) {
        let base = drill.back_up("FFFF");
        drill.back_up("ccc");
        base.stored.delete().unwrap();
        let new = drill.back_up("c");
        assert!(matches!(new.replaced.as_ref().unwrap().cause(), BackupError::NoBase(_)));
        assert!(delete_unneeded(&new, count(3)).is_err());
        assert_eq!(delete_unneeded(&drill.back_up("c"), count(4)).unwrap().len(), 1);
    }
}

#[test]
fn another_cluster_stops_all_deleting() {
    for mut drill in [false, true].map(Drill::new) {
        drill.back_up("FFF");
        let new = drill.try_back_up(false, |source| source.cluster_id += 1).unwrap();
        assert!(delete_unneeded(&new, count(1)).unwrap_err().to_string().contains(name(&new)));
        assert_eq!(drill.checked(), "FFFF");
    }
}

#[test]
fn an_unreadable_newest_file_fails_restores_and_retention_but_no_backup() {
    for (suffix, content, reason) in [
        ("", &b""[..], "it is empty"),
        (".gz", b"\x1f\x8b\x08", "gzip"),
        ("", b"FLOTILLA BACKUP\nc\0\0\0", "newer release"),
    ] {
        for mut drill in [false, true].map(Drill::new) {
            let (older, bad) =
                (drill.back_up("FFF"), format!("2100-01-01T00-00-00.000Z.backup{suffix}"));
            drill.store(&bad, content);
            let said = Chain::of(&drill.folder).unwrap_err().to_string();
            assert!([&bad, reason, name(&older)].iter().all(|it| said.contains(it)), "{said}");
            let new = drill.back_up("cc");
            assert!(newest(&drill.folder) == drill.cluster.rows());
            assert!(delete_unneeded(&new, count(1)).unwrap_err().to_string().contains(&bad));
            assert_eq!(list(&drill.folder).unwrap().len(), 6);
        }
    }
}

#[test]
fn clocks_that_jump_by_a_year_cost_no_backup() {
    for mut drill in [false, true].map(Drill::new) {
        drill.back_up("FFF");
        for (of_nodes, of_bucket) in [(2, 1), (1, 2), (0, 0), (3, 1)] {
            drill.seconds = of_nodes * YEAR + 100;
            drill
                .bucket
                .iter()
                .for_each(|it| it.0.lock().now = Duration::from_secs(of_bucket * YEAR));
            delete_unneeded(&drill.back_up("F"), count(3)).unwrap();
            assert_eq!(drill.checked(), "FFF");
            assert!(newest(&drill.folder) == drill.cluster.rows());
        }
    }
}

#[test]
#[ignore = "slow"]
fn any_request_may_be_the_last_or_lose_its_reply() {
    let mut drill = Drill::new(true);
    drill.back_up("FcFF");
    let bucket = drill.bucket.clone().unwrap();
    let before = bucket.0.lock().clone();
    for fault in [Fault::Kill, Fault::Refusal, Fault::LostReply, Fault::Retry] {
        for at in before.requests + 1.. {
            *bucket.0.lock() = before.clone();
            bucket.0.lock().fault = Some((at, fault));
            let new = drill.try_back_up(false, |_| ());
            let has_succeeded =
                new.as_ref().is_ok_and(|new| delete_unneeded(new, count(2)).is_ok());
            let is_unharmed = bucket.0.lock().requests < at;
            bucket.0.lock().fault = None;
            let left = drill.checked();
            assert!(
                if new.is_ok() { left.contains("FF") } else { left.starts_with("FcFF") },
                "{fault:?} at {at}: {left}"
            );
            assert!(
                new.is_err() || newest(&drill.folder) == drill.cluster.rows(),
                "{fault:?} at {at}"
            );
            assert!(
                has_succeeded && left == "FFc" || fault != Fault::Retry && !is_unharmed,
                "{fault:?} at {at}: {left}"
            );
            if is_unharmed {
                break;
            }
        }
    }
}

#[test]
fn a_writer_whose_base_is_deleted_fails_and_leaves_nothing() {
    for is_at_marker in [false, true] {
        let mut drill = Drill::new(true);
        let (base, bucket) = (drill.back_up("FFc"), drill.bucket.clone().unwrap());
        let (marker, mut expected) = (drill.marker(name(&base)), bucket.0.lock().objects.clone());
        let mut delete = |_: &_| match is_at_marker {
            true => bucket.0.lock().doomed = Some(marker.clone()),
            false => _ = bucket.0.lock().objects.remove(&marker),
        };
        let error =
            create(&mut drill.source(), &drill.folder, BackupOptions::default(), &mut delete)
                .unwrap_err();
        assert!(error.to_string().contains("meanwhile"), "{error}");
        expected.remove(&marker);
        assert!(bucket.0.lock().objects == expected);
        assert_eq!(drill.checked(), "FF");
    }
}

#[test]
fn no_damaged_object_gives_older_or_other_rows() {
    let mut drill = Drill::new(true);
    drill.back_up("F");
    let bucket = drill.bucket.clone().unwrap();
    let unused = bucket.0.lock().objects.clone();
    let (last, sound) = (drill.back_up("Fc"), bucket.0.lock().objects.clone());
    let (keys, marker) = (
        Vec::from_iter(sound.keys().filter(|key| !unused.contains_key(*key))),
        drill.marker(name(&last)),
    );
    assert!(keys.len() > 4, "the full backup has several parts");
    for (at, &key) in keys.iter().enumerate() {
        let (content, written) = &sound[key];
        let (flipped, other) = (
            [&[content[0] ^ 1], &content[1..]].concat(),
            sound[keys[(at + 1) % keys.len()]].0.clone(),
        );
        for damaged in [Some(Bytes::new()), Some(flipped.into()), Some(other), None] {
            let mut objects = sound.clone();
            objects.remove(key);
            objects.extend(damaged.map(|it| (key.clone(), (it, *written))));
            // Without its marker, a backup is deleted.
            let is_listed = objects.contains_key(&marker);
            bucket.0.lock().objects = objects;
            assert_eq!(
                crate::backup::read_rows(&drill.folder, &mut |_, _| Ok(())).is_err(),
                is_listed,
                "{key}"
            );
            assert_eq!(
                verify(&drill.folder).unwrap().iter().any(|file| file.info.is_err()),
                is_listed,
                "{key}"
            );
            assert_eq!(drill.back_up("c").replaced.is_some(), is_listed, "{key}");
            assert!(newest(&drill.folder) == drill.cluster.rows());
        }
    }
}

#[test]
fn only_parts_that_were_abandoned_for_a_day_are_deleted() {
    let mut drill = Drill::new(true);
    let (bucket, id) = (drill.bucket.clone().unwrap(), "a".repeat(32));
    let names = [
        format!("parts/{id}/000000"),
        format!("parts/{id}/notes"),
        "parts/engine/000000".to_owned(),
    ];
    names.iter().for_each(|name| drill.store(name, b"x"));
    for (hours, left) in [(0, [true; 3]), (23, [true; 3]), (25, [false, true, true])] {
        bucket.0.lock().now = Duration::from_secs(hours * 3600);
        delete_unneeded(&drill.back_up("F"), count(3)).unwrap();
        assert_eq!(
            names.each_ref().map(|name| bucket
                .0
                .lock()
                .objects
                .contains_key(&format!("prod/{name}"))),
            left
        );
    }
    assert_eq!(drill.checked(), "FFF");
    assert_eq!(list_unneeded(&drill.folder, count(1)).unwrap().len(), 1);
}

#[test]
fn the_parts_are_a_file_and_an_uploaded_file_is_a_backup() {
    let mut drill = Drill::new(true);
    let (first, objects) =
        (drill.back_up("F"), drill.bucket.as_ref().unwrap().0.lock().objects.clone());
    let file = Vec::from_iter(
        objects.into_iter().filter(|it| it.0.contains("/parts/")).flat_map(|it| it.1.0),
    );
    let keys = verify_stream(std::io::Cursor::new(file.clone())).unwrap().keys;
    assert_eq!(list(&first.path).unwrap().remove(0).info.unwrap().keys, keys);
    first.stored.delete().unwrap();
    drill.store(name(&first), &file);
    drill.back_up("c");
    assert_eq!(drill.checked(), "Fc");
    restore_from(
        &drill.folder,
        &drill.directory.path().join("new"),
        &RestoreOptions::default(),
        &mut |_| {},
    )
    .unwrap();
}

#[test]
fn a_named_backup_in_a_bucket_is_replaced_only_on_request() {
    let mut drill = Drill::new(true);
    let target = drill.folder.join("one.backup");
    let mut write = |is_replacing| {
        create(
            &mut drill.source(),
            &target,
            BackupOptions::default().replacing(is_replacing),
            &mut |_| {},
        )
        .is_ok()
    };
    assert_eq!([false, false, true].map(&mut write), [true, false, true]);
    assert!(drill.checked() == "F" && newest(&target) == drill.cluster.rows());
}

#[test]
fn a_sound_copy_does_not_vouch_for_its_original() {
    let mut drill = Drill::new(false);
    let original = drill.back_up("F");
    drill.copy(&original, "before-migration.backup");
    drill.store(name(&original), &std::fs::read(&original.path).unwrap()[..1000]);
    assert_eq!(
        Vec::from_iter(verify(&drill.folder).unwrap().iter().map(|it| it.info.is_ok())),
        [false, true]
    );
}

#[test]
fn an_outage_is_not_taken_for_damage() {
    let mut drill = Drill::new(true);
    drill.back_up("Fc");
    let bucket = drill.bucket.unwrap();
    for at in 1.. {
        bucket.0.lock().requests = 0;
        bucket.0.lock().fault = Some((at, Fault::LostReply));
        let Err(error) = Chain::of(&drill.folder) else { break };
        assert!(error.is_outage(), "{error}");
    }
}

#[test]
#[ignore = "slow"]
fn a_chain_ends_before_its_large_rows_fill_the_memory() {
    let mut drill = Drill::new(false);
    let mut dice = Dice(1);
    let put = |number, value| {
        vec![RowChange::Put { key: key(number), value, flags: 0, expires_at_ms: None }]
    };
    drill.cluster.shards[0].apply(put(1, (0..2 << 20).map(|_| dice.roll(256) as u8).collect()));
    let is_full = (0..6).map(|round| {
        drill.cluster.shards[1].apply(put(399, vec![round; 20 << 20].into()));
        drill.moments.clear();
        let new = drill.back_up("c");
        assert!(new.replaced.is_none());
        new.info.unwrap().base.is_none()
    });
    assert_eq!(Vec::from_iter(is_full), [true, false, false, false, true, false]);
}

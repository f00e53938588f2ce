//! The list of each release's files. Other checks skip a release that lacks the files they need, so
//! only this list detects a lost file.

use super::releases;
use std::fs;
use std::path::Path;

/// The files that every release has.
const FROM_0_1: &[&str] = &[
    "one-node.named",
    "one-node.rows",
    "one-node.tar.gz",
    "one-replica.rows",
    "one-replica.tar.gz",
    "three-nodes.named",
    "three-nodes.rows",
    "three-nodes.tar.gz",
    "three-replicas.rows",
    "three-replicas.tar.gz",
];

/// Files that only releases without collections can write.
const MARKED_KEYS: &[&str] = &["marked-keys.backup", "marked-keys.tar.gz"];

const FROM_0_2_1: &[&str] = &[
    "backup-full.rows",
    "backup-full.script",
    "backup-incremental.rows",
    "backup-incremental.script",
    "backups-encrypted/full.backup",
    "backups-encrypted/incremental.backup",
    "backups-plain/full.backup",
    "backups-plain/incremental.backup",
    "collections.rows",
    "collections.script",
    "collections.tar.gz",
    "dead-pages.count",
    "dead-pages.rows",
    "dead-pages.script",
    "dead-pages.tar.gz",
    "handovers.rows",
    "handovers.script",
    "handovers.shards",
    "handovers.tar.gz",
    "levels.rows",
    "levels.script",
    "levels.tar.gz",
    "meta-group.rows",
    "meta-group.script",
    "meta-group.tar.gz",
    "restored.tar.gz",
    "transactions.rows",
    "transactions.script",
    "transactions.tar.gz",
];

const FROM_0_2_2: &[&str] = &[
    "chores-backup.tar.gz",
    "chores.rows",
    "chores.script",
    "chores.tar.gz",
    "gifts.rows",
    "gifts.script",
    "gifts.tar.gz",
    "own-logic.count",
    "own-logic.rows",
    "own-logic.script",
    "own-logic.tar.gz",
];

/// The folder of each release, and its files.
const RELEASES: &[(&str, &[&[&str]])] = &[
    ("6954a67", &[FROM_0_1]),
    ("f55d1e1", &[FROM_0_1, MARKED_KEYS]),
    ("631e5e29", &[FROM_0_1, FROM_0_2_1]),
    ("c29d9328", &[FROM_0_1, FROM_0_2_1, FROM_0_2_2]),
    ("e5bc5324", &[FROM_0_1, FROM_0_2_1, FROM_0_2_2]),
];

/// The paths of all files in `folder` and below it, each preceded by `prefix`.
fn files(folder: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap().map(Result::unwrap).flat_map(|entry| {
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() { files(&entry.path(), &format!("{name}/")) } else { vec![name] }
    });
    entries.collect()
}

#[test]
fn every_release_has_all_its_files() {
    let in_folder = |release: std::path::PathBuf| {
        files(&release, &format!("{}/", release.file_name().unwrap().display()))
    };
    let found: Vec<String> = releases().into_iter().flat_map(in_folder).collect();
    let listed = RELEASES.iter().flat_map(|(release, lists)| {
        lists.concat().into_iter().map(move |file| format!("{release}/{file}"))
    });
    let wrong = super::differences(&listed.collect::<Vec<_>>(), &found);
    assert!(wrong.is_empty(), "the folders differ from the list in {}:\n{wrong}", file!());
}

//! Backups with collections and users, and a directory that `flotilla backup restore` has made of them.
//!
//! The folders `backups-plain` and `backups-encrypted` each have a full backup and an incremental one that is based on
//! it. Both have the content in `backup-full.*` and `backup-incremental.*`. The latter is also that of `restored.tar.gz`,
//! on which no node has started yet.

use super::collections::{PAGED, SMALL, write_all_types, write_special_types};
use super::meta_group::write_users;
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{check_directory, releases_with};
use crate::kit::{path_text, run_with};
use crate::released::archive;
use crate::released::history::{Write, YEAR_2100, put};
use crate::released::write::Folder;
use flotilla::backup::{
    BackupOptions, FORMAT_VERSION, RestoreOptions, restore_from, use_secret, verify,
};
use std::fs;
use std::path::Path;

const PLAIN: &str = "backups-plain";
const ENCRYPTED: &str = "backups-encrypted";
const RESTORED: &str = "restored.tar.gz";

const FULL: &str = "full";
const INCREMENTAL: &str = "incremental";

/// The secret with which the backups of all releases are encrypted. It must never change.
const SECRET: &[u8] = b"the secret of released backups";

/// Adds a backup to the plain folder and to the encrypted folder, and saves the expected contents.
async fn back_up(writer: &Writer, release: &Path, name: &str) {
    for (folder, magic) in [(PLAIN, b"FLOTILLA BACKUP\n"), (ENCRYPTED, b"FLOTILLA SECRET\n")] {
        let options = BackupOptions::default().encrypted(folder == ENCRYPTED);
        let file = writer.node.db.backup_to(release.join(folder), options).await.unwrap();
        assert_eq!(file.info.unwrap().base.is_some(), name == INCREMENTAL);
        let bytes = fs::read(&file.path).unwrap();
        let rest = bytes.strip_prefix(magic).unwrap();
        assert!(folder == ENCRYPTED || rest.starts_with(&FORMAT_VERSION.to_le_bytes()));
        // Backups refer to their base by its id, not by its name.
        fs::rename(&file.path, file.path.with_file_name(format!("{name}.backup"))).unwrap();
    }
    writer.written.save_expectations(&writer.node, &release.join(format!("backup-{name}"))).await;
}

async fn write_backups(release: &Path) {
    use_secret(SECRET);
    for folder in [PLAIN, ENCRYPTED] {
        fs::create_dir(release.join(folder)).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).split_at(["p"])).await;
    let expiring = Write::Put("string/expires".into(), "in 2100".into(), Some(YEAR_2100));
    let strings = ["string/kept", "string/overwritten", "string/deleted"];
    writer.write(strings.map(|key| put(key, FULL)).into_iter().chain([expiring])).await;
    write_all_types(&mut writer, "paged", PAGED);
    write_special_types(&mut writer, FULL);
    writer.create(Collection::new(Type::Hash, "expires", SMALL).expiring_in_database_1());
    writer.create(Collection::new(Type::List, "deleted", PAGED));
    write_users(&mut writer, FULL).await;
    back_up(&writer, release, FULL).await;

    let deleted = Write::Delete("string/deleted".into());
    writer.write([put("string/overwritten", INCREMENTAL), put("string/new", "new"), deleted]).await;
    writer.edit("paged/hash");
    writer.edit("paged/stream");
    writer.rename("paged/set", "paged/renamed");
    writer.delete("deleted");
    writer.create(Collection::new(Type::SortedSet, "new", PAGED));
    write_users(&mut writer, INCREMENTAL).await;
    back_up(&writer, release, INCREMENTAL).await;
    writer.node.stop().await;
}

fn write_restored(release: &Path) {
    let (directory, backups) = (tempfile::tempdir().unwrap(), release.join(PLAIN));
    let [from, into] = [&backups, directory.path()].map(path_text);
    let ended = run_with(&["backup", "restore", from, "--data-dir", into]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let stored = Stored::of(directory.path());
    for key in ["paged/hash", "paged/renamed", "paged/zset", "paged/list", "paged/stream", "new"] {
        assert!(!stored.pages(key).unwrap().is_empty(), "{key}");
    }
    assert!(directory.path().join("users").exists());
    archive::pack(directory.path(), &release.join(RESTORED));
}

async fn check_backups(release: &Path, folder: &str) {
    use_secret(SECRET);
    let folder = release.join(folder);
    let infos = verify(&folder).unwrap().into_iter().map(|file| file.info.unwrap());
    let [full, incremental] = &infos.collect::<Vec<_>>()[..] else { panic!("{folder:?}") };
    assert_eq!([full.base, incremental.base], [None, Some(full.id)]);
    for name in [FULL, INCREMENTAL] {
        let (file, directory) =
            (folder.join(format!("{name}.backup")), tempfile::tempdir().unwrap());
        restore_from(&file, directory.path(), &RestoreOptions::default(), &mut |_| {}).unwrap();
        check_directory(directory.path(), &release.join(format!("backup-{name}")), async |_| ())
            .await;
    }
}

async fn check_restored(release: &Path) {
    let copy = tempfile::tempdir().unwrap();
    archive::unpack(&release.join(RESTORED), copy.path());
    check_directory(copy.path(), &release.join(format!("backup-{INCREMENTAL}")), async |_| ())
        .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write_backups(&release).await;
    write_restored(&release);
    check_backups(&release, PLAIN).await;
    check_backups(&release, ENCRYPTED).await;
    check_restored(&release).await;
}

#[tokio::test]
async fn plain_ones_verify_and_restore() {
    for release in releases_with(PLAIN) {
        check_backups(&release, PLAIN).await;
    }
}

#[tokio::test]
async fn encrypted_ones_verify_and_restore() {
    for release in releases_with(ENCRYPTED) {
        check_backups(&release, ENCRYPTED).await;
    }
}

#[tokio::test]
async fn a_restored_directory_opens() {
    for release in releases_with(RESTORED) {
        check_restored(&release).await;
    }
}

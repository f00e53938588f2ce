//! Possible locations of a data directory, and the errors for unsuitable ones. Tests that change
//! the current directory or the user run in processes of their own.

use crate::kit::{builder_in, eventually, files, open_blocking, runs_alone};
use flotilla::{BlockingEngine, UpgradeOrder};
use std::error::Error as _;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// An unprivileged user that owns no files; tests started by root switch to it.
const NOBODY: u32 = 65534;

/// Runs the test of this name again, in a process that `prepare` has changed. Returns true in that
/// process.
fn is_alone(test: &str, prepare: impl FnOnce(&mut Command)) -> bool {
    runs_alone(&format!("embedded_places::{test}"), prepare)
}

fn mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_program_may_change_its_current_directory() {
    if !is_alone("a_program_may_change_its_current_directory", |_| ()) {
        return;
    }
    let (home, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::env::set_current_dir(&home).unwrap();
    let build = builder_in("data").value_bytes_max(1 << 20).segment_bytes(3 << 20);
    let db = build.memtable_bytes(1 << 20).disk_reserve_bytes(0).start_blocking().unwrap();
    std::env::set_current_dir(&elsewhere).unwrap();
    // Enough writes for new journal files and for checkpoints.
    for n in 0..12 {
        eventually("the write is admitted", || {
            db.put([n], vec![n; 1 << 20])
                .inspect_err(|error| assert!(error.is_retryable(), "{error}"))
        });
    }
    db.engine().upgrade(UpgradeOrder::Finish).unwrap();
    db.shutdown().unwrap();
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0, "nothing is written there");

    std::env::set_current_dir(home.path().join("data")).unwrap();
    let db = open_blocking(".");
    for n in 0..12 {
        assert_eq!(db.get([n]).unwrap().unwrap(), vec![n; 1 << 20]);
    }
    db.shutdown().unwrap();
}

#[test]
fn a_directory_may_lie_where_its_user_cannot_list() {
    let root = tempfile::tempdir().unwrap();
    let parent = root.path().join("parent");
    let is_alone = is_alone("a_directory_may_lie_where_its_user_cannot_list", |command| {
        fs::create_dir(&parent).unwrap();
        if rustix::process::getuid().is_root() {
            mode(root.path(), 0o711);
            chown(&parent, Some(NOBODY), Some(NOBODY)).unwrap();
            command.uid(NOBODY).gid(NOBODY);
        }
        mode(&parent, 0o300);
        command.current_dir(&parent);
    });
    if !is_alone {
        mode(&parent, 0o700);
        return;
    }
    assert_eq!(fs::read_dir(".").unwrap_err().kind(), ErrorKind::PermissionDenied);
    let db = open_blocking("new/data");
    db.put("a", "1").unwrap();
    db.shutdown().unwrap();
    let db = open_blocking("new/data");
    assert_eq!(db.get("a").unwrap().as_deref(), Some(&b"1"[..]));
    db.shutdown().unwrap();

    // The store may also be behind a symbolic link.
    fs::create_dir("large").unwrap();
    fs::rename("new/data/store/store.redb", "large/store.redb").unwrap();
    symlink(fs::canonicalize("large/store.redb").unwrap(), "new/data/store/store.redb").unwrap();
    mode(Path::new("large"), 0o300);
    let db = open_blocking("new/data");
    assert_eq!(db.get("a").unwrap().as_deref(), Some(&b"1"[..]));
    db.shutdown().unwrap();
    mode(Path::new("large"), 0o700);

    // The error names the path whose permissions are missing.
    for (place, forbidden, allowed) in [
        (".", 0o100, 0o300),
        ("new/data", 0o500, 0o700),
        ("new/data", 0o300, 0o700),
        ("new/data/LOCK", 0, 0o600),
        ("new/data/node", 0, 0o600),
        ("new/data/journal", 0, 0o700),
        ("new/data/store", 0, 0o700),
        ("large/store.redb", 0, 0o600),
    ] {
        mode(Path::new(place), forbidden);
        let directory = if place == "." { "newer" } else { "new/data" };
        let denied = BlockingEngine::open(directory).unwrap_err();
        mode(Path::new(place), allowed);
        assert_eq!(denied.io_kind(), Some(ErrorKind::PermissionDenied), "{place}: {denied}");
        let source = denied.source().and_then(|source| source.downcast_ref::<io::Error>());
        assert_eq!(source.map(io::Error::kind), Some(ErrorKind::PermissionDenied));
    }
    open_blocking("new/data").shutdown().unwrap();
}

/// Simulates files left by a first start as another user. Each file is replaced by a directory,
/// which makes the start fail even for root.
#[tokio::test]
async fn a_start_that_fails_at_a_file_names_it_and_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let build = || builder_in(directory.path()).value_bytes_max(1 << 20).segment_bytes(3 << 20);
    let db = build().start().await.unwrap();
    db.put("a", "1").await.unwrap();
    db.shutdown().await.unwrap();
    let mut named = Vec::new();
    for file in files(directory.path()) {
        let aside = directory.path().with_extension("aside");
        fs::rename(&file, &aside).unwrap();
        fs::create_dir(&file).unwrap();
        let started = build().start().await;
        fs::remove_dir(&file).unwrap();
        fs::rename(&aside, &file).unwrap();
        // The start succeeds without some of the files.
        let Err(error) = started else { continue };
        let text = error.to_string();
        assert!(text.contains(file.to_str().unwrap()), "{}: {text}", file.display());
        assert_eq!(error.io_kind(), Some(ErrorKind::IsADirectory), "{text}");
        named.push(file);
    }
    for part in ["store.redb", "journal"] {
        assert!(named.iter().any(|file| file.to_str().unwrap().contains(part)), "{named:?}");
    }
    let db = build().start().await.unwrap();
    assert_eq!(db.get("a").await.unwrap().as_deref(), Some(&b"1"[..]));
}

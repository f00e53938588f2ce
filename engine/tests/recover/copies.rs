//! Offline commands on copies of a single node's directory: read-only ones, and those whose journal and store were
//! copied at different times.

use super::{files_in, recover};
use crate::kit::{
    builder_in, copy_directory, eventually, flotilla, open_blocking, path_text, run, run_with,
};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The base and the last index of the log of the only shard.
fn log_of(data: &Path) -> [u64; 2] {
    let report = run_with(&["inspect", "journal", "--json", path_text(data)]);
    let report: serde_json::Value = serde_json::from_str(&report.stdout).unwrap();
    let log = report["groups"].as_array().unwrap().iter().find(|it| it["group"] == 1).unwrap();
    ["base_index", "last_index"].map(|field| log[field].as_u64().unwrap())
}

/// Runs a node that writes `value` and keeps little of its log.
fn write(data: &Path, value: &'static str) {
    let builder = builder_in(data).shards(1).segment_bytes(12 << 20).log_retain_bytes(1);
    let db = builder.checkpoint_age(Duration::from_millis(10)).start_blocking().unwrap();
    for _ in 0..20 {
        db.put("key", value).unwrap();
    }
    db.shutdown().unwrap();
}

fn assert_rows_of_the_store_are_saved(older_part: &str, expected: &'static str) {
    let root = tempfile::tempdir().unwrap();
    let [data, older, new, file] = ["data", "older", "new", "file"].map(|it| root.path().join(it));
    write(&data, "old");
    copy_directory(&data.join(older_part), &older);
    let [_, last] = log_of(&data);
    eventually("the log begins behind the older copy", || {
        write(&data, "new");
        log_of(&data)[0] > last
    });
    copy_directory(&older, &data.join(older_part));

    let recovered = recover(&data, &new, &["--partial"]);
    assert!(recovered.code == Some(3) && recovered.stderr.contains("damaged:"), "{recovered:?}");
    assert_eq!(open_blocking(&new).get("key"), Ok(Some(expected.into())));
    let create = ["backup", "create", path_text(&file), "--same-disk", "--partial", "--data-dir"];
    let saved = run(flotilla(&create).arg(&data));
    assert!(saved.code == Some(3) && saved.stdout.contains("1 key"), "{saved:?}");

    // A loss that a node has accepted is still a loss.
    std::fs::write(data.join("losses"), "0\n1\n").unwrap();
    let refused = recover(&data, &root.path().join("whole"), &[]);
    assert!(refused.code != Some(0) && refused.stderr.contains("--partial"), "{refused:?}");
}

#[test]
fn a_store_that_is_newer_than_its_journal_is_recovered() {
    assert_rows_of_the_store_are_saved("journal", "new");
}

#[test]
fn a_store_that_is_older_than_its_journal_is_recovered() {
    assert_rows_of_the_store_are_saved("store", "old");
}

#[test]
fn offline_commands_read_a_directory_that_they_cannot_write() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let chmod = |mode| {
        assert!(Command::new("chmod").args(["-R", mode]).arg(&data).status().unwrap().success());
    };
    let run_unprivileged = |words: &str| {
        let mut command = flotilla(&Vec::from_iter(words.split(' ')));
        command.current_dir(root.path());
        // Capabilities belong to a thread and its children. Only root has this one, and may drop it.
        let unprivileged = std::thread::spawn(move || {
            #[cfg(target_os = "linux")]
            let _ = rustix::thread::remove_capability_from_bounding_set(
                rustix::thread::CapabilitySet::DAC_OVERRIDE,
            );
            run(&mut command)
        });
        unprivileged.join().unwrap()
    };
    let create = "backup create backups/ --same-disk --data-dir data";
    let recover = "recover --data-dir data --into new --dry-run";
    let commands = ["inspect journal data", "inspect store data", recover, create];
    // The second backup is incremental.
    for value in ["first", "second"] {
        write(&data, value);
        chmod("a-w");
        let before = files_in(&data);
        for ended in commands.map(run_unprivileged) {
            assert_eq!(ended.code, Some(0), "{ended:?}");
        }
        assert!(files_in(&data) == before, "the directory has changed");
        let exported = run_unprivileged("backup export backups/");
        assert!(exported.stdout.contains(value), "{exported:?}");

        let running_node = std::fs::File::open(data.join("LOCK")).unwrap();
        running_node.lock().unwrap();
        for ended in commands.map(run_unprivileged) {
            assert!(ended.code != Some(0) && ended.stderr.contains("process"), "{ended:?}");
        }
        running_node.unlock().unwrap();
        chmod("u+w");
    }
}

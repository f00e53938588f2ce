//! Backups while the clock of the node or of the command is wrong.

use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use super::backup::restored;
use super::disasters::listed;
use crate::kit::{Node, Process, eventually, flotilla, run, serve};

/// Lets the wall clock of `command` follow the offset in a file.
fn with_clock(mut command: Command, offset: &Path) -> Command {
    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    assert!(Path::new(&library).exists(), "install faketime");
    command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", offset);
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
    command
}

/// `RELEASED` may name the program of an earlier release, which must restore the same.
#[test]
#[ignore = "needs faketime"]
fn wrong_clocks_displace_no_backup_and_do_not_calm_the_alert() {
    let is_present =
        |seconds: f64| (seconds - UNIX_EPOCH.elapsed().unwrap().as_secs_f64()).abs() < 600.0;
    for ahead in [&["node"][..], &["command"], &["node", "command"]] {
        let dir = tempfile::tempdir().unwrap();
        let (path, folder) =
            (|name: &str| dir.path().join(name), format!("{}/backups/", dir.path().display()));
        let set = |clocks: &[&str], offset| {
            for clock in clocks {
                std::fs::write(path("next"), offset)
                    .and_then(|()| std::fs::rename(path("next"), path(clock)))
                    .unwrap();
            }
        };
        set(&["node", "command"], "+0");
        // A release restores only formats that it reads, so it creates the data, and the format is held.
        if let Some(program) = std::env::var_os("RELEASED") {
            let mut earlier = Command::new(program);
            earlier.env_clear().args(serve(&path("data"), &[]).get_args());
            let node = Node::of(Process::start(&mut earlier));
            node.await_reply("SET number none", "+OK");
        }
        let node =
            Node::of(Process::start(&mut with_clock(serve(&path("data"), &[]), &path("node"))));
        node.await_ready();
        if std::env::var_os("RELEASED").is_some() {
            let held = run(&mut flotilla(&["upgrade", "hold", "--admin-addr", &node.admin]));
            assert_eq!(held.code, Some(0), "{held:?}");
        }
        for (number, offset) in ["+0", "+365d", "+0", "+0", "+0"].into_iter().enumerate() {
            set(ahead, offset);
            let is_right = number != 1 || !ahead.contains(&"node");
            eventually("the node reads its clock", || {
                is_present(node.redis("TIME").lines().nth(2).unwrap().parse().unwrap()) == is_right
            });
            let last = node.metric("flotilla_backup_timestamp_seconds").unwrap();
            assert!(number == 0 || is_present(last), "{ahead:?}, {number}: {last}");
            node.await_reply(&format!("SET number {number}"), "+OK");
            let words = [
                "backup",
                "create",
                &folder,
                "--admin-addr",
                &node.admin,
                "--same-disk",
                "--full",
                "--keep-last",
                "3",
            ];
            let ended = run(&mut with_clock(flotilla(&words), &path("command")));
            let said =
                ["correct the wrong clock", "new folder"].map(|it| ended.stderr.contains(it));
            // Only two wrong clocks can date a backup in the future.
            let due = [number == 1 && ahead.len() == 1, number > 1 && ahead.len() == 2];
            assert_eq!((ended.code, said), (Some(0), due), "{ahead:?}, {number}: {ended:?}");
        }
        let files = listed(&folder, &[]);
        assert_eq!(files.len(), 3);
        for (file, number) in files.iter().zip(2..) {
            let copy =
                restored(file["file"].as_str().unwrap(), &path(&format!("copy{number}")), &[]);
            assert_eq!(copy.redis("GET number"), format!("$1\r\n{number}\r\n"));
        }
        let programs = [Some(env!("CARGO_BIN_EXE_flotilla").into()), std::env::var_os("RELEASED")];
        for (at, program) in programs.into_iter().flatten().enumerate() {
            let new = path(&format!("new{at}"));
            let ended = run(Command::new(program)
                .env_clear()
                .args(["backup", "restore", &folder, "--data-dir"])
                .arg(&new));
            assert_eq!(ended.code, Some(0), "{ended:?}");
            Node::serve(&new, &[]).await_reply("GET number", "\r\n4\r\n");
        }
    }
}

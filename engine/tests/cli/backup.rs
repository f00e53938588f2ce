//! `flotilla backup`, as an operator uses it.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use bytes::Bytes;
use flotilla::backup::{Begun, Cancelled, RestoreTarget};
use flotilla::server::admin::restore::RemoteTarget;
use flotilla_shard::Row;
use rustix::process::Signal;
use serde_json::Value;

use crate::kit::{
    Ended, Node, REQUEST_TIMEOUT, TestCluster, flotilla, free_addresses, run, run_with,
};

/// Runs `backup create` with `--same-disk`, because tests write to the disk of the nodes.
pub fn create(admin: &str, target: &str, more: &[&str]) -> Ended {
    run_with(&[&["backup", "create", target, "--admin-addr", admin, "--same-disk"], more].concat())
}

pub fn restored(target: &str, data: &Path, more: &[&str]) -> Node {
    let data_dir = data.to_str().unwrap();
    let ended = run_with(&[&["backup", "restore", target, "--data-dir", data_dir], more].concat());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stdout.contains("flotilla serve --data-dir"), "{ended:?}");
    let node = Node::serve(data, &[]);
    node.await_ready();
    node
}

#[test]
fn a_cluster_is_backed_up_into_a_folder_and_restored() {
    let (cluster, nodes) = TestCluster::serve_three();
    for number in 0..40 {
        nodes[0].redis(&format!("SET \"\\x{:02x}key\" value{number}", number * 6));
    }
    nodes[0].redis("SET lasting value PX 3600000");
    let folder = format!("{}/backups/", cluster.path().display());

    // The first address does not respond.
    let [silent] = free_addresses();
    let first = create(&format!("{silent},{}", nodes[1].admin), &folder, &["--rate", "100MiB"]);
    assert_eq!(first.code, Some(0), "{first:?}");
    assert!(first.stdout.contains(": 41 keys in "), "{first:?}");
    // This metric allows an alert when the last backup is too old.
    let has_none = |node: &Node| {
        let text = node.get("/metrics").text();
        text.lines().any(|line| line == "flotilla_backup_timestamp_seconds 0")
    };
    assert!(has_none(&nodes[0]) && !has_none(&nodes[1]));
    nodes[0].redis("DEL lasting");
    let second = create(&nodes[2].admin, &folder, &[]);
    assert!(second.stdout.contains("only what changed"), "{second:?}");

    let listed = run_with(&["backup", "list", &folder]);
    assert!(listed.stdout.contains("changes since 20"), "{listed:?}");
    let verified = run_with(&["backup", "verify", &folder, "-o", "json"]);
    assert_eq!(verified.code, Some(0), "{verified:?}");
    let files: Value = serde_json::from_str(&verified.stdout).unwrap();
    assert_eq!((&files[1]["keys"], &files[1]["base"]), (&40.into(), &files[0]["id"]));

    let full = files[0]["file"].as_str().unwrap();
    let node = restored(full, &cluster.path().join("first"), &[]);
    assert_eq!(node.redis("DBSIZE"), ":41\r\n");
    assert_eq!(node.redis("PEXPIRETIME lasting").len(), ":1893456000000\r\n".len());
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    let node = restored(&folder, &cluster.path().join("newest"), &["--shards", "2"]);
    assert_eq!(node.redis("DBSIZE"), ":40\r\n");

    // Single keys can be restored through export and import, also into a cluster that has other
    // keys.
    let lines = run_with(&["backup", "export", full, "--prefix", "lasting"]);
    assert!(lines.stdout.starts_with("{\"key\":\"lasting\",\"value\":\"value\","), "{lines:?}");
    let file = cluster.path().join("lines");
    std::fs::write(&file, &lines.stdout).unwrap();
    let file = file.to_str().unwrap();
    let imported = run_with(&["import", file, "--under", "old/", "--addr", &node.resp]);
    assert_eq!(imported.stdout, "imported 1 key\n", "{imported:?}");
    assert_eq!(node.redis("GET old/lasting"), "$5\r\nvalue\r\n");

    // A damaged file is named, and nothing of it is restored.
    let mut bytes = std::fs::read(full).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(full, bytes).unwrap();
    let verified = run_with(&["backup", "verify", &folder]);
    assert_eq!(verified.code, Some(1), "{verified:?}");
    assert!(
        verified.stdout.contains("damaged") && verified.stderr.contains("2 of 2"),
        "{verified:?}"
    );
    let target = cluster.path().join("none");
    let refused = ["backup", "restore", &folder, "--data-dir", target.to_str().unwrap()];
    assert_eq!(run_with(&refused).code, Some(1));
    assert!(!target.exists());
}

#[test]
fn a_backup_goes_through_a_pipe_and_into_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = Node::serve(&data, &["--shards", "2"]);
    node.await_ready();
    node.redis("SET greeting hello");
    let piped = dir.path().join("piped");
    let mut command = flotilla(&["backup", "create", "-", "--admin-addr", &node.admin]);
    let status = command.stdout(std::fs::File::create(&piped).unwrap()).stderr(Stdio::null());
    assert!(status.status().unwrap().success());
    let mut verify = flotilla(&["backup", "verify", "-"]);
    let verified = verify.stdin(std::fs::File::open(&piped).unwrap()).output().unwrap();
    assert!(verified.stdout.starts_with(b"whole: 1 key, as of 20"), "{verified:?}");

    let file = dir.path().join("one.backup");
    let file = file.to_str().unwrap();
    assert_eq!(create(&node.admin, file, &[]).code, Some(0));
    let again = create(&node.admin, file, &[]);
    assert_eq!(again.code, Some(2), "{again:?}");
    assert!(again.stderr.contains("--force"), "{again:?}");
    assert_eq!(create(&node.admin, file, &["--force"]).code, Some(0));
    if cfg!(target_os = "linux") {
        let mut command = flotilla(&["backup", "create", "x", "--admin-addr", &node.admin]);
        let refused = run(command.current_dir(dir.path()));
        assert_eq!(refused.code, Some(2), "{refused:?}");
        assert!(refused.stderr.contains("--same-disk"), "{refused:?}");
    }

    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    let data = data.to_str().unwrap();
    let stopped = dir.path().join("stopped.backup");
    let words = ["backup", "create", stopped.to_str().unwrap(), "--data-dir", data, "--same-disk"];
    let ended = run_with(&words);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let node = restored(stopped.to_str().unwrap(), &dir.path().join("restored"), &[]);
    assert_eq!(node.redis("GET greeting"), "$5\r\nhello\r\n");
}

/// Runs `flotilla backup` with these bytes in a pipe on its standard input.
fn feed(words: &[&str], bytes: &[u8]) -> Ended {
    let mut command = flotilla(&[&["backup"], words].concat());
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    let bytes = bytes.to_vec();
    // The command may exit before it has read everything.
    let feeding = std::thread::spawn(move || drop(writer.write_all(&bytes)));
    let ended = run(command.stdin(reader.try_clone().unwrap()));
    std::io::copy(&mut reader, &mut std::io::sink()).unwrap();
    feeding.join().unwrap();
    ended
}

#[test]
fn a_pipe_stands_for_a_backup_by_any_of_its_names() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(&dir.path().join("data"), &["--shards", "2"]);
    node.await_ready();
    node.redis("SET greeting hello");
    let create = |name| {
        let output = flotilla(&["backup", "create", name, "--admin-addr", &node.admin]).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{name}: {output:?}");
        output.stdout
    };
    let backup = create("-");
    for name in ["/dev/stdout", "/dev/fd/1"] {
        assert!(create(name).starts_with(b"FLOTILLA BACKUP\n"), "{name}");
    }
    if cfg!(target_os = "linux") {
        let full = run_with(&["backup", "create", "/dev/full", "--admin-addr", &node.admin]);
        assert_eq!(full.code, Some(1), "{full:?}");
        assert!(full.stderr.contains("cannot write /dev/full"), "{full:?}");
    }
    for (at, name) in ["-", "/dev/stdin", "/dev/fd/0"].into_iter().enumerate() {
        let target = dir.path().join(format!("restored{at}"));
        let target = target.to_str().unwrap();
        let restore = ["restore", name, "--data-dir", target];
        for (words, said) in [
            (&["verify", name][..], "whole"),
            (&["list", name], "20"),
            (&["verify", name, "-o", "json"], "\"keys\": 1"),
            (&["export", name], "{\"key\":\"greeting\",\"value\":\"hello\"}\n"),
            (&restore, "restored 1 key"),
        ] {
            let ended = feed(words, &backup);
            assert_eq!(ended.code, Some(0), "{words:?}: {ended:?}");
            assert!(ended.stdout.contains(said), "{words:?}: {ended:?}");
        }
        std::fs::remove_dir_all(target).unwrap();
        for (bytes, reason) in [
            (&backup[..backup.len() - 1], "cut off"),
            (&backup[..10], "cut off"),
            (b"", "it is empty"),
            (b"\x1f\x8b\x08\0", "`zcat`"),
        ] {
            let refused = feed(&restore, bytes);
            assert_eq!(refused.code, Some(1), "{name}: {refused:?}");
            assert!(refused.stderr.contains(reason), "{name}: {refused:?}");
            assert!(!Path::new(target).exists());
        }
    }
}

/// The client of a restore is killed, once before all keys are written and once after.
#[test]
fn an_interrupted_restore_is_never_served_in_part() {
    let (cluster, nodes) = TestCluster::serve_three();
    for number in 0..40 {
        nodes[0].redis(&format!("SET \"\\x{:02x}key\" value{number}", number * 6));
    }
    let file = format!("{}/one.backup", cluster.path().display());
    assert_eq!(create(&nodes[0].admin, &file, &[]).code, Some(0));
    let admin = format!("{},{}", nodes[1].admin, nodes[2].admin);
    let restore = |more: &[&str]| {
        run_with(&[&["backup", "restore"], more, &["--admin-addr", &admin]].concat())
    };
    let full = restore(&[&file]);
    assert_eq!(full.code, Some(1), "{full:?}");
    assert!(full.stderr.contains("there are such keys already"), "{full:?}");
    nodes[0].redis("FLUSHALL");

    let mut killed = RemoteTarget::new(vec![nodes[0].admin.clone()], REQUEST_TIMEOUT);
    let Begun::Closed(number) = killed.begin(1, &Bytes::new()).unwrap() else {
        panic!("it is new")
    };
    let row = Row { version: 1, flags: 0, expires_at_ms: None, value: "value".into() };
    killed.add(number, vec![("part".into(), row)]).unwrap();
    for command in ["GET part", "SET other value", "DBSIZE"] {
        assert!(nodes[2].redis(command).starts_with("-LOADING"), "{command}");
    }
    let refused = create(&nodes[0].admin, &format!("{file}.2"), &[]);
    assert!(refused.stderr.contains("are being restored"), "{refused:?}");
    let status = run_with(&["status", "--admin-addr", &admin]);
    assert!(status.stdout.contains("A backup is being restored"), "{status:?}");
    let mut other = RemoteTarget::new(vec![nodes[1].admin.clone()], REQUEST_TIMEOUT);
    assert!(other.cancel(Some(number + 1)).unwrap() == Cancelled::None, "that is another one");
    let cancelled = restore(&["--cancel"]);
    assert!(cancelled.stdout.contains("is deleted"), "{cancelled:?}");
    assert_eq!(nodes[2].redis("DBSIZE"), ":0\r\n");
    assert!(restore(&["--cancel"]).stdout.contains("no backup"));

    // A new restore takes over from the interrupted restore.
    let Begun::Closed(number) = killed.begin(1, &Bytes::new()).unwrap() else {
        panic!("it is new")
    };
    let restored = restore(&[&file]);
    assert!(restored.stdout.contains("restored 40 keys of "), "{restored:?}");
    let over = killed.finish(number, &Bytes::new(), 0, 0).unwrap_err();
    assert!(over.to_string().contains("taken over"), "{over}");
    assert_eq!(nodes[0].redis("DBSIZE"), ":40\r\n");
    let below = restore(&[&file, "--prefix", "old/"]);
    assert_eq!(below.code, Some(0), "{below:?}");
    assert_eq!(nodes[0].redis("GET \"old/\\x06key\""), "$6\r\nvalue1\r\n");
}

#[test]
fn what_cannot_be_done_is_refused_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(path("text"), "some text that is no backup").unwrap();
    std::fs::create_dir(path("used")).unwrap();
    std::fs::write(path("used/file"), "").unwrap();
    std::fs::create_dir(path("empty")).unwrap();
    for (words, code, reason) in [
        (&["verify", &path("missing")][..], 1, "No such file"),
        (&["list", &path("missing")], 1, "No such file"),
        (&["verify", &path("text")], 1, "1 of 1"),
        (&["verify", &path("empty")], 1, "no backups"),
        (&["restore", &path("text"), "--data-dir", &path("new")], 1, "not a Flotilla backup"),
        (&["restore", &path("text"), "--data-dir", &path("used")], 2, "is not empty"),
        (&["create", &path("new"), "--data-dir", &path("used"), "--same-disk"], 2, "not the data"),
        (&["create", &path("new"), "--rate", "50"], 2, "write a unit"),
        (&["restore", &path("text")], 2, "say where"),
        (
            &["restore", &path("text"), "--data-dir", &path("new"), "--prefix", "a"],
            2,
            "cannot be used",
        ),
    ] {
        let ended = run(&mut flotilla(&[&["backup"], words].concat()));
        assert_eq!(ended.code, Some(code), "{words:?}: {ended:?}");
        assert!(ended.stderr.contains(reason), "{words:?}: {ended:?}");
    }
    assert!(!Path::new(&path("new")).exists());
}

/// A restore into a new cluster includes the users, so that a disaster does not end in a lockout.
#[test]
fn encrypted_backups_need_their_secret_and_bring_the_users_back() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = Node::serve(&data, &[]);
    let acl = |data: &Path, arguments: &[&str]| {
        let directory = ["acl", "--data-dir", data.to_str().unwrap()];
        let ended = run_with(&[&directory, arguments].concat());
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.stdout
    };
    acl(&data, &["setuser", "ann", "on", ">x", "~a*", "+@all"]);
    node.redis("SET a-hidden-key a-hidden-value");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, [&[0, 255, 10][..], &[7; 40]].concat()).unwrap();
    std::fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let with = ["--secret-file", secret.to_str().unwrap()];
    let folder = format!("{}/backups/", dir.path().display());
    let first = create(&node.admin, &folder, &with);
    assert_eq!(first.code, Some(0), "{first:?}");
    node.redis("SET another-key v");
    let second = create(&node.admin, &folder, &with);
    assert!(second.stdout.contains("only what changed"), "{second:?}");
    // An unencrypted backup beside the encrypted ones would expose the data.
    let refused = create(&node.admin, &folder, &[]);
    assert!(refused.code == Some(1) && refused.stderr.contains("another secret"), "{refused:?}");
    let lines = dir.path().join("lines");
    let lines = lines.to_str().unwrap();
    let exported = run_with(&[&["export", lines, "--addr", &node.resp], &with[..]].concat());
    assert_eq!(exported.code, Some(0), "{exported:?}");
    for file in
        std::fs::read_dir(&folder).unwrap().map(|file| file.unwrap().path()).chain([lines.into()])
    {
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(8).any(|part| part == b"a-hidden"), "{}", file.display());
    }

    let unread = run_with(&["backup", "verify", &folder]);
    assert!(unread.code == Some(1) && unread.stdout.contains("--secret-file"), "{unread:?}");
    let verified = run_with(&[&["backup", "verify", &folder], &with[..]].concat());
    assert_eq!(verified.code, Some(0), "{verified:?}");
    let target = dir.path().join("restored");
    let node = restored(&folder, &target, &with);
    assert_eq!(node.redis("AUTH ann x\r\nGET a-hidden-key"), "+OK\r\n$14\r\na-hidden-value\r\n");
    acl(&target, &["setuser", "ben", "on"]);
    assert!(acl(&target, &["users"]).contains("ann\nben\ndefault"));
    let refused = run_with(&["import", lines, "--addr", &node.resp]);
    assert!(refused.code != Some(0) && refused.stderr.contains("--secret-file"), "{refused:?}");
    let imported = run_with(&[&["import", lines, "--addr", &node.resp], &with[..]].concat());
    assert_eq!(imported.stdout, "imported 2 keys\n", "{imported:?}");
}

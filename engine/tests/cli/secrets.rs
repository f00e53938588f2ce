//! With a secret, commands never accept an unencrypted file as authenticated, and leave no
//! unencrypted rows beside their target.

use crate::kit::{
    Ended, Node, Process, TestCluster, eventually, flotilla, path_text, run, run_with,
};
use rustix::process::Signal;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

fn write_secret(folder: &Path) -> String {
    let file = folder.join("secret");
    fs::write(&file, "a secret that is long enough to be one").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    path_text(&file).to_owned()
}

fn files_in(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

#[track_caller]
fn assert_refused(ended: &Ended) {
    let said = format!("{}{}", ended.stdout, ended.stderr);
    assert!(ended.code == Some(1) && said.contains("is not encrypted"), "{ended:?}");
}

#[test]
#[ignore = "slow"]
fn a_plain_file_does_not_pass_for_an_encrypted_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| format!("{}/{name}", dir.path().display());
    let (node, secret) = (Node::serve(Path::new(&path("data")), &[]), write_secret(dir.path()));
    node.await_reply("SET a v", "+OK");
    let (folder, new, lines) = (path("backups/"), path("new"), path("lines"));
    let with = |words: &[&str]| flotilla(&[words, &["--secret-file", &secret]].concat());
    let create = ["backup", "create", &folder, "--admin-addr", &node.admin, "--same-disk"];
    assert_eq!(run_with(&create).code, Some(0));
    let plain = path_text(&files_in(&folder)[0]).to_owned();
    for source in [&plain[..], &folder, "-", "/dev/stdin"] {
        for words in [
            &["backup", "verify", source][..],
            &["backup", "export", source],
            &["backup", "restore", source, "--data-dir", &new],
            &["backup", "restore", source, "--admin-addr", &node.admin, "--prefix", "old/"],
        ] {
            assert_refused(&run(with(words).stdin(File::open(&plain).unwrap())));
        }
    }
    assert!(!Path::new(&new).exists());
    assert!(run(&mut with(&["backup", "list", &folder])).stdout.contains("is not encrypted"));
    assert_eq!(run(&mut with(&["backup", "verify", &folder, "--allow-plain"])).code, Some(0));
    fs::write(&lines, "{\"key\":\"planted\",\"value\":\"v\"}\n").unwrap();
    assert_refused(&run(&mut with(&["import", &lines, "--addr", &node.resp])));

    // Older plain backups may stay in the folder, but none can stand in for the base of an encrypted one.
    for _ in 0..2 {
        assert_eq!(run(&mut with(&create)).code, Some(0));
    }
    assert_eq!(run(&mut with(&["backup", "export", &folder])).code, Some(0));
    let base = &files_in(&folder)[1];
    flotilla::backup::use_secret(&flotilla::server::login::secret(Path::new(&secret)).unwrap());
    let mut content = flotilla::backup::decrypted(File::open(base).unwrap()).unwrap();
    std::io::copy(&mut content, &mut File::create(&plain).unwrap()).unwrap();
    fs::remove_file(base).unwrap();
    assert_refused(&run(&mut with(&["backup", "restore", &folder, "--data-dir", &new])));
}

#[test]
fn a_killed_backup_of_a_stopped_node_leaves_no_plain_copy() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.serve_all();
    let value = "v".repeat(80_000);
    for key in 0..20 {
        let mut client = nodes[0].client();
        client.await_reply(&format!("SET key{key} {value}"), "+OK");
    }
    nodes.into_iter().for_each(|node| drop(node.process.end_by(Signal::KILL)));
    let (data, folder) = (cluster.dir(1), cluster.path().join("backups"));
    fs::create_dir(&folder).unwrap();
    let (target, secret) = (folder.join("one.backup"), write_secret(cluster.path()));
    let create = ["backup", "create", path_text(&target), "--same-disk", "--secret-file", &secret];
    let create = [&create[..], &["--data-dir", path_text(&data)]].concat();
    let (before, partial) = (files_in(&data), folder.join("one.backup.partial"));
    let kill = || {
        let slow = Process::start(&mut flotilla(&[&create[..], &["--rate", "64KiB"]].concat()));
        eventually("the backup is being written", || partial.exists());
        slow.end_by(Signal::KILL);
        assert_eq!(files_in(&folder), [partial.as_path()]);
        fs::remove_file(&partial).unwrap();
    };
    // The next backup removes the leftover working copy, and so does a start of the node.
    kill();
    assert_eq!(run_with(&create).code, Some(0));
    assert_eq!(files_in(&data), before);
    fs::remove_file(&target).unwrap();
    kill();
    let (node, copy) = (cluster.serve(1), data.join("backup.copy"));
    eventually("the copy is gone", || !copy.exists());
    drop(node);

    // A folder with the same name that is not a working copy is kept.
    fs::create_dir(&copy).unwrap();
    fs::write(copy.join("mine"), "").unwrap();
    let _node = cluster.serve(1);
    assert!(copy.join("mine").exists());
}

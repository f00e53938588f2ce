//! `flotilla export` and `import`: between nodes, and from files of other programs.

use crate::kit::{Ended, Node, flotilla, free_addresses, run_with};
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

/// Runs `flotilla` on the node's Redis port.
pub fn call(node: &Node, words: &[&str]) -> Ended {
    run_with(&[words, &["--addr", &node.resp]].concat())
}

pub fn start(dir: &Path, shards: &str) -> Node {
    let node = Node::serve(dir, &["--shards", shards]);
    node.await_ready();
    node
}

#[test]
fn an_export_of_one_node_is_imported_by_another() {
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = [("from", "4"), ("to", "3")].map(|(name, n)| start(&dir.path().join(name), n));
    let rows =
        [("a", "1"), ("empty", ""), ("line\\x0aend", "\"\\x0d\\x0a\\\\"), ("\\xff\\x00", "\\xfe")];
    for (key, value) in rows {
        assert_eq!(call(&from, &["put", key, value]).code, Some(0));
    }
    assert_eq!(call(&from, &["put", "session", "open", "--ttl", "1h"]).code, Some(0));
    let large: Vec<u8> = (0..=255).cycle().take(5 << 20).collect();
    let mut put = flotilla(&["put", "large", "--addr", &from.resp]);
    let mut child = put.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(&large).unwrap();
    assert!(child.wait().unwrap().success());

    let file = dir.path().join("all.jsonl");
    let file = file.to_str().unwrap();
    let exported = call(&from, &["export", file]);
    assert_eq!((exported.code, &exported.stderr[..]), (Some(0), "exported 6 keys\n"));
    for _ in 0..2 {
        let imported = call(&to, &["import", file]);
        assert_eq!((imported.code, &imported.stdout[..]), (Some(0), "imported 6 keys\n"));
    }
    assert_eq!(call(&to, &["scan"]).stdout, call(&from, &["scan"]).stdout);
    assert_eq!(to.redis("PEXPIRETIME session"), from.redis("PEXPIRETIME session"));
    assert_eq!(to.redis("PEXPIRETIME a"), ":-1\r\n");
    let got = flotilla(&["get", "large", "--addr", &to.resp]).output().unwrap();
    assert!(got.stdout == large, "{} bytes came back", got.stdout.len());

    let some = call(&to, &["export", "--prefix", "e"]);
    assert_eq!(some.stdout, "{\"key\":\"empty\",\"value\":\"\"}\n");
    let again = call(&to, &["export", file]);
    assert_eq!(again.code, Some(2), "{again:?}");
    assert!(again.stderr.contains("exists"), "{}", again.stderr);
    let before = std::fs::read(file).unwrap();
    assert_eq!(call(&to, &["export", file, "--force"]).code, Some(0));
    assert!(std::fs::read(file).unwrap() == before, "both nodes have the same keys");
}

/// Uses more rows than fit into one reply, and more than are in flight at once.
#[test]
fn many_keys_survive_in_pages_and_batches() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "4");
    let line = |n: u32| format!("{{\"key\":\"{n:05}\",\"value\":\"{}\"}}\n", "x".repeat(200));
    let lines: String = (0..12_000).map(line).collect();
    let file = dir.path().join("many.jsonl");
    std::fs::write(&file, &lines).unwrap();
    let imported = call(&node, &["import", file.to_str().unwrap()]);
    assert_eq!(imported.stdout, "imported 12000 keys\n", "{imported:?}");
    assert!(call(&node, &["export"]).stdout == lines);
}

#[test]
fn files_of_other_programs_are_understood_or_refused_by_line() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let file = dir.path().join("lines");
    let import = |lines: &str, more: &[&str]| {
        std::fs::write(&file, lines).unwrap();
        call(&node, &[&["import", file.to_str().unwrap()], more].concat())
    };
    let good = "\u{feff}{\"value\":1.50,\"key\":\"a\"}\r\n\r\n{\"key\":\"a\",\"value\":\"last\"}\r\n\
                {\"key\":\"b\",\"value\":true}\r\n{\"key\":\"gone\",\"value\":\"\",\"expires_at_ms\":9}";
    let dry = import(good, &["--dry-run"]);
    let totals = "3 keys can be imported; nothing was stored\nleft out: 1 expired\n";
    assert_eq!((dry.code, &dry.stdout[..]), (Some(0), totals), "{dry:?}");
    assert_eq!(call(&node, &["scan"]).stdout, "");
    let stored = import(good, &[]);
    assert_eq!(stored.stdout, "imported 3 keys\nleft out: 1 expired\n", "{stored:?}");
    assert_eq!(call(&node, &["scan"]).stdout, "a\tlast\nb\ttrue\n");

    let kept = import(
        "{\"key\":\"a\",\"value\":\"new\"}\n{\"key\":\"c\",\"value\":\"new\"}",
        &["--if-absent"],
    );
    assert_eq!(kept.stdout, "imported 1 key\nleft out: 1 existing\n", "{kept:?}");
    assert_eq!(call(&node, &["scan"]).stdout, "a\tlast\nb\ttrue\nc\tnew\n");

    let bad = "{\"key\":\"d\",\"value\":\"\"}\n{\"key\":\"d\",\"ttl\":1}\n{\"key\":\"d\"}\n";
    let first = import(bad, &[]);
    assert_eq!((first.code, &first.stdout[..]), (Some(1), ""), "{first:?}");
    assert!(first.stderr.contains("line 2 of ") && first.stderr.contains("`ttl`"), "{first:?}");
    let all = import(bad, &["--dry-run"]);
    assert_eq!(all.code, Some(1), "{all:?}");
    assert!(all.stderr.contains("line 2 of ") && all.stderr.contains("line 3 of "), "{all:?}");
    let long = format!(
        "{{\"key\":\"a\",\"value\":\"\"}}\n{{\"key\":\"{}\",\"value\":\"\"}}",
        "k".repeat(5000)
    );
    let long = import(&long, &[]);
    assert_eq!(long.code, Some(1), "{long:?}");
    assert!(
        long.stderr.contains("line 2 of ") && long.stderr.contains("limit of 4096"),
        "{long:?}"
    );
}

#[test]
fn an_export_that_fails_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let [address] = free_addresses();
    let file = dir.path().join("all.jsonl");
    let failed = run_with(&["export", file.to_str().unwrap(), "--addr", &address]);
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stderr.contains(&address), "{}", failed.stderr);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// Writes the same three keys into three databases: a plain key, one that is not UTF-8, and one
/// that expires.
fn fill_databases(node: &Node) {
    for db in ["0", "1", "15"] {
        for (key, value) in [("a", db), ("\\xff\\xffx", db)] {
            let put = call(node, &["put", key, value, "--db", db]);
            assert_eq!(put.code, Some(0), "{put:?}");
        }
        assert_eq!(call(node, &["put", "soon", db, "--db", db, "--ttl", "1h"]).code, Some(0));
    }
}

fn databases_of(node: &Node, more: &[&str]) -> Vec<String> {
    let scan = |db: &str| call(node, &[&["scan", "--db", db], more].concat()).stdout;
    ["0", "1", "2", "15"].map(scan).to_vec()
}

fn rows(prefix: &str, db: &str) -> String {
    format!("{prefix}a\t{db}\n{prefix}soon\t{db}\n{prefix}\\xff\\xffx\t{db}\n")
}

fn all_rows(prefix: &str) -> Vec<String> {
    vec![rows(prefix, "0"), rows(prefix, "1"), String::new(), rows(prefix, "15")]
}

#[test]
fn every_key_stays_in_its_database() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let [from, to] = ["from", "to"].map(|name| start(&dir.path().join(name), "2"));
    fill_databases(&from);
    assert_eq!(databases_of(&from, &[]), all_rows(""));
    let empty = |node: &Node| assert_eq!(node.redis("FLUSHALL"), "+OK\r\n");

    let exported = call(&from, &["export", &path("all")]);
    assert_eq!((exported.code, &exported.stderr[..]), (Some(0), "exported 9 keys\n"));
    let imported = call(&to, &["import", &path("all")]);
    assert_eq!(imported.stdout, "imported 9 keys into databases 0, 1, 15\n", "{imported:?}");
    assert_eq!(databases_of(&to, &[]), all_rows(""));
    let expiry = |node: &Node| node.redis("SELECT 15\r\nPEXPIRETIME soon");
    assert_eq!(expiry(&to), expiry(&from));
    let some = call(&from, &["export", "--db", "1", "--prefix", "a"]);
    assert_eq!(some.stdout, "{\"db\":1,\"key\":\"a\",\"value\":\"1\"}\n");

    // Import into another database with `--db`.
    empty(&to);
    std::fs::write(path("some"), &some.stdout).unwrap();
    let moved = call(&to, &["import", &path("some"), "--db", "2"]);
    assert_eq!(moved.stdout, "imported 1 key into database 2\n", "{moved:?}");
    assert_eq!(call(&to, &["get", "a", "--db", "2"]).stdout, "1\n");

    // From a backup: first by importing its exported lines, then by restoring it into the running
    // cluster.
    let created =
        run_with(&["backup", "create", &path("b"), "--same-disk", "--admin-addr", &from.admin]);
    assert_eq!(created.code, Some(0), "{created:?}");
    let lines = run_with(&["backup", "export", &path("b")]);
    std::fs::write(path("lines"), &lines.stdout).unwrap();
    empty(&to);
    let imported = call(&to, &["import", &path("lines")]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    assert_eq!(databases_of(&to, &[]), all_rows(""));
    let stored = run_with(&["backup", "export", &path("b"), "--prefix", "\\xff\\xffredis\\x01a"]);
    assert_eq!(stored.stdout, some.stdout, "as earlier releases name them");

    let restore = |more: &[&str]| {
        run_with(&[&["backup", "restore", &path("b"), "--admin-addr", &to.admin], more].concat())
    };
    let below = restore(&["--prefix", "old/"]);
    assert_eq!(below.code, Some(0), "{below:?}");
    assert_eq!(databases_of(&to, &["--prefix", "old/"]), all_rows("old/"));
    assert_eq!(to.redis("DEL a"), ":1\r\n", "all keys are open again");
    let refused = restore(&["--db", "1"]);
    assert!(refused.stderr.contains("there are such keys already"), "{refused:?}");
    assert_eq!(to.redis("SELECT 1\r\nFLUSHDB"), "+OK\r\n+OK\r\n");
    let one = restore(&["--db", "1"]);
    assert!(one.stdout.starts_with("restored 3 keys of "), "{one:?}");
    assert_eq!(databases_of(&to, &[])[1], rows("", "1"));
    empty(&to);
    assert_eq!(restore(&[]).code, Some(0));
    assert_eq!(databases_of(&to, &[]), all_rows(""));
}

#[test]
fn files_for_other_commands_are_refused_with_advice() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let dump = write("redis/dump.rdb", b"REDIS0009\xfa\tredis-ver\x055.0.7");
    let folder = dir.path().join("redis").to_str().unwrap().to_owned();
    let log = write("log", b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
    let commands = write("commands", b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n");
    let packed = write("lines.gz", b"\x1f\x8b\x08\0\0\0\0\0");
    let backup = write("backup", b"FLOTILLA BACKUP\n\x01\0\0\0");
    let lines = write("lines", b"{\"key\":\"a\",\"value\":\"b\"}\n");
    let new = dir.path().join("new").to_str().unwrap().to_owned();
    let [silent] = free_addresses();
    for (file, advice) in [
        (&dump, "flotilla import dump.rdb"),
        (&folder, "flotilla import dump.rdb"),
        (&log, "--appendonly yes"),
        (&commands, "redis-cli -p 7001 --pipe"),
        (&packed, "`zcat`"),
        (&backup, "flotilla backup export"),
        (&lines, "use `flotilla import`"),
    ] {
        if file != &lines && file != &dump {
            let imported = run_with(&["import", file, "--addr", &silent]);
            assert_eq!(imported.code, Some(2), "{imported:?}");
            assert!(imported.stderr.contains(advice), "{imported:?}");
        }
        if file != &backup {
            let restored = run_with(&["backup", "restore", file, "--data-dir", &new]);
            assert_eq!(restored.code, Some(1), "{restored:?}");
            assert!(restored.stderr.contains(advice), "{restored:?}");
        }
    }
    assert!(!Path::new(&new).exists());
}

#[test]
fn a_dry_run_counts_what_the_import_would_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let file = dir.path().join("lines");
    let lines = r#"{"key":"new","value":"v"}
{"key":"new","value":"again"}
{"key":"old","value":"v"}
{"key":"hash","type":"hash","items":[["a","1"],["b","2"]]}
{"key":"set","type":"set","items":["a","b"],"more":true}
{"key":"set","type":"set","items":["c"],"part":1}
{"key":"scores","type":"zset","items":[["a",1]]}
{"key":"list","type":"list","items":["a"],"more":true}
{"key":"list","type":"list","items":["b"],"part":1}
{"key":"other","type":"set","items":["a"]}
"#;
    std::fs::write(&file, lines).unwrap();
    for flag in ["--merge", "--if-absent"] {
        node.redis("FLUSHALL\r\nMSET old v other v\r\nHSET hash a 0\r\nSADD set a");
        node.redis("ZADD scores 0 a\r\nRPUSH list z");
        let totals = |more: &[&str]| {
            let words = ["import", file.to_str().unwrap(), flag, "-o", "json"];
            let ended = call(&node, &[&words[..], more].concat());
            let mut totals: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
            totals["dry_run"].take();
            (ended.code, totals)
        };
        let before = call(&node, &["export"]).stdout;
        let dry = totals(&["--dry-run"]);
        assert_eq!(call(&node, &["export"]).stdout, before);
        assert_eq!(dry, totals(&[]), "{flag}");
    }
}

//! What happens to an import while it builds a collection under a temporary key.

use std::io::{BufRead, BufReader, PipeWriter, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use super::broken_transfers::listen;
use super::transfer::start;
use crate::kit::{Ended, Node, Process, eventually, flotilla};

/// An import of the set `s` that has read the first of two parts.
struct Import {
    process: Process,
    input: PipeWriter,
    /// The JSON fields that both parts have.
    fields: String,
}

impl Import {
    /// Waits until `member` is staged. `address` leads to `node`.
    fn begin(node: &Node, address: &str, member: &str, more_fields: &str) -> Import {
        let (output, mut input) = std::io::pipe().unwrap();
        let process = Process::start(flotilla(&["import", "--addr", address]).stdin(output));
        let fields = format!(r#""key":"s","type":"set"{more_fields}"#);
        // The padding fills the bytes from which the import detects the type of its input.
        writeln!(input, r#"{{{fields},"items":["{member}"],"more":true}}{:1024}"#, "").unwrap();
        eventually("the first part is staged", || {
            let keys = node.redis("KEYS s?*").replace('\0', "\\x00");
            let mut keys = keys.lines().filter(|line| line.starts_with('s'));
            keys.any(|key| node.redis(&format!("SISMEMBER \"{key}\" {member}")) == ":1\r\n")
        });
        Import { process, input, fields }
    }

    fn end(self, member: &str) -> Ended {
        let Import { process, mut input, fields } = self;
        writeln!(input, r#"{{{fields},"items":["{member}"],"part":1}}"#).unwrap();
        drop(input);
        process.wait()
    }
}

#[track_caller]
fn assert_only_set(node: &Node, members: &str) {
    let found = node.redis(&format!("SMISMEMBER s {members}\r\nSCARD s\r\nDBSIZE"));
    assert_eq!(found, "*2\r\n:1\r\n:1\r\n:2\r\n:1\r\n");
}

/// Starts a proxy that calls `interfere` before it passes on the first transaction with a `RENAME`. It gets the connection
/// of the import.
fn at_rename(node: &Node, interfere: impl FnOnce(&TcpStream) + Send + 'static) -> String {
    let (resp, interfere) = (node.resp.clone(), Arc::new(Mutex::new(Some(interfere))));
    listen(move |near| {
        let (mut far, interfere) = (TcpStream::connect(&resp).unwrap(), interfere.clone());
        let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        std::thread::spawn(move || {
            for line in BufReader::new(&near).lines().map_while(Result::ok) {
                if let Some(interfere) = interfere.lock().unwrap().take_if(|_| line == "RENAME") {
                    interfere(&near);
                }
                write!(far, "{line}\r\n").unwrap();
            }
        });
    })
}

#[test]
fn a_collection_that_expires_while_it_is_staged_counts_as_expired() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "1");
    node.redis("SET s old");
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    let field = |time| format!(",\"expires_at_ms\":{time}");
    let mut import = Import::begin(&node, &node.resp, "a", &field(9_000_000_000_000));
    // The expiry of the last part counts, so no time needs to pass.
    import.fields = import.fields.replace(&field(9_000_000_000_000), &field(now_ms() - 60_000));
    let ended = import.end("b");
    assert_eq!(ended.stdout, "imported 0 keys\nleft out: 1 expired\n", "{ended:?}");
    assert_eq!(node.redis("GET s\r\nDBSIZE"), "$3\r\nold\r\n:1\r\n");
}

#[test]
fn two_imports_of_one_key_do_not_mix_their_elements() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "1");
    node.redis("SET s old");
    let [earlier, later] = ["a", "x"].map(|member| Import::begin(&node, &node.resp, member, ""));
    let ended = earlier.end("b");
    assert_eq!(node.redis("TYPE s"), "+string\r\n", "{}", node.redis("SMEMBERS s"));
    assert!(ended.code == Some(1) && ended.stderr.contains("another import"), "{ended:?}");
    assert_eq!(later.end("y").stdout, "imported 1 key\n");
    assert_only_set(&node, "x y");
}

#[test]
fn an_import_removes_what_a_killed_one_has_left() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "1");
    drop(Import::begin(&node, &node.resp, "a", ""));
    assert_eq!(Import::begin(&node, &node.resp, "x", "").end("y").code, Some(0));
    assert_only_set(&node, "x y");
}

#[test]
fn a_collection_that_is_removed_before_its_rename_fails_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "1");
    let mut client = node.client();
    let proxy = at_rename(&node, move |_| client.check("FLUSHALL", "+OK\r\n"));
    let ended = Import::begin(&node, &proxy, "a", "").end("b");
    assert!(ended.code == Some(1) && ended.stderr.contains("parts are gone"), "{ended:?}");
}

#[test]
fn a_rename_whose_reply_is_lost_counts_as_written() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), "1");
    let proxy = at_rename(&node, |import| import.shutdown(Shutdown::Write).unwrap());
    let ended = Import::begin(&node, &proxy, "a", ",\"expires_at_ms\":9000000000000").end("b");
    assert_eq!(ended.stdout, "imported 1 key\n", "{ended:?}");
    assert_only_set(&node, "a b");
    assert_eq!(node.redis("PEXPIRETIME s"), ":9000000000000\r\n");
}

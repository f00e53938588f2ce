//! `flotilla import` with RDB files.

use super::contents::{self, COUNTERS, assert_same};
use super::{compressed, fill, fixture, run_import, with_checksum};
use crate::kit::{Ended, Served, flotilla, run};
use std::fs;

#[track_caller]
fn assert_ended(ended: &Ended, code: i32, words: &[&str]) {
    let has = |word: &&str| ended.stdout.contains(*word) || ended.stderr.contains(*word);
    assert!(ended.code == Some(code) && words.iter().all(has), "{ended:?}");
}

/// Imports `bytes` from standard input.
fn import_input(served: &Served, bytes: &[u8], flags: &[&str]) -> Ended {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let mut command = flotilla(&["import", "--addr", &served.address().to_string()]);
    run(command.args(flags).stdin(file.reopen().unwrap()))
}

#[test]
fn files_of_all_servers_give_what_their_commands_give() {
    let served = Served::in_memory(&["m"]);
    let mut client = served.client();
    fill(&mut client);
    let [basic, whole] = [&[], COUNTERS].map(|more| (more, contents::all(&mut client, more)));
    for name in
        ["redis-6.2", "redis-7.0", "redis-7.2", "redis-7.4", "redis-8.6", "redis-8.8", "valkey-9.1"]
    {
        println!("{name}");
        client.check("FLUSHALL", "+OK\r\n");
        assert_ended(
            &run_import(&served, &fixture(name), &[]),
            0,
            &["imported 29 keys into databases 0, 15"],
        );
        let (more, expected) = if name == "redis-6.2" { &basic } else { &whole };
        assert_same(&contents::all(&mut client, more), expected);
        client.check("PEXPIRETIME text", ":4102444800123\r\n");
        client.check("PEXPIRETIME list:long", ":4102444800124\r\n");
        client.check("PEXPIRETIME stream:trimmed", ":4102444800125\r\n");
    }
    served.stop();
}

#[test]
fn a_repeated_import_replaces_keys_unless_they_are_to_be_kept() {
    let (served, file) = (Served::in_memory(&[]), fixture("redis-7.0"));
    let mut client = served.client();
    assert_ended(&run_import(&served, &file, &["--dry-run"]), 0, &["29 keys can be imported"]);
    client.check("DBSIZE", ":0\r\n");
    let transferred = [fs::read(&file).unwrap(), b"0f".repeat(20)].concat();
    assert_ended(&import_input(&served, &transferred, &[]), 0, &["imported 29 keys"]);
    let first = contents::all(&mut client, COUNTERS);

    client.check("MSET text new stream:trimmed new set:16 new", "+OK\r\n");
    assert_ended(&run_import(&served, &file, &["--if-absent"]), 0, &["29 existing"]);
    assert_ended(&run_import(&served, &file, &["--merge"]), 0, &["left out `stream:trimmed`"]);
    client.check("GET stream:trimmed", "$3\r\nnew\r\n");
    assert_ended(&run_import(&served, &file, &[]), 0, &["imported 29 keys"]);
    assert_same(&contents::all(&mut client, COUNTERS), &first);

    let flags = ["--prefix", "stream:t", "--under", "old/"];
    assert_ended(&run_import(&served, &file, &flags), 0, &["imported 1 key"]);
    client.check("XLEN old/stream:trimmed", ":118\r\n");
    served.stop();
}

#[test]
fn what_flotilla_lacks_is_named_and_the_rest_is_stored() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    let foreign = ["left out `sparse`", "1 array", "left out `vectors`", "1 vectorset"];
    for (name, more) in [("valkey-9.1-extras", &[][..]), ("redis-8.8-extras", &foreign)] {
        client.check("FLUSHALL", "+OK\r\n");
        let words = [
            "imported 4 keys",
            "1 expired",
            "has functions",
            "`hash:table` has fields",
            "2 expiries",
        ];
        assert_ended(&run_import(&served, &fixture(name), &[]), 3, &[&words, more].concat());
        for key in ["hash:packed", "hash:table"] {
            client.check(&format!("HMGET {key} expires expired"), "*2\r\n$1\r\n2\r\n$-1\r\n");
            client.check(&format!("HLEN {key}"), ":2\r\n");
        }
    }
    // The entry that `XNACK` has released can still be claimed.
    client.check("XCLAIM stream workers bob 1000000 1-1 JUSTID", "*1\r\n$3\r\n1-1\r\n");
    served.stop();
}

#[test]
fn keys_beyond_the_limits_are_named_and_the_rest_is_stored() {
    let served = Served::in_memory(&[]);
    let (large, huge) = (compressed(8 << 20), compressed(64 << 20));
    let file = with_checksum(&[
        b"REDIS0009\0\0\x01v\0\x05large",
        &large,
        b"\x01\x04huge\x02\x01a",
        &huge,
        b"\0\x01a\x01v\xfe\x10\0\x01b\x01v\xff",
    ]);
    assert_ended(&import_input(&served, &file, &[]), 2, &["database 16", "--redis-db N"]);
    served.client().check("DBSIZE", ":0\r\n");
    let words = ["the key is empty", "left out `large`", "left out `huge`", "3 refused"];
    assert_ended(&import_input(&served, &file, &["--redis-db", "0"]), 3, &words);
    assert_ended(
        &import_input(&served, &file, &["--redis-db", "16", "--db", "0"]),
        0,
        &["imported 1 key"],
    );
    served.client().check("KEYS *", "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    served.stop();
}

#[test]
fn nothing_of_a_damaged_file_is_stored() {
    let (served, sound) = (Served::in_memory(&[]), fs::read(fixture("redis-7.0")).unwrap());
    let (body, file) = (&sound[..sound.len() - 8], tempfile::NamedTempFile::new().unwrap());
    for (bytes, reason) in [
        (body.to_vec(), "cut short"),
        (body[..3].to_vec(), "cut short"),
        ([b"S", &sound[1..]].concat(), "no RDB version"),
        ([body, b"mismatch"].concat(), "checksum is wrong"),
        (sound.repeat(2), "bytes follow its end"),
        (with_checksum(&[b"REDIS0042", &body[9..]]), "version 42"),
        (with_checksum(&[&body[..body.len() - 1], b"\x63\xff"]), "type 99"),
    ] {
        fs::write(&file, &bytes).unwrap();
        assert_ended(&run_import(&served, file.path(), &[]), 1, &[reason, "Nothing was stored"]);
        assert_ended(&import_input(&served, &bytes, &[]), 1, &[reason, "Nothing was stored"]);
        served.client().check("DBSIZE", ":0\r\n");
    }
    let named = tempfile::NamedTempFile::with_suffix(".RDB").unwrap();
    assert_ended(&run_import(&served, named.path(), &[]), 2, &["it is empty"]);
    fs::write(&named, [0; 4096]).unwrap();
    assert_ended(&run_import(&served, named.path(), &[]), 1, &["no RDB version"]);
    let unchecked = import_input(&served, &[body, &[0; 8]].concat(), &[]);
    assert_ended(&unchecked, 0, &["has no checksum", "imported 29 keys"]);
    served.stop();
}

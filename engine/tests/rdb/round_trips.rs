//! What a node writes out it reads back: random values in odd states and values of extreme sizes, through `DUMP` and
//! `RESTORE`, and through the exports of the node and of its backup.

use super::contents::{self, COUNTERS, Reply, ask};
use super::{dump, restore};
use crate::kit::{Client, Node, directory_in_memory, path_text, run_with};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use tempfile::TempDir;

/// For each type, commands on the key `@`. [`word`] replaces the words in lower case.
const COMMANDS: [&[&str]; 5] = [
    &["SET @ text", "APPEND @ text", "SETBIT @ small 1", "PEXPIREAT @ time"],
    &["RPUSH @ text text", "LPUSH @ text", "LREM @ 0 text", "LTRIM @ 1 -1", "PEXPIREAT @ time"],
    &["SADD @ text small", "SADD @ count", "SREM @ text", "PEXPIREAT @ time"],
    &["HSET @ text text", "HINCRBY @ text count", "HDEL @ text", "PEXPIREAT @ time"],
    &["ZADD @ score text", "ZINCRBY @ score text", "ZPOPMIN @", "PEXPIREAT @ time"],
];

const STREAM_COMMANDS: &[&str] = &[
    "XADD @ 0-* text text",
    "XADD @ 0-* F text F text",
    "XADD @ id F V",
    "XDEL @ id id id",
    "XTRIM @ MAXLEN small",
    "XSETID @ id",
    "XSETID @ id ENTRIESADDED count",
    "XGROUP CREATE @ name 0 MKSTREAM",
    "XGROUP SETID @ name id ENTRIESREAD count",
    "XGROUP CREATECONSUMER @ name text",
    "XREADGROUP GROUP name name STREAMS @ >",
    "XCLAIM @ name name 0 id id FORCE RETRYCOUNT count",
    "XACK @ name id",
    "PEXPIREAT @ time",
];

fn pick<T: Clone>(random: &mut TestRunner, all: &[T]) -> T {
    all[(0..all.len()).new_tree(random).unwrap().current()].clone()
}

fn word(random: &mut TestRunner, word: &str) -> String {
    let choices = match word {
        // The encodings of lengths change at these sizes.
        "text" if pick(random, &[true, false, false]) => {
            return "x".repeat(pick(random, &[63, 64, 125, 126, 4095, 4096, 16_378, 16_384]));
        }
        "text" => r#""" a 0 -0 007 -9223372036854775808 null \xff\x00 \r\n \x22\\ \xef\xbb\xbf"#,
        "name" => r#""" \x00"#,
        "small" => "0 1 2 3",
        "count" => "0 7 16384 4294967296 9000000000000000000",
        "score" => "0 -0 0.1 inf -inf 5e-324 1.7976931348623157e308 9007199254740993 -1e17",
        "id" => {
            "0-0 0-1 0-2 0-3 0-4 1-18446744073709551615 18446744073709551615-18446744073709551615"
        }
        "time" => "9000000000000 9007199254740993 9223372036854775807",
        other => other,
    };
    pick(random, &Vec::from_iter(choices.split(' '))).to_owned()
}

/// A node with a border between the key `s` and its temporary key.
fn serve() -> (TempDir, Node) {
    let directory = directory_in_memory();
    let node = Node::serve(&directory.path().join("node"), &["--split-at", "s\\x00"]);
    node.await_ready();
    (directory, node)
}

fn execute(client: &mut Client, requests: &[&str]) {
    for request in requests {
        let reply = client.ask(request);
        assert!(!reply.starts_with('-'), "{request:.60}: {reply}");
    }
}

/// The value and the expiry of a key. Times of delivery are left out, since an export derives them from idle times.
fn state(client: &mut Client, key: &[u8], more: &[&str]) -> String {
    let is_time = |word: &str| word.len() == 13 && word.parse::<u64>().is_ok();
    // As in Redis, a sorted set stores the score -0 as 0 while it is small.
    let value = contents::value(client, key, more).replace(", -0.0)", ", 0.0)");
    let value = Vec::from_iter(value.split(", ").filter(|word| !is_time(word))).join(", ");
    format!("{} {value}", ask(client, &[b"PEXPIRETIME", key]).bytes().escape_ascii())
}

/// Copies database 0 to another one in each way, and compares the copies.
fn check_round_trips(directory: &TempDir, node: &Node, more: &[&str]) {
    let (client, copies) = (&mut node.client(), &mut node.client());
    let keys = ask(client, &[b"KEYS", b"*"]);
    let keys = Vec::from_iter(keys.items().iter().map(Reply::bytes));
    let states = Vec::from_iter(keys.iter().map(|key| state(client, key, more)));
    let compare = |copies: &mut Client, way: &str| {
        copies.check("DBSIZE", format!(":{}\r\n", keys.len()));
        for (key, expected) in keys.iter().zip(&states) {
            let (found, key) = (state(copies, key, more), key.escape_ascii());
            assert!(found == *expected, "{way} of {key}:\n{found:.2000}\n{expected:.2000}");
        }
        copies.check("FLUSHDB", "+OK\r\n");
    };
    let run = |words: &[&str]| {
        let ended = run_with(words);
        assert_eq!(ended.code, Some(0), "{words:?}: {:.300} {}", ended.stdout, ended.stderr);
        ended.stdout
    };
    copies.check("SELECT 1", "+OK\r\n");
    for key in &keys {
        assert_eq!(restore(copies, key, &dump(client, key)), "+OK", "{}", key.escape_ascii());
        let time = ask(client, &[b"PEXPIRETIME", key]);
        if time.bytes() != b"-1" {
            ask(copies, &[b"PEXPIREAT", key, time.bytes()]);
        }
    }
    compare(copies, "DUMP");
    let [backup, file] =
        ["backups/", "lines"].map(|it| format!("{}/{it}", path_text(directory.path())));
    run(&["backup", "create", &backup, "--same-disk", "--admin-addr", &node.admin]);
    for export in [["export", "--addr", &node.resp], ["backup", "export", &backup]] {
        std::fs::write(&file, run(&export)).unwrap();
        run(&["import", &file, "--db", "1", "--addr", &node.resp]);
        compare(copies, export[0]);
    }
}

#[test]
fn random_values_of_all_types_are_read_back() {
    let (directory, node) = serve();
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let generator = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let random = &mut TestRunner::new_with_rng(ProptestConfig::default(), generator);
    let mut client = node.client();
    for number in 0..100 {
        let commands = COMMANDS.get(number % 10).unwrap_or(&STREAM_COMMANDS);
        let count = commands.len() * pick(random, &[1, 2, 4]);
        for _ in 0..count {
            let words =
                Vec::from_iter(pick(random, commands).split(' ').map(|it| word(random, it)));
            client.send(&words.join(" ").replace('@', &format!("k{number}")));
        }
        // Many of the commands fail, which leaves a state like any other.
        (0..count).for_each(|_| drop(client.reply()));
    }
    check_round_trips(&directory, &node, COUNTERS);
}

#[test]
#[ignore = "slow"]
fn values_of_extreme_sizes_are_read_back() {
    let (directory, node) = serve();
    let long = "x".repeat(300_000);
    execute(
        &mut node.client(),
        &[
            &format!("XADD wide 1-1{}", " f v".repeat(70_000)),
            &format!("XGROUP CREATE {} {long} $ MKSTREAM", "k".repeat(4088)),
            &format!("HSET hash {long} a b {long}"),
            &format!("SADD set {long} a{long}"),
            &format!("RPUSH list {long}{}", " \"\"".repeat(2000)),
            &format!(
                "ZADD zset inf {long} {}",
                Vec::from_iter((0..3000).map(|n| format!("{n} {n}"))).join(" ")
            ),
            "ZREMRANGEBYRANK zset 0 1499",
        ],
    );
    check_round_trips(&directory, &node, COUNTERS);
}

#[test]
fn a_long_stream_keeps_its_deleted_pending_entries_and_a_last_id_that_was_set_back() {
    let (directory, node) = serve();
    let client = &mut node.client();
    (1..=2200).for_each(|id| client.send(&format!("XADD s {id} f v")));
    (1..=2200).for_each(|_| assert!(client.text().starts_with('$')));
    execute(
        client,
        &[
            "XGROUP CREATE s g 0",
            "XREADGROUP GROUP g c STREAMS s >",
            "XTRIM s MAXLEN 1100",
            "XDEL s 1500 2200",
            "XSETID s 2199",
            // An entry that was trimmed stays pending beyond a newer one with a lower id.
            "XADD t 5 f v",
            "XGROUP CREATE t g 0",
            "XREADGROUP GROUP g c STREAMS t >",
            "XTRIM t MAXLEN 0",
            "XSETID t 0",
            "XADD t 1 f v",
        ],
    );
    check_round_trips(&directory, &node, COUNTERS);
}

#[test]
fn a_stream_whose_counters_have_overflowed_keeps_all_else() {
    let (directory, node) = serve();
    execute(
        &mut node.client(),
        &[
            "XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 9223372036854775807",
            "XSETID s 0 ENTRIESADDED 9223372036854775807",
            "XADD s 1 f v",
            "XREADGROUP GROUP g c STREAMS s >",
        ],
    );
    check_round_trips(&directory, &node, &[]);
}

#[test]
fn a_failed_import_leaves_the_existing_key_and_nothing_else() {
    let (directory, node) = serve();
    let line = |kind: &str, rest: &str| {
        format!("{{\"key\":\"s\",\"type\":\"{kind}\",\"items\":{rest}}}\n")
    };
    let first = line("set", r#"["a"],"more":true"#);
    let (file, mut wrong) = (directory.path().join("lines"), Vec::new());
    for lines in [
        line("stream", r#"[["entry","2-0","f","v"],["last","1-0"]]"#),
        line("stream", r#"[["consumer","no group","c"]]"#),
        line("stream", r#"[["entry","2-0","f","v"]],"more":true"#),
        line("zset", r#"[["a","1e999"]]"#),
        first.clone() + "damaged",
        first.clone() + &line("set", &format!(r#"["{}"],"part":1"#, "x".repeat(9 << 20))),
        first,
    ] {
        node.redis("SET s kept");
        std::fs::write(&file, &lines).unwrap();
        let ended = run_with(&["import", path_text(&file), "--addr", &node.resp]);
        let left = node.redis("GET s\r\nDBSIZE");
        if ended.code != Some(1) || left != "$4\r\nkept\r\n:1\r\n" {
            wrong.push(format!("{lines:.120}: {:?}, {left:?}", ended.code));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

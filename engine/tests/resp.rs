//! Redis clients on a socket, against a running engine.
#![cfg(feature = "server")]

use crate::kit::{Served, array, eventually, such_that, unescape};
use script::Server;
use std::io::Write;
use std::net::Shutdown;

pub mod script;

/// Replies recorded from Redis. The file's first lines explain its format.
const REPLIES: &str = include_str!("resp/replies.txt");

#[test]
fn replies_are_those_of_redis() {
    let served = Served::start(100);
    let mut client = served.client();
    let mut close = None;
    let mut asked = "";
    let mut count = 0;
    for line in REPLIES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (kind, text) = line.split_once(' ').expect("a mark and a text");
        match kind {
            "connect" => {
                client = served.client();
                if text == "3" {
                    client.write(b"HELLO 3\r\n");
                    client.expect("%7\r\n", "hello");
                    // Seven pairs in 25 lines: two lines for each string, one for any other type.
                    for _ in 0..25 {
                        client.line();
                    }
                }
            }
            ">" => {
                let words: Vec<Vec<u8>> = text
                    .split(' ')
                    .map(|word| if word == "\"\"" { Vec::new() } else { unescape(word) })
                    .collect();
                client.send_words(&words);
                asked = text;
            }
            "!" | "~" => {
                client = served.client();
                client.write(unescape(text));
                close = (kind == "!").then_some(text);
                asked = text;
            }
            "<" => {
                client.expect(unescape(text), asked);
                if let Some(what) = close.take() {
                    client.stream().shutdown(Shutdown::Write).expect("a half of a connection");
                    assert_eq!(client.rest(), "", "{what}");
                }
                count += 1;
            }
            other => panic!("unknown mark {other}"),
        }
    }
    assert!(count > 150, "only {count} replies were compared");
    served.stop();
}

#[test]
fn every_script_gets_the_replies_of_redis() {
    let served = Served::in_memory(&[]);
    let server = Server { address: served.address(), is_flotilla: true };
    let mut problems = Vec::new();
    let mut compared = 0;
    for (name, text) in script::SCRIPTS {
        let (count, found) = script::run(name, text, &server);
        compared += count;
        problems.extend(found);
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(compared > 900, "only {compared} replies were compared");
    served.stop();
}

#[test]
#[ignore = "slow"]
fn every_script_gets_the_same_replies_with_a_border_between_any_two_of_its_keys() {
    let (parser, mut problems, mut shards) = (Served::in_memory(&[]), Vec::new(), 0);
    for (name, text) in script::SCRIPTS {
        let keys = script::keys(text, &mut parser.client());
        shards += keys.len();
        let served = Served::divided_at(keys);
        let server = Server { address: served.address(), is_flotilla: true };
        problems.extend(script::run(name, text, &server).1);
        served.stop();
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(shards > 300, "only {shards} keys were found");
    parser.stop();
}

#[test]
fn a_long_pipeline_over_all_shards_answers_in_order() {
    let served = Served::start(100);
    let mut client = served.client();
    let mut writer = client.stream().try_clone().expect("a second handle");
    let keys: Vec<String> = (0..3000).map(|n| format!("{:02x}-{n}", n * 7 % 256)).collect();
    let requests: Vec<u8> = keys
        .iter()
        .flat_map(|key| {
            let set = array(&["SET", key, &format!("v-{key}")]);
            set.into_iter().chain(array(&["GET", key]))
        })
        .collect();
    let sender = std::thread::spawn(move || writer.write_all(&requests).expect("sent"));
    for key in &keys {
        client.expect(format!("+OK\r\n${}\r\nv-{key}\r\n", key.len() + 2), key);
    }
    sender.join().expect("the sender ends");
    client.check("DBSIZE", ":3000\r\n");

    let mut counting = served.client();
    counting.write(array(&["INCR", "n"]).repeat(50));
    for sum in 1..=50 {
        counting.expect(format!(":{sum}\r\n"), "INCR");
    }
    served.stop();
}

#[test]
fn a_scan_finds_every_key_once() {
    let served = Served::start(100);
    let mut client = served.client();
    for n in 0..200 {
        client.check(&format!("SET {}:{n:03} v", ["a", "f", "m", "z"][n % 4]), "+OK\r\n");
    }
    for (pattern, expected) in [("*", 200), ("f:*", 50), ("?:*7", 20), ("none*", 0)] {
        let mut found = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            client.send_inline(&format!("SCAN {cursor} MATCH {pattern} COUNT 7"));
            client.expect("*2\r\n", pattern);
            client.line();
            cursor = client.line();
            let count: usize = client.line()[1..].parse().expect("a number");
            for _ in 0..count {
                client.line();
                found.push(client.line());
            }
            if cursor == "0" {
                break;
            }
        }
        assert!(found.is_sorted());
        found.dedup();
        assert_eq!(found.len(), expected, "{pattern}");
    }
    client.check("FLUSHALL", "+OK\r\n");
    client.check("DBSIZE", ":0\r\n");
    served.stop();
}

#[test]
fn commands_over_several_shards() {
    let served = Served::start(100);
    let mut client = served.client();
    for key in ["a", "d", "l", "z"] {
        client.check(&format!("SET {key} {key}{key}"), "+OK\r\n");
    }
    client.check("MGET z a no d", "*4\r\n$2\r\nzz\r\n$2\r\naa\r\n$-1\r\n$2\r\ndd\r\n");
    client.check("EXISTS a d a no", ":3\r\n");
    client.check("DEL z a z no", ":2\r\n");
    client.check("UNLINK d l", ":2\r\n");
    client.check("DBSIZE", ":0\r\n");
    served.stop();
}

#[test]
fn large_values_pass_and_larger_ones_are_refused() {
    let served = Served::start(100);
    let mut client = served.client();
    let value = vec![b'x'; 8 << 20];
    client.send_words(&[&b"SET"[..], b"big", &value]);
    client.expect("+OK\r\n", "SET");
    client.check("STRLEN big", ":8388608\r\n");
    client.check("GET big", [b"$8388608\r\n".as_slice(), &value, b"\r\n"].concat());
    client
        .check("APPEND big y", "-ERR string exceeds maximum allowed size (proto-max-bulk-len), which is limits.value_bytes_max here\r\n");
    assert!(client.ask("SETRANGE big 100000000 y").contains("limits.value_bytes_max"));
    let larger = vec![b'x'; (8 << 20) + 1];
    client.send_words(&[&b"SET"[..], b"big", &larger]);
    client.expect("-ERR an argument of 8388609 bytes exceeds the limit of 8388608\r\n", "SET");
    let key = vec![b'k'; 4096];
    client.send_words(&[&b"SET"[..], &key, b""]);
    client.expect("+OK\r\n", "SET");
    let longer = vec![b'k'; 4097];
    client.send_words(&[&b"GET"[..], &longer]);
    client.expect("-ERR the key of 4097 bytes exceeds the limit of 4096\r\n", "GET");
    served.stop();
}

#[test]
fn clients_are_counted_listed_and_limited() {
    let served = Served::start(2);
    let mut first = served.client();
    first.check("CLIENT SETNAME first", "+OK\r\n");
    first.check("CLIENT SETINFO LIB-NAME tested", "+OK\r\n");
    let mut second = served.client();
    second.check("PING", "+PONG\r\n");
    let list = first.ask_value("CLIENT LIST");
    assert_eq!(list.lines().count(), 2, "{list}");
    assert!(list.contains(" name=first "), "{list}");
    assert!(list.contains(" lib-name=tested "), "{list}");
    second.check("SELECT 16", "-ERR DB index is out of range\r\n");
    let list = first.ask_value("CLIENT LIST");
    assert_eq!(list.matches(" db=0 ").count(), 1, "{list}");
    assert_eq!(list.matches(" db=-1 ").count(), 1, "no database is selected: {list}");
    let info = second.ask_value("INFO");
    for line in ["redis_version:7.0.15", "connected_clients:2", "maxclients:2", "role:master"] {
        assert!(info.lines().any(|told| told == line), "{line} in {info}");
    }

    let mut third = served.client();
    third.expect("-ERR max number of clients reached\r\n", "refused");
    assert_eq!(third.rest(), "");
    served.stop();
}

/// Exporters and clients parse the fields of `INFO keyspace`, and skip a line that lacks some of
/// them.
#[test]
fn info_reports_how_many_keys_expire() {
    let served = Served::start(100);
    let mut client = served.client();
    assert_eq!(client.ask_value("INFO keyspace"), "# Keyspace\r\n");
    for key in ["a", "d", "m"] {
        client.check(&format!("SET {key} v"), "+OK\r\n");
    }
    for key in ["b", "z"] {
        client.check(&format!("SET {key} v EX 1000"), "+OK\r\n");
    }
    let judge = |told: &str| -> Option<u64> {
        told.trim().strip_prefix("db0:keys=5,expires=2,avg_ttl=")?.parse().ok()
    };
    // A request does not wait long for the count, and reports an estimate meanwhile.
    let ttl = eventually("the count is exact", || {
        let told = client.ask_value("INFO keyspace");
        told.strip_prefix("# Keyspace\r\n").and_then(judge).ok_or(told)
    });
    assert!((900_000..=1_000_000).contains(&ttl), "{ttl}");
    client.write(b"MULTI\r\nINFO keyspace\r\nEXEC\r\n");
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n", "MULTI");
    assert!(client.line().starts_with('$'));
    assert_eq!(client.line(), "# Keyspace");
    assert!(client.line().starts_with("db0:keys=5,"), "within a transaction");
    served.stop();
}

/// Monitoring tools compute the hit ratio from the hit and miss counters of `INFO`.
#[test]
fn info_counts_what_reads_find_and_what_expires() {
    let served = Served::start(100);
    let mut client = served.client();
    client.check("SET a 1", "+OK\r\n");
    client.check("GET a", "$1\r\n1\r\n");
    client.check("GET z", "$-1\r\n");
    client.check("MGET a z", "*2\r\n$1\r\n1\r\n$-1\r\n");
    client.check("EXISTS a z", ":1\r\n");
    let told = client.ask_value("INFO stats");
    assert!(told.contains("\r\nkeyspace_hits:3\r\nkeyspace_misses:3\r\n"), "{told}");
    client.check("SET a 1 PX 1", "+OK\r\n");

    let is_busy = |told: &str| !told.contains("\r\ninstantaneous_ops_per_sec:0\r\n");
    let (mut has_expired, mut was_busy) = (false, false);
    eventually("the expiry and the requests are counted", || {
        let told = client.ask_value("INFO stats");
        has_expired |= told.contains("\r\nexpired_keys:1\r\n");
        was_busy |= is_busy(&told);
        such_that(told, |_| has_expired && was_busy)
    });
    served.stop();
}

/// `CONFIG RESETSTAT` resets the totals of `INFO`, but not the metrics.
#[test]
fn totals_can_be_reset() {
    let served = Served::start(100);
    let mut client = served.client();
    for _ in 0..50 {
        client.check("NOSUCH", "-ERR unknown command \'NOSUCH\', with args beginning with: \r\n");
    }
    client.check("CONFIG RESETSTAT", "+OK\r\n");
    let told = client.ask_value("INFO stats");
    assert!(told.contains("total_error_replies:0\r\n"), "{told}");
    let errors =
        |family: &&prometheus::proto::MetricFamily| family.name() == "flotilla_resp_errors_total";
    let families = served.engine.registry().gather();
    let counted: f64 = families
        .iter()
        .filter(errors)
        .flat_map(|family| family.get_metric())
        .map(|metric| metric.get_counter().get_value())
        .sum();
    assert_eq!(counted, 50.0);
    served.stop();
}

#[test]
fn stopping_ends_idle_clients() {
    let served = Served::start(100);
    let mut client = served.client();
    client.check("PING", "+PONG\r\n");
    served.runtime.block_on(served.server.shutdown());
    assert_eq!(client.rest(), "");
    served.stop();
}

//! `DUMP` and `RESTORE` of all types: across shards and at their limits.

use super::contents::{COUNTERS, ask, value};
use super::{compressed, dump, fill, length, payload, restore};
use crate::kit::Served;

#[test]
fn a_script_copies_each_type_to_another_shard() {
    const COPY: &[u8] =
        b"return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]), 'REPLACE')";
    let served = Served::in_memory(&["~"]);
    let mut client = served.client();
    fill(&mut client);
    client.check("DEL sketch", ":1\r\n");
    let more = [COUNTERS, &["seen-time", "recorded-first-entry-id", "lag"]].concat();
    for key in ask(&mut client, &[b"KEYS", b"*"]).items() {
        ask(&mut client, &[b"EVAL", COPY, b"2", key.bytes(), b"~copy"]);
        let [original, copy] = [key.bytes(), b"~copy"].map(|key| {
            let encoding = ask(&mut client, &[b"OBJECT", b"ENCODING", key]).bytes().to_vec();
            (value(&mut client, key, &more), encoding)
        });
        assert_eq!(copy, original);
    }
    served.stop();
}

#[test]
fn a_restored_list_wakes_a_blocked_client() {
    let served = Served::in_memory(&[]);
    let (mut client, mut blocked) = (served.client(), served.client());
    blocked.send("BLPOP k 0");
    client.await_reply("INFO clients", "blocked_clients:1");
    assert_eq!(restore(&mut client, b"k", &payload(b"\x01\x01\x01a")), "+OK");
    assert_eq!(blocked.text(), "*2\r\n$1\r\nk\r\n$1\r\na\r\n");
    served.stop();
}

#[test]
fn a_payload_may_be_larger_than_a_value() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    client.check("SETRANGE a 8388607 x", ":8388608\r\n");
    let largest = dump(&mut client, b"a");
    assert_eq!(restore(&mut client, b"b", &largest), "+OK");
    client.check("STRLEN b", ":8388608\r\n");
    served.stop();
}

#[test]
fn a_payload_beyond_the_limits_fails_its_whole_transaction() {
    let served = Served::in_memory(&["b"]);
    let mut client = served.client();
    client.check("SET a old", "+OK\r\n");
    for (value, reason) in [
        ([&b"\x01\x01"[..], &compressed(8 << 20)].concat(), "exceeds the limit of 8388608"),
        ([&b"\x01\x05"[..], &compressed(7 << 20).repeat(5)].concat(), "use `flotilla import`"),
        ([&b"\x07"[..], &length(1), b"\0"].concat(), "a value of a module"),
        (b"\x18\0\0\0\0\0\x10\0\0\x01\x01\x01f\x01v".to_vec(), "expiries of hash fields"),
    ] {
        client.check("MULTI", "+OK\r\n");
        client.check("DEL a", "+QUEUED\r\n");
        assert_eq!(restore(&mut client, b"b", &payload(&value)), "+QUEUED");
        let reply = client.ask("EXEC");
        assert!(reply.starts_with('-') && reply.contains(reason), "{reply}");
        client.check("KEYS *", "*1\r\n$1\r\na\r\n");
    }
    served.stop();
}

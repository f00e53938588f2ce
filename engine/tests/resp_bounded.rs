//! Commands on collections that are larger than a reply may be, or than a command keeps in memory at once.
#![cfg(feature = "server")]

use crate::kit::{Client, Served};
use std::collections::BTreeSet;

/// The strings and numbers of the reply, which must not be an error.
fn values(client: &mut Client, request: &str) -> Vec<String> {
    let reply = client.ask(request);
    assert!(!reply.starts_with('-'), "{request:.60}: {reply}");
    let lines = reply.lines().filter(|line| !line.starts_with(['*', '$']));
    lines.map(|line| line.trim_start_matches(':').to_owned()).collect()
}

fn numbers(client: &mut Client, request: &str) -> Vec<usize> {
    values(client, request).iter().map(|value| value.parse().unwrap()).collect()
}

fn fill(client: &mut Client, command: &str, count: usize, words: fn(usize) -> String) {
    for part in Vec::from_iter((0..count).map(words)).chunks(500) {
        values(client, &format!("{command} {}", part.join(" ")));
    }
}

#[test]
fn members_that_were_cut_off_appear_in_no_result() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    fill(client, "ZADD z", 3000, |n| format!("{n} {n}"));
    fill(client, "SADD s", 1600, |n| (1400 + n).to_string());
    // The commands are in one transaction with the cut, so no chore can have removed the stale names.
    let scan = "EVAL \"local at, all = 0, {} repeat local found = redis.call('zscan', 'z', at, 'count', 30) at = found[1] \
        for i = 1, #found[2], 2 do all[#all + 1] = found[2][i] end until at == '0' return all\" 0";
    let reads = [
        scan,
        "ZRANDMEMBER z 3000",
        "ZUNION 2 z z",
        "ZINTER 2 s z",
        "ZDIFF 2 z no",
        "SORT z",
        "SORT z BY no DESC",
    ];
    for request in ["MULTI", "ZREMRANGEBYRANK z 0 1499"].into_iter().chain(reads) {
        values(client, request);
    }
    let mut found = numbers(client, "EXEC").split_off(1);
    assert_eq!(found.len(), 1500 * reads.len());
    for (members, request) in found.chunks_mut(1500).zip(reads) {
        members.sort_unstable();
        assert_eq!(members.to_vec(), Vec::from_iter(1500..3000), "{request}");
    }
    served.stop();
}

#[test]
fn searches_and_random_choices_continue_beyond_one_batch() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    fill(client, "RPUSH l", 9000, |n| if n % 100 == 0 { n.to_string() } else { "1".to_owned() });
    let ones = Vec::from_iter((0..9000).rev().filter(|n| n % 100 != 0));
    assert_eq!(numbers(client, "LPOS l 1 RANK -2 COUNT 0"), ones[1..]);
    assert_eq!(numbers(client, "SORT l DESC LIMIT 1 2"), [8800, 8700]);
    client.check("LREM l -4455 1", ":4455\r\n");
    client.check("LPOS l 1 RANK -1", ":4499\r\n");
    client.check("LREM l 0 1", ":4455\r\n");
    assert_eq!(numbers(client, "LRANGE l 0 -1"), Vec::from_iter((0..9000).step_by(100)));

    fill(client, "SADD s", 4500, |n| n.to_string());
    let mut members = BTreeSet::from_iter(numbers(client, "SPOP s 4200"));
    assert_eq!(members.len(), 4200);
    client.check("SCARD s", ":300\r\n");
    members.extend(numbers(client, "SMEMBERS s"));
    assert_eq!(members.len(), 4500);
    served.stop();
}

#[test]
fn a_sort_with_a_limit_keeps_only_what_it_returns() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    values(client, "SETRANGE w1 1000000 x");
    values(client, &format!("RPUSH l{} 2", " 1".repeat(100)));
    assert_eq!(numbers(client, "SORT l BY w* ALPHA LIMIT 0 2"), [2, 1]);
    served.stop();
}

#[test]
fn a_backlog_that_exceeds_a_reply_is_delivered_in_portions() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    let value = "v".repeat(3 << 20);
    for id in 1..=22 {
        client.send_words(&["XADD", "s", &id.to_string(), "f", &value]);
        assert!(client.text().starts_with('$'));
    }
    assert_eq!(numbers(client, "MEMORY USAGE s SAMPLES 0")[0] >> 20, 66);
    values(client, "XGROUP CREATE s g 0");
    for (request, first, last) in [
        ("XREAD STREAMS s 0", 1, 21),
        ("XREAD STREAMS s 21", 22, 22),
        ("XREADGROUP GROUP g c STREAMS s >", 1, 2),
        ("XREADGROUP GROUP g c STREAMS s >", 3, 4),
        ("XREADGROUP GROUP g c STREAMS s 1", 2, 3),
    ] {
        let ids = Vec::from_iter(values(client, request).into_iter().skip(1).step_by(3));
        assert_eq!(ids, Vec::from_iter((first..=last).map(|id| format!("{id}-0"))), "{request}");
    }
    values(client, "XGROUP SETID s g 0");
    for read in ["XREAD STREAMS s 0", "XREADGROUP GROUP g c NOACK STREAMS s >"] {
        for request in ["MULTI", read, "DEL s"] {
            values(client, request);
        }
        assert!(client.ask("EXEC").contains("the reply exceeds"), "{read}");
    }
    client.check("XLEN s", ":22\r\n");
    served.stop();
}

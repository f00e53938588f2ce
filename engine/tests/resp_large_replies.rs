//! Pipelines whose replies together exceed the node's memory budget.
#![cfg(feature = "server")]

use crate::kit::{Client, Node, TestCluster};

const KEYS: usize = 24;
const VALUE_BYTES: usize = 300_000;

/// A request and its reply.
type Exchange = (String, String);

fn value(number: usize) -> String {
    format!("{number:05}").repeat(VALUE_BYTES / 5)
}

fn bulk(number: usize) -> String {
    format!("${VALUE_BYTES}\r\n{}\r\n", value(number))
}

/// Nodes with two shards, and with a budget for seven of their values.
fn serve(count: u64) -> (TestCluster, Vec<Node>) {
    let cluster = TestCluster::new(count)
        .flags(&["--split-at", "m"])
        .variable("FLOTILLA_LIMITS__BUDGET_BYTES", "2MiB")
        .variable("FLOTILLA_LIMITS__VALUE_BYTES_MAX", "512KiB");
    let nodes = cluster.serve_all();
    let mut client = nodes[0].client();
    client.await_reply("RPUSH first 1", ":1");
    for _ in 0..10 {
        client.ask(&format!("RPUSH slow{}", " 1".repeat(5000)));
    }
    for n in 0..KEYS {
        for (command, key) in [("RPUSH", "list"), ("SET", "a"), ("SET", "z")] {
            client.send_words(&[command, &format!("{key}{n}"), &value(n)]);
            assert!(!client.line().starts_with('-'));
        }
    }
    (cluster, nodes)
}

fn list(n: usize) -> Exchange {
    (format!("LINDEX list{n} 0"), bulk(n))
}

fn string(n: usize) -> Exchange {
    (format!("GET a{n}"), bulk(n))
}

fn strings(n: usize) -> Exchange {
    (format!("MGET a{n} z{n}"), format!("*2\r\n{0}{0}", bulk(n)))
}

fn script(n: usize) -> Exchange {
    (format!("EVAL \"return redis.call('LINDEX', KEYS[1], 0)\" 1 list{n}"), bulk(n))
}

/// Every other transaction spans both shards.
fn transaction(n: usize) -> Exchange {
    let counter = ["count", "visits"][n % 2];
    let request = format!("MULTI\r\nINCR {counter}{n}\r\nLINDEX list{n} 0\r\nEXEC");
    (request, format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n{}", bulk(n)))
}

fn expect(client: &mut Client, (request, expected): &Exchange) {
    let reply: String = request.lines().map(|_| client.text()).collect();
    assert!(reply == *expected, "{request}: {reply:.120}");
}

/// Sends a slow request with a large reply, and behind it a request for each key.
fn send_pipeline(address: &str, each: fn(usize) -> Exchange) -> (Client, Vec<Exchange>) {
    let mut client = Client::connect(address);
    // After small replies, a connection starts many requests at once.
    client.write("GET none\r\n".repeat(300));
    client.expect("$-1\r\n".repeat(300), "small replies");
    let slow =
        ("LRANGE slow 0 -1".to_owned(), format!("*50000\r\n{}", "$1\r\n1\r\n".repeat(50_000)));
    let all = Vec::from_iter([slow].into_iter().chain((0..KEYS).map(each)));
    client.send_inline(&Vec::from_iter(all.iter().map(|it| &it.0[..])).join("\r\n"));
    (client, all)
}

fn check_pipeline(address: &str, each: fn(usize) -> Exchange) {
    let (mut client, all) = send_pipeline(address, each);
    all.iter().for_each(|exchange| expect(&mut client, exchange));
}

#[test]
fn no_call_waits_for_the_later_replies_of_its_pipeline() {
    let (_cluster, nodes) = serve(1);
    [list, script, transaction].into_iter().for_each(|each| check_pipeline(&nodes[0].resp, each));
}

#[test]
fn no_read_waits_for_the_later_values_of_its_pipeline() {
    let (_cluster, nodes) = serve(1);
    let overwritten = |n| (format!("{}\r\nDEL a{n}", strings(n).0), strings(n).1 + ":1\r\n");
    [string, strings, overwritten]
        .into_iter()
        .for_each(|each| check_pipeline(&nodes[0].resp, each));
}

#[test]
#[ignore = "slow"]
fn several_pipelines_share_the_budget_also_if_they_are_forwarded() {
    let (_cluster, nodes) = serve(3);
    for address in nodes.iter().map(|node| &node.resp) {
        std::thread::scope(|scope| {
            for each in [list, list, string] {
                scope.spawn(move || check_pipeline(address, each));
            }
        });
    }
}

#[test]
fn a_pipeline_that_is_not_read_leaves_room_for_other_clients() {
    let (_cluster, nodes) = serve(1);
    let mut other = nodes[0].client();
    for each in [list, string] {
        let _unread = send_pipeline(&nodes[0].resp, each);
        for exchange in (0..KEYS).flat_map(|n| [list(n), string(n)]) {
            other.send_inline(&exchange.0);
            expect(&mut other, &exchange);
        }
    }
}

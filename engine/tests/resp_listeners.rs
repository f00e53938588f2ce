//! Listeners beside writes that do not concern them: the writes stay cheap, and the listeners miss nothing.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster, eventually};
use flotilla::{Engine, Role};
use flotilla_engine::host::Host;
use flotilla_shard::FORMAT_20;

const OK: &str = "+OK\r\n";

/// Turns events on, once `node` has the format in which they are cheap.
fn notify(node: &Engine, client: &mut Client, classes: &str) {
    eventually("the format has risen", || Host::router(node).cluster().has_format(FORMAT_20));
    client.await_reply(&format!("CONFIG SET notify-keyspace-events {classes}"), OK);
}

/// The payload of the next message.
fn payload(subscriber: &mut Client) -> String {
    subscriber.text().lines().last().unwrap().to_owned()
}

/// Subscribes to `expired`, and waits until the node reports it: a busy machine may confirm the
/// setting before that.
fn listen(subscriber: &mut Client, writer: &mut Client) {
    subscriber.ask("SUBSCRIBE __keyevent@0__:expired");
    let mut probes = 0;
    eventually("a key expires", || {
        probes += 1;
        writer.ask(&format!("SET probe{probes} 1 PX 1"));
        subscriber.send("PING end");
        std::iter::repeat_with(|| payload(subscriber)).take_while(|it| it != "end").count() > 0
    });
}

/// The next `count` keys that expire, sorted, without the probes of [`listen`].
fn expired(subscriber: &mut Client, count: usize) -> Vec<String> {
    let keys = std::iter::repeat_with(|| payload(subscriber)).filter(|it| !it.starts_with("probe"));
    let mut keys: Vec<String> = keys.take(count).collect();
    keys.sort();
    keys
}

/// How many calls `node` has routed.
fn calls(node: &Engine) -> u64 {
    let families = node.registry().gather();
    let requests = families.iter().filter(|it| it.name() == "flotilla_router_requests_total");
    let series = requests.flat_map(|it| it.get_metric());
    let calls = series.filter(|it| it.get_label().iter().any(|label| label.value() == "call"));
    calls.map(|it| it.get_counter().get_value() as u64).sum()
}

/// One transaction writes more than a history of values holds.
#[test]
fn large_values_displace_no_expired_event() {
    let served = Served::in_memory(&[]);
    let (mut writer, mut subscriber) = (served.client(), served.client());
    notify(&served.engine, &mut writer, "Ex");
    listen(&mut subscriber, &mut writer);
    let large = "x".repeat(2 << 20);
    writer.ask("MULTI");
    for number in 0..10 {
        writer.send_words(&[
            "SET",
            format!("large{number}").as_str(),
            large.as_str(),
            "EX",
            "9000",
        ]);
        assert_eq!(writer.text(), "+QUEUED\r\n");
    }
    writer.ask("SET session 1 PX 1");
    assert!(writer.ask("EXEC").starts_with("*11\r\n"));
    assert_eq!(expired(&mut subscriber, 1), ["session"]);
    drop((writer, subscriber));
    served.stop();
}

#[test]
fn expired_events_are_true_and_complete_through_a_split_and_the_loss_of_the_leader() {
    let mut cluster = ServedCluster::start(&[]);
    let leads = |node: &Engine| node.status().shards.iter().any(|it| it.role == Role::Leader);
    let leader = eventually("a node leads", || cluster.nodes.iter().position(leads));
    cluster.nodes.swap(leader, 2);
    cluster.servers.swap(leader, 2);
    let (mut writer, mut subscriber) = (cluster.client(0), cluster.client(0));
    notify(&cluster.nodes[0], &mut writer, "Ex");
    listen(&mut subscriber, &mut writer);
    let mut expected = Vec::new();
    let mut write = |round: u32| {
        for side in ["a", "z"] {
            let key = format!("{side}{round}");
            writer.await_reply(&format!("SET {key} 1 PX 300"), OK);
            expected.push(key.clone());
            // These must not expire, unless the second command comes too late: that is marked `?`.
            for (name, command) in [("kept", "PERSIST"), ("gone", "DEL")] {
                writer.await_reply(&format!("SET {key}{name} 1 PX 300"), OK);
                if writer.ask(&format!("{command} {key}{name}")) != ":1\r\n" {
                    expected.push(format!("?{key}{name}"));
                }
            }
        }
    };
    write(0);
    cluster.runtime.block_on(cluster.nodes[0].split("k")).unwrap();
    write(1);
    cluster.stop_last();
    write(2);
    writer.await_reply("SET last 1 PX 600", OK);
    expected.push("last".to_owned());
    while expected.iter().any(|key| !key.starts_with('?')) {
        let key = expired(&mut subscriber, 1).remove(0);
        let place = expected.iter().position(|it| it.trim_start_matches('?') == key);
        expected.remove(place.unwrap_or_else(|| panic!("{key} has not expired")));
    }
    drop((writer, subscriber));
    cluster.stop();
}

#[test]
fn writes_stay_plain_until_any_node_has_a_subscriber_for_their_events() {
    let cluster = ServedCluster::start(&[]);
    let (mut writer, mut unrelated) = (cluster.client(0), cluster.client(1));
    notify(&cluster.nodes[0], &mut writer, "KEA");
    unrelated.ask("PSUBSCRIBE __keyspace@*__:settings:*");
    unrelated.ask("SUBSCRIBE __keyevent@0__:del");
    for (node, subscription, message) in
        [(2, "SUBSCRIBE __keyspace@0__:hot", "set"), (0, "PSUBSCRIBE __key*__:exp?re", "hot")]
    {
        eventually("the write needs no call", || {
            let before = calls(&cluster.nodes[0]);
            writer.ask("SET hot 1 EX 9000") == OK && calls(&cluster.nodes[0]) == before
        });
        assert_eq!(writer.ask("SET settings:a 1"), OK);
        assert_eq!(payload(&mut unrelated), "set");

        let (mut subscriber, before) = (cluster.client(node), calls(&cluster.nodes[0]));
        subscriber.ask(subscription);
        assert_eq!(writer.ask("SET hot 2 EX 9000"), OK);
        assert_eq!(payload(&mut subscriber), message);
        assert!(calls(&cluster.nodes[0]) > before);
    }
    drop((writer, unrelated));
    cluster.stop();
}

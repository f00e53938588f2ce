//! Pipelines keep the order that programs rely on, and their batches have the effects of single requests.
#![cfg(feature = "server")]

use crate::kit::relay::Relay;
use crate::kit::{
    Client, Node, Process, Served, TestCluster, eventually, serve, serve_redis, shut_down,
    start_engine,
};
use crate::resp_parcels::{lock, start};
use flotilla::{Change, Engine};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const ADD: &str = r#"EVAL "redis.call('RPUSH', 'list', redis.call('INCR', KEYS[1])) return redis.call('LLEN', 'list')" 1 count"#;

/// A connection that has seen small replies, and so takes many requests at once.
fn pipelining(served: &Served) -> Client {
    let mut client = served.client();
    replies(&mut client, &["GET none"; 200]);
    client
}

fn replies(client: &mut Client, requests: &[&str]) -> Vec<String> {
    let lines = requests.join("\r\n") + "\r\n";
    client.write(&lines);
    lines.lines().map(|_| client.text()).collect()
}

fn entries(served: &Served) -> u64 {
    served.engine.status().shards.iter().map(|shard| shard.applied_index).sum()
}

#[test]
fn an_announcement_or_an_unlock_waits_for_the_data_in_another_shard() {
    for store in ["SET job 1", "HSET job field 1", "MULTI\r\nSET job 1\r\nEXEC"] {
        let served = start();
        let (mut writer, mut reader) = (pipelining(&served), served.client());
        reader.check("MSET zlock 1 zother 1", "+OK\r\n");
        let release = lock(&served, "job");
        let unlock = if store.starts_with("MULTI") { "PING" } else { "DEL zlock zother" };
        let requests = format!("{store}\r\nLPUSH queue job\r\n{unlock}\r\nHSET zlast field 1\r\n");
        writer.write(&requests);
        reader.await_reply("EXISTS zlast", ":1");
        reader.check("EXISTS queue", ":0\r\n");
        reader.check("EXISTS zlock", ":1\r\n");
        release();
        requests.lines().for_each(|request| assert!(!writer.text().starts_with('-'), "{request}"));
        reader.check("EXISTS job queue", ":2\r\n");
        served.stop();
    }
}

#[test]
fn a_plain_write_does_not_overtake_a_call_of_its_shard() {
    let served = start();
    let mut client = pipelining(&served);
    let mut watch = served.runtime.block_on(served.engine.watch("c".."d")).unwrap();
    for _ in 0..20 {
        replies(&mut client, &["HINCRBY cart items 1", "INCR cursor"]);
        let changes = [(); 2].map(|()| served.runtime.block_on(watch.next()).unwrap());
        assert!(matches!(&changes[1], Ok(Change::Put(row)) if row.key == "cursor"), "{changes:?}");
    }
    served.stop();
}

#[test]
fn dependent_requests_of_one_shard_share_log_entries() {
    let served = start();
    let mut client = pipelining(&served);
    for step in [
        ADD,
        "MULTI\r\nINCR a\r\nINCR b\r\nEXEC",
        "SET a 1\r\nRENAME a b",
        "SET a 1\r\nLPUSH jobs a",
        "INCR a\r\nPUBLISH done a",
    ] {
        // A busy machine ends batches early.
        eventually(step, || {
            let before = entries(&served);
            assert!(!replies(&mut client, &[step; 20]).concat().contains('-'));
            entries(&served) - before <= 8
        });
    }
    served.stop();
}

#[test]
fn a_pipeline_has_the_replies_and_messages_of_single_requests() {
    let requests = [
        ADD,
        ADD,
        ADD,
        "GET count",
        "INCR count",
        "SET a 1",
        "DEL a b",
        "DEL a",
        "RENAME a b",
        "MSET a 5 z 6",
        "LPOP list",
        "HINCRBY hash field 1",
        "MULTI\r\nINCR a\r\nGET count\r\nINCR hash\r\nEXEC",
        "MULTI\r\nHGETALL hash\r\nINCR count\r\nEXEC",
        "PUBLISH news plain",
        r#"EVAL "redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]))" 1 count"#,
        r#"EVAL "redis.call('INCR', KEYS[1]) error('raised')" 1 count"#,
        r#"EVAL "redis.call('RPUSH', 'list', redis.call('INCR', KEYS[1])) redis.call('PUBLISH', 'news', 'lost') redis.call('SETRANGE', 'big', 99999999, 'x')" 1 count"#,
        r#"EVAL "redis.call('INCR', KEYS[1]) return redis.call('INCR', 'z')" 1 count"#,
        r#"EVAL "return string.rep(redis.call('INCR', KEYS[1]), 20000)" 1 count"#,
        r#"EVAL "return string.rep('x', 70000) .. redis.call('INCR', KEYS[1])" 1 count"#,
        r#"EVAL "local n = redis.call('INCR', KEYS[1]) for i = 1, 1000000 do end return n" 1 count"#,
        "EVALSHA 0000000000000000000000000000000000000000 1 count",
    ];
    let random = |at: u32| BuildHasherDefault::<DefaultHasher>::default().hash_one(at) as usize;
    let mut chosen = Vec::from_iter((0..300).map(|at| requests[random(at) % requests.len()]));
    chosen.extend(["LRANGE list 0 -1", "MGET a b count z", "PUBLISH news end"]);
    let [single, pipelined] = [1, 60].map(|depth| {
        let served = start();
        let (mut client, mut subscriber) = (pipelining(&served), served.client());
        client.ask("HELLO 3");
        subscriber.ask("SUBSCRIBE news");
        let mut seen =
            Vec::from_iter(chosen.chunks(depth).flat_map(|part| replies(&mut client, part)));
        seen.extend(
            std::iter::repeat_with(|| subscriber.text()).take_while(|it| !it.contains("end")),
        );
        served.stop();
        seen
    });
    assert_eq!(single.len(), pipelined.len());
    single.iter().zip(&pipelined).for_each(|(single, pipelined)| assert_eq!(single, pipelined));
}

#[test]
fn a_watch_sees_each_write_of_a_pipeline() {
    let served = start();
    let mut client = pipelining(&served);
    let mut watch = served.runtime.block_on(served.engine.watch("count".."d")).unwrap();
    for step in ["INCR count", ADD, "HSET hash field 1\r\nINCR count"] {
        replies(&mut client, &[step; 10]);
    }
    for count in 1..=30 {
        let Change::Put(row) = served.runtime.block_on(watch.next()).unwrap().unwrap() else {
            panic!("no put")
        };
        assert_eq!(row.value, count.to_string());
    }
    served.stop();
}

#[test]
fn with_full_order_a_reader_of_one_write_finds_all_earlier_ones() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::of(Process::start(
        serve(directory.path(), &["--split-at", "m"]).env("FLOTILLA_RESP_FULL_ORDER", "true"),
    ));
    node.await_reply("RPUSH ready 1", ":1\r\n");
    let (mut writer, mut reader) = (node.client(), node.client());
    std::thread::scope(|scope| {
        // By default, none of these writes would wait for the one before.
        let writing = scope.spawn(|| {
            replies(&mut writer, &["RPUSH a x\r\nAPPEND y x\r\nAPPEND z x\r\nAPPEND b x"; 100])
        });
        while !writing.is_finished() {
            let lengths = replies(&mut reader, &["STRLEN b", "STRLEN z", "STRLEN y", "LLEN a"]);
            assert!(
                lengths.is_sorted_by_key(|it| it[1..].trim().parse::<u32>().unwrap()),
                "{lengths:?}"
            );
        }
    });
    reader.check("STRLEN b", ":100\r\n");
}

#[test]
#[ignore = "slow"]
fn a_batch_whose_reply_is_lost_runs_once_and_in_order_after_a_split_and_a_new_leader() {
    let (runtime, cluster) = (tokio::runtime::Runtime::new().unwrap(), TestCluster::new(3));
    let mut nodes = runtime.block_on(cluster.start_all(|it| it.shards(1).copies(3)));
    runtime.block_on(nodes[0].pause_placement()).unwrap();
    // This node has no replica, so only replies bring it the marker.
    let relay = Relay::to(cluster.address(4));
    let gateway = runtime.block_on(start_engine(cluster.builder(4).announce(&relay.address)));
    let server = serve_redis(&gateway, 10);
    let mut client = Client::connect(server.address());
    client.await_reply("RPUSH ready 1", ":1");
    replies(&mut client, &["GET none"; 200]);

    let add = |key| format!("EVAL \"return 'marker' .. redis.call('INCR', KEYS[1])\" 1 {key}\r\n");
    let count = |node: &Engine, key| {
        let value = runtime.block_on(node.get(key)).unwrap();
        value.map_or(0, |it| str::from_utf8(&it).unwrap().parse::<u32>().unwrap())
    };
    let receive = |client: &mut Client, before: u32| {
        relay.hold_at(None);
        for at in 0..20 {
            let reply = client.text();
            assert!(
                reply.ends_with(&format!("marker{}\r\n", before + at / 2 + 1)),
                "{at}: {reply}"
            );
        }
    };
    // A busy machine ends batches early.
    let before = eventually("the reply of a batch with both keys is held", || {
        let before = count(&nodes[0], "a");
        relay.hold_at(Some(b"marker"));
        client.write((add("a") + &add("z")).repeat(10));
        eventually("a reply is held", || relay.has_met_marker());
        if ["a", "z"].iter().all(|key| count(&nodes[0], key) > before + 1) {
            return Some(before);
        }
        receive(&mut client, before);
        None
    });
    runtime.block_on(nodes[0].split("m")).unwrap();
    let leader = eventually("the first shard has a leader", || {
        runtime.block_on(nodes[0].shards()).unwrap()[0].leader
    });
    // Only this leader's reply is lost: a script that has lost two leaders is not sent again.
    runtime.block_on(shut_down([nodes.remove(leader.0 as usize - 1)]));
    receive(&mut client, before);
    assert_eq!(["a", "z"].map(|key| count(&nodes[0], key)), [before + 10; 2]);
    drop(server);
    runtime.block_on(shut_down(nodes.into_iter().chain([gateway])));
}

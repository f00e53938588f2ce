//! Pipelines keep the order that programs rely on, and their batches have the effects of single requests.
#![cfg(feature = "server")]

use crate::kit::{Client, Node, Process, Served, TestCluster, await_success, eventually, serve};
use crate::resp_parcels::{lock, start};
use flotilla::Change;
use rustix::process::Signal;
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
fn each_member_of_a_batch_runs_once_and_in_order_through_a_split_and_a_kill() {
    let cluster = TestCluster::new(3).flags(&["--shards", "1"]);
    let nodes = cluster.serve_all();
    let leader = || {
        let view: serde_json::Value =
            serde_json::from_str(&nodes[0].get("/shards").text()).unwrap();
        view["shards"][0]["leader"].as_u64().map(|id| id as usize - 1)
    };
    let leader = eventually("the shard has a leader", leader);
    let follower = &nodes[(leader + 1) % 3];
    follower.await_reply("RPUSH ready 1", ":1\r\n");
    let (mut client, mut counts) = (follower.client(), [0; 2]);
    let mut pipeline = |fault: &dyn Fn()| {
        client.write(
            format!("{ADD}\r\n{}\r\n", ADD.replace("'list'", "'zlist'").replace("count", "zcount"))
                .repeat(20),
        );
        fault();
        for at in 0..40 {
            counts[at % 2] += 1;
            assert_eq!(client.text(), format!(":{}\r\n", counts[at % 2]));
        }
    };
    (0..5).for_each(|_| pipeline(&|| ()));
    pipeline(&|| {
        drop(await_success(&["shard", "split", "--at", "m", "--admin-addr", &follower.admin]))
    });
    pipeline(&|| nodes[leader].process.signal(Signal::KILL));
    pipeline(&|| ());
}

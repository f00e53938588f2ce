//! Requests that travel as parcels meet locks, bad neighbours, a full disk and the death of their leader.
#![cfg(feature = "server")]

use crate::kit::{
    Client, REQUEST_TIMEOUT, Served, TestCluster, eventually, metric_sum, serve_redis, shut_down,
    start_together,
};
use flotilla::{FORMATS, NodeId};
use flotilla_engine::host::Host;
use flotilla_shard::{
    Answer, Decision, Lock, Operation, Origin, Transaction, TransactionStep, Write, WriteOutcome,
};
use std::time::Instant;

const SETS: usize = 16;
const DISSOLVED: &str = "flotilla_router_parcels_dissolved_total";

fn sets(prefix: &str, value: usize) -> String {
    (0..SETS).map(|it| format!("SET {prefix}{it} {value}\r\n")).collect::<Vec<_>>().concat()
}

fn oks() -> String {
    "+OK\r\n".repeat(SETS)
}

/// Two shards, of which the second begins at `m`.
pub fn start() -> Served {
    let served = Served::in_memory(&["m"]);
    eventually("the shards are upgraded", || {
        served.engine.upgrade_status()[0].shards == FORMATS[1]
            && served.engine.router().cluster().has_format(FORMATS[1])
    });
    served
}

/// Checks that there was a parcel, and stops.
fn finish(served: Served) {
    assert!(metric_sum(&served.engine, "flotilla_router_parcel_requests") > 0.0);
    served.stop();
}

/// Sends a transaction's step to the first shard, as a coordinator would.
fn step(served: &Served, step: TransactionStep) {
    let router = served.engine.router();
    let range = router.map().lookup(b"a").unwrap().range.clone();
    let write = Operation::Write(Write::Transaction { range, step: Box::new(step) });
    let answer = served.runtime.block_on(router.start(write, Instant::now() + REQUEST_TIMEOUT));
    assert!(matches!(answer, Ok(Answer::Written(WriteOutcome::Transaction(_)))), "{answer:?}");
}

/// Locks a key of the first shard, and returns the function that releases it.
pub fn lock(served: &Served, key: &'static str) -> impl FnOnce() {
    let name = Origin { session: 7, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
    let transaction = Transaction { name, anchor: key.into(), lifetime_ms: u32::MAX };
    let (keys, reads, guards, ranges) = (vec![key.into()], Vec::new(), Vec::new(), Vec::new());
    let lock = Lock { transaction, keys, reads, guards, ranges, waits: false, stores: true };
    step(served, TransactionStep::Lock(lock));
    move || step(served, TransactionStep::Release { name, decision: Decision::default() })
}

#[test]
fn a_locked_key_holds_up_no_other_request_of_its_parcel() {
    let served = start();
    let (mut writer, mut reader) = (served.client(), served.client());
    // A connection has few requests in flight until it has seen that their replies are small.
    writer.write(sets("b", 7) + &sets("y", 7));
    writer.expect(oks() + &oks(), "the first writes");
    reader.write(sets("c", 7) + &sets("x", 7));
    reader.expect(oks() + &oks(), "the first writes");
    let release = lock(&served, "a3");
    writer.write(sets("a", 7) + &sets("z", 7));
    reader.await_reply("EXISTS z0 z15", ":2");
    reader.await_reply("EXISTS a0 a1 a2 a4", ":4");
    reader.write("GET a0\r\nGET a1\r\nGET a2\r\nGET a4\r\nGET a3\r\n");
    reader.expect("$1\r\n7\r\n".repeat(4), "the reads before that of the locked key");
    assert_eq!(metric_sum(&served.engine, DISSOLVED), 2.0);

    release();
    writer.expect(oks() + &oks(), "both parcels");
    assert!(reader.text().starts_with('$'));
    reader.check("EXISTS a2 a3 a4", ":3\r\n");
    finish(served);
}

#[test]
fn each_write_of_a_parcel_has_the_effects_of_a_single_one() {
    let served = start();
    let (mut writer, mut watcher) = (served.client(), served.client());
    writer.check("SET a1 old EX 9999", "+OK\r\n");
    writer.check("HSET a2 field old", ":1\r\n");
    watcher.check("WATCH a3", "+OK\r\n");
    let refused = format!("SET a\r\nSET {} 7\r\n", "a".repeat(5000));
    writer.write(sets("a", 7) + &refused + &sets("a", 8) + "DEL a3\r\nTTL a1\r\nGET a2\r\n");
    writer.expect(oks(), "the writes before the bad ones");
    assert!(writer.line().starts_with('-') && writer.line().starts_with('-'));
    writer.expect(oks() + ":1\r\n:-1\r\n$1\r\n8\r\n", "the rest");
    // The watched key is absent again, but it was written.
    watcher.write("MULTI\r\nSET a3 mine\r\nEXEC\r\n");
    watcher.expect("+OK\r\n+QUEUED\r\n*-1\r\n", "the transaction");
    finish(served);
}

#[test]
fn each_read_of_a_parcel_has_its_own_reply_and_a_large_value_travels_alone() {
    let served = start();
    let (mut client, large) = (served.client(), "v".repeat(5000));
    client.write(sets("a", 7) + &sets("b", 8));
    client.expect(oks() + &oks(), "the writes");
    client.check("HSET hash field 1", ":1\r\n");
    client.check(&format!("SET large {large}"), "+OK\r\n");
    client.write("GET a0\r\nGET absent\r\nGET b0\r\nGET a0\r\nTTL a1\r\nGET hash\r\n");
    client.expect("$1\r\n7\r\n$-1\r\n$1\r\n8\r\n$1\r\n7\r\n:-1\r\n", "the reads");
    assert!(client.line().starts_with("-WRONGTYPE"));
    client.write("GET a0\r\n".repeat(5) + "GET large\r\n");
    client.expect("$1\r\n7\r\n".repeat(5) + &format!("$5000\r\n{large}\r\n"), "the large value");
    assert!(metric_sum(&served.engine, DISSOLVED) >= 1.0);
    finish(served);
}

#[test]
fn a_full_disk_refuses_each_write_of_a_parcel() {
    let served = start();
    let mut client = served.client();
    client.write(sets("a", 7));
    client.expect(oks(), "the writes");
    served.engine.lanes().unwrap().set_disk_full(true);
    let refusal = client.await_reply("SET b 1", "full");
    client.write(sets("a", 8) + "GET a5\r\n");
    client.expect(refusal.repeat(SETS) + "$1\r\n7\r\n", "the refusals");
    finish(served);
}

#[test]
fn parcels_keep_their_place_in_a_pipeline_whose_leader_is_killed() {
    const ROUNDS: usize = 40;
    let cluster = TestCluster::new(3).flags(&["--shards", "1"]);
    let leader = cluster.spawn(1);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let others = runtime.block_on(start_together([2, 3].map(|id| cluster.builder(id))));
    let server = serve_redis(&others[0], 10);
    let mut client = Client::connect(server.address());
    eventually("the process leads", || {
        let shard = others[0].status().shards.remove(0);
        for node in &others {
            node.lanes().unwrap().transfer_if_ready(shard.group, NodeId(1));
        }
        shard.leader == Some(NodeId(1)) && others[0].router().cluster().has_format(FORMATS[1])
    });
    for round in 0..ROUNDS {
        client.write(sets("a", round * 10) + "INCR a0\r\nINCR a15\r\nINCR rounds\r\n");
    }
    for round in 0..ROUNDS {
        let sums = format!(":{0}\r\n:{0}\r\n:{1}\r\n", round * 10 + 1, round + 1);
        client.expect(oks() + &sums, "a round");
        if round == 2 {
            leader.signal(rustix::process::Signal::KILL);
        }
    }
    assert!(metric_sum(&others[0], "flotilla_router_parcel_requests") > 0.0);
    drop(server);
    runtime.block_on(shut_down(others));
}

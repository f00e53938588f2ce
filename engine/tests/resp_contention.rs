//! Across a border, writes that share a key commit together, and requests that only read take no locks.
#![cfg(feature = "server")]

use crate::kit::{Served, eventually, metric_sum};
use crate::resp_parcels::{lock, start};
use flotilla::WriteBatch;
use futures_util::future::try_join_all;

const GROUPS: &str = "flotilla_router_group_commit_writes";

fn transactions(served: &Served) -> f64 {
    metric_sum(&served.engine, "flotilla_router_transactions_total")
}

#[test]
fn each_batch_of_a_group_has_its_own_version() {
    let served = start();
    let db = &served.engine;
    served.runtime.block_on(async {
        let order = |at: usize| {
            db.write(WriteBatch::new().put(format!("item{at}"), "").add("total", 1).clone())
        };
        try_join_all((0..100).map(order)).await.unwrap();
        let mut versions = std::collections::BTreeSet::new();
        for at in 0..100 {
            assert!(
                versions.insert(
                    db.get_with(format!("item{at}"), &Default::default())
                        .await
                        .unwrap()
                        .unwrap()
                        .version
                )
            );
        }
        let total = db.get_with("total", &Default::default()).await.unwrap().unwrap();
        assert_eq!((&total.value[..], versions.last()), (&b"100"[..], Some(&total.version)));
    });
    assert!(metric_sum(db, GROUPS) > 0.0 && transactions(&served) < 50.0);
    served.stop();
}

#[test]
fn the_members_of_a_group_keep_their_own_results() {
    let add = "local id = redis.call('INCR', KEYS[2]) redis.call('HSET', 'job' .. id, 'n', id) \
        redis.call('RPUSH', KEYS[1], string.rep('x', 500) .. id)";
    // What follows the addition of a job, the beginning of the reply, and whether the job stays.
    let endings = [
        ("return id", ":", true),
        ("error('raised')", "-ERR", true),
        ("redis.call('SETRANGE', 'big', 99999999, 'x')", "-ERR", false),
        ("redis.call('EXPIRE', KEYS[2], 9999) return id", ":", true),
        ("return #redis.call('KEYS', 'job*') - id", ":0", true),
        ("return redis.call('LLEN', KEYS[1]) - id", ":0", true),
    ];
    let served = start();
    let (mut clients, mut jobs) = (Vec::from_iter((0..18).map(|_| served.client())), 0);
    eventually("several groups have committed", || {
        for (client, (ending, ..)) in clients.iter_mut().zip(endings.iter().cycle()) {
            client.send_words(&["EVAL", &format!("{add} {ending}"), "2", "list", "total"]);
        }
        for (client, (ending, start, stays)) in clients.iter_mut().zip(endings.iter().cycle()) {
            let reply = client.text();
            assert!(reply.starts_with(start), "{ending}: {reply}");
            jobs += usize::from(*stays);
        }
        jobs > 50 && metric_sum(&served.engine, GROUPS) > 3.0
    });
    let check = "for id, job in ipairs(redis.call('LRANGE', 'list', 0, -1)) do \
        assert(job:sub(501) == redis.call('HGET', 'job' .. id, 'n')) end return redis.call('LLEN', 'list')";
    clients[0].send_words(&["EVAL", check, "1", "list"]);
    assert_eq!(clients[0].text(), format!(":{jobs}\r\n"));
    assert!(clients[0].ask("TTL total").starts_with(":99"));
    served.stop();
}

#[test]
fn requests_that_only_read_start_no_transaction() {
    let served = start();
    let mut client = served.client();
    (0..100).for_each(|at| client.check(&format!("HSET directory {at:0100} {at}"), ":1\r\n"));
    client.check("SET node7 attributes EX 9999", "+OK\r\n");
    let node = format!("'node' .. redis.call('HGET', KEYS[1], '{:0100}')", 7);
    for (request, reply) in [
        (format!("EVAL_RO \"return redis.call('GET', {node})\" 1 directory"), "$10"),
        (format!("EVAL \"return redis.call('PTTL', {node})\" 1 directory"), ":99"),
        (
            "EVAL_RO \"return redis.call('EXISTS', 'directory', 'none')\" 2 directory none"
                .to_owned(),
            ":1",
        ),
        ("MULTI\r\nEXISTS directory\r\nGET node7\r\nEXEC".to_owned(), "*2\r\n:1\r\n$10"),
    ] {
        // A script takes locks the first time, and whenever it runs slowly.
        eventually(&request, || {
            let before = transactions(&served);
            client.write(format!("{request}\r\n"));
            let replies = Vec::from_iter(request.lines().map(|_| client.text()));
            assert!(replies.last().unwrap().starts_with(reply), "{request}: {replies:?}");
            transactions(&served) == before
        });
    }
    let before = transactions(&served);
    client.send_words(&["EVAL_RO", "return redis.call('TIME')", "2", "directory", "node7"]);
    assert!(
        client.text().starts_with("*2") && transactions(&served) > before,
        "only a lock tells the shard's time"
    );
    served.stop();
}

#[test]
#[ignore = "slow"]
fn an_endless_script_and_a_closed_connection_fail_no_neighbour() {
    let served = start();
    let add = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) while ARGV[1] == '3' do end return 1";
    let (release, mut clients) =
        (lock(&served, "count"), Vec::from_iter((0..9).map(|_| served.client())));
    for (at, client) in clients.iter_mut().enumerate() {
        client.send_words(&["EVAL", add, "2", "count", "total", &at.to_string()]);
    }
    drop(clients.remove(5));
    release();
    assert!(clients.remove(3).text().starts_with("-ERR the script was ended"));
    clients.iter_mut().for_each(|client| assert_eq!(client.text(), ":1\r\n"));
    clients[0].await_reply("MGET count total", "*2\r\n$1\r\n8\r\n$1\r\n8\r\n");
    served.stop();
}

#[test]
fn a_script_that_stays_in_its_shard_again_stops_taking_locks() {
    let served = start();
    let mut client = served.client();
    let mut is_transaction = |key: &str| {
        let before = transactions(&served);
        client.send_words(&[
            "EVAL",
            "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])",
            "1",
            "count",
            key,
        ]);
        assert!(client.text().starts_with(':'));
        transactions(&served) > before
    };
    assert_eq!(["a", "z", "a"].map(&mut is_transaction), [false, true, true]);
    eventually("the script runs in its shard", || !is_transaction("a"));
    served.stop();
}

#[test]
fn a_reading_script_sees_whole_collections_while_they_are_replaced_and_moved() {
    let served = start();
    let (mut writer, mut reader) = (served.client(), served.client());
    let replace = "local n = redis.call('INCR', KEYS[2]) redis.call('DEL', KEYS[1]) \
        for i = 1, 30 do redis.call('RPUSH', KEYS[1], string.rep(' ', 300) .. n) end return 1";
    let compare =
        "return (redis.call('LINDEX', KEYS[1], 15) or 0) - (redis.call('GET', KEYS[2]) or 0)";
    let db = served.engine.blocking();
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| {
            for _ in 0..3 {
                writer.send_words(&["EVAL", replace, "2", "list", "total"]);
                assert_eq!(writer.text(), ":1\r\n");
                let upper = db.split("k").unwrap();
                db.merge(db.shards().unwrap()[0].id, upper).unwrap();
            }
        });
        while !moving.is_finished() {
            reader.send_words(&["EVAL_RO", compare, "2", "list", "total"]);
            assert_eq!(reader.text(), ":0\r\n");
        }
    });
    served.stop();
}

//! Large collections in a cluster: over several shards, while shards split and merge, and after
//! their deletion.
#![cfg(feature = "server")]

use crate::kit::{Client, DEADLINE, ServedCluster, eventually, runs_with_short_waits, such_that};
use flotilla::GroupId;
use flotilla_engine::host::Host;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

/// Appends the numbers of `numbers`, each as `width` digits.
fn push(client: &mut Client, key: &str, numbers: std::ops::Range<usize>, width: usize) {
    for first in numbers.clone().step_by(250) {
        let end = numbers.end.min(first + 250);
        let items: Vec<String> = (first..end).map(|number| format!("{number:0width$}")).collect();
        assert_eq!(client.ask(&format!("RPUSH {key} {}", items.join(" "))), format!(":{end}\r\n"));
    }
}

fn numbers(reply: &str) -> Vec<usize> {
    let items = reply.lines().filter(|line| !line.starts_with(['*', '$']));
    items.map(|line| line.parse().unwrap_or_else(|_| panic!("{line:?} is no number"))).collect()
}

/// Returns the length of a list, and checks that its elements are those that `push` wrote.
fn length(client: &mut Client, key: &str) -> usize {
    let found = numbers(&client.ask(&format!("LRANGE {key} 0 -1")));
    assert!(found.iter().copied().eq(0..found.len()), "{key} has other items");
    found.len()
}

fn swept_pages(cluster: &ServedCluster) -> u64 {
    counter(cluster, "flotilla_shard_swept_pages_total")
}

fn counter(cluster: &ServedCluster, name: &str) -> u64 {
    let families = cluster.nodes.iter().flat_map(|node| node.registry().gather());
    let named = families.filter(|family| family.name() == name);
    named.map(|family| family.get_metric()[0].get_counter().get_value() as u64).sum()
}

#[test]
fn lists_of_all_sizes_move_with_their_keys_while_they_grow() {
    let cluster = ServedCluster::start(&[]);
    let [mut writer, mut reader, _] = cluster.clients().try_into().ok().unwrap();
    // One list is larger than a handover piece, and another key sorts between that list's key and
    // the names of its pages.
    let lists = [("a", 3000), ("n", 3), ("p", 3000), ("p\\x00", 40), ("q", 40)];
    lists.iter().for_each(|(key, count)| push(&mut writer, key, 0..*count, 400));

    let mut pushed = 3000;
    std::thread::scope(|scope| {
        let moves = scope.spawn(|| {
            cluster.runtime.block_on(async {
                for key in [&b"m"[..], b"p\0"] {
                    let db = &cluster.nodes[0];
                    db.split(key).await.unwrap();
                    let shards = db.shards().await.unwrap();
                    db.merge(shards[0].id, shards[1].id).await.unwrap();
                }
            });
        });
        while !moves.is_finished() {
            push(&mut writer, "p", pushed..pushed + 1, 400);
            pushed += 1;
        }
    });
    assert_eq!(lists.map(|(key, _)| length(&mut reader, key)), [3000, 3, pushed, 40, 40]);
    assert_eq!(reader.ask("DBSIZE"), ":5\r\n");
    cluster.stop();
}

#[test]
fn a_large_queue_is_copied_before_its_key_is_given_and_keeps_its_expiry() {
    const ITEMS: usize = 1500;
    const WIDTH: usize = 4000;
    let cluster = ServedCluster::start(&[]);
    let (mut client, db) = (cluster.clients().remove(0), &cluster.nodes[0]);
    push(&mut client, "queue", 0..ITEMS, WIDTH);
    assert_eq!(client.ask("EXPIRE queue 1000"), ":1\r\n");
    let expiry = |client: &mut Client| -> u64 {
        client.ask("PEXPIRETIME queue").trim_start_matches(':').trim_end().parse().unwrap()
    };
    let (expires_ms, mut turns) = (expiry(&mut client), 0);
    std::thread::scope(|scope| {
        let split = scope.spawn(|| cluster.runtime.block_on(db.split("m")).unwrap());
        while !split.is_finished() {
            assert_eq!(numbers(&client.ask("LMOVE queue queue LEFT RIGHT")), [turns % ITEMS]);
            turns += 1;
        }
    });
    let found = numbers(&client.ask("LRANGE queue 0 -1"));
    assert!(found.into_iter().eq((turns..turns + ITEMS).map(|number| number % ITEMS)));
    assert!(expiry(&mut client).abs_diff(expires_ms) < 1000);

    // A merge brings it back. Whenever its source no longer serves it, its pages have arrived.
    let handed = || counter(&cluster, "flotilla_router_handed_bytes_total");
    let (before, shards) = (handed(), cluster.runtime.block_on(db.shards()).unwrap());
    let (deadline, [taker, giver]) = (Instant::now() + DEADLINE, [0, 1].map(|at| shards[at].id));
    std::thread::scope(|scope| {
        scope
            .spawn(|| cluster.runtime.block_on(db.router().merge(giver, taker, deadline)).unwrap());
        eventually("the key is given", || {
            let state = cluster.runtime.block_on(db.router().shard_state(giver, deadline));
            !state.is_ok_and(|it| it.report.descriptor.range.contains(b"queue"))
        });
        assert!(handed() - before >= (ITEMS * WIDTH) as u64);
    });
    assert_eq!(numbers(&client.ask("LRANGE queue 0 -1")).len(), ITEMS);
    cluster.stop();
}

#[test]
fn a_large_queue_moves_although_it_gets_new_pages_with_every_commit() {
    const ITEMS: usize = 750;
    let cluster = ServedCluster::start(&[]);
    let mut client = cluster.clients().remove(0);
    push(&mut client, "queue", 0..ITEMS, 4000);
    let (deadline, is_split) = (Instant::now() + DEADLINE, AtomicBool::new(false));
    std::thread::scope(|scope| {
        for mut worker in [cluster.clients(), cluster.clients()].into_iter().flatten() {
            let is_split = &is_split;
            scope.spawn(move || {
                while !is_split.load(Relaxed) {
                    assert!(Instant::now() < deadline, "the copy does not end");
                    assert_eq!(numbers(&worker.ask("LMOVE queue queue LEFT RIGHT")).len(), 1);
                }
            });
        }
        cluster.runtime.block_on(cluster.nodes[0].split("m")).unwrap();
        is_split.store(true, Relaxed);
    });
    let found = numbers(&client.ask("LRANGE queue 0 -1"));
    assert!(found.iter().copied().eq((found[0]..found[0] + ITEMS).map(|number| number % ITEMS)));
    cluster.stop();
}

#[test]
fn values_and_pages_count_for_the_size_of_a_piece() {
    const LARGE_KEYS: u64 = 12;
    let cluster = ServedCluster::start(&[]);
    let (mut client, db) = (cluster.clients().remove(0), &cluster.nodes[0]);
    // The highest keys move first. Many short rows precede those of which two fit into a piece.
    let short: String = (0..300).map(|number| format!(" z{number} 1")).collect();
    assert_eq!(client.ask(&format!("MSET{short}")), "+OK\r\n");
    for number in 0..LARGE_KEYS / 2 {
        assert_eq!(client.ask(&format!("SETRANGE string{number} 399999 x")), ":400000\r\n");
        push(&mut client, &format!("list{number}"), 0..1000, 400);
    }

    let version = || {
        let state = db.router().shard_state(GroupId(1), Instant::now() + DEADLINE);
        cluster.runtime.block_on(state).unwrap().report.descriptor.epoch.version
    };
    let before = version();
    assert_ne!(cluster.runtime.block_on(db.split("b")).unwrap(), GroupId(1));
    // The range version rises with each piece, and at the end. Two pieces have only short rows.
    let pieces = version() - before - 1;
    assert!(pieces >= 2 + LARGE_KEYS / 2, "{pieces} pieces");
    assert_eq!(length(&mut client, "list0"), 1000);
    assert_eq!(client.ask("DBSIZE"), format!(":{}\r\n", 300 + LARGE_KEYS));
    cluster.stop();
}

#[test]
fn a_piece_may_end_at_a_key_that_looks_like_the_name_of_a_page() {
    let cluster = ServedCluster::start(&["m"]);
    let db = &cluster.nodes[0];
    let marked = [&b"id:\xff\xffredis\xff"[..], &[b'x'; 24]].concat();
    cluster.runtime.block_on(async {
        // The lower shard has fewer keys and so moves. Its first piece has 16 keys.
        for number in 0..16 {
            for prefix in ["a", "y", "z"] {
                db.put(format!("{prefix}{number:02}"), "1").await.unwrap();
            }
        }
        db.put(marked.clone(), "2").await.unwrap();
        let merged = tokio::time::timeout(DEADLINE, db.merge(GroupId(1), GroupId(2))).await;
        assert_eq!(merged.unwrap().unwrap(), GroupId(2));
        assert_eq!(db.get(marked).await.unwrap().unwrap(), "2");
    });
    cluster.stop();
}

#[test]
fn commands_over_two_shards_get_the_pages_that_they_need() {
    let cluster = ServedCluster::start(&["m"]);
    let [mut client, mut other, _] = cluster.clients().try_into().ok().unwrap();
    push(&mut client, "a", 0..2000, 100);
    assert_eq!(client.ask("EXPIRE a 1000") + &client.ask("COPY a x"), ":1\r\n:1\r\n");
    assert_eq!(client.ask("RENAME x b") + &client.ask("RENAME a y"), "+OK\r\n+OK\r\n");
    assert_eq!(numbers(&other.ask("RPOPLPUSH b z")), [1999]);
    assert_eq!(other.ask("SORT y STORE c"), ":2000\r\n");
    assert_eq!(
        ["a", "b", "c", "x", "y"].map(|key| length(&mut other, key)),
        [0, 1999, 2000, 0, 2000]
    );
    assert_eq!([other.ask("PERSIST b"), other.ask("PERSIST c")], [":1\r\n", ":0\r\n"]);
    // Pages that a script has written are found under the new key after it renames the list.
    let script =
        "redis.call('rpop','b') redis.call('rename','b','d') return redis.call('lindex','d',-1)";
    assert_eq!(numbers(&client.ask(&format!("EVAL \"{script}\" 0"))), [1997]);
    assert_eq!(length(&mut other, "d"), 1998);
    cluster.stop();
}

#[test]
fn transactions_and_scripts_use_a_large_list_before_and_after_they_move_it() {
    let cluster = ServedCluster::start(&["m"]);
    let [mut client, mut other, _] = cluster.clients().try_into().ok().unwrap();
    push(&mut client, "a", 0..600, 4000);
    assert_eq!(client.ask("EXPIRE a 1000"), ":1\r\n");
    let mut execute = |requests: &[&str]| {
        for request in ["MULTI"].iter().chain(requests) {
            client.ask(request);
        }
        let reply = client.ask("EXEC");
        assert!(reply.starts_with('*') && !reply.contains("\n-"), "{reply:.200}");
    };
    execute(&[
        "RPOP a 9",
        "COPY a x",
        "RPOP a 9",
        "RENAME a y",
        "RPOP y 9",
        "RENAME y z",
        "RPOP x",
    ]);
    assert_eq!(["a", "x", "y", "z"].map(|key| length(&mut other, key)), [0, 590, 0, 573]);
    // The list stays in its shard, and must not see what happens to its original afterwards.
    execute(&["RPOP z 3", "COPY z w", "LTRIM z 0 9", "DEL z", "RPOP w 10", "SET b 1"]);
    assert_eq!(["w", "z"].map(|key| length(&mut other, key)), [560, 0]);
    let script = "redis.call('renamenx','w','c') return redis.call('lindex','c',300)";
    assert_eq!(numbers(&client.ask(&format!("EVAL \"{script}\" 0"))), [300]);
    assert_eq!(client.ask("RENAMENX c x") + &client.ask("MOVE c 1"), ":0\r\n:1\r\n");
    assert_eq!(other.ask("SELECT 1") + &other.ask("PERSIST c"), "+OK\r\n:1\r\n");
    assert_eq!(length(&mut other, "c"), 560);
    cluster.stop();
}

#[test]
fn a_large_queue_is_renamed_whole_while_it_is_served_and_its_target_splits() {
    const ITEMS: usize = 1000;
    let cluster = ServedCluster::start(&["m"]);
    let [mut client, mut worker, _] = cluster.clients().try_into().ok().unwrap();
    push(&mut client, "a", 0..ITEMS, 4000);
    let mut turns = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(client.ask("RENAME a z"), "+OK\r\n"));
        scope.spawn(|| cluster.runtime.block_on(cluster.nodes[0].split("t")).unwrap());
        let deadline = Instant::now() + DEADLINE;
        while let [moved] = numbers(&worker.ask("LMOVE a a LEFT RIGHT"))[..] {
            assert!(moved == turns % ITEMS && Instant::now() < deadline);
            turns += 1;
        }
    });
    let found = numbers(&worker.ask("LRANGE z 0 -1"));
    assert!(found.into_iter().eq((turns..turns + ITEMS).map(|number| number % ITEMS)));
    cluster.stop();
}

#[test]
fn a_change_in_a_page_fails_a_transaction_that_watches_the_key() {
    let cluster = ServedCluster::start(&[]);
    let [mut watcher, mut writer, _] = cluster.clients().try_into().ok().unwrap();
    push(&mut writer, "k", 0..500, 100);
    for (change, expected) in
        [("LINDEX k 250", "*1\r\n:500\r\n"), (&format!("LSET k 250 {:0100}", 7), "*-1\r\n")]
    {
        watcher.ask("WATCH k");
        writer.ask(change);
        assert_eq!(watcher.ask("MULTI") + &watcher.ask("LLEN k"), "+OK\r\n+QUEUED\r\n");
        assert_eq!(watcher.ask("EXEC"), expected);
    }
    cluster.stop();
}

#[test]
fn leaders_sweep_the_pages_of_what_was_deleted_overwritten_or_has_expired() {
    let name =
        "resp_collections::leaders_sweep_the_pages_of_what_was_deleted_overwritten_or_has_expired";
    if !runs_with_short_waits(name) {
        return;
    }
    let cluster = ServedCluster::start(&[]);
    let mut client = cluster.client(0);
    // Each list has 21 pages: one for each item, and one with the key. The root can refer to all of
    // them.
    ["deleted", "overwritten", "expired", "renamed"]
        .iter()
        .for_each(|key| push(&mut client, key, 0..20, 1100));
    for request in ["DEL deleted", "SET overwritten 1", "PEXPIRE expired 1", "RENAME renamed kept"]
    {
        client.ask(request);
    }
    eventually("the pages of three lists are swept", || {
        // Makes the leader log its current time, and lets some time pass.
        client.ask("BLPOP expired2 0.05");
        client.ask("EXISTS expired");
        such_that(swept_pages(&cluster), |pages| *pages >= 3 * 21)
    });
    assert_eq!(length(&mut client, "kept"), 20);
    cluster.stop();
}

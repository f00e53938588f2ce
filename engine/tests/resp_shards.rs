//! Redis clients while shards split and merge.
#![cfg(feature = "server")]

use crate::kit::{Client, Node, REQUEST_TIMEOUT, Served, ServedCluster, eventually, metric_sum};
use flotilla::GroupId;
use flotilla::backup::RestoreTarget;
use flotilla::server::admin::restore::RemoteTarget;

const KEYS: usize = 200;

fn filled() -> (ServedCluster, Vec<Client>) {
    let cluster = ServedCluster::start(&[]);
    let mut clients = cluster.clients();
    let pairs: Vec<String> = (0..KEYS).map(|number| format!("k{number:03} 0")).collect();
    assert_eq!(clients[0].ask(&format!("MSET {}", pairs.join(" "))), "+OK\r\n");
    (cluster, clients)
}

fn split(cluster: &ServedCluster, key: &str) -> GroupId {
    cluster.runtime.block_on(cluster.nodes[0].split(key)).unwrap()
}

fn merge_all(cluster: &ServedCluster) {
    cluster.runtime.block_on(async {
        let db = &cluster.nodes[0];
        while let [one, other, ..] = &db.shards().await.unwrap()[..] {
            db.merge(one.id, other.id).await.unwrap();
        }
    });
}

#[test]
fn a_cursor_outlasts_splits_and_merges_and_goes_on_through_any_node() {
    let (cluster, mut clients) = filled();
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for page in 0.. {
        let reply = clients[page % 3].ask(&format!("SCAN {cursor} COUNT 30"));
        let mut words = reply.lines().filter(|line| !line.starts_with(['*', '$']));
        cursor = words.next().unwrap().to_owned();
        keys.extend(words.map(str::to_owned));
        match page % 3 {
            _ if cursor == "0" => break,
            2 => merge_all(&cluster),
            // Split before the cursor, and after it.
            side => drop(split(&cluster, &format!("k{:03}", keys.len() + side * 10 - 5))),
        }
    }
    assert_eq!(keys, (0..KEYS).map(|number| format!("k{number:03}")).collect::<Vec<_>>());
    cluster.stop();
}

#[test]
fn a_watch_sees_what_happens_to_its_key_in_another_shard() {
    let (cluster, mut clients) = filled();
    let [watcher, writer, other] = &mut clients[..] else { unreachable!() };
    let exec = |client: &mut Client| {
        assert_eq!(client.ask("MULTI") + &client.ask("INCR k000"), "+OK\r\n+QUEUED\r\n");
        client.ask("EXEC")
    };
    watcher.ask("WATCH k190");
    split(&cluster, "k180");
    assert_eq!(exec(watcher), "*1\r\n:1\r\n", "a move is no write");

    watcher.ask("WATCH k170");
    split(&cluster, "k160");
    writer.ask("SET k170 0");
    assert_eq!(exec(watcher), "*-1\r\n");

    // The key's absence is observed at a high log index, while the new shard's log is short.
    (0..100).for_each(|_| drop(writer.ask("INCR k001")));
    watcher.ask("WATCH k150x");
    split(&cluster, "k140");
    assert_eq!(writer.ask("SET k150x 1") + &writer.ask("DEL k150x"), "+OK\r\n:1\r\n");
    other.ask("WATCH k150x");
    assert_eq!(exec(watcher), "*-1\r\n");
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn scripts_counts_and_flushes_take_all_keys_while_they_move() {
    let (cluster, mut clients) = filled();

    let [scripts, counts, _] = &mut clients[..] else { unreachable!() };
    std::thread::scope(|scope| {
        let moves = scope.spawn(|| {
            for key in ["k100", "k050", "k150"].into_iter().cycle().take(9) {
                split(&cluster, key);
                if key == "k150" {
                    merge_all(&cluster);
                }
            }
        });
        let counts = &mut *counts;
        let counting = scope.spawn(move || {
            while !moves.is_finished() {
                assert_eq!(counts.ask("DBSIZE"), format!(":{KEYS}\r\n"));
                assert_eq!(counts.ask("EXISTS k000 k099 k100 k199"), ":4\r\n");
            }
        });
        let both = "return(redis.call('incr',KEYS[1])+redis.call('incr',KEYS[2]))";
        for round in (1..).take_while(|_| !counting.is_finished()) {
            assert_eq!(
                scripts.ask(&format!("EVAL {both} 2 k010 k190")),
                format!(":{}\r\n", 2 * round)
            );
        }
    });
    std::thread::scope(|scope| {
        let splitting = scope.spawn(|| ["k150", "k100", "k050"].map(|key| split(&cluster, key)));
        while !splitting.is_finished() {
            assert_eq!(scripts.ask("MSET k000 1 k075 1 k125 1 k199 1"), "+OK\r\n");
            assert_eq!(scripts.ask("FLUSHALL") + &counts.ask("DBSIZE"), "+OK\r\n:0\r\n");
        }
    });
    cluster.stop();
}

/// The number of requests of this kind that the router of the first node has finished.
fn routed(cluster: &ServedCluster, operation: &str) -> f64 {
    let families = cluster.nodes[0].registry().gather();
    let requests = families.iter().filter(|it| it.name() == "flotilla_router_requests_total");
    let counters = requests.flat_map(|family| family.get_metric());
    let wanted = counters.filter(|it| it.get_label().iter().any(|it| it.value() == operation));
    wanted.map(|counter| counter.get_counter().get_value()).sum()
}

/// Repeats `command` for a few keys until they travel in a parcel.
fn await_parcels(cluster: &ServedCluster, client: &mut Client, command: impl Fn(usize) -> String) {
    let in_parcels = || metric_sum(&cluster.nodes[0], "flotilla_router_parcel_requests");
    let (before, script) =
        (in_parcels(), Vec::from_iter((0..16).map(|it| (command(it), String::new()))));
    eventually("requests share a parcel", || {
        check_pipeline(client, &script, || {});
        in_parcels() > before
    });
}

#[test]
fn pipelines_travel_in_parcels_through_splits_and_merges() {
    let (cluster, mut clients) = filled();
    await_parcels(&cluster, &mut clients[0], |it| format!("SET k{it:03} 0"));
    let numbers = || (0..KEYS).map(|number| number * 67 % KEYS);
    for round in 0..4 {
        let sets = numbers().map(|it| format!("SET k{it:03} {round}{it:03}\r\n"));
        let gets = numbers().map(|it| format!("GET k{it:03}\r\n"));
        let values = numbers().map(|it| format!("$4\r\n{round}{it:03}\r\n"));
        clients[0].write(sets.collect::<String>());
        if round % 2 == 0 {
            split(&cluster, "k100");
        } else {
            merge_all(&cluster);
        }
        clients[0].expect("+OK\r\n".repeat(KEYS), "the writes");
        clients[0].write(gets.collect::<String>());
        clients[0].expect(values.collect::<String>(), "the reads");
    }
    assert!(routed(&cluster, "put") >= 4.0 * KEYS as f64, "each request of a parcel counts");
    // Writes with options keep them, among those that share a parcel.
    let plain: Vec<String> = (0..16).map(|it| format!("SET a{it} 1\r\n")).collect();
    clients[0].write(plain.concat() + "SET k000 1 NX\r\nSET k001 1 GET\r\nSET d 1 EX 9999\r\n");
    clients[0].expect("+OK\r\n".repeat(16) + "$-1\r\n$4\r\n3001\r\n+OK\r\n", "writes with options");
    clients[0].check("PERSIST d", ":1\r\n");
    cluster.stop();
}

/// Sends the requests as one pipeline, and checks the beginning of each reply after `meanwhile`.
fn check_pipeline(client: &mut Client, script: &[(String, String)], meanwhile: impl FnOnce()) {
    client.write(script.iter().map(|(request, _)| request.clone() + "\r\n").collect::<String>());
    meanwhile();
    for (request, expected) in script {
        let reply = client.text();
        assert!(reply.starts_with(expected), "{request}: {reply}");
    }
}

#[test]
fn additions_to_many_keys_share_requests_and_count_once_through_splits_and_merges() {
    let (cluster, mut clients) = filled();
    clients[0].await_reply("SADD ready 1", ":");
    await_parcels(&cluster, &mut clients[0], |it| format!("INCRBY k{it:03} 0"));
    for round in 1..=4 {
        let numbers = (0..KEYS).map(|number| number * 67 % KEYS);
        let script = numbers.flat_map(|it| {
            [
                (format!("INCRBY k{it:03} {it}"), format!(":{}\r\n", round * it)),
                (
                    format!("HINCRBY k{it:03}h field -{}", it + 1),
                    format!(":-{}\r\n", round * (it + 1)),
                ),
            ]
        });
        check_pipeline(&mut clients[0], &Vec::from_iter(script), || match round % 2 {
            1 => _ = split(&cluster, "k100"),
            _ => merge_all(&cluster),
        });
    }
    let calls = routed(&cluster, "call") as usize;
    assert!((1..2 * KEYS).contains(&calls), "{calls} calls");
    cluster.stop();
}

#[test]
fn additions_that_travel_together_keep_their_own_errors_databases_and_protocols() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    client.await_reply("SADD set 1", ":");
    client.check("MSET text word highest 9223372036854775807", "+OK\r\n");
    let script = [
        ("INCR a", ":1"),
        ("INCR text", "-ERR value is not an integer"),
        ("INCR highest", "-ERR increment or decrement would overflow"),
        ("INCR set", "-WRONGTYPE"),
        ("INCR a", ":2"),
        ("INCR b", ":1"),
        ("RPUSH b x", "-WRONGTYPE"),
        ("RPUSH list x", ":1"),
        ("ZADD scores many member", "-ERR value is not a valid float"),
        ("ZINCRBY old 2 member", "$1\r\n2"),
        ("HELLO 3", "%"),
        ("ZINCRBY new 2 member", ",2"),
        ("SELECT 1", "+OK"),
        ("RPUSH list x y z", ":3"),
        ("SELECT 0", "+OK"),
        ("RPUSH list y", ":2"),
        ("MGET a b", "*2\r\n$1\r\n2\r\n$1\r\n1"),
    ];
    check_pipeline(
        &mut client,
        &script.map(|(request, reply)| (request.into(), reply.into())),
        || (),
    );
    served.stop();
}

#[test]
fn a_restore_refuses_only_the_pipelined_additions_to_its_own_keys() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::serve(directory.path(), &[]);
    node.await_reply("SADD ready 1\r\nSCARD ready", ":1\r\n");
    let mut target = RemoteTarget::new(vec![node.admin.clone()], REQUEST_TIMEOUT);
    target.begin(1, &"closed".into()).unwrap();
    let script = [
        ("INCR count", ":1"),
        ("INCR closed:count", "-LOADING"),
        ("INCR count", ":2"),
        ("RPUSH list x", ":1"),
        ("RPUSH closed:list x", "-LOADING"),
        ("RPUSH list x", ":2"),
    ];
    let script = script.map(|(request, reply)| (request.into(), reply.into()));
    check_pipeline(&mut node.client(), &script, || ());
}

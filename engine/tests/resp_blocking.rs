//! Clients that wait in blocking commands at several nodes. The non-blocking behaviour of these
//! commands is compared with Redis in `resp/scripts`.
#![cfg(feature = "server")]

use crate::kit::{Client, ServedCluster, array, eventually, such_that};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const NULL: &str = "*-1\r\n";

/// A pop stops waiting for a preferred key after this time, as it may on a stalled machine.
const PREFERENCE_TIME: Duration = Duration::from_millis(400);

/// After this time such a pop lets the next client have the later key.
const GIVE_BACK_AFTER: Duration = Duration::from_millis(50);

/// Three nodes, with the keys below `m` in one shard and the others in a second one, and a client of each node.
struct Scene {
    cluster: ServedCluster,
    clients: Vec<Client>,
}

impl Scene {
    fn start() -> Scene {
        let cluster = ServedCluster::start(&["m"]);
        let mut clients = cluster.clients();
        for key in ["a", "z"] {
            eventually("the shard takes a list", || {
                such_that(clients[0].ask(&format!("RPUSH {key} ready")), |reply| {
                    reply.starts_with(':')
                })
            });
            clients[0].ask(&format!("DEL {key}"));
        }
        Scene { cluster, clients }
    }

    fn ask(&mut self, request: &str) -> String {
        self.clients[0].ask(request)
    }

    /// A new client of `node` that waits in `request`, and its id.
    fn block_with_id(&mut self, node: usize, request: &str) -> (Client, String) {
        let mut client = self.cluster.client(node);
        let id = client.ask("CLIENT ID")[1..].trim().to_owned();
        client.send(request);
        let list = format!("CLIENT LIST ID {id}");
        self.clients[node].await_reply(&list, " flags=b ");
        (client, id)
    }

    fn block(&mut self, node: usize, request: &str) -> Client {
        self.block_with_id(node, request).0
    }

    fn await_blocked(&mut self, node: usize, count: usize) {
        let line = format!("blocked_clients:{count}\r\n");
        self.clients[node].await_reply("INFO clients", &line);
    }

    fn stop(self) {
        drop(self.clients);
        self.cluster.stop();
    }
}

/// The strings in the next reply, or its only line.
fn words(client: &mut Client) -> String {
    let reply = client.text();
    let lines: Vec<&str> = reply.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
    lines.join(" ")
}

#[test]
fn clients_of_all_nodes_are_served_in_the_order_in_which_they_came() {
    let mut scene = Scene::start();
    let mut waiters: Vec<_> = [2, 0, 1, 0].map(|node| scene.block(node, "BLPOP a z 0")).into();
    // The first client is woken spuriously, by an element that is gone again and by a key of
    // another type. It keeps its place in the queue.
    for request in ["MULTI", "RPUSH a gone", "LPOP a", "EXEC", "ZADD a 1 other", "DEL a"] {
        scene.ask(request);
    }
    // A new client gets no element that earlier clients have waited for.
    scene.clients[1].send("RPUSH a 1 2 3");
    scene.clients[1].send("BLPOP a 0.05");
    assert_eq!([scene.clients[1].text(), scene.clients[1].text()], [":3\r\n", NULL]);
    let served: Vec<String> = waiters[..3].iter_mut().map(words).collect();
    assert_eq!(served, ["a 1", "a 2", "a 3"]);

    // Both keys are filled at once, in two shards: one element is taken.
    for request in ["MULTI", "RPUSH a x", "RPUSH z x", "EXEC"] {
        scene.ask(request);
    }
    assert!(["a x", "z x"].contains(&&*words(&mut waiters[3])));
    assert_eq!(waiters[3].ask("EXISTS a z"), ":1\r\n");
    scene.stop();
}

#[test]
fn keys_in_several_shards_are_served_in_the_order_of_the_command() {
    let mut scene = Scene::start();
    let fill = |scene: &mut Scene, command: &str, keys: [&str; 2], elements: &str| {
        scene.ask("MULTI");
        keys.iter().for_each(|key| drop(scene.ask(&format!("{command} {key} {elements}"))));
        scene.ask("EXEC");
    };
    // The shard of the smaller key gets its rows first, and so gives the first turn.
    for (request, command, elements, keys) in [
        ("BRPOP z a 0", "RPUSH", "1 2 3", ["z", "a"]),
        ("BLPOP b z a 0", "RPUSH", "1 2 3", ["z", "a"]),
        ("BLMPOP 0 2 z a LEFT", "RPUSH", "1 2 3", ["z", "a"]),
        ("BZPOPMIN z a 0", "ZADD", "1 1 2 2 3 3", ["z", "a"]),
        ("BZMPOP 0 2 a z MIN", "ZADD", "1 1 2 2 3 3", ["a", "z"]),
    ] {
        let mut waiters = [0, 1, 2].map(|node| scene.block(node, request));
        let begun = Instant::now();
        fill(&mut scene, command, keys, elements);
        for reply in waiters.each_mut().map(words) {
            let has_stalled = begun.elapsed() >= PREFERENCE_TIME;
            assert!(reply.starts_with(keys[0]) || has_stalled, "{request}: {reply}");
        }
        scene.ask("DEL a z");
    }

    // The later key is served once the earlier one is empty, or has another type.
    let mut waiters = ["BLPOP z 0", "BLPOP z a 0", "BLPOP z a 0"].map(|it| scene.block(1, it));
    let begun = Instant::now();
    fill(&mut scene, "RPUSH", ["z", "a"], "x");
    assert_eq!(words(&mut waiters[0]), "z x");
    scene.clients[0].await_reply("EXISTS a", ":0\r\n");
    let has_stalled = begun.elapsed() >= GIVE_BACK_AFTER;
    scene.ask("SET z string");
    scene.ask("RPUSH a y");
    let served = [words(&mut waiters[1]), words(&mut waiters[2])];
    assert!(served == ["a x", "a y"] || has_stalled && served == ["a y", "a x"], "{served:?}");
    scene.stop();
}

#[test]
fn workers_with_opposite_priorities_get_each_element_once() {
    const JOBS: usize = 60;
    let mut scene = Scene::start();
    let requests = ["BLPOP a z 0", "BLPOP z a 0"];
    let workers: Vec<_> = (0..4).map(|at| scene.block(at % 3, requests[at % 2])).collect();
    let mut done: Vec<String> = std::thread::scope(|scope| {
        let work = |(at, mut worker): (usize, Client)| {
            scope.spawn(move || {
                let mut done = vec![words(&mut worker)];
                while done.len() < JOBS / 2 {
                    worker.send(requests[at % 2]);
                    done.push(words(&mut worker));
                }
                done
            })
        };
        let threads: Vec<_> = workers.into_iter().enumerate().map(work).collect();
        let jobs: String = (0..JOBS).map(|job| format!(" {job}")).collect();
        for request in ["MULTI", &format!("RPUSH a{jobs}"), &format!("RPUSH z{jobs}"), "EXEC"] {
            scene.ask(request);
        }
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    done.sort();
    done.dedup();
    assert_eq!(done.len(), 2 * JOBS);
    assert_eq!(scene.ask("EXISTS a z"), ":0\r\n");
    scene.stop();
}

#[test]
fn every_write_that_fills_a_key_wakes() {
    let mut scene = Scene::start();
    let script = "EVAL \"redis.call('rpush', KEYS[1], 'x')\" 1 a";
    let mut waiter = scene.block(1, "BZPOPMIN a 0");
    scene.ask("ZADD z 1 x");
    scene.ask("ZUNIONSTORE a 1 z");
    assert_eq!([words(&mut waiter), scene.ask("DEL z")], ["a x 1", ":1\r\n"]);
    let fillings: [&[&str]; 5] = [
        &["RPUSH b x", "RENAME b a"],
        &["RPUSH z x", "RENAME z a"],
        &["RPUSH y x", "COPY y a"],
        &["RPUSH z x", "LMOVE z a LEFT LEFT"],
        &["SET a string", "FLUSHALL", script],
    ];
    for (turn, requests) in fillings.into_iter().enumerate() {
        let mut waiter = scene.block(turn % 3, "BLMPOP 0 2 c a LEFT");
        requests.iter().for_each(|request| assert!(!scene.ask(request).starts_with('-')));
        assert_eq!(words(&mut waiter), "a x", "{requests:?}");
    }

    // One element passes through a chain of clients, over both shards.
    let (mut first, mut second) = (scene.block(1, "BRPOPLPUSH a z 0"), scene.block(2, "BLPOP z 0"));
    scene.ask("RPUSH a x");
    assert_eq!([words(&mut first), words(&mut second)], ["x", "z x"]);

    // An error leaves the element to the next client.
    scene.ask("SET b string");
    let (mut first, mut second) = (scene.block(1, "BRPOPLPUSH a b 0"), scene.block(2, "BLPOP a 0"));
    scene.ask("RPUSH a x");
    assert!(first.text().starts_with("-WRONGTYPE"));
    assert_eq!(words(&mut second), "a x");
    scene.stop();
}

#[test]
fn an_entry_wakes_all_readers_and_one_consumer_of_each_group() {
    let mut scene = Scene::start();
    for group in ["g", "h"] {
        assert_eq!(scene.ask(&format!("XGROUP CREATE a {group} $ MKSTREAM")), "+OK\r\n");
    }
    let consume = |group: &str| format!("XREADGROUP GROUP {group} c BLOCK 0 STREAMS a >");
    let read = "XREAD BLOCK 0 STREAMS z a $ $".to_owned();
    let requests = [consume("g"), consume("g"), consume("h"), read.clone(), read];
    let mut waiters: Vec<_> = (0..5).map(|at| scene.block(at % 3, &requests[at])).collect();
    let mut second = waiters.remove(1);
    scene.ask("XADD a 1-1 f v");
    waiters.iter_mut().for_each(|waiter| assert_eq!(words(waiter), "a 1-1 f v"));
    scene.ask("XGROUP DESTROY a g");
    assert!(second.text().starts_with("-NOGROUP the consumer group this client was blocked on"));
    for removal in ["DEL a", "FLUSHALL", "PEXPIRE a 1"] {
        scene.ask("XGROUP CREATE a h $ MKSTREAM");
        let mut waiters = [1, 2].map(|node| scene.block(node, &consume("h")));
        scene.ask(removal);
        let replies = waiters.each_mut().map(words);
        assert_eq!(replies, ["-UNBLOCKED the stream key no longer exists"; 2], "{removal}");
    }
    scene.stop();
}

#[test]
fn the_pipeline_of_a_client_that_is_gone_runs_up_to_its_blocking_command() {
    let mut scene = Scene::start();
    let mut client = scene.cluster.client(0);
    let list = format!("CLIENT LIST ID {}", client.ask("CLIENT ID")[1..].trim());
    let steps = "INCR count\r\nPUBLISH news text\r\n".repeat(20);
    client.send_inline(&format!("{steps}BLPOP queue 0\r\nINCR count"));
    drop(client);
    eventually("the connection ends", || such_that(scene.ask(&list), |it| !it.contains("id=")));
    assert_eq!(scene.ask("GET count"), "$2\r\n20\r\n");
    scene.stop();
}

#[test]
fn a_wait_ends_without_taking_anything() {
    let mut scene = Scene::start();
    assert_eq!(scene.ask("BLPOP a z 0.01"), NULL);
    let endings = [("", NULL), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n")];
    for (reason, reply) in endings {
        let (mut waiter, id) = scene.block_with_id(0, "BLPOP a 0");
        // This request queues behind the blocking command.
        waiter.send("INCR behind");
        scene.await_blocked(0, 1);
        assert_eq!(scene.ask("GET behind"), "$-1\r\n");
        let unblock = format!("CLIENT UNBLOCK {id} {reason}");
        assert_eq!([scene.ask(unblock.trim()), scene.ask(unblock.trim())], [":1\r\n", ":0\r\n"]);
        assert_eq!([waiter.text(), waiter.text()], [reply, ":1\r\n"]);
        scene.ask("DEL behind");
    }

    let (mut gone, killed) = (scene.block(1, "BLPOP a 0"), scene.block_with_id(1, "BLPOP a 0"));
    gone.send("INCR behind");
    drop(gone);
    assert_eq!(scene.clients[1].ask(&format!("CLIENT KILL ID {}", killed.1)), ":1\r\n");
    scene.await_blocked(1, 0);
    let mut last = scene.block(2, "BLPOP a 0");
    scene.ask("RPUSH a 1 2");
    assert_eq!(words(&mut last), "a 1");
    assert_eq!([scene.ask("LLEN a"), scene.ask("GET behind")], [":1\r\n", "$-1\r\n"]);

    let mut waiter = scene.block(2, "BLPOP z 0");
    let server = scene.cluster.servers.pop().expect("a server");
    let stopping = scene.cluster.runtime.spawn(async move { server.shutdown().await });
    assert!(waiter.text().starts_with("-LOADING the node is stopping"));
    drop((waiter, last, scene.clients.pop()));
    scene.cluster.runtime.block_on(stopping).expect("the server stops");
    scene.stop();
}

#[test]
fn each_element_has_one_receiver_while_timeouts_pass() {
    const ELEMENTS: usize = 100;
    let mut scene = Scene::start();
    let work = |mut client: Client| {
        let mut received = Vec::new();
        loop {
            client.send("BLPOP a z 0.002");
            match words(&mut client).split_once(' ') {
                Some((_, "end")) => return received,
                Some((_, element)) => received.push(element.parse::<usize>().expect("a number")),
                None => {}
            }
        }
    };
    let clients = (0..6).map(|worker| scene.cluster.client(worker % 3));
    let workers: Vec<_> = clients.map(|client| std::thread::spawn(move || work(client))).collect();
    for element in (0..ELEMENTS).step_by(2) {
        scene.ask(&format!("RPUSH {} {element} {}", ["a", "z"][element / 2 % 2], element + 1));
    }
    scene.clients[0].await_reply("EXISTS a z", ":0\r\n");
    scene.ask("RPUSH z end end end end end end");
    let received = workers.into_iter().flat_map(|worker| worker.join().expect("a worker"));
    let mut received: Vec<usize> = received.collect();
    received.sort_unstable();
    assert_eq!(received, (0..ELEMENTS).collect::<Vec<_>>());
    scene.stop();
}

#[test]
fn clients_wait_on_through_a_split_a_merge_and_the_end_of_the_leaders_node() {
    const WAITERS: usize = 120;
    let mut scene = Scene::start();
    let mut both = scene.block(1, "BLPOP b k 0");
    let node = scene.cluster.nodes[0].clone();
    let shard_of = |node: &flotilla::Engine| {
        let mut shards = node.status().shards.into_iter();
        shards.find(|shard| shard.range.contains(b"a")).expect("a shard")
    };
    let upper = scene.cluster.runtime.block_on(node.split("f")).expect("a split");
    scene.ask("RPUSH k x");
    assert_eq!(words(&mut both), "k x");
    let mut both = scene.block(2, "BLPOP b k 0");
    scene.cluster.runtime.block_on(node.merge(shard_of(&node).group, upper)).expect("a merge");
    scene.ask("RPUSH k y");
    assert_eq!(words(&mut both), "k y");

    let leads = |node: &flotilla::Engine| shard_of(node).role == flotilla::Role::Leader;
    let leader = scene.cluster.nodes.iter().position(leads).unwrap_or(2);
    scene.cluster.nodes.swap(leader, 2);
    scene.cluster.servers.swap(leader, 2);
    scene.clients.swap(leader, 2);
    let _lost = scene.block(2, "BLPOP a 0");
    let mut waiters: Vec<_> = (0..WAITERS).map(|at| scene.cluster.client(at % 2)).collect();
    waiters.iter_mut().for_each(|waiter| waiter.send("BLPOP a 0"));
    (0..2).for_each(|node| scene.await_blocked(node, WAITERS / 2));
    scene.cluster.stop_last();
    let elements: BTreeSet<String> = (0..WAITERS).map(|element| element.to_string()).collect();
    let push = format!("RPUSH a {}", Vec::from_iter(elements.iter().cloned()).join(" "));
    assert_eq!(scene.ask(&push), format!(":{WAITERS}\r\n"));
    let received = waiters.iter_mut().map(|waiter| words(waiter)[2..].to_owned());
    assert_eq!(received.collect::<BTreeSet<_>>(), elements);
    scene.stop();
}

#[test]
fn a_pipeline_on_one_collection_travels_in_few_calls_and_each_request_has_its_own_reply() {
    const PUSHES: usize = 1000;
    let mut scene = Scene::start();
    let large = "v".repeat(20_000);
    let mut script = vec![("DEL a".to_owned(), ":0".to_owned())];
    for length in 1..=PUSHES {
        script.push((format!("RPUSH a {length}"), format!(":{length}")));
        let others = [
            ("EXPIRE a 1000".to_owned(), ":1".to_owned()),
            ("GET a".to_owned(), "-WRONGTYPE".to_owned()),
            ("LSET a 99999 v".to_owned(), "-ERR index out of range".to_owned()),
            (format!("LSET a 0 {large}"), "+OK".to_owned()),
            ("LINDEX a 0".to_owned(), format!("$20000\r\n{large}")),
            ("LSET a 0 small".to_owned(), "+OK".to_owned()),
            ("LINDEX a -1".to_owned(), format!("$3\r\n{length}")),
        ];
        script.extend(others.into_iter().filter(|_| length % 300 == 0));
    }
    // Send in one write, so that the size of the calls does not depend on how this thread is
    // scheduled.
    let requests = script.iter().map(|(request, _)| array(&Vec::from_iter(request.split(' '))));
    scene.clients[0].write(requests.collect::<Vec<_>>().concat());
    for (at, (_, expected)) in script.iter().enumerate() {
        let reply = scene.clients[0].text();
        assert!(reply.starts_with(expected), "request {at}: {reply}");
    }
    let families = scene.cluster.nodes[0].registry().gather();
    let requests = families.iter().filter(|it| it.name() == "flotilla_router_requests_total");
    let counters = requests.flat_map(|family| family.get_metric());
    let calls = counters.filter(|it| it.get_label().iter().any(|label| label.value() == "call"));
    let calls: f64 = calls.map(|counter| counter.get_counter().get_value()).sum();
    assert!((1.0..PUSHES as f64 / 2.0).contains(&calls), "{calls} calls");
    scene.stop();
}

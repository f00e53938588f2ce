//! Keyspace notifications and `CLIENT TRACKING` at several nodes. What one node does is compared with a Redis in
//! `resp/scripts/notifications.txt`.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster, builder_in, eventually, serve_redis, such_that};

const OK: &str = "+OK\r\n";
const ALL_INVALID: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

/// The event and the key of the next message on `__keyevent@0__:*`.
fn event(subscriber: &mut Client) -> String {
    let text = subscriber.text();
    let lines: Vec<&str> = text.lines().collect();
    format!("{} {}", lines[6].trim_start_matches("__keyevent@0__:"), lines[8])
}

/// Reads up to an invalidation of `key`. A busy machine may cause others, also of everything.
fn await_invalid(client: &mut Client, key: &str) {
    loop {
        let text = client.text();
        if text.ends_with(&format!("\r\n{key}\r\n")) || text == ALL_INVALID {
            return assert!(text.contains("invalidate"), "{text}");
        }
    }
}

/// The reply to a request, without the invalidations before it.
fn ask(client: &mut Client, request: &str) -> String {
    client.send(request);
    std::iter::repeat_with(|| client.text()).find(|text| !text.starts_with('>')).expect("a reply")
}

#[test]
fn events_reach_subscribers_at_all_nodes_once() {
    let cluster = ServedCluster::start(&["k"]);
    let (mut clients, mut subscribers) = (cluster.clients(), cluster.clients());
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE ready");
    }
    for client in &mut clients {
        client.await_reply("PUBSUB NUMSUB ready", ":3\r\n");
    }
    for subscriber in &mut subscribers {
        subscriber.ask("PSUBSCRIBE __keyevent@0__:*");
    }
    clients[0].ask("SET last 1");
    clients[0].await_reply("CONFIG SET notify-keyspace-events Egx", OK);
    for client in &mut clients {
        client.await_reply("CONFIG GET notify-keyspace-events", "gxE\r\n");
        // `CONFIG SET` returns only when this node watches the keys.
        assert_eq!(client.ask("CONFIG SET notify-keyspace-events Egx"), OK);
    }
    let mut expect = |events: &[&str]| {
        for subscriber in &mut subscribers {
            let mut got: Vec<String> = events.iter().map(|_| event(subscriber)).collect();
            got.sort();
            assert_eq!(got, events);
        }
    };
    clients[1].ask("MSET a 1 z 2");
    assert_eq!(clients[2].ask("DEL a none z"), ":2\r\n");
    expect(&["del a", "del z"]);

    clients[1].ask("SET session 1 PX 500");
    expect(&["expire session", "expired session"]);
    // No event is delivered twice.
    clients[2].ask("DEL last");
    expect(&["del last"]);
    drop((clients, subscribers));
    cluster.stop();
}

#[test]
fn the_setting_and_the_times_of_keys_outlast_a_restart() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let serve = |work: &dyn Fn(Client)| {
        let engine = builder_in(directory.path()).start();
        let engine = runtime.block_on(engine).expect("the engine starts");
        let server = serve_redis(&engine, 9);
        work(Client::connect_resp3(server.address()));
        drop(server);
        runtime.block_on(engine.shutdown()).expect("the engine stops");
    };
    serve(&|mut client| {
        client.await_reply("CONFIG SET notify-keyspace-events Ex", OK);
        client.ask("SET session 1 PX 2000");
    });
    serve(&|mut client| {
        client.ask("PSUBSCRIBE __keyevent@0__:*");
        eventually("the setting is loaded", || {
            such_that(ask(&mut client, "CONFIG GET notify-keyspace-events"), |reply| {
                reply.ends_with("xE\r\n")
            })
        });
        // On a busy machine the start may take so long that the key expires before the client
        // subscribes.
        let left = ask(&mut client, "PTTL session");
        if left.trim_matches([':', '\r', '\n']).parse::<i64>().expect("a number") > 1000 {
            assert_eq!(event(&mut client), "expired session");
        }
    });
}

#[test]
fn caches_learn_of_every_change_and_of_lost_shards() {
    let mut cluster = ServedCluster::start(&["k"]);
    let mut writer = cluster.client(1);
    let mut reader = Client::connect_resp3(cluster.servers[0].address());
    reader.await_reply("CLIENT TRACKING ON", OK);

    ask(&mut reader, "MGET a z");
    writer.ask("SET z 1");
    await_invalid(&mut reader, "z");
    cluster.runtime.block_on(cluster.nodes[2].put("a", "1")).expect("a write");
    await_invalid(&mut reader, "a");

    writer.ask("SET brief 1 PX 200");
    while ask(&mut reader, "GET brief") != "_\r\n" {
        await_invalid(&mut reader, "brief");
    }
    writer.ask("FLUSHALL");
    eventually("all keys are invalidated", || such_that(reader.text(), |text| text == ALL_INVALID));

    // The id of a connection to another node is not mistaken for that of a connection to this node.
    let id = writer.ask("CLIENT ID");
    let refused = ask(&mut reader, &format!("CLIENT TRACKING ON REDIRECT {}", id[1..].trim()));
    assert_eq!(refused, "-ERR The client ID you want redirect to does not exist\r\n");

    let mut reader = Client::connect_resp3(cluster.servers[0].address());
    assert_eq!(ask(&mut reader, "CLIENT TRACKING ON"), OK);
    ask(&mut reader, "GET a");
    cluster.stop_last();
    cluster.stop_last();
    assert_eq!(reader.text(), ALL_INVALID);
    drop((reader, writer));
    cluster.stop();
}

#[test]
fn a_cache_has_the_last_value_of_a_key_that_changes_while_it_is_read() {
    const LAST: &str = "$3\r\n200\r\n";
    let served = Served::start(9);
    let (mut reader, mut writer) = (Client::connect_resp3(served.address()), served.client());
    reader.await_reply("CLIENT TRACKING ON", OK);
    std::thread::scope(|scope| {
        scope.spawn(|| (0..200).for_each(|_| drop(writer.ask("INCR n"))));
        // The reader repeats its read only after an invalidation that follows the reply.
        while ask(&mut reader, "GET n") != LAST {
            await_invalid(&mut reader, "n");
        }
    });
    drop((reader, writer));
    served.stop();
}

#[test]
fn invalidations_are_redirected_and_show_no_forbidden_keys() {
    let served = Served::start(9);
    let [mut admin, mut listener] = [(); 2].map(|()| served.client());
    let mut reader = Client::connect_resp3(served.address());
    admin.await_reply("ACL SETUSER ann on nopass ~a* +@all", OK);
    assert_eq!(reader.ask("AUTH ann any"), OK);
    let id = listener.ask("CLIENT ID");
    listener.ask("SUBSCRIBE __redis__:invalidate");
    reader.await_reply(&format!("CLIENT TRACKING ON BCAST REDIRECT {}", id[1..].trim()), OK);
    admin.ask("MSET a1 1 b1 1");
    let head = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    let mut messages = std::iter::repeat_with(|| listener.text());
    let named = messages.find(|text| *text != format!("{head}$-1\r\n"));
    assert_eq!(named, Some(format!("{head}*1\r\n$2\r\na1\r\n")));

    drop(listener);
    admin.await_reply(&format!("CLIENT LIST ID {}", id[1..].trim()), "$0\r\n\r\n");
    admin.ask("SET a2 1");
    assert_eq!(reader.text(), format!(">2\r\n$21\r\ntracking-redir-broken\r\n{id}"));
    assert!(ask(&mut reader, "CLIENT TRACKINGINFO").contains("broken_redirect"));
    drop((admin, reader));
    served.stop();
}

//! Databases over several shards and nodes. Their replies are compared with those of a Redis in
//! `resp/scripts/databases.txt`.
#![cfg(feature = "server")]

use crate::kit::{Served, ServedCluster};

#[test]
fn keys_move_between_databases_in_any_shards() {
    // Shards begin at "", c, k and n.
    let served = Served::start(10);
    let mut client = served.client();
    assert_eq!(client.ask("SELECT 7"), "+OK\r\n");
    assert_eq!(client.ask("MSET a 1 z 2"), "+OK\r\n");
    assert_eq!(client.ask("EVAL \"return redis.call('dbsize')\" 0"), ":2\r\n");
    assert_eq!(client.ask("COPY a a DB 0"), ":1\r\n");
    assert_eq!(client.ask("MOVE a 0"), ":0\r\n");
    assert_eq!(client.ask("SET d 3"), "+OK\r\n");
    assert_eq!(client.ask("MOVE d 0"), ":1\r\n");
    assert_eq!(client.ask("MOVE z 0"), ":1\r\n");
    assert_eq!(client.ask("DBSIZE"), ":1\r\n");
    // An embedding program sees all keys, each with its database's prefix.
    let value = |key: &[u8]| served.runtime.block_on(served.engine.get(key)).expect("a read");
    assert_eq!(value(b"\xff\xffredis\x07a"), Some("1".into()));
    assert_eq!([b"a", b"d", b"z"].map(|key| value(key)), ["1", "3", "2"].map(|it| Some(it.into())));
    drop(client);
    served.stop();
}

#[test]
fn database_0_keeps_its_keys_on_both_sides_of_the_others() {
    let served = Served::start(10);
    let mut client = served.client();
    let keys = ["a", "d", "\\xff\\xfeb", "\\xff\\xffz"];
    for key in keys {
        assert_eq!(client.ask(&format!("SET {key} v")), "+OK\r\n");
    }
    assert_eq!(client.ask("SELECT 15"), "+OK\r\n");
    assert_eq!(client.ask("SET other v"), "+OK\r\n");
    assert_eq!(client.ask("SELECT 0"), "+OK\r\n");
    assert_eq!(client.ask("DBSIZE"), ":4\r\n");
    // A scan finds all keys of database 0, even if a page ends at the range of the other databases,
    // which lies amid the keys of database 0.
    let (mut cursor, mut found) = ("0".to_owned(), 0);
    loop {
        client.send(&format!("SCAN {cursor} COUNT 1"));
        let reply = client.reply();
        let reply = String::from_utf8_lossy(&reply);
        let mut lines = reply.split("\r\n");
        cursor = lines.nth(2).expect("a cursor").to_owned();
        found += lines.next().expect("keys")[1..].parse::<usize>().expect("a number");
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, 4);
    client.send("FLOTILLA.RANGE \\xff \"\"");
    let rows =
        b"*2\r\n$0\r\n\r\n*4\r\n$3\r\n\xff\xfeb\r\n$1\r\nv\r\n$3\r\n\xff\xffz\r\n$1\r\nv\r\n";
    assert_eq!(client.reply().escape_ascii().to_string(), rows.escape_ascii().to_string());
    let reserved = client.ask("GET \\xff\\xffredis\\x0fother");
    assert!(reserved.starts_with("-ERR keys that begin with"), "{reserved}");
    assert_eq!(client.ask("FLUSHDB"), "+OK\r\n");
    assert_eq!(client.ask("DBSIZE"), ":0\r\n");
    assert_eq!(client.ask("SELECT 15"), "+OK\r\n");
    assert_eq!(client.ask("GET other"), "$1\r\nv\r\n");
    drop(client);
    served.stop();
}

/// Requests after a transaction must not run in a database that the transaction failed to select.
#[test]
fn what_follows_a_transaction_waits_for_its_select() {
    let cluster = ServedCluster::start(&["k"]);
    let mut clients = cluster.clients();
    let [first, second, _] = &mut clients[..] else { unreachable!("there are three nodes") };
    for round in 0..20 {
        assert_eq!(first.ask("WATCH k"), "+OK\r\n");
        let changes = round % 2 == 0;
        if changes {
            assert_eq!(second.ask("INCR k"), format!(":{}\r\n", round / 2 + 1));
        }
        for request in [
            "MULTI",
            "SELECT 1",
            "GET k",
            "EXEC",
            "SET place here",
            "SELECT 0",
            "GET place",
            "DEL place",
        ] {
            first.send(request);
        }
        let replies: Vec<String> = (0..8).map(|_| first.text()).collect();
        let (executed, place) = match changes {
            true => ("*-1\r\n", "$4\r\nhere\r\n"),
            false => ("*2\r\n+OK\r\n$-1\r\n", "$-1\r\n"),
        };
        assert_eq!((&replies[3][..], &replies[6][..]), (executed, place), "round {round}");
    }
    drop(clients);
    cluster.stop();
}

/// A script that was aborted has selected no database, and later requests wait for a script that
/// moves a key.
#[test]
fn scripts_of_several_databases_keep_their_place() {
    let served = Served::start(10);
    let mut client = served.client();
    client.ask("SELECT 2");
    client.ask("SET b v");
    for request in [
        "EVAL \"return redis.call('move', KEYS[1], 3)\" 1 b",
        "SELECT 3",
        "GET b",
        "MULTI",
        "SELECT 4",
        "EVAL \"while true do end\" 0",
        "EXEC",
        "SET place here",
        "SELECT 4",
        "EXISTS place",
    ] {
        client.send(request);
    }
    let replies: Vec<String> = (0..10).map(|_| client.text()).collect();
    assert_eq!(replies[2], "$1\r\nv\r\n");
    assert!(replies[6].starts_with("-ERR"), "{}", replies[6]);
    assert_eq!(replies[9], ":0\r\n");
    drop(client);
    served.stop();
}

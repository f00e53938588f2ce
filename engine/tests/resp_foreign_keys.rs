//! A user with limited key patterns learns no key name outside them, and gets no reply meant for
//! another user.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster, builder_in, eventually, serve_redis, such_that};
use std::time::Duration;

/// Creates the user `name` with these rules and all commands, and logs `client` in as that user.
pub fn log_in(root: &mut Client, mut client: Client, name: &str, rules: &str) -> Client {
    root.await_reply(&format!("ACL SETUSER {name} on >x +@all {rules}"), "+OK");
    client.await_reply(&format!("AUTH {name} x"), "+OK");
    client
}

/// The strings of a reply, in their order.
fn strings(reply: &str) -> Vec<String> {
    assert!(reply.starts_with('*'), "{reply}");
    reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned).collect()
}

/// All replies of a walk through a range, one row at a time.
fn walk(client: &mut Client, start: &str, end: &str) -> Vec<Vec<String>> {
    let (mut replies, mut start) = (Vec::new(), start.to_owned());
    loop {
        client.send_words(&["FLOTILLA.RANGE", &start, end, "LIMIT", "1"]);
        let reply = strings(&String::from_utf8_lossy(&client.reply()));
        start = reply[0].clone();
        replies.push(reply);
        if start.is_empty() {
            return replies;
        }
    }
}

/// The keys in each reply of a scan whose calls go to these clients in turn.
fn scan(clients: &mut [Client], pattern: &str) -> Vec<Vec<String>> {
    let (mut replies, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let client = &mut clients[replies.len() % clients.len()];
        let mut reply = strings(&client.ask(&format!("SCAN {cursor} MATCH {pattern} COUNT 1")));
        cursor = reply.remove(0);
        replies.push(reply);
        if cursor == "0" {
            return replies;
        }
    }
}

#[test]
fn ranges_and_scans_are_the_same_with_and_without_the_keys_of_others() {
    let served = Served::in_memory(&["d-border", "own:1-border"]);
    let mut root = served.client();
    root.ask("MSET own:1:pub v own:2:pub v x:pub v");
    let mut users = [("ann", "~own:* ~x:pub"), ("ben", "~*:pub")]
        .map(|(name, rules)| [log_in(&mut root, served.client(), name, rules)]);
    let mut look = || {
        users.each_mut().map(|user| {
            let ranges = [("", ""), ("a", "e"), ("own:2:q", "")];
            let walks = ranges.map(|(start, end)| walk(&mut user[0], start, end));
            (walks, ["*", "d*", "own:*", "z*"].map(|pattern| scan(user, pattern)))
        })
    };
    let alone = look();
    assert_eq!(alone[1].1[0].concat(), ["own:1:pub", "own:2:pub", "x:pub"]);
    root.ask("MSET a-secret v d-secret v d-secret2 v own; v x:pub2 v z-secret v z-secret2 v");
    assert_eq!(look(), alone);
    served.stop();
}

#[test]
fn a_cursor_works_at_any_node_but_only_for_its_user() {
    let cluster = ServedCluster::start(&["m"]);
    let mut root = cluster.client(0);
    root.await_reply("MSET a:pub v b-secret v c-secret v n:pub v o-secret v z:pub v", "+OK");
    let mut anns = [0, 1, 2].map(|node| log_in(&mut root, cluster.client(node), "ann", "~*:pub"));
    assert_eq!(scan(&mut anns, "*").concat(), ["a:pub", "n:pub", "z:pub"]);
    // If `ann` could use another user's cursor, she could find out that scan's current key by
    // writing keys of her own.
    let cursor = strings(&root.ask("SCAN 0 COUNT 2")).remove(0);
    for ann in &mut anns {
        ann.await_reply(&format!("SCAN {cursor}"), "begin again");
    }
    drop((root, anns));
    cluster.stop();
}

#[test]
fn a_shard_that_does_not_respond_is_not_named_by_foreign_keys() {
    let cluster = crate::kit::TestCluster::new(3);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut nodes = runtime.block_on(cluster.start_all(|builder| {
        builder.split_at(["m-secret"]).request_timeout(Duration::from_secs(1))
    }));
    let server = serve_redis(&nodes[0], 10);
    let connect = || Client::connect(server.address());
    let mut root = connect();
    let mut users = [("ann", "~a* ~z*"), ("ben", "~*:pub")]
        .map(|(name, rules)| log_in(&mut root, connect(), name, rules));
    runtime.block_on(crate::kit::shut_down(nodes.split_off(1)));
    root.await_reply("DBSIZE", "m-secret");
    let partial = "FLOTILLA.RANGE \"\" \"\" PARTIAL";
    for user in &mut users {
        for request in ["DBSIZE", "SCAN 0", "KEYS *", "RANDOMKEY", partial] {
            let reply = user.ask(request);
            assert!(!reply.contains("secret"), "{request}: {reply}");
        }
    }
    assert_eq!(strings(&users[0].ask(partial)), ["z", "a", "b"]);
    drop(server);
    runtime.block_on(crate::kit::shut_down(nodes));
}

#[test]
fn notifications_name_no_foreign_key() {
    let served = Served::in_memory(&[]);
    let mut root = served.client();
    let mut ann = log_in(&mut root, served.client(), "ann", "~own:* &*");
    root.await_reply("CONFIG SET notify-keyspace-events KE$", "+OK");
    let mut other = served.client();
    other.ask("SUBSCRIBE __keyspace@0__:secret");
    assert_eq!(ann.ask("PUBSUB CHANNELS"), "*0\r\n");
    assert!(ann.ask("PUBSUB NUMSUB __keyspace@0__:secret").ends_with(":0\r\n"));
    ann.ask("PSUBSCRIBE __key*");
    root.ask("SET secret v");
    root.ask("SET own:1 v");
    assert_eq!(strings(&ann.text())[2..], ["__keyspace@0__:own:1", "set"]);
    assert_eq!(strings(&ann.text())[2..], ["__keyevent@0__:set", "own:1"]);
    served.stop();
}

#[test]
fn the_logs_of_a_node_name_no_foreign_key() {
    let (directory, runtime) =
        (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let builder = builder_in(&directory).slow_after(Duration::from_nanos(1));
    let engine = runtime.block_on(builder.start()).unwrap();
    let server = serve_redis(&engine, 10);
    let connect = || Client::connect(server.address());
    let mut root = connect();
    let [mut ann, mut ben] =
        ["ann", "ben"].map(|name| log_in(&mut root, connect(), name, &format!("~{name}:*")));
    for key in ["secret", "ann:1"] {
        eventually("the write is slow", || {
            root.ask(&format!("SET {key} v"));
            such_that(root.ask("SLOWLOG GET 100"), |log| log.contains(key))
        });
        ben.ask(&format!("GET {key}"));
    }
    for request in ["SLOWLOG GET 100", "ACL LOG"] {
        let log = ann.ask(request);
        assert!(log.contains("ann:1") && !log.contains("secret"), "{request}: {log}");
    }
    assert!(ben.ask("ACL LOG").contains("secret"), "he has named it himself");
    drop(server);
    runtime.block_on(engine.shutdown()).unwrap();
}

#[test]
fn each_user_has_sessions_of_its_own() {
    let cluster = ServedCluster::start(&[]);
    let mut root = cluster.client(0);
    let once = |key: &str| format!("FLOTILLA.ONCE 7 1763733600000 1 1 GETSET {key} new");
    root.await_reply("MSET root of-root ann of-ann ben of-ben", "+OK");
    root.await_reply(&once("root"), "of-root");
    for (node, name) in [(0, "ann"), (1, "ben"), (2, "ann"), (0, "ben")] {
        let mut user = log_in(&mut root, cluster.client(node), name, &format!("~{name}"));
        let reply = eventually("the write is answered", || {
            such_that(user.ask(&once(name)), |reply| reply.starts_with('$'))
        });
        assert_eq!(reply, format!("$6\r\nof-{name}\r\n"));
    }
    drop(root);
    cluster.stop();
}

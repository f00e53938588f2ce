//! Redis clients whose requests go to a different node each time, as behind a load balancer.
#![cfg(feature = "server")]

use crate::kit::{Client, ServedCluster};

/// One call of `SCAN`: the next cursor, and the keys.
fn scan(client: &mut Client, cursor: &str, options: &str) -> (String, Vec<String>) {
    let reply = client.ask(&format!("SCAN {cursor} {options}"));
    assert!(reply.starts_with('*'), "{reply}");
    let mut strings = reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned);
    (strings.next().expect("a cursor"), strings.collect())
}

#[test]
fn a_scan_continues_through_any_node() {
    let mut cluster = ServedCluster::start(&["k"]);
    let mut clients = cluster.clients();
    let mut keys: Vec<String> = (0..150).flat_map(|n| [format!("a{n}"), format!("z{n}")]).collect();
    for key in &keys {
        assert_eq!(clients[0].ask(&format!("SET {key} v")), "+OK\r\n");
    }
    keys.sort();
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for turn in 0.. {
        let page;
        (cursor, page) = scan(&mut clients[turn % 3], &cursor, "COUNT 7");
        found.extend(page);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, keys);

    // A client that lost a reply may repeat the request at any node, with another pattern.
    let (cursor, _) = scan(&mut clients[2], "0", "COUNT 7");
    for client in &mut clients {
        assert_eq!(scan(client, &cursor, "COUNT 10000 MATCH a*").1, &keys[7..150]);
        assert_eq!(scan(client, &cursor, "COUNT 10000 TYPE hash"), ("0".to_owned(), Vec::new()));
    }

    // Try two invalid cursors: one that was never issued, and one whose issuing node is stopped.
    let unknown = (cursor.parse::<u64>().expect("a number") ^ 1 << 30).to_string();
    drop(clients.pop());
    cluster.stop_last();
    for cursor in [unknown, cursor] {
        let error = clients[0].ask(&format!("SCAN {cursor}"));
        let expected = format!("-ERR cursor {cursor} is not known here: ");
        assert!(error.starts_with(&expected), "{error}");
        assert!(error.ends_with("; begin again with cursor 0\r\n"), "{error}");
    }
    drop(clients);
    cluster.stop();
}

/// Watches a key, runs `meanwhile` on other connections, and tries a transaction: the reply to
/// `EXEC`.
fn transaction(clients: &mut [Client], key: &str, meanwhile: &[String]) -> String {
    assert_eq!(clients[0].ask(&format!("WATCH {key}")), "+OK\r\n");
    for (turn, request) in meanwhile.iter().enumerate() {
        let reply = clients[1 + turn % 2].ask(request);
        assert!(!reply.starts_with('-'), "{request}: {reply}");
    }
    assert_eq!(clients[0].ask("MULTI"), "+OK\r\n");
    assert_eq!(clients[0].ask(&format!("SET {key} mine")), "+QUEUED\r\n");
    clients[0].ask("EXEC")
}

#[test]
fn a_watched_key_that_was_written_and_is_absent_again_has_changed() {
    let cluster = ServedCluster::start(&["k"]);
    let mut clients = cluster.clients();
    // For at least one of the two keys, the shard's leader is not on the node that the client uses.
    for key in ["a", "z"] {
        let cases = [
            (format!("SET {key} v"), format!("DEL {key}")),
            (format!("INCR {key}"), format!("GETDEL {key}")),
            (format!("SET {key} v"), "FLUSHALL".to_owned()),
            (format!("SET {key} v"), format!("PEXPIRE {key} 0")),
        ];
        for (write, removal) in cases {
            let meanwhile = [write, removal];
            let reply = transaction(&mut clients, key, &meanwhile);
            assert_eq!(reply, "*-1\r\n", "{meanwhile:?}");
            assert_eq!(clients[1].ask(&format!("EXISTS {key}")), ":0\r\n");
        }
        // The transaction also fails if a single script writes and removes the watched key, within
        // one shard or across two.
        for other in ["b", "y"] {
            let script =
                format!("redis.call('set', '{key}', 1) redis.call('rename', '{key}', '{other}')");
            let meanwhile = [format!("EVAL \"{script}\" 0")];
            assert_eq!(transaction(&mut clients, key, &meanwhile), "*-1\r\n", "{script}");
        }
        // Writes to other keys, and deletions while the watched key is absent, do not fail the
        // transaction.
        let meanwhile = [format!("SET {key}b v"), format!("DEL {key}"), "FLUSHALL".to_owned()];
        // A change of leaders may fail one transaction, but rarely the next.
        let tried = (0..20).map(|_| transaction(&mut clients, key, &meanwhile));
        let replies: Vec<String> = tried.take_while(|reply| reply == "*-1\r\n").collect();
        assert!(replies.len() < 20, "none succeeds");
        assert_eq!(clients[2].ask(&format!("GET {key}")), "$4\r\nmine\r\n");
    }
    drop(clients);
    cluster.stop();
}

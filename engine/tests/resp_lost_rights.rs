//! When a client loses its permissions, its blocking commands, subscriptions, tracking and queued
//! commands end.
#![cfg(feature = "server")]

use crate::kit::{Client, Served};
use crate::resp_foreign_keys::log_in;

/// A server, its administrator, and a client of the user `ann`, who has all rights to keys with the
/// prefix `q`.
fn start() -> (Served, Client, Client) {
    let served = Served::in_memory(&[]);
    let mut root = served.client();
    let ann = log_in(&mut root, served.client(), "ann", "~q* &*");
    (served, root, ann)
}

#[test]
fn a_client_that_waits_is_not_served_without_its_rights() {
    let (served, mut root, mut ann) = start();
    root.ask("XGROUP CREATE qs g $ MKSTREAM");
    let (push, add, append) = ("RPUSH q e", "ZADD qz 1 e", "XADD qs * f v");
    for (wait, rule, fill, left) in [
        ("BLPOP q 0", "resetkeys", push, "LLEN q"),
        ("BRPOP q1 q 0", "-brpop", push, "LLEN q"),
        ("BLMPOP 0 1 q LEFT", "resetkeys %R~q", push, "LLEN q"),
        ("BLMOVE q q2 LEFT LEFT 0", "resetkeys ~q", push, "LLEN q"),
        ("BZPOPMIN qz 0", "-@blocking", add, "ZCARD qz"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS qs >", "resetkeys", append, "XLEN qs"),
        ("XREAD BLOCK 0 STREAMS qs $", "resetkeys", append, "EXISTS qs"),
    ] {
        root.ask("ACL SETUSER ann resetkeys ~q* +@all");
        ann.send(wait);
        root.await_reply("INFO clients", "blocked_clients:1\r\n");
        root.check(&format!("ACL SETUSER ann {rule}"), "+OK\r\n");
        root.ask(fill);
        let reply = ann.text();
        assert!(reply.starts_with("-NOPERM"), "{wait}: {reply}");
        root.check(left, ":1\r\n");
        root.ask("DEL q qz");
    }
    // Other changes to the user do not end the wait.
    root.ask("ACL SETUSER ann ~q*");
    ann.send("BLPOP q 0");
    root.await_reply("INFO clients", "blocked_clients:1\r\n");
    root.ask("ACL SETUSER ann -get ~other");
    root.ask(push);
    assert_eq!(ann.text(), "*2\r\n$1\r\nq\r\n$1\r\ne\r\n");
    served.stop();
}

/// The pop may be in flight when the user is removed.
#[test]
fn no_element_is_lost_with_a_user() {
    let served = Served::start(100);
    let (mut root, mut pusher) = (served.client(), served.client());
    for round in 0..30 {
        let mut ann = log_in(&mut root, served.client(), "ann", "~q");
        ann.send("BLPOP q 0");
        root.await_reply("INFO clients", "blocked_clients:1\r\n");
        pusher.send("RPUSH q e");
        root.check("ACL DELUSER ann", ":1\r\n");
        pusher.text();
        let (received, left) = (ann.rest(), root.ask("LPOP q"));
        assert_ne!(received.ends_with("e\r\n"), left.ends_with("e\r\n"), "round {round}");
    }
    served.stop();
}

#[test]
fn subscriptions_and_tracking_end_with_their_commands() {
    let (served, mut root, _) = start();
    for (request, rule) in [
        ("SUBSCRIBE news", "resetchannels"),
        ("SUBSCRIBE news", "-subscribe"),
        ("PSUBSCRIBE n*", "-@pubsub"),
        ("CLIENT TRACKING ON BCAST", "-client|tracking"),
    ] {
        let client = Client::connect_resp3(served.address());
        let mut ann = log_in(&mut root, client, "ann", "allkeys allchannels");
        ann.ask(request);
        root.check(&format!("ACL SETUSER ann {rule}"), "+OK\r\n");
        root.ask("PUBLISH news late");
        root.ask("SET late v");
        let lines = std::iter::from_fn(|| ann.try_line());
        lines.for_each(|line| assert_ne!(line, "late", "{request}"));
    }
    served.stop();
}

#[test]
fn a_cached_key_is_dropped_without_its_name_once_it_is_foreign() {
    let (served, mut root, mut ann) = start();
    ann.ask("HELLO 3");
    ann.ask("CLIENT TRACKING ON");
    // The start of the change feed invalidates everything, so skip that message.
    ann.send("GET q");
    while ann.text() != "_\r\n" {}
    root.ask("ACL SETUSER ann resetkeys");
    root.ask("SET q v");
    assert_eq!(ann.text(), ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    served.stop();
}

#[test]
fn queued_commands_need_their_rights_when_they_are_executed() {
    let (served, mut root, mut ann) = start();
    root.ask("RPUSH q e");
    for request in ["MULTI", "BLPOP q 0", "EVAL \"return redis.call('lpop', 'q')\" 0"] {
        ann.ask(request);
    }
    root.ask("ACL SETUSER ann resetkeys");
    ann.ask("EXEC");
    root.check("LLEN q", ":1\r\n");
    served.stop();
}

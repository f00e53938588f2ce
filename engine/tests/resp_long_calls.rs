//! Long calls through each node of a cluster: bulk commands, and replies that are announced before they are sent.
#![cfg(feature = "server")]

use crate::kit::ServedCluster;

#[test]
fn bulk_and_small_writes_of_one_key_each_take_effect_once() {
    let cluster = ServedCluster::start(&["m"]);
    let mut clients = cluster.clients();
    clients[0].await_reply("RPUSH list first", ":1");
    let bulk = format!("RPUSH list{}", " x".repeat(1000));
    for client in &mut clients {
        for _ in 0..5 {
            [&bulk, "RPUSH list y", "PERSIST list"].into_iter().for_each(|it| client.send(it));
        }
    }
    for client in &mut clients {
        for _ in 0..15 {
            let reply = client.text();
            assert!(reply.starts_with(':'), "{reply}");
        }
    }
    clients[0].check("LLEN list", format!(":{}\r\n", 1 + 15 * 1001));
    cluster.stop();
}

#[test]
fn a_write_with_a_large_reply_takes_effect_once() {
    let cluster = ServedCluster::start(&["m"]);
    let (mut clients, element) = (cluster.clients(), "x".repeat(300_000));
    clients[0].await_reply("RPUSH list last", ":1");
    clients[0].await_reply("RPUSH other last", ":1");
    for client in &mut clients {
        for request in ["LPOP list", "LMOVE list other LEFT LEFT"] {
            client.check(&format!("LPUSH list {element}"), ":2\r\n");
            client.check(request, format!("$300000\r\n{element}\r\n"));
        }
    }
    cluster.stop();
}

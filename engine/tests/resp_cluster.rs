//! Redis Cluster clients, which connect to several nodes.
#![cfg(feature = "server")]

use crate::kit::{Client, ServedCluster, eventually, such_that};
use flotilla::server::resp::{ClusterMode, RespServer};

/// The first slot, the last one and the port of each node.
fn slots(client: &mut Client) -> Vec<[u16; 3]> {
    let reply = client.ask("CLUSTER SLOTS");
    let numbers = reply.split("\r\n").filter_map(|line| line.strip_prefix(':'));
    let numbers: Vec<u16> = numbers.map(|number| number.parse().expect("a number")).collect();
    numbers.chunks(3).map(|node| node.try_into().expect("three numbers")).collect()
}

#[test]
fn slots_are_dealt_to_the_nodes_that_are_up() {
    let mut cluster = ServedCluster::start_with(&["k"], |node, listener| {
        RespServer::start_in_cluster_mode(node, listener, 100, ClusterMode::default())
    });
    let ports: Vec<u16> = cluster.servers.iter().map(|server| server.address().port()).collect();

    // Retry, because nodes connect to each other one by one, and take a moment to notice that a
    // node is gone.
    let expect = |client: &mut Client, expected: &[[u16; 3]]| {
        eventually(&format!("the slots are {expected:?}"), || {
            such_that(slots(client), |slots| slots == expected)
        });
    };
    let mut clients = cluster.clients();
    for client in &mut clients {
        expect(client, &[[0, 5460, ports[0]], [5461, 10921, ports[1]], [10922, 16383, ports[2]]]);
        assert_eq!(client.ask("READONLY"), "+OK\r\n");
        assert_eq!(client.ask("CLUSTER KEYSLOT {user}x"), ":5474\r\n");
    }
    let own = format!("2 127.0.0.1:{}@0 myself,master - 0 0 1 connected 5461-10921\n", ports[1]);
    clients[1].await_reply("CLUSTER NODES", &own);
    // In RESP3, the replies about slots contain maps, and text replies are verbatim strings.
    let mut newer = Client::connect_resp3(cluster.servers[1].address());
    assert!(newer.ask("CLUSTER SHARDS").starts_with("*3\r\n%2\r\n$5\r\nslots\r\n"));
    assert!(newer.ask("CLUSTER SLOTS").ends_with("%0\r\n"));
    assert!(newer.ask("CLUSTER NODES").contains("\r\ntxt:"));
    assert!(newer.ask("CLUSTER INFO").contains("\r\ntxt:cluster_enabled:1\r\n"));
    // Cluster clients add up the subscribers of all nodes themselves, so each node reports only its
    // own.
    clients[0].ask("SUBSCRIBE news");
    let count = |count| format!("*2\r\n$4\r\nnews\r\n:{count}\r\n");
    assert_eq!(clients[1].ask("PUBSUB NUMSUB news"), count(0));
    drop(clients);
    cluster.stop_last();
    expect(&mut cluster.clients()[0], &[[0, 8191, ports[0]], [8192, 16383, ports[1]]]);
    cluster.stop();
}

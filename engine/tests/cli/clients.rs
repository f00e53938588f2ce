//! Redis clients of a node that starts and stops, and the addresses by which they reach it.

use std::io::Write;
use std::net::{Ipv6Addr, TcpListener};

use rustix::process::Signal;

use crate::kit::{
    Client, Node, Process, TestCluster, eventually, free_addresses, port_of, run_with, such_that,
};

#[test]
fn clients_get_loading_errors_until_a_cluster_is_bootstrapped() {
    let (cluster, [resp]) = (TestCluster::new(2), free_addresses());
    let first = Process::start(&mut cluster.command(1, &["--resp-addr", &resp]));
    let mut client = Client::await_connection(&resp);
    eventually("the node names the peer that it waits for", || {
        let told = client.ask_value("PING");
        assert!(told.starts_with("-LOADING "), "{told}");
        such_that(told, |told| told.contains(&format!("2={}", cluster.address(2))))
    });
    assert!(client.ask_value("SET greeting hello").starts_with("-LOADING "));
    assert_eq!(client.ask_value("CLIENT SETNAME early"), "+OK");
    let id = client.ask_value("CLIENT ID");

    let second = cluster.serve(2);
    let first = Node::of(first);
    // The same connection works once the cluster is bootstrapped.
    client.await_reply("SET greeting hello", "+OK\r\n");
    assert_eq!(client.ask_value("CLIENT ID"), id);
    assert_eq!(second.redis("GET greeting"), "$5\r\nhello\r\n");
    assert!(first.redis("CLIENT LIST").contains(" name=early "));
    for node in [first, second] {
        assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    }
}

#[test]
fn localhost_is_reached_by_either_address() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::serve(dir.path(), &["--resp-addr", "localhost:0", "--admin-addr", "localhost:0"]);

    let has_v6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    let hosts = if has_v6 { &["127.0.0.1", "[::1]", "localhost"][..] } else { &["127.0.0.1"] };
    for host in hosts {
        let (resp, admin) = (port_of(&node.resp), port_of(&node.admin));
        let put = run_with(&["put", "--addr", &format!("{host}:{resp}"), "key", host]);
        assert_eq!(put.code, Some(0), "{host}: {put:?}");
        let status = run_with(&["status", "--admin-addr", &format!("{host}:{admin}")]);
        assert_eq!(status.code, Some(0), "{host}: {status:?}");
    }
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
}

/// Acknowledged requests took effect, refused ones did not, and every reply can be read.
#[test]
fn a_pipeline_is_not_cut_off_when_the_node_is_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    let mut client = node.client();
    let mut sender = client.stream().try_clone().unwrap();
    let sending = std::thread::spawn(move || {
        // Sends until the node closes the connection.
        while sender.write_all("INCR n\r\n".repeat(100).as_bytes()).is_ok() {}
    });
    assert_eq!(client.line(), ":1");
    let mut done: u64 = 1;
    node.process.signal(Signal::TERM);
    let rest = client.rest();
    assert!(rest.ends_with("\r\n"), "the last reply is whole");
    let mut refused = 0;
    for reply in rest.lines() {
        if let Some(number) = reply.strip_prefix(':') {
            done += 1;
            assert_eq!((number.parse(), refused), (Ok(done), 0));
        } else {
            assert!(reply.starts_with("-LOADING "), "{reply}");
            refused += 1;
        }
    }
    drop(client);
    sending.join().unwrap();
    assert_eq!(node.process.wait().code, Some(0));

    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    let stored = node.redis("GET n");
    assert_eq!(stored.lines().nth(1), Some(done.to_string().as_str()));
}

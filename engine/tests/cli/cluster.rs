//! A cluster whose nodes come and go, as operators see it.

use std::io::Write;

use rustix::process::Signal;
use serde_json::Value;

use crate::kit::{
    Client, Ended, Node, TestCluster, eventually, free_addresses, run, run_with, serve, such_that,
};

/// Runs `flotilla node` with these arguments at `node`.
fn order(node: &Node, arguments: &[&str]) -> Ended {
    run_with(&[&["node"], arguments, &["--admin-addr", &node.admin]].concat())
}

fn succeeds(node: &Node, arguments: &[&str]) -> String {
    let ended = order(node, arguments);
    assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""), "{arguments:?}: {ended:?}");
    ended.stdout
}

/// Waits until all of `nodes` say that the voters of every shard are on `ids`.
fn await_replicas(nodes: &[&Node], ids: &[u64]) {
    let ids = serde_json::json!(ids);
    for node in nodes {
        eventually(&format!("all shards are on {ids}"), || {
            such_that(node.get("/status").json(), |status| {
                let placement = status["placement"].as_array().unwrap();
                placement.len() == 4 && placement.iter().all(|shard| shard["nodes"] == ids)
            })
        });
    }
}

/// Waits until the metrics of `node` do not mention the node `id`.
fn await_no_series(node: &Node, id: u64) {
    let label = format!("node=\"{id}\"");
    eventually(&format!("no series has {label}"), || {
        let text = node.get("/metrics").text();
        such_that(
            text.lines().find(|line| line.contains(&label)).map(str::to_owned),
            Option::is_none,
        )
    });
}

/// Writes until the node closes the connection. Returns all replies but `OK`.
fn write_until_the_end(mut client: Client) -> Vec<String> {
    let next = || {
        client.stream().write_all(b"SET written again\r\n").ok()?;
        client.try_line()
    };
    std::iter::from_fn(next).filter(|reply| reply != "+OK").collect()
}

#[test]
fn a_node_without_replicas_completes_its_upgrade() {
    let cluster = TestCluster::new(3).flags(&["--shards", "1"]);
    let founders = cluster.serve_all();
    let (drained, _successor) = (&founders[2], cluster.serve(4));
    succeeds(&founders[0], &["drain", "3"]);
    eventually("the drained node has deleted its replicas", || {
        such_that(drained.get("/status").json(), |status| {
            status["shards"] == serde_json::json!([]) && status["health"]["meta_group"].is_null()
        })
    });
    // Unlike `status`, an order is never answered from the time when the node had replicas.
    eventually("the drained node is up to date", || {
        such_that(run_with(&["upgrade", "finish", "--admin-addr", &drained.admin]), |ended| {
            ended.stdout.contains("nothing: it is up to date")
        })
    });
    assert_eq!(drained.metric("flotilla_shards_format"), Some(f64::from(flotilla::FORMATS[1])));
}

#[test]
fn a_cluster_grows_replaces_a_lost_node_and_shrinks() {
    let cluster = TestCluster::new(1).flags(&["--shards", "4"]);
    let first = cluster.serve(1);
    assert_eq!(first.redis("SET greeting hello"), "+OK\r\n");
    let second = cluster.serve(2);
    let third = cluster.serve(3);
    await_replicas(&[&first, &second, &third], &[1, 2, 3]);
    assert_eq!(third.redis("GET greeting"), "$5\r\nhello\r\n");
    let admins = [&first.admin[..], &second.admin, &third.admin].join(",");
    let status = run_with(&["status", "--wait", "1m", "--admin-addr", &admins]);
    assert!(status.stdout.starts_with("Healthy: survives the loss of 1 node"), "{status:?}");

    // A machine is lost with its disk.
    let refused = order(&first, &["replace", "3"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("node 3 responds"), "{refused:?}");
    assert_eq!(third.process.end_by(Signal::KILL).code, None);
    std::fs::remove_dir_all(cluster.dir(3)).unwrap();
    [&first, &second].iter().for_each(|node| node.await_disconnected(&[3]));
    succeeds(&first, &["replace", "3", "--no-wait"]);
    let fourth = cluster.serve(4);
    let done = succeeds(&second, &["replace", "3"]);
    assert!(done.ends_with("`flotilla node remove 3` ends its membership\n"), "{done}");
    await_replicas(&[&first, &second, &fourth], &[1, 2, 4]);
    succeeds(&first, &["remove", "3"]);
    let admins = [&first.admin[..], &second.admin, &fourth.admin].join(",");
    let status = run_with(&["status", "--wait", "1m", "--admin-addr", &admins]);
    assert!(status.stdout.starts_with("Healthy: survives the loss of 1 node"), "{status:?}");

    // Replace node 1 with a new machine.
    let too_few = order(&second, &["drain", "1"]);
    assert!(too_few.stderr.contains("let another node join first"), "{too_few:?}");
    let fifth = cluster.serve(5);
    succeeds(&second, &["drain", "1"]);
    let client = first.client();
    let client = std::thread::spawn(move || write_until_the_end(client));
    succeeds(&second, &["remove", "1"]);
    let refused = client.join().unwrap();
    assert!(refused.iter().all(|reply| reply.starts_with("-LOADING")), "{refused:?}");
    await_replicas(&[&second, &fourth, &fifth], &[2, 4, 5]);
    // The node was removed on purpose, so it exits with 0: a service manager does not restart it,
    // and the log blames no disk.
    let ended = first.process.wait();
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stderr.contains("node 1 was removed from the cluster: start it"), "{ended:?}");
    assert!(!ended.stderr.contains("a failing disk?"), "{ended:?}");
    for node in [&second, &fourth, &fifth] {
        assert_eq!(node.redis("GET greeting"), "$5\r\nhello\r\n");
        node.await_ready();
        await_no_series(node, 1);
        await_no_series(node, 3);
    }
    let admins = [&second.admin[..], &fourth.admin, &fifth.admin].join(",");
    let status = run_with(&["status", "--wait", "1m", "--admin-addr", &admins]);
    assert!(status.stdout.starts_with("Healthy: survives the loss of 1 node"), "{status:?}");
    let list = succeeds(&fifth, &["list"]);
    assert!(list.contains("node 5") && !list.contains("node 1 "), "{list}");

    // A service restarts with the same command line, although the member that `--join` names may be
    // gone.
    assert_eq!(fifth.process.end_by(Signal::TERM).code, Some(0));
    let fifth = cluster.serve(5);
    fifth.await_ready();
    assert_eq!(fifth.redis("GET greeting"), "$5\r\nhello\r\n");
    // The removed node cannot return, however often it is restarted.
    let old = run(&mut serve(&cluster.dir(1), &["--peer-addr", cluster.address(1)]));
    assert_eq!(old.code, Some(2), "{old:?}");
    assert!(old.stderr.contains("node 1 was removed from the cluster: start it"), "{old:?}");
}

/// A service manager restarts the first node with its original command line, which has no `--join`.
#[test]
fn a_first_node_that_lost_its_directory_is_not_ready() {
    let cluster = TestCluster::new(1);
    let first = cluster.serve(1);
    first.await_ready();
    let second = cluster.serve(2);
    // A joining node supports all of the cluster's features as soon as it serves.
    assert_eq!(second.redis("SELECT 1"), "+OK\r\n");
    second.await_ready();
    assert_eq!(first.process.end_by(Signal::KILL).code, None);
    std::fs::remove_dir_all(cluster.dir(1)).unwrap();
    let stray = cluster.serve(1);
    let answer = eventually("the node has opened its data", || {
        such_that(stray.redis("SET key value"), |answer| !answer.contains("opens its data"))
    });
    assert!(answer.starts_with("-LOADING node 2 of another cluster takes this node"), "{answer}");
    assert!(answer.contains("start it with --join"), "{answer}");
    stray.await_body("/readyz", "node 2 of another cluster takes this node for its member node 1");
    let status = run_with(&["status", "--admin-addr", &stray.admin]);
    assert!(status.stdout.starts_with("Degraded"), "{status:?}");
    assert!(status.stdout.contains("has lost its data directory?: node 1"), "{status:?}");
}

/// Scripts that replace machines wait for a node's readiness before they continue with the next
/// one.
#[test]
fn a_new_node_is_ready_when_it_has_its_share() {
    let cluster = TestCluster::new(1).flags(&["--shards", "4"]);
    let first = cluster.serve(1);
    first.await_ready();
    let second = cluster.serve(2);
    second.await_ready();
    let status = second.get("/status").json();
    assert_eq!(status["shards"].as_array().unwrap().len(), 4, "{status}");
    assert_eq!(status["nodes"][1]["state"], Value::Null, "{status}");
}

#[test]
fn a_node_without_a_free_port_for_others_serves_and_says_how_to_get_one() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(&dir.path().join("a"), &["--peer-addr", &address]);
    node.process.await_log("restart this one with a free address for them (--peer-addr)");
    node.await_ready();
    let status = run_with(&["status", "--admin-addr", &node.admin]);
    assert_eq!(status.code, Some(0), "{status:?}");
    assert!(status.stdout.contains("Hint: no other node can join"), "{status:?}");
    // A node that joins needs its peer port, and fails without it.
    let [member] = free_addresses();
    let joining = ["--join", &member, "--peer-addr", &address];
    let refused = run(&mut serve(&dir.path().join("b"), &joining));
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("choose another port with --peer-addr"), "{refused:?}");
}

#[test]
fn what_contradicts_joining_is_refused_before_anything_is_touched() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for (flag, value) in [
        ("--peers", "1=127.0.0.1:7101"),
        ("--shards", "4"),
        ("--split-at", "k"),
        ("--copies", "3"),
        ("--node-id", "4"),
        ("--peer-addr", "127.0.0.1:1"),
        ("--join", "nowhere"),
    ] {
        let ended = run(&mut serve(&data, &["--join", "127.0.0.1:1", flag, value]));
        assert_eq!(ended.code, Some(2), "{flag}: {ended:?}");
        let words = if flag == "--join" { "nowhere" } else { "join" };
        assert!(ended.stderr.contains(words), "{flag}: {}", ended.stderr);
        assert!(!data.exists(), "{flag}");
    }
}

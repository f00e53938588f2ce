//! The diagnosis commands, run against one node of three, must name causes that the tests create on
//! purpose.

use std::io::Write;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::kit::{
    Node, Process, TestCluster, eventually, flotilla, pace, run_with, serve, such_that,
};

fn ask(node: &Node, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').chain(["--admin-addr", &node.admin]).collect();
    let ended = run_with(&words);
    format!("{}{}", ended.stdout, ended.stderr)
}

/// Repeats `command` until it says all of `words`.
fn await_answer(node: &Node, command: &str, words: &[&str]) -> String {
    eventually(&format!("`{command}` says {words:?}"), || {
        such_that(ask(node, command), |answer| words.iter().all(|word| answer.contains(word)))
    })
}

/// Runs `test` while a client with this name sends `requests` again and again, with `pause` in between.
fn with_client<T>(
    (node, name): (&Node, &str),
    (requests, pause): (&str, Duration),
    test: impl FnOnce() -> T,
) -> T {
    struct Stop<'s>(&'s AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let (mut client, is_over) = (node.client(), AtomicBool::new(false));
    assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")), "+OK\r\n");
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                client.write(requests);
                requests.lines().for_each(|_| drop(client.reply()));
                pace(pause);
            }
        });
        test()
    })
}

#[test]
#[ignore = "slow"]
fn a_hot_key_and_its_client_are_named_by_a_node_that_has_neither() {
    let (_cluster, nodes) = TestCluster::serve_three();
    let flood = format!("{}SET cold 1\r\n", "EXISTS hot\r\n".repeat(99));
    with_client((&nodes[0], "polite"), ("SET other 1\r\n", Duration::from_millis(50)), || {
        with_client((&nodes[1], "flood"), (&flood, Duration::from_millis(20)), || {
            let causes = ["The key hot is hot", "The client flood at 127.0.0.1:", "to node 2."];
            await_answer(&nodes[2], "explain", &causes);
            await_answer(&nodes[2], "top", &["Healthy", "polite", "A write takes"]);
            let is_busiest = |node: &Node| {
                let metrics = node.get("/metrics").text();
                metrics.contains("\nflotilla_busiest_shard_keys_per_second{shard=\"2\"} ")
            };
            eventually("a node has measured the hot shard", || nodes.iter().any(is_busiest));
            let place = "holds the keys from @\\x00 to before \\x80\\x00";
            await_answer(&nodes[2], "explain key hot", &[place, "Its hottest key, hot, has"]);
        });
    });
    with_client((&nodes[0], "pairs"), (&"MSET 0 1 shared 1\r\n".repeat(5), Duration::ZERO), || {
        await_answer(&nodes[2], "explain key shared", &["Its hottest key, shared, has"]);
    });
    // No further event will come, so the command must notice the closed pipe without writing.
    let mut follows =
        flotilla(&["events", "-f", "-n", "0", "--kind", "backup", "--admin-addr", &nodes[0].admin]);
    let mut follows = follows.stdout(Stdio::piped()).spawn().unwrap();
    drop(follows.stdout.take());
    assert!(follows.wait().unwrap().success());
    let missing = ask(&nodes[0], "explain shard 99");
    assert!(
        missing.contains("no node that answers has shard 99: `flotilla shard list`"),
        "{missing}"
    );
}

#[test]
fn a_failover_has_its_reason_and_a_stuck_shard_names_the_nodes_that_it_needs() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    let (id, leader) = eventually("the first shard has a leader", || {
        let overview: Value = serde_json::from_str(&ask(&nodes[0], "top -o json")).unwrap();
        let shard = &overview["shards"][0];
        Some((shard["shard"].clone(), shard["leader"].as_u64()? as usize))
    });
    // Kill the leader: it sends nothing more for any shard that it still leads.
    nodes.remove(leader - 1).process.end_by(Signal::KILL);
    let lost = format!("has lost its connection with node {leader}");
    let elected = format!("it was elected when node {leader} had fallen silent");
    await_answer(&nodes[0], "events", &[&lost, &elected, &format!("nothing from node {leader}")]);
    let filtered = ask(&nodes[0], "events --kind NODE");
    assert!(filtered.contains(&lost) && !filtered.contains(&elected), "{filtered}");

    let log = nodes.remove(1).process.end_by(Signal::KILL).stderr;
    await_answer(&nodes[0], &format!("explain shard {id}"), &["It is stuck", "it needs 2 of its"]);
    nodes[0].await_body("/metrics", "\nflotilla_losses_survived -1\n");
    let log = log + &nodes.remove(0).process.end_by(Signal::KILL).stderr;
    assert!(log.contains(&elected), "{log}");
}

#[test]
fn a_slow_write_has_the_steps_of_its_leader_on_whatever_node_and_its_key_is_not_logged() {
    let (_cluster, mut nodes) = TestCluster::serve_three();
    for node in &nodes {
        let thresholds = "CONFIG SET slowlog-log-slower-than 0 latency-monitor-threshold 1";
        assert_eq!(node.redis(thresholds), "+OK\r\n");
    }
    // Two of the three nodes forward the write to the leader.
    for node in &nodes {
        assert_eq!(node.redis("SLOWLOG RESET\r\nSET private-key private-value"), "+OK\r\n+OK\r\n");
        let entry = node.redis("SLOWLOG GET");
        let words = "*3\r\n$3\r\nSET\r\n$11\r\nprivate-key\r\n$22\r\n... (1 more arguments)\r\n";
        assert!(entry.starts_with("*1\r\n*6\r\n") && entry.contains(words), "{entry}");
    }
    let is_divided = |request: &&Value| {
        let steps =
            request["steps"].as_array().unwrap().iter().map(|it| it["step"].as_str().unwrap());
        request["key"] == "private-key" && steps.into_iter().any(|step| step == "reply")
    };
    eventually("all three writes have the steps of their leader", || {
        let slow: Value = serde_json::from_str(&ask(&nodes[0], "slow -o json")).unwrap();
        such_that(slow, |slow| {
            slow["requests"].as_array().unwrap().iter().filter(is_divided).count() == 3
        })
    });
    await_answer(&nodes[1], "slow", &["put private-key", "of their time in `"]);

    // A script that computes for some milliseconds, whatever the machine.
    nodes[0].redis("EVAL \"for i = 1, 3000000 do end\" 1 k");
    assert!(nodes[0].redis("LATENCY LATEST").contains("$7\r\ncommand\r\n"));
    assert_eq!(nodes[0].redis("LATENCY RESET command\r\nLATENCY HISTORY command"), ":1\r\n*0\r\n");
    let log = nodes.remove(0).process.end_by(Signal::KILL).stderr;
    assert!(log.contains("a request was slow") && !log.contains("private"), "{log}");
}

#[test]
fn a_full_disk_is_a_finding_and_an_event_and_the_log_names_keys_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let disk = rustix::fs::statvfs(dir.path()).unwrap();
    if disk.f_bavail * disk.f_frsize >= 1 << 40 {
        return eprintln!("skipped: no reserve is as large as the free space of this disk");
    }
    let mut command = serve(dir.path(), &[]);
    command.env("FLOTILLA_STORAGE__DISK_RESERVE", "1TiB");
    command.env("FLOTILLA_DIAGNOSIS__SLOW_AFTER", "0s").env("FLOTILLA_DIAGNOSIS__LOG_KEYS", "true");
    let node = Node::of(Process::start(&mut command));
    assert!(node.redis("SET refused-key 1").starts_with("-DISKFULL"));
    await_answer(&node, "explain", &["READ-ONLY", "The disk of node 1 is full"]);
    await_answer(&node, "events --kind writes", &["node 1 takes no new data: its disk is full"]);
    await_answer(&node, "slow", &["put refused-key", "failed"]);
    node.await_body("/metrics", "\nflotilla_disk_full_in_seconds 0\n");
    node.process.await_log("key=\"refused-key\"");
}

/// A disk reserve above the free space simulates a volume that is too small for the default
/// reserve.
#[test]
fn a_small_volume_is_explained_by_the_reserve_its_size_and_its_setting() {
    let dir = tempfile::tempdir().unwrap();
    let disk = rustix::fs::statvfs(dir.path()).unwrap();
    if disk.f_bavail * disk.f_frsize >= 1 << 40 {
        return eprintln!("skipped: no reserve is as large as the free space of this disk");
    }
    let reserve = ("FLOTILLA_STORAGE__DISK_RESERVE", "1TiB");
    let mut check = flotilla(&["config", "check", "--data-dir"]);
    let checked = crate::kit::run(check.arg(dir.path()).envs([reserve])).stderr;
    let node = Node::of(Process::start(serve(dir.path(), &[]).envs([reserve])));
    let words = ["reserve", "1048576 MiB", "storage.disk_reserve"];
    for request in ["SET k v", "RPUSH l v", "EVAL \"return redis.call('set', KEYS[1], 1)\" 1 k"] {
        let reply = node.redis(request);
        assert!(words.iter().all(|word| reply.contains(word)), "{request}: {reply}");
    }
    node.process.await_log("a reserve of 1048576 MiB (storage.disk_reserve)");
    await_answer(&node, "explain", &words);
    await_answer(&node, "status", &["reserve of 1TiB (storage.disk_reserve)"]);
    assert!(checked.contains("writes would be refused"), "{checked}");
}

#[test]
fn a_user_who_may_only_watch_reads_no_keys() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(&dir.path().join("data"), &[]);
    node.redis("CONFIG SET slowlog-log-slower-than 0\r\nSET private-key 1");
    // A new cluster accepts users only shortly after its start, so retry.
    node.await_reply("ACL SETUSER watcher on >secret +flotilla.metrics", "+OK\r\n");
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"secret").unwrap();
    let command = format!("slow --user watcher --password-file {}", file.path().display());
    assert!(!await_answer(&node, &command, &["put #"]).contains("private"));
    assert!(ask(&node, "slow").contains("put private-key"));
}

/// Runs `test` while `clients` store orders and add to one total.
fn with_orders(node: &Node, clients: usize, test: &dyn Fn()) {
    let order = format!("MULTI\r\nSET order{clients} items\r\nINCR total\r\nEXEC\r\n");
    match clients {
        0 => test(),
        _ => with_client((node, "shop"), (&order, Duration::ZERO), || {
            with_orders(node, clients - 1, test)
        }),
    }
}

#[test]
#[ignore = "slow"]
fn a_border_that_cuts_contended_writes_is_named_and_not_made_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = serve(directory.path(), &["--split-at", "p"]);
    command.env("FLOTILLA_LANES", "2");
    for (name, value) in [("SPLIT_LOAD", "20"), ("LOAD_PERIOD", "1s"), ("SPLIT_IDLE_PERCENT", "0")]
    {
        command.env(format!("FLOTILLA_PLACEMENT__{name}"), value);
    }
    let node = Node::of(Process::start(&mut command));
    node.await_ready();
    crate::kit::await_success(&["placement", "pause", "--admin-addr", &node.admin]);
    with_orders(&node, 8, &|| {
        _ = await_answer(
            &node,
            "explain",
            &["wait for the key total", "`flotilla shard merge 1 2`"],
        )
    });
    crate::kit::await_success(&["shard", "merge", "1", "2", "--admin-addr", &node.admin]);
    with_orders(&node, 8, &|| {
        ask(&node, "placement resume");
        await_answer(&node, "explain", &["does not split by load", "share the key total"]);
        await_answer(&node, "placement", &["cut its transactions"]);
    });
}

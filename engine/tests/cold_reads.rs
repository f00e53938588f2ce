//! Reads of rows that are in no cache overlap, and do not wait for long reads, such as sweeps and counts.
#![cfg(all(feature = "server", target_os = "linux", target_env = "gnu"))]

use crate::kit::slow_disk::SlowDisk;
use crate::kit::{Node, Process, eventually, serve, such_that};
use rustix::process::Signal;
use std::path::Path;

const ROWS: usize = 4000;

/// A node that was restarted after `writes` for each row, on a slow disk.
fn cold_node(directory: &Path, flags: &[&str], writes: &[&str]) -> (Node, SlowDisk) {
    let mut command = serve(directory, flags);
    command.env("FLOTILLA_STORAGE__CACHE_BYTES", "1MiB").env("FLOTILLA_LANES", "2");
    command.env("FLOTILLA_LIMITS__VALUE_BYTES_MAX", "64KiB");
    let disk = SlowDisk::below(&mut command);
    let node = Node::of(Process::start(&mut command));
    node.await_ready();
    let (mut client, value) = (node.client(), "v".repeat(700));
    for write in writes.iter().map(|write| write.replace('$', &value)) {
        (0..ROWS).for_each(|row| client.send(&write.replace('#', &row.to_string())));
        (0..ROWS).for_each(|_| assert!(!client.text().starts_with('-')));
    }
    node.process.end_by(Signal::TERM);
    disk.slow_down();
    let node = Node::of(Process::start(&mut command));
    node.await_ready();
    (node, disk)
}

#[test]
fn the_cold_reads_of_one_shard_overlap() {
    let directory = tempfile::tempdir().unwrap();
    let writes = ["SET s# $", "HSET h# f $"];
    let (node, disk) = cold_node(directory.path(), &["--shards", "1"], &writes);
    let mut rows = (0..).map(|number: usize| (number * 997 % ROWS).to_string());
    let mget = format!("MGET{}", " s#".repeat(64));
    for (clients, depth, request, reply) in [
        (64, 1, "GET s#", "$700"),
        (1, 32, "GET s#", "$700"),
        (1, 1, mget.as_str(), "*64\r\n$700"),
        (64, 1, "MGET s# s#", "*2\r\n$700"),
        (64, 1, "HGET h# f", "$700"),
        (64, 1, "HSET h# f w", ":0"),
        (64, 1, "APPEND s# w", ":7"),
    ] {
        let mut clients: Vec<_> = (0..clients).map(|_| node.client()).collect();
        let pipeline = format!("{request}\r\n").repeat(depth);
        disk.slow_down();
        eventually(&format!("the reads of {request} overlap"), || {
            for client in &mut clients {
                let parts = pipeline.split_inclusive('#');
                client.write(
                    parts.map(|it| it.replace('#', &rows.next().unwrap())).collect::<String>(),
                );
            }
            for client in &mut clients {
                (0..depth).for_each(|_| assert!(client.text().starts_with(reply), "{request}"));
            }
            such_that(disk.overlap(), |reads| *reads >= 16)
        });
    }
}

#[test]
fn a_get_passes_long_reads_that_wait_for_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let writes = ["SET a# $", "SET b# $", "SET c# $", "SET d# $"];
    let (node, disk) = cold_node(directory.path(), &["--split-at", "b,c,d"], &writes);
    let log = disk.slow_down();
    log.lock().unwrap();
    let mut counting = node.client();
    counting.send("DBSIZE");
    eventually("two counts hang", || disk.hanging() >= 2);
    disk.speed_up();
    assert!(node.client().ask("GET d2000").starts_with("$700"));
    node.await_body("/metrics", "flotilla_store_reads_in_flight 2\n");
}

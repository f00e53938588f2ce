//! Nodes whose log has no reader: they keep running, reconnect with each other, and end cleanly.

use std::process::Stdio;

use rustix::process::Signal;

use crate::kit::{Node, Process, TestCluster, serve};

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_for_the_log_is_no_reason_to_end() {
    let directory = tempfile::tempdir().unwrap();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let node = Node::of(Process::start_with_log(&mut serve(directory.path(), &[]), full.into()));
    node.await_ready();
    assert_eq!(node.redis("SET a 1"), "+OK\r\n");
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
}

/// The log's pipe is closed, as after `flotilla serve 2>&1 | tee node.log` when `tee` has exited.
#[test]
fn nodes_whose_logs_have_no_reader_find_a_peer_that_comes_back() {
    let cluster = TestCluster::new(3).flags(&["--log", "debug"]);
    let start = |id| {
        let (reader, log) = std::io::pipe().unwrap();
        drop(reader);
        Process::start_with_log(&mut cluster.command(id, &[]), Stdio::from(log))
    };
    let processes = [1, 2, 3].map(start);
    let [first, second, third] = processes.map(Node::of);
    [&first, &second, &third].into_iter().for_each(Node::await_ready);
    third.process.end_by(Signal::KILL);
    let third = Node::of(start(3));
    third.await_ready();
    for node in [first, second, third] {
        assert_eq!(node.get("/healthz").code, 200);
        assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    }
}

/// Nobody reads the log's pipe, as in a terminal that was stopped with Ctrl-S.
#[test]
fn a_stalled_reader_does_not_block_the_node() {
    let directory = tempfile::tempdir().unwrap();
    let (_reader, log) = std::io::pipe().unwrap();
    let mut command = serve(directory.path(), &["--log", "trace", "--shards", "64"]);
    let node = Node::of(Process::start_with_log(&mut command, Stdio::from(log)));
    node.await_ready();
    for n in 0..200 {
        assert_eq!(node.redis(&format!("SET k{n} 1")), "+OK\r\n");
    }
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
}

/// A reader that starts late, such as a pager, still gets the reason why the node ended.
#[test]
#[cfg(target_os = "linux")]
fn the_last_lines_wait_for_a_reader_who_is_late() {
    use crate::kit::{eventually, free_addresses};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    let directory = tempfile::tempdir().unwrap();
    let [taken] = free_addresses();
    let _listener = TcpListener::bind(&taken).unwrap();
    let (mut reader, log) = std::io::pipe().unwrap();
    let mut filler = log.try_clone().unwrap();
    let filled = std::thread::spawn(move || filler.write_all(&vec![b'.'; 1 << 20]));
    let mut command = serve(directory.path(), &["--resp-addr", &taken]);
    let process = Process::start_with_log(&mut command, Stdio::from(log));
    // The pipe is full until the test reads: the process is blocked in its log, or has ended.
    eventually("the process has started its threads or has ended", || {
        let status = process.system_status();
        !status.contains("Threads:\t1\n") || status.contains("State:\tZ")
    });
    // The command holds the pipe open too.
    drop(command);
    let mut all = Vec::new();
    reader.read_to_end(&mut all).unwrap();
    filled.join().unwrap().unwrap();
    assert_eq!(process.wait().code, Some(1));
    let told = String::from_utf8_lossy(&all).replace('.', "");
    assert!(told.contains("flotilla: cannot listen on resp_addr"), "{told}");
}

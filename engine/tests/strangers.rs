//! Unauthenticated connections: how much memory they can make a node hold, and that they cannot
//! lock other clients out.

use crate::kit::{
    Client, DEADLINE, Node, Process, eventually, http, path_text, run_with, serve, such_that,
};
use crate::protection::{certificates, password};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

const LOGIN: &str = "AUTH \"open sesame\"";

/// Less than the time after which the node closes unauthenticated connections anyway.
const SOON: Duration = Duration::from_secs(8);

/// Opens connections that send `bytes`, and then nothing more.
fn stall(address: &str, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        // The node may have closed the connection already.
        let _ = stream.write_all(bytes);
        stream
    };
    (0..count).map(open).collect()
}

#[track_caller]
fn assert_probe_is_answered(node: &Node, beside: &[u8]) {
    let mut probe = TcpStream::connect(&node.admin).unwrap();
    probe.set_read_timeout(Some(SOON)).unwrap();
    probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    let read = probe.read_to_string(&mut response);
    assert!(response.contains(" 200 "), "beside \"{}\": {read:?}", beside.escape_ascii());
}

/// A node with a password, and with this limit on its Redis clients.
fn node_with_password(directory: &Path, connections_max: &str) -> Node {
    let (file, audit) = (password(directory), directory.join("audit"));
    let arguments = ["--password-file", path_text(&file), "--audit-log", path_text(&audit)];
    let mut command = serve(&directory.join("data"), &arguments);
    Node::of(Process::start(command.env("FLOTILLA_LIMITS__CONNECTIONS_MAX", connections_max)))
}

#[test]
fn stalled_connections_keep_no_probe_out() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    for bytes in [
        &b""[..],
        b"GET /status HTTP/1.1\r\nX: ",
        b"GET /healthz HTTP/1.1\r\n\r\n",
        b"GET /status HTTP/1.1\r\n\r\n",
        b"POST /nodes HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 99\r\n\r\n{",
    ] {
        let _stalled = stall(&node.admin, 300, bytes);
        assert_probe_is_answered(&node, bytes);
        assert_eq!(node.get("/status").code, 200);
    }
}

#[test]
fn stalled_handshakes_keep_no_probe_and_no_operator_out() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, file) = (certificates(dir.path()), password(dir.path()));
    let login = ["--certs", path_text(&certs), "--password-file", path_text(&file)];
    let node = Node::serve(&dir.path().join("data"), &login);
    node.await_ready();
    for bytes in [&b""[..], b"\x16\x03\x01"] {
        let _stalled = stall(&node.admin, 300, bytes);
        assert_probe_is_answered(&node, bytes);
        let status = run_with(&[&["status", "--admin-addr", &node.admin], &login[..]].concat());
        assert!(status.stdout.contains("node 1"), "{status:?}");
    }
}

#[test]
fn every_port_closes_a_silent_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, file) = (certificates(dir.path()), password(dir.path()));
    let [peer] = crate::kit::free_addresses();
    let flags =
        ["--certs", path_text(&certs), "--password-file", path_text(&file), "--peer-addr", &peer];
    let node = Node::serve_with_short_waits(&dir.path().join("data"), &flags);
    let plain = Node::serve_with_short_waits(&dir.path().join("plain"), &[]);
    let mut silent = stall(&plain.admin, 1, b"");
    for address in [&node.admin, &node.resp, &peer] {
        silent.extend([&b""[..], b"\x16\x03\x01"].iter().flat_map(|it| stall(address, 1, it)));
    }
    for (at, mut stream) in silent.into_iter().enumerate() {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let read = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_ne!(read, Err(ErrorKind::WouldBlock), "connection {at}");
    }
}

#[test]
fn an_operator_keeps_the_connection_while_strangers_come() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let mut operator = Client::connect(&node.admin);
    let request =
        "HEAD /status HTTP/1.1\r\nAuthorization: Basic ZGVmYXVsdDpvcGVuIHNlc2FtZQ==\r\n\r\n";
    for _ in 0..2 {
        operator.write(request);
        assert_eq!(operator.line(), "HTTP/1.1 200 OK");
        while !operator.line().is_empty() {}
        let _stalled = stall(&node.admin, 300, b"G");
        assert_probe_is_answered(&node, b"G");
    }
}

#[test]
fn idle_strangers_keep_no_client_with_a_login_out() {
    // More connections than the limit for unauthenticated ones, then more than the total limit.
    for (connections_max, strangers) in [("10000", 1100), ("10", 30)] {
        let dir = tempfile::tempdir().unwrap();
        let node = node_with_password(dir.path(), connections_max);
        let mut earlier = node.client();
        earlier.check(LOGIN, "+OK\r\n");
        let begun = Instant::now();
        let _idle = stall(&node.resp, strangers, b"");
        node.client().check(LOGIN, "+OK\r\n");
        assert!(begun.elapsed() < SOON, "{:?}", begun.elapsed());
        earlier.check("PING", "+PONG\r\n");
    }
}

#[test]
fn lines_are_short_before_a_login() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let long = "1".repeat(20_000);
    for (start, error) in
        [("GET ", "inline request"), ("*", "mbulk count string"), ("*1\r\n$", "bulk count string")]
    {
        let mut stranger = node.client();
        stranger.send_inline(&format!("{start}{long}"));
        assert_eq!(stranger.line(), format!("-ERR Protocol error: too big {error}"));
    }
    assert_eq!(node.redis(&format!("{LOGIN}\r\nSET k {long}")), "+OK\r\n+OK\r\n");
}

#[test]
fn headers_are_short_before_a_login() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let ask = |bytes| {
        let header = format!("Cookie: {}", "x".repeat(bytes));
        http::request(&node.admin, "GET /status", &[&header], "").map(|it| it.code).ok()
    };
    assert_eq!([ask(30_000), ask(40_000)], [Some(401), None]);
}

#[test]
fn requests_of_a_stranger_who_reads_no_replies_are_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let mut stranger = TcpStream::connect(&node.resp).unwrap();
    socket2::SockRef::from(&stranger).set_send_buffer_size(64 << 10).unwrap();
    stranger.set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    // Each reply is as long as its request, so the node stops reading once the socket's buffer for
    // replies is full.
    let request = format!("HELLO 3 {}\r\n", "x".repeat(8 << 10));
    let sent = (0..4096).take_while(|_| stranger.write_all(request.as_bytes()).is_ok()).count();
    assert!(sent < 2048, "the node took {} MiB", sent / 128);
}

/// Without the pause, a few unauthenticated clients would take most of the time of a thread that
/// also serves others.
#[test]
fn a_stranger_whose_requests_are_refused_is_paused() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let (begun, mut stranger) = (Instant::now(), node.client());
    stranger.write("PING\r\n".repeat(1000));
    // On a slow machine the pauses are longer, and the time for a login ends the connection first.
    let replies: Vec<String> = (0..1000).map_while(|_| stranger.try_line()).collect();
    let (count, elapsed) = (replies.len(), begun.elapsed());
    assert!(replies.iter().all(|reply| reply.starts_with("-NOAUTH")));
    if count == 1000 {
        // The node pauses for at least a millisecond after every second request.
        assert!(elapsed >= Duration::from_millis(490), "{elapsed:?}");
    } else {
        assert!(count >= 10 && elapsed >= SOON, "{count} replies in {elapsed:?}");
        let end = stranger.stream().read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "{end:?}");
    }
}

#[test]
fn a_refusal_makes_a_short_line_in_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let node = node_with_password(dir.path(), "100");
    let mut stranger = node.client();
    stranger.send_words(&["AUTH", &"\u{1}\u{9b}".repeat(5000), "wrong"]);
    assert!(stranger.line().starts_with("-WRONGPASS"));
    // The name has 15,000 bytes of 0x01.
    let login = format!("Authorization: Basic {}Onh4", "AQEB".repeat(5000));
    assert_eq!(http::request(&node.admin, "GET /status", &[&login], "").unwrap().code, 401);
    let log = eventually("both are logged", || {
        let log = std::fs::read_to_string(dir.path().join("audit")).unwrap();
        such_that(log, |log| log.matches('\n').count() == 2)
    });
    for line in log.lines() {
        assert!(line.len() < 1024, "{} bytes", line.len());
        assert!(!line.contains(char::is_control), "{line:?}");
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(event["user"].as_str().unwrap().starts_with('\u{1}'), "{line}");
    }
}

#[test]
fn acl_log_keeps_little_of_a_long_client_name() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    let mut client = node.client();
    client.check(&format!("CLIENT SETNAME {}", "n".repeat(100_000)), "+OK\r\n");
    assert!(client.ask("AUTH nobody wrong").starts_with("-WRONGPASS"));
    let log = client.ask("ACL LOG");
    assert!(log.len() < 4096 && log.contains(" user=default "), "{} bytes", log.len());
}

#[test]
fn a_client_with_tls_learns_that_there_are_too_many() {
    let dir = tempfile::tempdir().unwrap();
    let certs = certificates(dir.path());
    let mut command =
        serve(&dir.path().join("data"), &["--certs", path_text(&certs), "--insecure"]);
    let node = Node::of(Process::start(command.env("FLOTILLA_LIMITS__CONNECTIONS_MAX", "1")));
    let mut only = node.client();
    only.check("PING", "+PONG\r\n");
    // Other refused connections, which never complete their handshake, do not delay the refusal.
    let _stalled = stall(&node.resp, 100, b"\x16\x03\x01");
    let refused = run_with(&["get", "k", "--addr", &node.resp, "--certs", path_text(&certs)]);
    assert!(refused.stderr.contains("max number of clients reached"), "{refused:?}");
    node.client().check("PING", "-ERR max number of clients reached\r\n");
}

#[test]
fn the_peer_port_takes_no_long_message_without_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, [peer]) = (certificates(dir.path()), crate::kit::free_addresses());
    let _node = Node::serve(
        &dir.path().join("data"),
        &["--certs", path_text(&certs), "--peer-addr", &peer],
    );
    // The header of a bootstrap view of 4 MiB, in version 4 of the protocol.
    let header = [&b"FLOTPEER\x04\x00\x04\x01"[..], &(4_u32 << 20).to_le_bytes(), &[0; 4]].concat();
    let mut stranger = stall(&peer, 1, &header).remove(0);
    stranger.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut refusal = Vec::new();
    let read = stranger.read_to_end(&mut refusal).map_err(|error| error.kind());
    assert_ne!(read, Err(ErrorKind::WouldBlock));
    assert!(refusal.escape_ascii().to_string().contains("too long"), "{refusal:?}");
}

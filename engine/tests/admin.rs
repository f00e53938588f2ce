//! The admin server, over real connections, with a fake node.
#![cfg(feature = "server")]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla::server::admin::view::{NodeView, Readiness};
use flotilla::server::admin::{AdminNode, AdminServer};
use flotilla_shard::{Epoch, NodeId, Role, ShardStatus};
use flotilla_storage::{GroupId, KeyRange};
use prometheus::Registry;
use serde_json::{Value, json};

use crate::kit::{DEADLINE, http};

/// A node whose state the test sets.
struct FakeNode {
    shards: Mutex<Vec<ShardStatus>>,
    failure: Mutex<Option<String>>,
    registry: Registry,
}

impl AdminNode for FakeNode {
    fn view(&self) -> NodeView {
        NodeView::new(1, "test", &self.shards.lock().unwrap(), &BTreeSet::from([2]))
    }

    fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap().clone()
    }

    fn registry(&self) -> Registry {
        self.registry.clone()
    }
}

fn shard(group: u64, start: &'static [u8], end: Option<&'static [u8]>) -> ShardStatus {
    ShardStatus {
        group: GroupId(group),
        range: KeyRange { start: Bytes::from_static(start), end: end.map(Bytes::from_static) },
        epoch: Epoch { version: 1, conf_version: 1 },
        role: Role::Leader,
        leader: Some(NodeId(1)),
        term: 3,
        last_index: 9,
        commit_index: 9,
        applied_index: 9,
        persisted_index: 9,
        keys_estimate: 12,
        suspect: false,
        needs_snapshot: false,
        installing: false,
        leased: false,
        nodes: vec![NodeId(3), NodeId(1), NodeId(2)],
    }
}

/// An admin server with its fake node and its runtime, stopped on drop.
struct TestServer {
    node: Arc<FakeNode>,
    server: Option<AdminServer>,
    address: String,
    runtime: tokio::runtime::Runtime,
}

impl TestServer {
    fn open(shards: Vec<ShardStatus>) -> TestServer {
        let node = Arc::new(FakeNode {
            shards: Mutex::new(shards),
            failure: Mutex::new(None),
            registry: Registry::new(),
        });
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _inside = runtime.enter();
        let server = AdminServer::start(listener, Arc::clone(&node) as Arc<dyn AdminNode>).unwrap();
        let address = server.address().to_string();
        drop(_inside);
        TestServer { node, server: Some(server), address, runtime }
    }

    fn get(&self, path: &str) -> http::Response {
        http::get(&self.address, path).unwrap()
    }

    fn json(&self, path: &str) -> (u16, Value) {
        let response = self.get(path);
        (response.code, response.json())
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.runtime.block_on(self.server.take().unwrap().shutdown());
    }
}

#[test]
fn status_has_the_promised_shape() {
    let mut last = shard(2, b"\x20\xff", None);
    last.role = Role::Candidate;
    last.leader = None;
    last.suspect = true;
    let server = TestServer::open(vec![last, shard(1, b"", Some(b"\x20\xff"))]);
    let (code, body) = server.json("/status");
    assert_eq!(code, 200);
    assert_eq!(body["node_id"], json!(1));
    assert_eq!(body["cluster"], json!("test"));
    let epoch = json!({ "version": 1, "conf_version": 1 });
    assert_eq!(
        body["shards"],
        json!([
            { "group": 1, "start": "", "end": "20ff", "epoch": epoch, "role": "leader", "leader": 1,
              "term": 3, "last_index": 9, "commit_index": 9, "applied_index": 9, "keys_estimate": 12 },
            { "group": 2, "start": "20ff", "end": "", "epoch": epoch, "role": "candidate",
              "leader": null, "term": 3, "last_index": 9, "commit_index": 9, "applied_index": 9,
              "keys_estimate": 12 },
        ])
    );
    assert_eq!(body["suspect"], json!([2]));
    assert_eq!(body["damaged"], json!([]));
    assert_eq!(body["installing"], json!([]));
    let node = |id: u64, connected: bool| json!({ "node_id": id, "connected": connected });
    assert_eq!(body["nodes"], json!([node(1, true), node(2, true), node(3, false)]));
    assert_eq!(body["placement"][0], json!({ "group": 1, "nodes": [1, 2, 3] }));
}

#[test]
fn ready_means_led_and_applied() {
    let server = TestServer::open(Vec::new());
    let (code, body) = server.json("/readyz");
    assert_eq!(code, 503, "a node without shards is not ready");
    assert!(
        body["reason"].as_str().is_some_and(|reason| reason.contains("not bootstrapped yet")),
        "{body}"
    );

    *server.node.shards.lock().unwrap() = vec![shard(1, b"", None)];
    assert_eq!(server.json("/readyz"), (200, json!({ "ready": true })));

    let mut behind = shard(1, b"", Some(b"a"));
    behind.commit_index = 5000;
    let mut headless = shard(2, b"a", None);
    headless.leader = None;
    *server.node.shards.lock().unwrap() = vec![behind, headless, shard(3, b"b", None)];
    let response = server.get("/readyz");
    assert_eq!(response.code, 503);
    let readiness: Readiness = serde_json::from_slice(&response.body).unwrap();
    assert!(!readiness.ready);
    let waiting: Vec<(u64, u64)> =
        readiness.waiting.iter().map(|shard| (shard.group, shard.lag_entries)).collect();
    assert_eq!(waiting, [(1, 4991), (2, 0)]);

    let mut lost = shard(1, b"", None);
    lost.suspect = true;
    *server.node.shards.lock().unwrap() = vec![lost];
    let (code, body) = server.json("/readyz");
    assert_eq!(code, 503);
    let reason = body["waiting"][0]["reason"].as_str().expect("there is a reason");
    assert!(reason.contains("lost journal content"), "{reason}");
}

#[test]
fn a_node_that_stopped_itself_is_neither_healthy_nor_ready() {
    let server = TestServer::open(vec![shard(1, b"", None)]);
    assert_eq!(server.json("/healthz"), (200, json!({ "healthy": true })));

    *server.node.failure.lock().unwrap() = Some("sync failed".to_owned());
    let (code, body) = server.json("/healthz");
    assert_eq!((code, &body["reason"]), (500, &json!("sync failed")));
    let (code, body) = server.json("/readyz");
    assert_eq!((code, &body["failure"]), (503, &json!("sync failed")));
}

#[test]
fn metrics_are_prometheus_text() {
    let server = TestServer::open(Vec::new());
    let counter = prometheus::IntCounter::new("flotilla_test_total", "A test.").unwrap();
    counter.inc();
    server.node.registry.register(Box::new(counter)).unwrap();
    let response = server.get("/metrics");
    assert_eq!(response.code, 200);
    assert!(response.head.to_lowercase().contains("content-type: text/plain; version=0.0.4"));
    assert_eq!(
        response.text(),
        "# HELP flotilla_test_total A test.\n# TYPE flotilla_test_total counter\nflotilla_test_total 1\n"
    );
}

#[test]
fn other_paths_and_methods_are_refused() {
    let server = TestServer::open(Vec::new());
    for path in ["/nothing", "/metrics/", "/status/1", "/../etc/passwd"] {
        assert_eq!(server.get(path).code, 404, "{path}");
    }
    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
        let response =
            http::request(&server.address, &format!("{method} /status"), &[], "").unwrap();
        assert_eq!(response.code, 405, "{method}");
    }
}

#[test]
fn invalid_requests_close_the_connection_and_do_no_harm() {
    let server = TestServer::open(Vec::new());
    for nonsense in [&b"\x00\xff\x00\xff\r\n\r\n"[..], &[b'A'; 1 << 20]] {
        let mut stream = TcpStream::connect(&server.address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        // The server may close the connection while the test still writes.
        let _ = stream.write_all(nonsense);
        let mut answer = Vec::new();
        if stream.read_to_end(&mut answer).is_ok() {
            assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 4"), "{answer:?}");
        }
    }
    assert_eq!(server.get("/healthz").code, 200);
}

#[test]
fn it_answers_while_many_connections_idle() {
    let server = TestServer::open(Vec::new());
    let _idle: Vec<TcpStream> =
        (0..50).map(|_| TcpStream::connect(&server.address).unwrap()).collect();
    let begun = Instant::now();
    assert_eq!(server.get("/healthz").code, 200);
    assert!(begun.elapsed() < Duration::from_secs(25), "idle connections are closed after 30 s");
}

#[test]
fn upgrades_are_reported_and_ordered_by_json_only() {
    let server = TestServer::open(Vec::new());
    assert_eq!(server.json("/upgrade").0, 503, "this node says nothing about it");
    let ask = |body: &str| http::post_json(&server.address, "/upgrade", body).unwrap();
    let refused = ask("{\"order\":\"finish\"}");
    assert_eq!(refused.code, 409);
    assert!(refused.text().contains("does not support upgrade orders"));
    assert_eq!(ask("{\"order\":\"sink\"}").code, 422);
    // The request as a cross-site HTML form would send it.
    let (form, order) = (["Content-Type: text/plain"], r#"{"order":"finish"}"#);
    assert_eq!(http::request(&server.address, "POST /upgrade", &form, order).unwrap().code, 415);
}

#[test]
fn nodes_are_listed_and_ordered_by_json_only() {
    let server = TestServer::open(Vec::new());
    assert_eq!(server.json("/nodes").0, 503, "this node says nothing about them");
    let ask = |body: &str| http::post_json(&server.address, "/nodes", body).unwrap();
    for order in [
        r#"{"order":"drain","node":3}"#,
        r#"{"order":"undrain","node":3}"#,
        r#"{"order":"replace","node":3}"#,
        r#"{"order":"replace","node":3,"accept_data_loss":true}"#,
        r#"{"order":"remove","node":3}"#,
        r#"{"order":"copies","copies":5}"#,
    ] {
        let refused = ask(order);
        assert_eq!(refused.code, 409, "{order}");
        let reason = refused.text();
        assert!(reason.contains("does not support orders about nodes"), "{reason}");
    }
    for order in [
        r#"{"order":"sink","node":3}"#,
        r#"{"order":"drain"}"#,
        r#"{"order":"drain","node":"3"}"#,
        r#"{"order":"remove","node":3,"force":true}"#,
    ] {
        assert_eq!(ask(order).code, 422, "{order}");
    }
    // The request as a cross-site HTML form would send it.
    let (form, order) = (["Content-Type: text/plain"], r#"{"order":"drain","node":3}"#);
    assert_eq!(http::request(&server.address, "POST /nodes", &form, order).unwrap().code, 415);
}

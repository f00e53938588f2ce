//! Commands that learn the state of all nodes from one of them.

use crate::kit::{Node, TestCluster, http, run_with};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use rustix::process::Signal;
use serde_json::{Value, json};

/// Starts a proxy for a node's admin port that behaves like a release without the `/cluster`
/// routes. Returns its address.
fn as_earlier_release(node: &Node) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, admin) = (listener.local_addr().unwrap().to_string(), node.admin.clone());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let response = match head[0].split(' ').nth(1).unwrap() {
                path if path.starts_with("/cluster/") => b"HTTP/1.0 404 Not Found\r\n\r\n".to_vec(),
                path => {
                    let body = http::get(&admin, path).unwrap().body;
                    [b"HTTP/1.0 200 OK\r\n\r\n", &body[..]].concat()
                }
            };
            stream.write_all(&response).unwrap();
        }
    });
    address
}

fn ask(line: &str, addresses: &str) -> (Option<i32>, Value) {
    let mut words: Vec<&str> = line.split(' ').collect();
    words.extend(["--admin-addr", addresses, "-o", "json", "--timeout", "30s"]);
    let ended = run_with(&words);
    (ended.code, serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{ended:?}")))
}

fn ids(nodes: &Value) -> Vec<u64> {
    nodes.as_array().unwrap().iter().map(|node| node["node_id"].as_u64().unwrap()).collect()
}

#[test]
fn one_node_speaks_for_all_and_a_silent_one_forbids_a_stop() {
    let (_cluster, nodes) = TestCluster::serve_three();
    let second = &nodes[1].admin;
    let (code, status) = ask("status --wait 50s", second);
    assert_eq!((code, ids(&status["nodes"])), (Some(0), vec![2, 1, 3]), "{status}");
    let (code, upgrade) = ask("upgrade status", second);
    assert_eq!((code, ids(&upgrade["nodes"])), (Some(0), vec![1, 2, 3]), "{upgrade}");

    let earlier = as_earlier_release(&nodes[0]);
    let (code, check) = ask("node check 2", &earlier);
    assert_eq!((code, &check["unasked_nodes"]), (Some(1), &json!([2, 3])), "{check}");
    assert!(check["reason"].as_str().unwrap().starts_with("node 3 did not report"), "{check}");
    let (code, upgrade) = ask("upgrade status", &earlier);
    assert_eq!((code, ids(&upgrade["silent"])), (Some(0), vec![2, 3]), "{upgrade}");
    let (code, status) = ask("status --wait 50s", &format!("{earlier},{second}"));
    assert_eq!((code, ids(&status["nodes"])), (Some(0), vec![1, 2, 3]), "{status}");

    // A stopped process keeps its connections open for some seconds. The result must be the same
    // before and after they time out.
    nodes[2].process.signal(Signal::STOP);
    let (code, status) = ask("status --wait 0s", second);
    assert!(code == Some(1) && ids(&status["silent"]).contains(&3), "{status}");
    let (code, check) = ask("node check 1", second);
    assert_eq!((code, &check["may_stop"]), (Some(1), &json!(false)), "{check}");
}

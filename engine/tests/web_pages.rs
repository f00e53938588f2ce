//! Requests that a page of another site can make a browser send to a node of its machine.

use crate::kit::{Client, DEADLINE, Node, http, path_text, run_with};
use crate::protection::password;
use std::io::{Read, Write};
use std::net::TcpStream;

const JSON: &str = "Content-Type: application/json\r\n";

/// Sends `request` as it is, and returns everything up to the end of the connection.
fn exchange(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    // The server may reset the connection.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

/// The response to a request that names `host`. `headers` end with a line end.
fn ask(address: &str, line: &str, host: &str, headers: &str) -> String {
    let rest = "Connection: close\r\nContent-Length: 2\r\n\r\n{}";
    exchange(address, &format!("{line} HTTP/1.1\r\nHost: {host}\r\n{headers}{rest}"))
}

fn code(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or(response)
}

#[test]
fn a_name_that_another_site_may_own_is_refused_on_every_route() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    for line in ["GET /status", "GET /metrics", "GET /console", "GET /later", "POST /backup"] {
        let response = ask(&node.admin, line, "site.example:7201", JSON);
        assert_eq!(code(&response), "403", "{line}");
        assert!(response.contains("--admin-hosts site.example"), "{response}");
    }
    let status = |host, headers| code(&ask(&node.admin, "GET /status", host, headers)).to_owned();
    for host in ["localhost.site.example", "127.0.0.1.site.example", "Site.Example.", "com."] {
        assert_eq!(status(host, ""), "403", "{host}");
    }
    // A node without a password accepts any credentials, such as default:x.
    assert_eq!(status("site.example", "Authorization: Basic ZGVmYXVsdDp4\r\n"), "403");
    for host in ["10.0.0.1:1", "[::1]:1", "LocalHost", "node_1:1", "db-0.db.shop.svc.cluster.local"]
    {
        assert_eq!(status(host, ""), "200", "{host}");
    }
    assert_eq!(code(&ask(&node.admin, "GET /healthz", "site.example", "")), "200");
    // First the request as the `flotilla` commands of all releases send it, then as a proxy
    // forwards a browser's request.
    let command = "GET /status HTTP/1.0\r\nHost: db.example:7201\r\nAccept: */*\r\n";
    assert_eq!(code(&exchange(&node.admin, &format!("{command}\r\n"))), "200");
    assert_eq!(code(&exchange(&node.admin, &format!("{command}User-Agent: x\r\n\r\n"))), "403");
}

#[test]
fn listed_names_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &["--admin-hosts", "Proxy.example:80, *.db.example"]);
    for (host, expected) in
        [("proxy.example", "200"), ("one.db.example:1", "200"), ("onedb.example", "403")]
    {
        assert_eq!(code(&ask(&node.admin, "GET /status", host, "")), expected, "{host}");
    }
    let refused = run_with(&["config", "check", "--admin-hosts", "http://proxy.example/"]);
    assert!(refused.code == Some(2) && refused.stderr.contains("host name"), "{refused:?}");
}

#[test]
fn a_password_counts_under_any_name_but_not_for_forms() {
    let dir = tempfile::tempdir().unwrap();
    let file = password(dir.path());
    let node = Node::serve(&dir.path().join("data"), &["--password-file", path_text(&file)]);
    let login = "Authorization: Basic ZGVmYXVsdDpvcGVuIHNlc2FtZQ==\r\n";
    assert_eq!(code(&ask(&node.admin, "GET /status", "db.example", login)), "200");
    assert_eq!(code(&ask(&node.admin, "GET /status", "db.example", "")), "401");
    // A browser adds the password that it remembers to the forms of other sites too.
    for path in ["/restore/rows", "/nodes", "/later"] {
        for kind in ["text/plain", "multipart/form-data", "text/plain; application/json", ""] {
            let kind =
                if kind.is_empty() { String::new() } else { format!("Content-Type: {kind}\r\n") };
            let headers = format!("{login}Origin: http://site.example\r\n{kind}");
            let response = ask(&node.admin, &format!("POST {path}"), &node.admin, &headers);
            assert_eq!(code(&response), "415", "{path} {kind}");
        }
    }
}

#[test]
fn the_redis_port_and_the_peer_port_take_no_commands_from_a_browser() {
    let dir = tempfile::tempdir().unwrap();
    let [peer] = crate::kit::free_addresses();
    let node = Node::serve(dir.path(), &["--peer-addr", &peer]);
    node.await_ready();
    for method in ["POST", "GET", "OPTIONS", "POST", "POST"] {
        let request = format!("{method} / HTTP/1.1\r\nHost: site.example\r\n\r\nSET k v\r\n");
        assert!(!exchange(&node.resp, &request).contains("+OK"), "{method}");
        assert_eq!(exchange(&peer, &request), "");
    }
    Client::connect(&node.resp).check("GET k", "$-1\r\n");
    assert_eq!(http::get(&node.admin, "/healthz").unwrap().code, 200);
    let log = node.process.end_by(rustix::process::Signal::TERM).stderr;
    assert_eq!(log.matches("sends HTTP").count(), 1, "a page must not fill the log");
}

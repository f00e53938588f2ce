//! TLS and passwords, from the view of operators and clients.

use crate::kit::{
    Client, Ended, Node, Process, TestCluster, await_success, eventually, path_text, run_with,
};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

/// Creates an authority and the certificate of all nodes; returns their folder.
pub fn certificates(directory: &Path) -> PathBuf {
    let folder = directory.join("certs");
    for command in ["ca", "node"] {
        let ended = run_with(&["cert", command, "--certs", path_text(&folder)]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    folder
}

pub fn password(directory: &Path) -> PathBuf {
    let file = directory.join("password");
    std::fs::write(&file, "open sesame\nthe next one\n").unwrap();
    #[cfg(unix)]
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    file
}

/// Sends inline commands over a plain connection; returns everything up to its end.
fn talk(address: &str, commands: &str) -> String {
    let mut client = Client::connect(address);
    client.write(commands);
    client.rest()
}

fn succeeds(ended: Ended) -> String {
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

#[test]
fn a_password_is_needed_for_everything_but_health() {
    let dir = tempfile::tempdir().unwrap();
    let file = password(dir.path());
    let node = Node::serve(&dir.path().join("data"), &["--password-file", path_text(&file)]);
    let quit = "QUIT\r\n";
    assert_eq!(
        talk(&node.resp, &format!("GET k\r\nPING\r\nAUTH wrong\r\nAUTH default open\r\n{quit}")),
        "-NOAUTH Authentication required.\r\n-NOAUTH Authentication required.\r\n\
         -WRONGPASS invalid username-password pair or user is disabled.\r\n\
         -WRONGPASS invalid username-password pair or user is disabled.\r\n+OK\r\n"
    );
    let hello = talk(&node.resp, &format!("HELLO 3\r\n{quit}"));
    assert!(hello.starts_with("-NOAUTH HELLO must be called with the client already"), "{hello}");
    let login = "AUTH \"open sesame\"\r\n";
    assert_eq!(
        talk(&node.resp, &format!("{login}SET k v\r\nRESET\r\nGET k\r\n{quit}")),
        "+OK\r\n+OK\r\n+RESET\r\n-NOAUTH Authentication required.\r\n+OK\r\n"
    );
    let hello =
        talk(&node.resp, &format!("HELLO 2 AUTH default \"the next one\"\r\nGET k\r\n{quit}"));
    assert!(hello.ends_with("$1\r\nv\r\n+OK\r\n"), "{hello}");
    // Before the login, the node refuses large requests.
    let large = talk(&node.resp, "*2\r\n$4\r\nAUTH\r\n$20000\r\n");
    assert_eq!(large, "-ERR Protocol error: invalid bulk length\r\n");
    // After the login, large values are accepted.
    let value = "x".repeat(100_000);
    let stored = talk(
        &node.resp,
        &format!("{login}*3\r\n$3\r\nSET\r\n$1\r\nl\r\n$100000\r\n{value}\r\n{quit}"),
    );
    assert_eq!(stored, "+OK\r\n+OK\r\n+OK\r\n");

    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        let mode = |path: &str| dir.path().join(path).metadata().unwrap().mode() & 0o777;
        assert_eq!([mode("data"), mode("data/store/store.redb")], [0o700, 0o600]);
    }
    assert_eq!(node.get("/healthz").code, 200);
    assert_eq!([node.get("/status").code, node.get("/metrics").code], [401, 401]);
    let refused = run_with(&["status", "--admin-addr", &node.admin]);
    assert_ne!(refused.code, Some(0));
    assert!(refused.stdout.contains("--password-file"), "{refused:?}");
    let login = ["--password-file", path_text(&file)];
    let status = [&["status", "--admin-addr", &node.admin], &login[..]].concat();
    assert!(succeeds(run_with(&status)).contains("node 1"));
    let read = [&["get", "k", "--addr", &node.resp], &login[..]].concat();
    assert_eq!(succeeds(run_with(&read)), "v\n");
}

#[test]
fn ports_with_certificates_take_only_tls() {
    let dir = tempfile::tempdir().unwrap();
    let certs = certificates(dir.path());
    let node = Node::serve(&dir.path().join("data"), &["--certs", path_text(&certs)]);
    let refused = talk(&node.resp, "PING\r\n");
    assert!(refused.starts_with("-ERR this port takes only TLS"), "{refused}");
    // Load balancers and container platforms ask in plain text.
    node.await_ready();
    let plain = |path| node.get(path).code;
    assert_eq!([plain("/healthz"), plain("/readyz"), plain("/status")], [200, 200, 403]);

    let trust = ["--certs", path_text(&certs)];
    let put = [&["put", "k", "v", "--addr", &node.resp], &trust[..]].concat();
    succeeds(run_with(&put));
    // Use a value that is larger than any buffer between the client and the node.
    let long = "0123456789".repeat(100_000);
    let row = format!("{{\"key\":\"long\",\"value\":\"{long}\"}}\n");
    let file = dir.path().join("rows");
    std::fs::write(&file, row).unwrap();
    let import = [&["import", path_text(&file), "--addr", &node.resp], &trust[..]].concat();
    succeeds(run_with(&import));
    let read = [&["get", "long", "--addr", &node.resp], &trust[..]].concat();
    assert_eq!(succeeds(run_with(&read)).trim_end(), long);
    let status = [&["status", "--admin-addr", &node.admin], &trust[..]].concat();
    assert!(succeeds(run_with(&status)).contains("node 1"));

    let stranger = dir.path().join("stranger");
    succeeds(run_with(&["cert", "ca", "--certs", path_text(&stranger)]));
    let refused = run_with(&["get", "k", "--addr", &node.resp, "--certs", path_text(&stranger)]);
    assert!(refused.code != Some(0) && refused.stderr.contains("certificate"), "{refused:?}");
}

/// Follows the documented procedure: a rolling restart to accept both TLS and plain text, then
/// another to drop plain text.
#[test]
#[ignore = "slow"]
fn a_running_cluster_moves_to_tls_and_back() {
    let cluster = TestCluster::new(3);
    let certs = certificates(cluster.path());
    let [plain, both, tls] =
        [&[][..], &["--certs", path_text(&certs), "--insecure"], &["--certs", path_text(&certs)]];
    let mut nodes = cluster.serve_all();
    let mut written = 0;
    for protection in [both, tls, both, plain] {
        for (place, id) in (0..3).zip(1..) {
            nodes[place].process.signal(Signal::TERM);
            nodes[place].process.await_log("stopping");
            let next = Node::of(Process::start(&mut cluster.command(id, protection)));
            let former = std::mem::replace(&mut nodes[place], next);
            assert_eq!(former.process.wait().code, Some(0));
            let (key, value) = (format!("k{written}"), format!("v{written}"));
            let address = nodes[place].resp.clone();
            let trust: &[&str] =
                if protection == plain { &[] } else { &["--certs", path_text(&certs)] };
            // A write needs a majority, so its success shows that the node reaches its peers.
            await_success(&[&["put", &key, &value, "--addr", &address], trust].concat());
            written += 1;
        }
    }
    for number in 0..written {
        let read = await_success(&["get", &format!("k{number}"), "--addr", &nodes[0].resp]);
        assert_eq!(read.stdout, format!("v{number}\n"));
    }
}

#[test]
fn wrong_files_are_refused_with_the_command_that_mends_them() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let start = |folder: &Path| {
        let arguments = ["serve", "--data-dir", path_text(&data), "--certs", path_text(folder)];
        let ended = run_with(&arguments);
        assert_eq!(ended.code, Some(2), "{ended:?}");
        assert!(!data.exists(), "nothing was begun");
        ended.stderr
    };
    let missing = start(&dir.path().join("nothing"));
    assert!(missing.contains("ca.crt") && missing.contains("flotilla cert ca"), "{missing}");
    let certs = certificates(dir.path());
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let key = certs.join("tls.key");
        let mode = |mode| std::fs::set_permissions(&key, PermissionsExt::from_mode(mode)).unwrap();
        mode(0o644);
        let exposed = start(&certs);
        assert!(exposed.contains("chmod 600"), "{exposed}");
        mode(0o600);
    }
    let other = dir.path().join("other");
    let node = ["cert", "node", "--certs", path_text(&certs), "--out", path_text(&other)];
    succeeds(run_with(&node));
    std::fs::copy(other.join("tls.key"), certs.join("tls.key")).unwrap();
    let unfit = start(&certs);
    assert!(unfit.contains("tls.key does not belong to tls.crt"), "{unfit}");
    // Renewal keeps the names, and creates a matching key and certificate.
    succeeds(run_with(&["cert", "renew", path_text(&certs), "--certs", path_text(&certs)]));
    let shown = succeeds(run_with(&["cert", "show", "--certs", path_text(&certs)]));
    assert!(shown.contains("flotilla://flotilla/node") && shown.contains("localhost"), "{shown}");
    let node = Node::serve(&data, &["--certs", path_text(&certs)]);
    assert_eq!(node.get("/healthz").code, 200);
}

#[test]
fn beyond_loopback_a_node_needs_certificates_and_a_password() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, file) = (certificates(dir.path()), password(dir.path()));
    let check = |protection: &[&str]| {
        let open =
            ["config", "check", "--resp-addr", "0.0.0.0:7001", "--peer-addr", "0.0.0.0:7101"];
        run_with(&[&open[..], protection].concat())
    };
    let refused = check(&[]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    for words in ["resp_addr", "peer_addr", "certs", "password_file", "--insecure"] {
        assert!(refused.stderr.contains(words), "{refused:?}");
    }
    assert_eq!(check(&["--certs", path_text(&certs)]).code, Some(2), "anyone could log in");
    let protected = check(&["--certs", path_text(&certs), "--password-file", path_text(&file)]);
    assert_eq!(protected.code, Some(0), "{protected:?}");
    assert_eq!(check(&["--insecure"]).code, Some(0));
}

#[test]
fn a_certificate_logs_a_user_in() {
    let dir = tempfile::tempdir().unwrap();
    let certs = certificates(dir.path());
    let data = dir.path().join("data");
    let node = Node::serve(&data, &["--certs", path_text(&certs)]);
    let client = |authority: &Path, user: &str, cluster: &str| {
        let folder = dir.path().join(format!("{user}-{cluster}-{}", authority.ends_with("certs")));
        let arguments = [
            "--certs",
            path_text(authority),
            "--out",
            path_text(&folder),
            "--cluster-name",
            cluster,
        ];
        succeeds(run_with(&[&["cert", "client", user][..], &arguments].concat()));
        folder
    };
    for arguments in
        [&["ann", "on", "allkeys", "+@all"][..], &["ben", "off", "+@all"], &["default", "off"]]
    {
        succeeds(run_with(
            &[&["acl", "--data-dir", path_text(&data), "setuser"], arguments].concat(),
        ));
    }
    let whoami = |folder: &Path| {
        run_with(&["acl", "--addr", &node.resp, "--certs", path_text(folder), "whoami"])
    };
    let ann = client(&certs, "ann", "flotilla");
    assert_eq!(succeeds(whoami(&ann)), "ann\n");
    let status = ["status", "--admin-addr", &node.admin, "--certs", path_text(&ann)];
    assert!(succeeds(run_with(&status)).contains("node 1"));
    // Refused certificates: of a disabled user, an unknown user, another cluster, a node, and
    // another authority.
    let stranger = dir.path().join("stranger");
    succeeds(run_with(&["cert", "ca", "--certs", path_text(&stranger)]));
    let foreign = client(&stranger, "ann", "flotilla");
    std::fs::copy(certs.join("ca.crt"), foreign.join("ca.crt")).unwrap();
    let others = [
        client(&certs, "ben", "flotilla"),
        client(&certs, "eve", "flotilla"),
        client(&certs, "ann", "bank"),
        certs,
        foreign,
    ];
    for folder in others {
        let refused = whoami(&folder);
        assert!(refused.stderr.contains("NOAUTH"), "{}: {refused:?}", folder.display());
    }
}

/// Some load balancers check ports with incomplete handshakes.
#[test]
fn a_broken_handshake_leaves_no_trace() {
    let dir = tempfile::tempdir().unwrap();
    let certs = certificates(dir.path());
    let node = Node::serve(&dir.path().join("data"), &["--certs", path_text(&certs)]);
    for address in [&node.admin, &node.resp] {
        for begin in [&b""[..], b"\x16", b"\x16\x03\x01\x00\x05hello"] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(begin).unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            // The server may answer with a TLS alert, and may reset the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    }
    assert_eq!(node.get("/healthz").code, 200);
    let ended = node.process.end_by(Signal::TERM);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(!ended.stderr.contains("panicked"), "{ended:?}");
}

#[test]
fn clients_that_do_not_log_in_are_closed() {
    let dir = tempfile::tempdir().unwrap();
    let file = password(dir.path());
    let node = Node::serve_with_short_waits(
        &dir.path().join("data"),
        &["--password-file", path_text(&file)],
    );
    let mut slow = TcpStream::connect(&node.admin).unwrap();
    slow.write_all(b"GET /status HTTP/1.1\r\nX: ").unwrap();
    assert_eq!(node.client().rest(), "");
    eventually("the request that never ends is closed", || slow.write_all(b"x").is_err());
}

/// A stopping server closes a connection with an unfinished TLS handshake like any idle connection,
/// long before the handshake would time out.
#[test]
fn an_unfinished_handshake_does_not_delay_the_stop() {
    let dir = tempfile::tempdir().unwrap();
    let certs = certificates(dir.path());
    let node = Node::serve(&dir.path().join("data"), &["--certs", path_text(&certs)]);
    let mut begun = TcpStream::connect(&node.resp).unwrap();
    begun.write_all(b"\x16\x03").unwrap();
    let silent = TcpStream::connect(&node.resp).unwrap();
    let ended = node.process.end_by(Signal::TERM);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(!ended.stderr.contains("closing Redis connections"), "{ended:?}");
    drop((begun, silent));
}

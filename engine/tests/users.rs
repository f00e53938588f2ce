//! Users and permissions on complete nodes, from the view of operators and clients.

use std::path::Path;

use flotilla_storage::fs::{FileSystem, LOCK_FILE, RealFs};
use rustix::process::Signal;

use crate::kit::{
    Client, Node, Process, TestCluster, eventually, flotilla, free_addresses, path_text, run,
    run_with, serve, such_that,
};

/// Runs `flotilla acl` on the machine of a node; returns what it prints.
fn acl(data_dir: &Path, arguments: &[&str]) -> String {
    let ended = run_with(&[&["acl", "--data-dir", path_text(data_dir)], arguments].concat());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

const ANN: &str = "AUTH ann x\r\n";

#[test]
fn all_nodes_have_the_same_users() {
    let cluster = TestCluster::new(3);
    let [one, two, three] = cluster.serve_all().try_into().ok().unwrap();
    one.await_reply("ACL SETUSER ann on >x ~a* &news +@all -@dangerous", "+OK");
    for node in [&one, &two, &three] {
        let seen = node.await_reply(&format!("{ANN}SET a v\r\nSET b v"), "NOPERM");
        assert!(seen.starts_with("+OK\r\n+OK\r\n-NOPERM"), "{seen}");
        // The user's permissions travel with the script, whichever node leads the shard.
        let script = "EVAL \"return redis.call('get', ARGV[1])\" 0";
        let seen = node.redis(&format!("{ANN}{script} a\r\n{script} b"));
        assert!(
            seen.contains("$1\r\nv\r\n") && seen.contains("can't access at least one"),
            "{seen}"
        );
        assert_eq!(node.redis(&format!("{ANN}SCAN 0")).matches("$1\r\na\r\n").count(), 1);
    }
    node_with_keys_of_others(&one);

    // While the user is removed, one node has a subscriber of that user, and another node is down.
    let mut listening = two.client();
    listening.send_inline(&format!("{ANN}SUBSCRIBE news"));
    assert_eq!(listening.line(), "+OK");
    assert_eq!(three.process.end_by(Signal::TERM).code, Some(0));
    one.await_reply("ACL DELUSER ann", ":1");
    // The node closes the connection.
    listening.rest();
    let three = cluster.serve(3);
    assert!(three.redis(ANN.trim_end()).starts_with("-WRONGPASS"));
    assert_eq!(three.redis("ACL USERS"), "*1\r\n$7\r\ndefault\r\n");
}

/// A user sees no key that its ACL patterns exclude, whichever command it uses.
fn node_with_keys_of_others(node: &Node) {
    node.redis("MSET b v bb v c v");
    let seen = node.redis(&format!("{ANN}SCAN 0\r\nRANDOMKEY\r\nFLOTILLA.RANGE \"\" \"\""));
    assert!(!seen.contains("\r\nb") && !seen.contains("\r\nc"), "{seen}");
    assert_eq!(seen.matches("\r\na\r\n").count(), 3, "{seen}");
    // The selector that permits the key must permit the command, too.
    let rules = "on >x +get ~c* (+flotilla.range ~bb*)";
    assert_eq!(node.redis(&format!("ACL SETUSER bob {rules}")), "+OK\r\n");
    let seen = node.redis("AUTH bob x\r\nFLOTILLA.RANGE \"\" \"\"");
    assert!(seen.contains("\r\nbb\r\n") && !seen.contains("\r\nc\r\n"), "{seen}");
    // These rules are refused, because they would mean something else when written as text.
    for rule in ["+get|zz ~* +@all", "(~t:(x) +@all -get)"] {
        let refused = node.redis(&format!("ACL SETUSER bob \"{rule}\""));
        assert!(refused.contains("Syntax error"), "{refused}");
    }
    assert_eq!(node.redis("ACL DRYRUN default OBJECT ENCODING"), "+OK\r\n");
    assert!(node.redis("ACL DRYRUN bob OBJECT ENCODING").contains("no permissions"));
    node.redis("ACL DELUSER bob");
    let once = "FLOTILLA.ONCE 7 1763733600000 1 1 SET b v";
    assert!(node.redis(&format!("{ANN}{once}")).contains("-NOPERM"));
}

#[test]
fn a_lost_list_lets_no_client_in() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = Node::serve(&data, &[]);
    node.await_reply("ACL SETUSER default >secret", "+OK");
    node.await_reply("GET k", "-NOAUTH");
    let file = data.join("users");
    eventually("the file has the user", || {
        std::fs::read(&file).unwrap().windows(7).any(|window| window == b"default")
    });
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    for damage in [Some("damaged"), None] {
        match damage {
            Some(damage) => std::fs::write(&file, damage).unwrap(),
            None => std::fs::remove_file(&file).unwrap(),
        }
        let node = Node::serve(&data, &[]);
        // The node reloads the list of users from its replicated copy.
        let seen = eventually("the node has loaded the users", || {
            such_that(node.redis("GET k"), |seen| !seen.starts_with("-LOADING"))
        });
        assert!(seen.starts_with("-NOAUTH"), "{seen}");
        assert_eq!(node.redis("AUTH secret\r\nGET k"), "+OK\r\n$-1\r\n");
        assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    }
}

#[test]
fn the_nodes_machine_needs_no_login() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let away = run_with(&["acl", "--data-dir", path_text(&data), "list"]);
    assert!(away.code == Some(1) && away.stderr.contains("--data-dir"), "{away:?}");
    let node = Node::serve(&data, &[]);
    assert_eq!(acl(&data, &["whoami"]), "local\n");
    acl(&data, &["setuser", "default", "off"]);
    node.await_reply("PING", "-NOAUTH");
    let mut command = flotilla(&[
        "acl",
        "--data-dir",
        path_text(&data),
        "--password-stdin",
        "setuser",
        "default",
        "on",
    ]);
    let password = dir.path().join("password");
    std::fs::write(&password, "new one\r\n").unwrap();
    command.stdin(std::fs::File::open(&password).unwrap());
    assert_eq!(run(&mut command).code, Some(0));
    node.await_reply("AUTH \"new one\"\r\nPING", "+PONG");
    let refused = run_with(&["acl", "--data-dir", path_text(&data), "setuser", "ann", "+nothing"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("Unknown command"), "{refused:?}");
}

#[test]
fn operators_have_rights_and_leave_traces() {
    let dir = tempfile::tempdir().unwrap();
    let (data, audit, password) =
        (dir.path().join("data"), dir.path().join("audit"), dir.path().join("password"));
    let node = Node::serve(&data, &["--audit-log", path_text(&audit)]);
    acl(&data, &["setuser", "prometheus", "on", ">x", "+flotilla.metrics"]);
    acl(&data, &["setuser", "operator", "on", ">x", "+flotilla.metrics", "+flotilla.operate"]);
    acl(&data, &["setuser", "default", "resetpass", ">other"]);
    std::fs::write(&password, "x").unwrap();
    std::fs::set_permissions(&password, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .unwrap();
    let as_user = |user: &str, arguments: &[&str]| {
        let login =
            ["--admin-addr", &node.admin, "--password-file", path_text(&password), "--user", user];
        run_with(&[arguments, &login].concat())
    };
    assert_eq!(node.get("/metrics").code, 401);
    for user in ["prometheus", "operator"] {
        assert_eq!(as_user(user, &["status"]).code, Some(0));
    }
    assert_ne!(as_user("default", &["status"]).code, Some(0), "another password");
    let refused = as_user("prometheus", &["upgrade", "finish"]);
    assert!(refused.code != Some(0) && refused.stdout.contains("flotilla.operate"), "{refused:?}");
    let held = as_user("operator", &["upgrade", "finish"]);
    assert_eq!(held.code, Some(0), "{held:?}");
    node.redis("AUTH operator y\r\nAUTH operator x\r\nGET secret-key");
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));

    let audit = std::fs::read_to_string(&audit).unwrap();
    let lines: Vec<serde_json::Value> =
        audit.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
    let has = |fields: &[(&str, &str)]| {
        let found = lines.iter().any(|line| fields.iter().all(|(name, text)| line[name] == *text));
        assert!(found, "{fields:?} is missing: {audit}");
    };
    has(&[("event", "users changed"), ("by", "local"), ("user", "operator")]);
    has(&[("event", "login refused"), ("port", "admin"), ("user", "default")]);
    has(&[("event", "login refused"), ("port", "redis"), ("user", "operator")]);
    has(&[("event", "request refused"), ("user", "prometheus"), ("path", "/upgrade")]);
    has(&[("event", "request refused"), ("user", "operator"), ("command", "get")]);
    has(&[("event", "order"), ("user", "operator"), ("path", "/upgrade")]);
    assert!(!audit.contains("secret-key") && !audit.contains(">x") && !audit.contains(">other"));
}

#[test]
fn metrics_tell_who_has_not_logged_in() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = Node::serve(&data, &[]);
    acl(&data, &["setuser", "ann", "on", ">x", "+@all"]);
    let connect = |greeting: &str| {
        let mut client = node.client();
        client.write(greeting);
        client
    };
    let _both = [connect("PING\r\n"), connect(ANN)];
    node.await_body("/metrics", "flotilla_resp_anonymous_connections 1\n");
    node.await_body("/metrics", "flotilla_resp_plain_connections 2\n");
}

/// Sends inline commands to a node that may not listen yet; returns its replies.
fn ask(address: &str, commands: &str) -> String {
    let mut client = Client::await_connection(address);
    client.send_inline(&format!("{commands}\r\nQUIT"));
    client.rest()
}

/// A starting node's list of users may be stale. Still no client is let in by mistake, and none is
/// told that its password is wrong.
#[test]
fn a_starting_node_knows_its_users() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    acl(dir.path(), &["setuser", "ann", "on", ">x", "~*", "+@all"]);
    acl(dir.path(), &["setuser", "default", "off"]);
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));

    // Hold the directory's lock, so that the node waits as if its predecessor were still stopping.
    let held = RealFs.try_lock(dir.path()).unwrap();
    std::fs::write(dir.path().join(LOCK_FILE), "ending\n").unwrap();
    let [resp, admin] = free_addresses();
    let process =
        Process::start(&mut serve(dir.path(), &["--resp-addr", &resp, "--admin-addr", &admin]));
    let waits = "-LOADING";
    for (commands, expected) in [
        ("AUTH ann x", "+OK\r\n+OK"),
        ("AUTH ann x\r\nGET a", "+OK\r\n-LOADING"),
        ("AUTH ann other", waits),
        ("AUTH bob x", waits),
        ("AUTH default x", waits),
        ("GET a", "-NOAUTH"),
    ] {
        let reply = ask(&resp, commands);
        assert!(reply.starts_with(expected), "{commands:?}: {reply:?}");
    }
    let mut early = Client::connect(&resp);
    assert_eq!(early.ask("AUTH ann x"), "+OK\r\n");
    drop(held);
    let node = Node::of(process);
    let reply = eventually("the node has opened its data", || {
        such_that(early.ask("SET a v"), |reply| !reply.starts_with("-LOADING"))
    });
    assert_eq!(reply, "+OK\r\n", "its login goes on");
    assert!(node.redis("AUTH ann other").starts_with("-WRONGPASS"));
}

#[test]
fn a_lost_list_of_a_restored_cluster_lets_nobody_in() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    let node = Node::serve(&old, &[]);
    acl(&old, &["setuser", "default", "off"]);
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    let file = dir.path().join("all.backup");
    let create =
        ["backup", "create", path_text(&file), "--data-dir", path_text(&old), "--same-disk"];
    assert_eq!(run_with(&create).code, Some(0));
    let restore = ["backup", "restore", path_text(&file), "--data-dir", path_text(&new)];
    assert_eq!(run_with(&restore).code, Some(0));
    let list = std::fs::read(new.join("users")).unwrap();
    // Once the cluster has run with the list of users, the meta group has another copy of it.
    let node = Node::serve(&new, &[]);
    node.process.await_log("the meta group has the list of users");
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    std::fs::write(new.join("users"), "damaged").unwrap();
    let node = Node::serve(&new, &[]);
    node.await_reply("GET a", "-NOAUTH");
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));

    std::fs::remove_dir_all(&new).unwrap();
    assert_eq!(run_with(&restore).code, Some(0));
    assert_eq!(std::fs::read(new.join("users")).unwrap(), list);
    std::fs::remove_file(new.join("users")).unwrap();
    let node = Node::serve(&new, &[]);
    assert!(node.redis("GET a").starts_with("-LOADING"));
    // No node has the list of users, so an administrator starts a new one.
    acl(&new, &["setuser", "ann", "on", ">x", "~*", "+@all"]);
    assert_eq!(node.redis("AUTH ann x\r\nGET a"), "+OK\r\n$-1\r\n");
}

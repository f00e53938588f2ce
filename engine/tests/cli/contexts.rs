//! Addresses and logins from the environment and from contexts.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::kit::{Ended, Node, flotilla, free_addresses, run};

/// A `flotilla` command with `home` as its home folder and working directory.
fn at_home(home: &Path, line: &str) -> Command {
    let mut command = flotilla(&line.split(' ').collect::<Vec<_>>());
    command.env_remove("FLOTILLA_CONTEXT_FILE").env_remove("XDG_CONFIG_HOME");
    command.env("HOME", home).current_dir(home);
    command
}

fn ends(code: i32, command: &mut Command) -> Ended {
    let ended = run(command);
    assert_eq!(ended.code, Some(code), "{command:?}: {ended:?}");
    ended
}

#[test]
fn a_flag_comes_before_the_environment_and_that_before_the_context() {
    let dir = tempfile::tempdir().unwrap();
    let command = |line: &str| at_home(dir.path(), line);
    // No node listens: the output names the address that was tried.
    let [first, second, variable, flag] = free_addresses();
    let tried = |command: &mut Command| {
        let printed: Value = serde_json::from_str(&ends(1, command.arg("-ojson")).stdout).unwrap();
        printed["unreachable"][0]["admin_addr"].as_str().unwrap().to_owned()
    };
    ends(0, &mut command(&format!("context set first --admin-addr {first}")));
    ends(0, &mut command(&format!("context set second --admin-addr {second}")));
    assert_eq!(tried(&mut command("status")), first);
    assert_eq!(tried(command("status").env("FLOTILLA_ADMIN_ADDR", "")), first);
    assert_eq!(tried(command("status").env("FLOTILLA_CONTEXT", "second")), second);
    let with_variable = |line: &str| tried(command(line).env("FLOTILLA_ADMIN_ADDR", &variable));
    assert_eq!(with_variable("status"), variable);
    assert_eq!(with_variable("status --context second"), second);
    assert_eq!(with_variable(&format!("--context second status --admin-addr {flag}")), flag);
    ends(0, &mut command("context use second"));
    assert_eq!(tried(&mut command("upgrade status")), second);
    assert!(ends(0, &mut command("context list")).stdout.contains("*   second"));

    for (line, words) in [
        ("delete key", "context second has no --addr"),
        ("upgrade back", "name the node with --admin-addr"),
        ("status --context third", "the contexts are first, second"),
        ("context use third", "the contexts are first, second"),
        ("context set third --user ann", "needs an address"),
        ("context set first --password-file hunter2", "must name a path"),
        ("config check --context first", "--config"),
    ] {
        assert!(ends(2, &mut command(line)).stderr.contains(words), "{line}");
    }
    ends(0, &mut command("context remove second"));
    let left = ends(0, &mut command("context list -o json")).stdout;
    let left: Value = serde_json::from_str(&left).unwrap();
    assert_eq!((left.as_array().unwrap().len(), &left[0]["current"]), (1, &Value::Bool(false)));
}

#[test]
fn a_context_logs_in_at_its_own_addresses_and_is_named_before_a_change() {
    let dir = tempfile::tempdir().unwrap();
    let command = |line: &str| at_home(dir.path(), line);
    let password = dir.path().join("password");
    let mut file = tempfile::NamedTempFile::new_in(dir.path()).unwrap();
    std::io::Write::write_all(&mut file, b"a-long-enough-password\n").unwrap();
    file.persist(&password).unwrap();
    let node =
        Node::serve(&dir.path().join("data"), &["--password-file", password.to_str().unwrap()]);
    node.await_ready();
    let (admin, resp) = (&node.admin, &node.resp);
    ends(0, &mut command(&format!("context set prod --admin-addr {admin} --addr {resp}")));
    ends(0, &mut command("context set prod --password-file password"));
    let stored = std::fs::read_to_string(dir.path().join(".config/flotilla/contexts.toml"));
    assert!(!stored.unwrap().contains("a-long-enough-password"));

    let changed = |line| ends(0, command(line).current_dir("/")).stderr;
    assert_eq!(changed("put key value"), format!("context prod: {resp}\n"));
    assert_eq!(changed("placement pause"), format!("context prod: {admin}\n"));
    assert_eq!(changed("status") + &changed("get key") + &changed("acl whoami"), "");
    assert_eq!(changed("delete --prefix k"), format!("context prod: {resp}\n"));

    // Under another host name the node could be any server, so the context's login is not sent.
    let other = format!("node list --admin-addr {}", admin.replace("127.0.0.1", "localhost"));
    assert!(ends(1, &mut command(&other)).stderr.contains("add --context prod"));
    ends(0, command(&other).args(["--context", "prod"]));
    let listening = admin.replace("127.0.0.1", "0.0.0.0");
    ends(0, command("status").env("FLOTILLA_ADMIN_ADDR", listening));
}

#[test]
fn files_of_any_editor_are_read_and_a_node_reads_none() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("flotilla/contexts.toml");
    std::fs::create_dir(dir.path().join("flotilla")).unwrap();
    let command = |line: &str| {
        let mut command = at_home(dir.path(), line);
        command.env("XDG_CONFIG_HOME", dir.path());
        command
    };
    let settings = ends(0, &mut command("config print")).stdout;
    let [address] = free_addresses();
    let text = format!("\u{feff}current = 'a'\r\n[contexts.a]\r\nadmin_addr = '{address}'\r\n");
    std::fs::write(&file, &text).unwrap();
    assert!(ends(1, &mut command("status")).stdout.contains(&address));
    let with_context = ends(0, command("config print").env("FLOTILLA_CONTEXT", "a"));
    assert_eq!((with_context.stdout, &with_context.stderr[..]), (settings, ""));

    std::fs::write(&file, text + "password = 'hunter2'\r\n").unwrap();
    for line in ["status", "context use a"] {
        let refused = ends(2, &mut command(line)).stderr;
        assert!(refused.contains("contexts.toml: line 4") && !refused.contains("hunter2"));
    }
    ends(0, &mut command("config check"));
    let missing = ends(2, command("status").env("FLOTILLA_CONTEXT_FILE", "missing.toml"));
    assert!(missing.stderr.contains("does not exist"), "{missing:?}");
}

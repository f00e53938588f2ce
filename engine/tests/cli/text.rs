//! Names and messages from clients, servers and files are escaped: they cannot control a terminal
//! or forge a line.

use crate::kit::{Node, flotilla, path_text, run, run_with};
use rustix::process::Signal;

/// A name that erases the screen, starts a new line, and reverses the direction of writing.
const NAME: &str = "eve\x1b[2J\u{9b}2J\rx\nforged\u{202e}";
const SHOWN: &str = r"eve\x1b[2J\u{9b}2J\rx\nforged\u{202e}";

#[track_caller]
fn assert_is_text(output: &str) {
    let is_odd = |c: char| c.is_control() && c != '\n' || c == '\u{202e}';
    assert!(!output.contains(is_odd), "{output:?}");
}

#[test]
fn acl_shows_names_with_escapes_and_json_has_them_exactly() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    let mut client = node.client();
    client.send_words(&["AUTH", NAME, "wrong"]);
    assert!(client.line().starts_with("-WRONGPASS"));
    client.await_reply(r"ACL SETUSER ann\x1b[2J ~\x07*", "+OK");
    let acl = |words: &[&str]| run_with(&[&["acl", "--addr", &node.resp], words].concat()).stdout;
    for (command, shown) in [("log", SHOWN), ("users", r"ann\x1b[2J"), ("list", r"~\x07*")] {
        let output = acl(&[command]);
        assert_is_text(&output);
        assert!(output.contains(shown), "{output}");
    }
    let json = acl(&["-o", "json", "log"]);
    assert_is_text(&json);
    let log: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(log[0].as_array().unwrap().contains(&NAME.into()), "{json}");
}

#[test]
fn tables_and_errors_show_text_from_files_with_escapes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("contexts.toml");
    let user = r"eve\u001b[2J\u009b2J\rx\nforged\u202e";
    std::fs::write(&file, format!("[contexts.shop]\nuser = \"{user}\"\n")).unwrap();
    let mut list = flotilla(&["context", "list"]);
    let listed = run(list.env("FLOTILLA_CONTEXT_FILE", &file));
    assert_is_text(&listed.stdout);
    assert!(listed.stdout.contains(SHOWN), "{listed:?}");

    let missing = run_with(&["backup", "verify", path_text(&dir.path().join(NAME))]);
    assert_is_text(&missing.stderr);
    assert!(missing.stderr.contains(r"eve\x1b[2J"), "{missing:?}");
}

#[test]
fn a_script_forges_no_line_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    let mut client = node.client();
    client.send_words(&["EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", "0", NAME]);
    assert_eq!(client.text(), "$-1\r\n");
    drop(client);
    let log = node.process.end_by(Signal::TERM).stderr;
    assert_is_text(&log);
    assert!(log.contains(SHOWN) && !log.contains("\nforged"), "{log}");
}

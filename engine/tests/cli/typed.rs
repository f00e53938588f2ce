//! Flags and environment variables as people type them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use rustix::process::Signal;

use crate::kit::{Node, flotilla, run, run_with};

#[test]
fn addresses_are_taken_as_they_are_copied() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(dir.path(), &[]);
    node.await_ready();
    let admin = format!("http://{}/, {},", node.admin, node.admin);
    let status = run_with(&["status", "--admin-addr", &admin, "-o", "JSON", "--timeout", "60"]);
    assert_eq!(status.code, Some(0), "{status:?}");
    assert!(status.stdout.contains("\"unreachable\": []"), "{}", status.stdout);
    let upgrade = run_with(&["upgrade", "Status", "--admin-addr", &admin]);
    assert_eq!(upgrade.code, Some(0), "{upgrade:?}");
    let resp = format!("redis://{}", node.resp);
    let put = run_with(&["put", "key", "value", "--addr", &resp, "--ttl", "60"]);
    assert_eq!(put.code, Some(0), "{put:?}");
    let left: u64 = node.redis("PTTL key").trim().trim_start_matches(':').parse().unwrap();
    assert!((1..=60_000).contains(&left), "{left}");
    assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
}

/// Each of these flags is refused before any request is sent to a node.
#[test]
fn flags_that_mean_nothing_are_refused_with_one_that_works() {
    for (arguments, example) in [
        (&["status", "--admin-addr", "node1"][..], "node1:7201"),
        (&["status", "--admin-addr", "a:1,,b:1"], "127.0.0.1:7201"),
        (&["upgrade", "--admin-addr", "https://a:1"], "a:1"),
        (&["get", "key", "--addr", ":7001"], "127.0.0.1:7001"),
        (&["get", "key", "--timeout", "soon"], "300ms, 10s or 1m"),
        (&["demo", "--for", "1 fortnight"], "300ms, 10s or 1m"),
        (&["config", "check", "--log", "inof"], "info"),
        (&["config", "check", "--peers", "1=127.0.0.1:7101,,"], "1=127.0.0.1:7101"),
        (&["config", "check", "--data-dir", "~/data"], "/var/lib/flotilla"),
    ] {
        let ended = run_with(arguments);
        assert_eq!(ended.code, Some(2), "{arguments:?}: {ended:?}");
        assert!(ended.stderr.contains(example), "{arguments:?}: {}", ended.stderr);
    }
}

#[test]
fn bytes_that_are_no_text_are_refused_by_name_where_they_matter() {
    let latin = OsStr::from_bytes(b"/data-\xe9t\xe9");
    let refused = run(flotilla(&["config", "check"]).env("FLOTILLA_DATA_DIR", latin));
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("FLOTILLA_DATA_DIR"), "{}", refused.stderr);
    for variable in ["GREETING", "FLOTILLA_SERVICE_NAME"] {
        let ended = run(flotilla(&["config", "check"]).env(variable, latin));
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    let refused = run(flotilla(&["config", "check", "--data-dir"]).arg(latin));
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("/data-\\xE9t\\xE9"), "{}", refused.stderr);
}

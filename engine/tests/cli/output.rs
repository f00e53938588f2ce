//! `-o json`: standard output is one JSON value.

use crate::kit::{Node, flotilla, run, run_with};
use serde_json::{Value, json};

#[test]
fn each_result_is_one_value_of_json() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::serve(&dir.path().join("data"), &[]);
    node.await_ready();
    let ask = |line: &str| {
        let mut words: Vec<&str> = line.split(' ').collect();
        words.splice(1..1, if words[0] == "acl" { vec!["-o", "json"] } else { Vec::new() });
        let mut command = flotilla(&words);
        command.args(["-o", "json"].iter().filter(|_| words[0] != "acl")).current_dir(dir.path());
        command.env("FLOTILLA_ADMIN_ADDR", &node.admin).env("FLOTILLA_RESP_ADDR", &node.resp);
        let ended = run(&mut command);
        let printed = serde_json::from_str::<Value>(&ended.stdout);
        (ended.code, printed.unwrap_or_else(|error| panic!("{line}: {error}: {ended:?}")))
    };
    for (key, value) in [("a", "\"é\"\n"), ("b\\xff", "\\x00\\xfe")] {
        assert_eq!(run_with(&["put", key, value, "--addr", &node.resp]).code, Some(0));
    }
    std::fs::write(dir.path().join("lines"), "{\"key\":\"z\",\"value\":\"\"}\n").unwrap();
    let text = json!({ "key": "a", "value": "\"é\"\n" });
    for (line, field, expected) in [
        ("get a", "", text.clone()),
        ("scan", "", json!([text, { "key_base64": "Yv8=", "value_base64": "AP4=" }])),
        ("scan --prefix none", "", json!([])),
        ("import lines", "/keys", json!(1)),
        ("delete --prefix z", "", json!({ "keys": 1, "dry_run": false })),
        ("backup create whole --same-disk", "/keys", json!(2)),
        ("backup restore whole --prefix old/", "/keys", json!(2)),
        ("backup restore --cancel", "/cancelled", json!("none")),
        ("backup restore whole --data-dir new", "/keys", json!(2)),
        ("shard split --at b", "/shards/1/start", json!("b")),
        ("node copies 1", "/copies", json!(1)),
        ("upgrade finish", "/nodes/0/held", json!(false)),
        ("acl users", "", json!(["default"])),
        ("cert ca", "/0/file", json!("certs/ca.crt")),
        ("cert client ann --out ann", "/0/names/0", json!("flotilla://flotilla/user/ann")),
        ("config check --node-id 7", "/node_id", json!(7)),
        ("config print", "/origins/admin_addr", json!("environment FLOTILLA_ADMIN_ADDR")),
    ] {
        let (code, printed) = ask(line);
        assert_eq!((code, printed.pointer(field)), (Some(0), Some(&expected)), "{line}: {printed}");
    }
    let (code, check) = ask("node check 1");
    assert_eq!((code, &check["may_stop"]), (Some(1), &json!(false)), "{check}");
    assert!(check["reason"].as_str().unwrap().starts_with("do not stop node 1"), "{check}");
}

//! Nodes under operators' tools: signals of scripts and terminals, and systemd.

use std::path::Path;

use crate::cli::metrics;
use crate::kit::{Node, Process, TestCluster, eventually, flotilla, free_addresses, http, run};

use rustix::process::Signal;

/// Signals that must not stop a node. Log rotation, supervisors and closed terminals send them.
const HARMLESS: [(Signal, &str); 3] =
    [(Signal::HUP, "SIGHUP"), (Signal::USR1, "SIGUSR1"), (Signal::USR2, "SIGUSR2")];

fn survives(process: &Process) {
    for (signal, name) in HARMLESS {
        process.signal(signal);
        process.await_log(&format!("signal=\"{name}\""));
    }
}

#[test]
fn a_node_survives_the_signals_of_scripts_and_terminals() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::serve(directory.path(), &[]);
    survives(&node.process);
    assert_eq!(node.redis("SET still here"), "+OK\r\n");
    let ended = node.process.end_by(Signal::TERM);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

#[test]
fn so_does_one_that_waits_for_the_others_to_bootstrap() {
    let cluster = TestCluster::new(2);
    let process = cluster.spawn(1);
    process.await_log("cluster bootstrap waits for other nodes");
    survives(&process);
    let ended = process.end_by(Signal::TERM);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

/// Without metrics during startup, no alert could fire for a node that never gets as far as opening
/// its data.
#[test]
fn a_node_that_waits_for_others_serves_the_metrics_of_its_alerts() {
    // The first of two founders, and a joiner whose member does not run.
    for (waits_for, id) in [("nodes", 1), ("admission", 3)] {
        let (cluster, [admin]) = (TestCluster::new(2), free_addresses());
        let process = Process::start(&mut cluster.command(id, &["--admin-addr", &admin]));
        let text = eventually("the admin port responds", || http::get(&admin, "/metrics")).text();
        let waits = format!("flotilla_starting{{waits_for=\"{waits_for}\"}} 1");
        for line in ["flotilla_ready 0", "flotilla_insecure 0", &waits] {
            assert!(text.lines().any(|served| served == line), "no {line:?} in\n{text}");
        }
        for name in ["flotilla_build_info{version=", "process_start_time_seconds "] {
            assert!(text.lines().any(|served| served.starts_with(name)), "no {name} in\n{text}");
        }
        metrics::check_names(&text);
        assert_eq!(process.end_by(Signal::TERM).code, Some(0));
    }
}

/// The demo must exit when its terminal closes, or it would run forever.
#[test]
fn the_demo_ends_with_its_terminal_and_leaves_nothing() {
    if flotilla::server::process::outlives_terminal() {
        // This test was started by `nohup`, so the demo would ignore SIGHUP too.
        return;
    }
    let temporary = tempfile::tempdir().unwrap();
    let mut command = flotilla(&["demo", "--nodes", "1", "--keys", "100", "--log", "info"]);
    let mut demo = Process::start(command.env("TMPDIR", temporary.path()));
    demo.await_line(|line| line.starts_with("Keeping a light load").then_some(()));
    demo.signal(Signal::USR1);
    demo.await_log("signal=\"SIGUSR1\"");
    let ended = demo.end_by(Signal::HUP);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

/// systemd distinguishes a wrong configuration from a failure only by the exit code of `ExecStart`.
#[test]
fn the_systemd_unit_does_not_restart_a_wrong_configuration() {
    let unit = systemd_unit();
    let commands: Vec<&str> = unit.lines().filter(|line| line.starts_with("Exec")).collect();
    let [start] = commands[..] else { panic!("one command may fail: {commands:?}") };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("flotilla.toml");
    std::fs::write(&file, "node_id = 0").unwrap();
    let file = file.to_str().unwrap();
    let words = start.strip_prefix("ExecStart=flotilla ").unwrap();
    let words = words.replace("/etc/flotilla/flotilla.toml", file);
    let ended = run(flotilla(&words.split(' ').collect::<Vec<_>>()).current_dir(directory.path()));
    let code = ended.code.unwrap();
    assert!(
        unit.lines().any(|line| line == format!("RestartPreventExitStatus={code}")),
        "{ended:?}"
    );
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "it has touched nothing");
}

/// systemd's start limit counts manual starts too: with a limit, the node would stay down after a
/// few restarts in a row.
#[test]
fn the_systemd_unit_allows_any_number_of_restarts() {
    assert!(systemd_unit().lines().any(|line| line == "StartLimitIntervalSec=0"));
}

fn systemd_unit() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/systemd/flotilla.service");
    std::fs::read_to_string(path).unwrap()
}

//! The interface of a running cluster for clients, dashboards and scripts: Redis commands, metrics,
//! and the fields of the binary's JSON output.

use super::admin::fields;
use super::lists::{Things, hold, read};
use crate::cli::metrics::types;
use crate::kit::{Node, TestCluster, free_addresses, run_with};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn commands_metrics_and_reports_stay() {
    let (cluster, [silent]) = (TestCluster::new(2).flags(&["--shards", "4"]), free_addresses());
    let nodes = cluster.serve_all();
    let metrics = String::from_utf8(nodes[0].get("/metrics").body).unwrap();
    let commands = commands(&nodes[0]);
    let admins = format!("{},{},{silent}", nodes[0].admin, nodes[1].admin);
    let mut reports = Things::new();
    report(&["status", "-o", "json", "--admin-addr"], &admins, &mut reports);
    for node in nodes {
        assert_eq!(node.process.end_by(Signal::TERM).code, Some(0));
    }
    let data = cluster.dir(1);
    report(&["inspect", "journal", "--json"], data.to_str().unwrap(), &mut reports);
    report(&["inspect", "store", "--json"], data.to_str().unwrap(), &mut reports);

    hold("metrics", &series(&metrics));
    hold("commands", &commands);
    hold("reports", &reports);
}

/// Adds the fields of a command's JSON output.
fn report(command: &[&str], subject: &str, things: &mut Things) {
    let ended = run_with(&[command, &[subject]].concat());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let mut printed: Value = serde_json::from_str(&ended.stdout).unwrap();
    if let Some(nodes) = printed.get_mut("nodes") {
        // Each element is a node's response to `/status`.
        *nodes = Value::Array(Vec::new());
    }
    fields(&format!("{}:", command.join(" ")), &printed, things);
}

/// Each metric with its type, and all label values, except those that identify the build or the
/// buckets of a histogram.
fn series(text: &str) -> Things {
    let mut things: Things =
        types(text).iter().map(|(name, kind)| format!("{name} {kind}")).collect();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, labels)) = line.split_once('{') else { continue };
        let (labels, _) = labels.rsplit_once('}').unwrap();
        for label in labels.split(',').filter(|label| !label.is_empty()) {
            let (label, value) = label.split_once('=').unwrap();
            things.insert(match label {
                "le" | "version" => format!("{name}{{{label}}}"),
                _ => format!("{name}{{{label}={value}}}"),
            });
        }
    }
    things
}

/// The metadata of a node's commands: arity and key positions, subcommands, and the names in its
/// reports.
fn commands(node: &Node) -> Things {
    let reply = node.redis("COMMAND");
    let lines: Vec<&str> = reply.lines().collect();
    let mut things = Things::new();
    let mut names = Vec::new();
    let held = read("commands");
    for start in (0..lines.len()).filter(|&line| lines[line] == "*10") {
        let (name, arity) = (lines[start + 2], number(lines[start + 3]));
        let flags = number(lines[start + 4]) as usize;
        let keys = &lines[start + 5 + flags..][..3];
        let line = |arity: i32| {
            let keys: Vec<String> =
                keys.iter().map(|position| number(position).to_string()).collect();
            format!("{name} {arity} keys {}", keys.join(" "))
        };
        things.insert(line(arity));
        // A command that accepts more arguments than before still accepts the earlier number.
        let fewer = (-99..99_i32).filter(|held| arity < 0 && i32::abs(*held) >= -arity).map(line);
        things.extend(fewer.filter(|line| held.contains(line)));
        names.push(name);
    }
    for name in names {
        // Other commands take HELP as a key, a message or an invalid argument.
        if ["client", "command", "config", "object"].contains(&name) {
            let help = node.redis(&format!("{name} HELP"));
            let subcommands = help.lines().skip(2).filter_map(|line| line.strip_prefix('+'));
            for words in subcommands.filter(|line| !line.starts_with([' ', '('])) {
                let word = words.split(' ').next().unwrap();
                things.insert(format!("{name} {}", word.to_lowercase()));
            }
        }
    }
    let parameters = node.redis("CONFIG GET *");
    let mut parameters = parameters.lines().skip(1).filter(|line| !line.starts_with('$'));
    while let Some(name) = parameters.next() {
        things.insert(format!("config get {name}"));
        parameters.next();
    }
    let info = node.redis("INFO everything");
    let fields = info.lines().filter_map(|line| line.split_once(':'));
    things.extend(fields.map(|(field, _)| format!("info {field}")));
    things
}

fn number(line: &str) -> i32 {
    line[1..].parse().unwrap()
}

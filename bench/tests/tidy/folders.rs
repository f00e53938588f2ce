//! Which folder of a crate may use which. Files beside the folders are common to all of them.
//!
//! Only paths that begin with `crate::` are checked, which is how folders name each other.

use crate::tidy::report::Report;
use crate::tidy::source::{Source, has_word};
use crate::tidy::tree::Tree;

/// The folders of a place, each with the others that it may use.
type Arrows = &'static [(&'static str, &'static [&'static str])];

/// For each place with folders: its path, how paths to it begin in code, and its arrows.
const PLACES: [(&str, &str, Arrows); 6] = [
    (
        "router/src/",
        "crate::",
        &[
            ("tls", &[]),
            ("bootstrap", &["peer", "tls"]),
            ("peer", &["bootstrap", "nodes", "tls"]),
            ("client", &["peer", "tls"]),
            ("forward", &["peer"]),
            ("nodes", &["bootstrap"]),
            ("route", &["forward", "peer"]),
            ("transaction", &["route"]),
            ("handover", &["peer", "route"]),
            ("recovering", &["forward", "nodes", "peer", "route"]),
        ],
    ),
    (
        "shard/src/",
        "crate::",
        &[
            ("collection", &[]),
            ("command", &["collection"]),
            ("throttle", &[]),
            ("request", &["admission", "command"]),
            ("admission", &["command", "request"]),
            ("machine", &["collection", "command"]),
            ("snapshot", &["machine"]),
            ("heartbeats", &[]),
            ("diagnosis", &["command", "request"]),
            (
                "replica",
                &[
                    "admission",
                    "collection",
                    "command",
                    "diagnosis",
                    "heartbeats",
                    "machine",
                    "request",
                    "snapshot",
                    "throttle",
                ],
            ),
            (
                "lane",
                &[
                    "admission",
                    "diagnosis",
                    "heartbeats",
                    "lanes",
                    "machine",
                    "replica",
                    "request",
                    "snapshot",
                ],
            ),
            (
                "lanes",
                &[
                    "admission",
                    "diagnosis",
                    "heartbeats",
                    "lane",
                    "replica",
                    "request",
                    "snapshot",
                    "throttle",
                ],
            ),
            ("lifecycle", &["lane", "lanes", "machine"]),
        ],
    ),
    (
        "shard/raft/src/",
        "crate::",
        &[
            ("log", &[]),
            ("replication", &["log"]),
            ("role", &["log", "replication"]),
            ("quorum", &["role"]),
        ],
    ),
    (
        "shard/storage/src/",
        "crate::",
        &[("fs", &["store"]), ("journal", &["fs"]), ("store", &["fs"]), ("sim", &["fs"])],
    ),
    (
        "shard/storage/src/store/",
        "crate::store::",
        &[
            ("memtable", &[]),
            ("levels", &["file"]),
            ("file", &["maintenance"]),
            ("maintenance", &["file"]),
            ("transfer", &["checkpoint", "file"]),
            ("checkpoint", &["file", "levels", "maintenance", "memtable", "transfer"]),
        ],
    ),
    (
        "bench/src/",
        "crate::",
        &[
            ("load", &[]),
            ("judge", &["load"]),
            ("report", &["load"]),
            ("measure", &["load", "report"]),
            ("cluster", &["load", "measure"]),
            ("clients", &["judge", "load", "report"]),
            ("benchmark", &["cluster", "judge", "load", "measure", "report"]),
            ("faults", &["clients", "cluster", "judge", "load", "measure", "report"]),
            ("alerts", &["benchmark", "cluster", "faults", "load"]),
            ("sim", &["judge"]),
            ("placement", &[]),
            ("spec_trace", &[]),
        ],
    ),
];

/// Runs the checks of this file.
pub fn check(tree: &Tree, report: &mut Report) {
    for (place, start, arrows) in PLACES {
        for source in tree.sources().filter(|source| source.path.starts_with(place)) {
            let Some((folder, _)) = source.path[place.len()..].split_once('/') else { continue };
            match arrows.iter().find(|(name, _)| *name == folder) {
                Some((_, allowed)) => check_file(source, (folder, allowed), start, arrows, report),
                None => {
                    let text = format!("`{folder}` is not in the table of folders: add it");
                    report.problem(&source.path, 0, "folders", text);
                }
            }
        }
    }
}

fn check_file(
    source: &Source,
    (folder, allowed): (&str, &[&str]),
    start: &str,
    arrows: Arrows,
    report: &mut Report,
) {
    for (other, _) in
        arrows.iter().filter(|(other, _)| *other != folder && !allowed.contains(other))
    {
        let (path, group) = (format!("{start}{other}"), format!("{start}{{"));
        for (number, line) in source.production() {
            if has_word(line, &path) || line.contains(&group) && has_word(line, other) {
                let text = format!(
                    "`{folder}` must not use `{other}`: move what both need beside the folders, or \
                     pass it as an argument"
                );
                report.problem(&source.path, number, "folders", text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planted_arrows_are_found() {
        let arrows: Arrows = &[("a", &["b"]), ("b", &[]), ("c", &[])];
        let problems = |text: &str| {
            let mut report = Report::default();
            let source = Source::new("src/a/x.rs", text);
            check_file(&source, ("a", &["b"]), "crate::", arrows, &mut report);
            report.problems.len()
        };
        assert_eq!(problems("use crate::b::B;\nuse crate::a::A;\nuse crate::common::C;\n"), 0);
        assert_eq!(problems("use crate::c::C;\n"), 1);
        assert_eq!(problems("use crate::{b::B, c::C};\n"), 1);
        assert_eq!(problems("// crate::c\n"), 0);
    }
}

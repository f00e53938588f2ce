//! Checks that sibling folders have no dependency cycles, in any crate and at any depth.
//!
//! Folder `a` uses its sibling `b` if product code anywhere below `a` names an item that is defined anywhere below `b`.
//! A file `a.rs` beside a folder `a/` is part of that folder.
//!
//! The other files beside the folders, including the parent's `mod.rs`, are exempt: they may use
//! every folder, and every folder may use them. This allows a type whose fields come from the
//! subfolders and whose methods are implemented there. Files within one folder may use each other
//! freely.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use crate::tidy::Report;
use crate::tidy::imports::arrows;
use crate::tidy::source::Source;
use crate::tidy::tree::Tree;

/// Maximum number of uses that a message lists for one pair of folders.
const USES_SHOWN: usize = 6;

/// Sibling folders that may use each other, because they are aspects of one type.
const ASPECTS: [(&str, &[&str]); 3] = [
    // The methods of a Raft node, by the chapters of the Raft thesis.
    ("shard/raft/src/", &["log", "quorum", "replication", "role"]),
    // The checkpoint thread, which also runs the steps of an import.
    ("shard/storage/src/store/", &["checkpoint", "transfer"]),
    // A request, whose attempt may be a transaction, each step of which is a request again. So is a parcel.
    ("router/src/route/", &["parcel", "pending", "transaction"]),
];

/// For each folder and each sibling that it uses: a description of every use.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, Vec<String>>>;

/// Runs the checks of this file.
pub fn check(tree: &Tree, report: &mut Report) {
    for package in &tree.packages {
        check_sources(&package.sources, report);
    }
}

fn check_sources(sources: &[Source], report: &mut Report) {
    let graph = graph(sources);
    for circle in circles(&graph) {
        let is_among = |parent: &str, names: &[&str]| {
            circle.iter().all(|it| it.strip_prefix(parent).is_some_and(|it| names.contains(&it)))
        };
        if ASPECTS.iter().any(|(parent, names)| is_among(parent, names)) {
            continue;
        }
        let mut edges = Vec::new();
        for from in &circle {
            let inside = graph[from].iter().filter(|(to, _)| circle.contains(*to));
            edges.extend(inside.map(|(to, uses)| (*from, *to, uses)));
        }
        // The direction with the fewest uses is usually the one to remove.
        edges.sort_by_key(|(.., uses)| uses.len());
        let mut text = "these folders use each other in a circle. Move what both need into a folder or file of \
            its own, or make them one folder:"
            .to_owned();
        for (from, to, uses) in edges {
            let _ = write!(text, "\n  {from} -> {to}");
            for one in uses.iter().take(USES_SHOWN) {
                let _ = write!(text, "\n    {one}");
            }
            if uses.len() > USES_SHOWN {
                let _ = write!(text, "\n    and {} more", uses.len() - USES_SHOWN);
            }
        }
        report.problem(&Vec::from_iter(circle).join(", "), 0, "folders", text);
    }
}

fn graph(sources: &[Source]) -> Graph<'_> {
    let folders: BTreeSet<&str> = sources.iter().flat_map(|it| parents(&it.path)).collect();
    // The folders that contain a file, from the outermost inwards.
    let folders_of = |file| {
        let own = folders.get(str::trim_end_matches(file, ".rs")).copied();
        parents(file).chain(own)
    };
    let mut graph = Graph::new();
    for (user, used) in arrows(sources).into_iter().flatten() {
        for (definer, names) in used {
            let mut levels = folders_of(user).zip(folders_of(definer));
            if let Some((from, to)) = levels.find(|(from, to)| from != to) {
                let names = Vec::from_iter(names).join(", ");
                let uses = graph.entry(from).or_default().entry(to).or_default();
                uses.push(format!("{user} uses {names} of {definer}"));
            }
        }
    }
    graph
}

/// `a` and `a/b` for `a/b/c.rs`.
fn parents(file: &str) -> impl Iterator<Item = &str> {
    file.match_indices('/').map(|(at, _)| &file[..at])
}

/// The strongly connected components that have more than one folder.
fn circles<'a>(graph: &Graph<'a>) -> BTreeSet<BTreeSet<&'a str>> {
    let component = |folder: &&'a str| {
        let mut others = reachable(graph, folder);
        others.retain(|other| reachable(graph, other).contains(folder));
        others
    };
    graph.keys().map(component).filter(|circle| !circle.is_empty()).collect()
}

/// All folders that `folder` uses, directly or transitively. Includes `folder` itself only if it is
/// in a cycle.
fn reachable<'a>(graph: &Graph<'a>, folder: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![folder]);
    while let Some(folder) = open.pop() {
        let used = graph.get(folder).into_iter().flat_map(BTreeMap::keys);
        open.extend(used.filter(|other| found.insert(**other)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(files: &[(&str, &str)]) -> Vec<String> {
        let mut sources = vec![Source::new("src/lib.rs", "pub use a::A;")];
        sources.extend(files.iter().map(|(path, text)| Source::new(&format!("src/{path}"), text)));
        let mut report = Report::default();
        check_sources(&sources, &mut report);
        report.problems
    }

    #[test]
    fn a_planted_circle_is_reported_with_the_uses_that_close_it() {
        let found = problems(&[
            ("a/mod.rs", "use crate::b::B; struct A;"),
            ("b/mod.rs", "use crate::c::deep::C; struct B;"),
            ("c/mod.rs", "mod deep; use crate::d::D;"),
            ("c/deep/mod.rs", "use crate::A; struct C;"),
            ("d/mod.rs", "struct D;"),
        ]);
        let [circle] = &found[..] else { panic!("{found:?}") };
        assert!(circle.starts_with("src/a, src/b, src/c: "), "{circle}");
        assert!(circle.contains("src/c/deep/mod.rs uses A of src/a/mod.rs"), "{circle}");
        assert!(!circle.contains("src/d"), "{circle}");
    }

    #[test]
    fn planted_circles_are_found_at_any_depth_and_in_both_layouts_of_modules() {
        let found = problems(&[
            ("a/mod.rs", "struct A;"),
            ("a/x.rs", "use super::y::Y; struct X;"),
            ("a/x/part.rs", ""),
            ("a/y/mod.rs", "struct Y; fn f() { super::x::X; }"),
        ]);
        let [circle] = &found[..] else { panic!("{found:?}") };
        assert!(circle.starts_with("src/a/x, src/a/y: "), "{circle}");
    }

    #[test]
    fn loose_files_parents_and_tests_close_no_circle() {
        let found = problems(&[
            ("a/mod.rs", "use x::X; use y::Y; struct A;"),
            ("a/one.rs", "use super::other::Other; use super::x::X; struct One;"),
            ("a/other.rs", "use super::one::One; struct Other;"),
            ("a/x/mod.rs", "use super::{A, one::One, y::Y}; struct X;"),
            ("a/y/mod.rs", "use super::A; struct Y;\n#[cfg(test)]\nuse super::x::X;"),
        ]);
        assert_eq!(found, [""; 0]);
    }
}

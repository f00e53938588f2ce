//! Rules for the repository, checked on every test run.
//!
//! * [`walls`]: dependencies between crates, and code that must stay free of IO.
//! * [`folders`]: no dependency cycles between sibling folders, according to their [`imports`].
//! * [`habits`]: module pages, the length of functions, leftovers, and sleeps in tests.
//! * [`docs`]: links between pages, and references between pages and code.
//! * [`dependencies`]: sources and licences of external crates.
//! * [`programs`]: every test file belongs to a test binary.
//! * [`features`]: only test builds can plant bugs, and they all share their libraries.

mod dependencies;
mod docs;
mod features;
mod folders;
mod habits;
mod imports;
mod programs;
mod source;
mod tree;
mod walls;

use tree::Tree;

/// The violations that the rules have found.
#[derive(Default)]
struct Report {
    problems: Vec<String>,
}

impl Report {
    /// Adds a violation of `rule`. Line 0 means the file or folder as a whole.
    fn problem(&mut self, path: &str, line: usize, rule: &str, text: String) {
        let place = if line == 0 { path.to_owned() } else { format!("{path}:{line}") };
        self.problems.push(format!("{place}: [{rule}] {text}"));
    }
}

#[test]
fn walls_and_habits_hold() {
    let tree = Tree::load();
    let mut report = Report::default();
    walls::check(&tree, &mut report);
    folders::check(&tree, &mut report);
    habits::check(&tree, &mut report);
    programs::check(&tree, &mut report);
    docs::check(&tree, &mut report);
    let problems = report.problems;
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
}

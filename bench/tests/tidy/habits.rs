//! Rules for files and functions: module pages, length, forbidden leftovers.

use crate::tidy::Report;
use crate::tidy::source::{Function, Source};
use crate::tidy::tree::Tree;

/// Maximum number of lines of a function.
const FUNCTION_LINES_MAX: usize = 100;

/// Forbidden in production code, with the alternative.
const NOT_IN_PRODUCTION: [(&str, &str); 5] = [
    (".unwrap()", "return an error, or say with expect() why it cannot fail"),
    ("todo!", "write it, or leave it out"),
    ("unimplemented!", "write it, or leave it out"),
    ("dbg!", "remove it, or use tracing"),
    ("#[allow(dead_code", "remove what nothing uses"),
];

/// Calls that let time pass.
const SLEEPS: [&str; 3] = ["sleep(", "sleep_until(", "park_timeout("];

/// Paths of development machines that must not appear in the repository; spelt in parts so that
/// this file passes.
const PRIVATE_PATHS: [&str; 2] = [concat!("/wo", "rk/"), concat!("/tm", "p/")];

/// Runs the checks of this file.
pub fn check(tree: &Tree, report: &mut Report) {
    let slow_checks = std::fs::read_to_string(tree.root.join(".ci/run")).unwrap_or_default();
    for source in tree.sources() {
        check_header(source, report);
        check_leftovers(source, report);
        check_sleeps(source, report);
        check_ignored(source, &slow_checks, report);
    }
    check_functions(tree.packages.iter().flat_map(|package| &package.sources), report);
    for (path, text) in tree.text_files() {
        check_paths(&path, &text, report);
    }
}

fn check_header(source: &Source, report: &mut Report) {
    if !source.raw.first().is_some_and(|line| line.starts_with("//!")) {
        let text = "open the file with `//!`: what it is, its invariants, and what it deliberately \
            does not know";
        report.problem(&source.path, 1, "header", text.to_owned());
    }
}

/// Checks the length of functions. Files have no limit: their length follows from their subject.
fn check_functions<'a>(sources: impl Iterator<Item = &'a Source>, report: &mut Report) {
    for source in sources {
        for Function { name, line, lines } in source.functions() {
            if lines > FUNCTION_LINES_MAX {
                let text = format!(
                    "`{name}` has {lines} lines, more than {FUNCTION_LINES_MAX}: name its parts and cut it"
                );
                report.problem(&source.path, line, "function length", text);
            }
        }
    }
}

fn check_leftovers(source: &Source, report: &mut Report) {
    for (number, line) in source.production() {
        for (word, advice) in NOT_IN_PRODUCTION.iter().filter(|(word, _)| line.contains(word)) {
            report.problem(&source.path, number, "leftover", format!("`{word}`: {advice}"));
        }
    }
}

/// A test may be excluded from the quick run only if the slow checks run its file by name.
fn check_ignored(source: &Source, slow_checks: &str, report: &mut Report) {
    let name = source.path.rsplit('/').next().and_then(|name| name.strip_suffix(".rs"));
    let filter = format!(" {}:: ", name.unwrap_or_default());
    let is_run = slow_checks
        .split("cargo test")
        .any(|command| command.contains(&filter) && command.contains("-- --ignored"));
    for (number, line) in source.code.iter().enumerate() {
        // One step of `.ci/run` takes all tests that need nothing but time.
        let is_slow = source.raw[number].contains("#[ignore = \"slow\"]");
        if line.contains("#[ignore") && !is_run && !is_slow {
            report.problem(
                &source.path,
                number + 1,
                "ignore",
                "run the test, here or in .ci/run, or remove it".to_owned(),
            );
        }
    }
}

/// Requires a comment with the reason for each sleep in a test. A test that sleeps until something
/// has happened is slow, and fails on a busy machine. Other sleeps are sound: on tokio's paused
/// clock, in a fake that replies late, or to show that something does not happen. A scanner cannot
/// tell these apart, and a ban would only make tests sleep by other means.
fn check_sleeps(source: &Source, report: &mut Report) {
    let has_comment = |at: usize| source.raw[at].contains("// ") && !source.raw[at].contains("///");
    for (number, line) in source.tests() {
        let sleeps = SLEEPS.iter().any(|call| line.contains(call));
        if sleeps && !(number.saturating_sub(2)..number).any(has_comment) {
            let text = "wait for a channel or with `flotilla_testkit::eventually`, or say in a comment on this \
                line or the one above why time itself has to pass";
            report.problem(&source.path, number, "sleep in tests", text.to_owned());
        }
    }
}

fn check_paths(path: &str, text: &str, report: &mut Report) {
    for (number, line) in text.lines().enumerate() {
        for private in PRIVATE_PATHS {
            // Ignore a match that is part of a longer path, such as /var/tmp/.
            let found = line.match_indices(private).any(|(at, _)| {
                !line[..at].ends_with(|c: char| c.is_alphanumeric() || matches!(c, '}' | '.' | '_'))
            });
            if found {
                report.problem(
                    path,
                    number + 1,
                    "path",
                    format!(
                        "`{private}` is a folder of one machine: take a path from the caller, or a \
                     temporary directory"
                    ),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report_of(text: &str, check: fn(&Source, &mut Report)) -> Report {
        let mut report = Report::default();
        check(&Source::new("a.rs", text), &mut report);
        report
    }

    #[test]
    fn planted_leftovers_are_found() {
        assert_eq!(report_of("let a = b.unwrap();\n", check_leftovers).problems.len(), 1);
        assert_eq!(report_of("fn a() { todo!() }\n", check_leftovers).problems.len(), 1);
        let test = "#[cfg(test)]\nmod tests {\n    fn a() { b.unwrap(); }\n}\n";
        assert_eq!(report_of(test, check_leftovers).problems.len(), 0);
    }

    #[test]
    fn planted_habits_are_found() {
        assert_eq!(report_of("fn a() {}\n", check_header).problems.len(), 1);
        let mut ignored = Report::default();
        let source = Source::new("b/a.rs", "#[test]\n#[ignore]\nfn a() {}\n");
        check_ignored(&source, "cargo test --test b b:: -- --ignored", &mut ignored);
        assert_eq!(ignored.problems.len(), 1);
        check_ignored(&source, "cargo test --test b a:: -- --ignored", &mut ignored);
        assert_eq!(ignored.problems.len(), 1);
    }

    #[test]
    fn planted_sleeps_without_a_reason_are_found() {
        let problems = |body: &str| {
            report_of(&format!("#[test]\nfn a() {{\n{body}\n}}\n"), check_sleeps).problems.len()
        };
        assert_eq!(problems("sleep(b);"), 1);
        assert_eq!(problems("sleep_until(b).await;"), 1);
        assert_eq!(problems("// The clock is paused.\nsleep(b).await;"), 0);
        assert_eq!(problems("sleep(b); // Nothing may arrive meanwhile."), 0);
        assert_eq!(problems("// About another line.\nc();\nsleep(b);"), 1);
    }

    #[test]
    fn planted_long_functions_are_found() {
        let problems = |lines: usize| {
            let text = format!("fn a() {{\n{}}}\n", "    b();\n".repeat(lines - 2));
            let mut report = Report::default();
            check_functions([&Source::new("a.rs", &text)].into_iter(), &mut report);
            report.problems.len()
        };
        assert_eq!(problems(FUNCTION_LINES_MAX), 0);
        assert_eq!(problems(FUNCTION_LINES_MAX + 1), 1);
    }

    #[test]
    fn planted_paths_are_found() {
        let mut report = Report::default();
        check_paths("a.md", concat!("see /tm", "p/x and /wo", "rk/y"), &mut report);
        check_paths("a.md", concat!("see /var/tm", "p/x"), &mut report);
        assert_eq!(report.problems.len(), 2);
    }
}

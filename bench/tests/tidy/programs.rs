//! Checks that each crate has one integration test binary, which includes all of its test files.
//!
//! Linking a test binary with all its dependencies takes longer than compiling its tests. Cargo
//! builds a binary for every file under `tests` unless `autotests = false`; but with that setting,
//! a file that no `mod` declares is silently not run.
//!
//! Another package may compile a crate's tests, to leave them unoptimized. Exactly one must do so.

use std::path::PathBuf;

use crate::tidy::Report;
use crate::tidy::source::{Source, has_word};
use crate::tidy::tree::{Package, Tree};

/// Runs the checks of this file.
pub fn check(tree: &Tree, report: &mut Report) {
    let roots: Vec<PathBuf> = tree.packages.iter().flat_map(|it| test_roots(tree, it)).collect();
    for package in &tree.packages {
        let tests = format!("{}/tests/", package.folder);
        let files: Vec<&Source> =
            package.others.iter().filter(|source| source.path.starts_with(&tests)).collect();
        if !files.is_empty() {
            check_manifest(package, report);
            check_root(tree, &format!("{tests}main.rs"), &roots, report);
        }
        if package.sources.iter().any(|source| source.tests().next().is_some()) {
            check_root(tree, &format!("{}/src/lib.rs", package.folder), &roots, report);
        }
        check_modules(&tests, &files, report);
    }
}

/// The root files of the test programs that `package` compiles.
fn test_roots(tree: &Tree, package: &Package) -> Vec<PathBuf> {
    let programs = package.manifest.get("test").and_then(toml::Value::as_array);
    let named = programs.into_iter().flatten().filter_map(|program| program.get("path")?.as_str());
    let tests_library = package.manifest.get("lib").and_then(|lib| lib.get("test")?.as_bool());
    let paths = named.chain((tests_library != Some(false)).then_some("src/lib.rs"));
    let home = tree.root.join(&package.folder);
    paths.filter_map(|path| home.join(path).canonicalize().ok()).collect()
}

fn check_root(tree: &Tree, path: &str, roots: &[PathBuf], report: &mut Report) {
    let file = tree.root.join(path).canonicalize().unwrap_or_default();
    let programs = roots.iter().filter(|root| **root == file).count();
    if programs != 1 {
        let text = format!("{programs} programs run its tests: name it in exactly one [[test]]");
        report.problem(path, 0, "programs", text);
    }
}

fn check_manifest(package: &Package, report: &mut Report) {
    let autotests = package.manifest["package"].get("autotests").and_then(toml::Value::as_bool);
    if autotests != Some(false) {
        let text = "say `autotests = false`, and declare the files of tests in tests/main.rs";
        report.problem(&format!("{}/Cargo.toml", package.folder), 0, "programs", text.to_owned());
    }
}

/// Reports files that no other file declares as a module. `tests` ends with a slash.
fn check_modules(tests: &str, files: &[&Source], report: &mut Report) {
    for source in files {
        let Some(path) = source.path.strip_suffix(".rs") else { continue };
        if path.strip_prefix(tests) == Some("main") {
            continue;
        }
        let module = path.strip_suffix("/mod").unwrap_or(path);
        let (folder, name) = module.rsplit_once('/').expect("it lies below the tests");
        let parents = match format!("{folder}/") == tests {
            true => [format!("{folder}/main.rs"), String::new()],
            false => [format!("{folder}/mod.rs"), format!("{folder}.rs")],
        };
        let is_declared = files.iter().filter(|file| parents.contains(&file.path)).any(|parent| {
            let declares = |line: &String| has_word(line, "mod") && has_word(line, name);
            parent.code.iter().any(declares)
        });
        if !is_declared {
            let text = format!("its tests do not run: write `mod {name};` in {}", parents[0]);
            report.problem(&source.path, 0, "programs", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planted_files_that_nothing_declares_are_found() {
        let file = |path: &str, text: &str| Source::new(path, text);
        let files = [
            file("a/tests/main.rs", "mod b;\nmod c;\n// mod e;\n"),
            file("a/tests/b.rs", "mod d;\n"),
            file("a/tests/b/d.rs", ""),
            file("a/tests/b/lost.rs", ""),
            file("a/tests/c/mod.rs", "pub mod d;\n"),
            file("a/tests/c/d.rs", ""),
            file("a/tests/e.rs", ""),
        ];
        let mut report = Report::default();
        check_modules("a/tests/", &files.iter().collect::<Vec<_>>(), &mut report);
        let [lost, e] = &report.problems[..] else { panic!("{:?}", report.problems) };
        assert!(lost.starts_with("a/tests/b/lost.rs") && lost.contains("a/tests/b/mod.rs"));
        assert!(e.starts_with("a/tests/e.rs") && e.contains("a/tests/main.rs"));
    }
}

//! Checks the features of builds: only tests get planted bugs and test switches, and all test builds get the same
//! features, so that they share their libraries.

use std::collections::BTreeSet;
use std::process::Command;

use crate::tidy::tree::Tree;

/// The features that no program may ship with. `test-util` gives tokio a clock that can be paused.
const TEST_FEATURES: [&str; 3] = ["mutations", "test-switches", "test-util"];

/// The kinds of dependencies that `cargo build` and `cargo install` follow.
const BUILD: &str = "normal,build";
/// The kinds of dependencies that `cargo test` follows.
const TEST: &str = "normal,build,dev";

/// The packages of a build, each with its features, according to cargo.
fn packages(edges: &str, selection: &[&str]) -> BTreeSet<(String, String)> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["tree", "--edges", edges, "--prefix", "none", "--offline", "--locked"])
        .args(["--color", "never", "--format", "{p} features:{f}"])
        .args(selection)
        .current_dir(flotilla_testkit::REPOSITORY)
        .output()
        .expect("cargo runs, as it ran this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("names of packages are text");
    let packages: BTreeSet<_> = text
        .lines()
        .filter_map(|line| line.trim_end_matches(" (*)").split_once(" features:"))
        .map(|(package, features)| (package.to_owned(), features.to_owned()))
        .collect();
    assert!(!packages.is_empty(), "cargo lists no package for {selection:?}");
    packages
}

fn test_features(edges: &str, selection: &[&str]) -> Vec<&'static str> {
    let packages = packages(edges, selection);
    let enabled: BTreeSet<&str> = packages.iter().flat_map(|(_, names)| names.split(',')).collect();
    TEST_FEATURES.into_iter().filter(|feature| enabled.contains(feature)).collect()
}

#[test]
fn no_default_build_can_plant_bugs() {
    assert_eq!(test_features(BUILD, &["--workspace"]), [""; 0], "in a build of the workspace");
    for package in Tree::load().packages {
        let name = &package.name;
        assert_eq!(test_features(BUILD, &["--package", name]), [""; 0], "in a build of {name}");
    }
    let asked = test_features(BUILD, &["--package", "flotilla-bench", "--features", "mutations"]);
    assert_eq!(asked, ["mutations"], "this test would not see it");
    assert_eq!(test_features(TEST, &[]), TEST_FEATURES, "this test would not see them");
}

/// `.ci/run` tests the default members, the harness, and selections that include the harness.
#[test]
fn test_builds_have_the_same_features() {
    let workspace = packages(TEST, &["--workspace"]);
    for selection in [&[][..], &["--package", "flotilla"], &["--package", "flotilla-bench"]] {
        let selected = packages(TEST, selection);
        let differences = selected.difference(&workspace).map(|(package, features)| {
            let all = workspace.iter().filter(|(other, _)| other == package).map(|(_, all)| all);
            format!("{package} has {features:?} instead of {:?}", Vec::from_iter(all))
        });
        let differences = Vec::from_iter(differences).join("\n");
        assert!(
            differences.is_empty(),
            "`cargo test {}` compiles the product again: add the missing features to `test-build` in \
             shard/testkit/Cargo.toml\n{differences}",
            selection.join(" ")
        );
    }
}

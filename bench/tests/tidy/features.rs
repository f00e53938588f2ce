//! Checks that no default build of any workspace member enables the feature for planted bugs.

use std::process::Command;

use crate::tidy::tree::Tree;
use crate::tidy::walls::TESTKIT;

/// True if a build with these arguments can plant bugs, according to cargo.
fn can_plant(arguments: &[&str]) -> bool {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["tree", "--edges", "normal,build,dev", "--prefix", "none", "--offline", "--locked"])
        .args(["--format", "{p} features:{f}"])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .expect("cargo runs, as it ran this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("names of packages are text");
    let lines = text.lines().filter(|line| line.starts_with("flotilla-mutation "));
    let features: Vec<&str> =
        lines.filter_map(|line| line.split_once(" features:")).map(|(_, names)| names).collect();
    assert!(!features.is_empty(), "the crate is not where it is looked for: {arguments:?}");
    features.iter().any(|names| names.split([',', ' ']).any(|name| name == "mutations"))
}

#[test]
fn no_default_build_can_plant_bugs() {
    assert!(!can_plant(&["--workspace"]), "a build of the workspace can plant bugs");
    for package in Tree::load().packages.iter().filter(|package| package.name != TESTKIT) {
        let name = &package.name;
        assert!(!can_plant(&["--package", name]), "a build of {name} can plant bugs");
    }
    let asked = can_plant(&["--package", "flotilla-bench", "--features", "mutations"]);
    assert!(asked, "this test would not see it");
}

/// The build that runs this test cannot plant bugs either, unless it enables the feature.
#[cfg(not(feature = "mutations"))]
#[test]
fn this_build_cannot_plant_bugs() {
    const { assert!(!flotilla_mutation::ENABLED) };
}

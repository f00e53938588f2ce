//! Sets the commit that `flotilla --version` prints.
//!
//! Without a repository, as in a source package, `FLOTILLA_COMMIT` provides it. Debug builds say `unknown` without
//! that variable, because otherwise every commit would compile them again.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// The commit of the checkout. Cargo runs this script again when it changes.
fn checked_out_commit() -> Option<String> {
    // A source package may have been unpacked inside another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=FLOTILLA_COMMIT");
    let given = std::env::var("FLOTILLA_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = given.or_else(|| is_release.then(checked_out_commit)?);
    println!("cargo::rustc-env=FLOTILLA_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

//! Checks that dependencies come from crates.io, have licences that `deny.toml` permits, and are
//! not banned by it.
//!
//! `cargo deny check` does the same and also checks for vulnerabilities, but this test needs no
//! extra tool.

use std::process::Command;

use serde_json::Value;

/// True if the licence expression can be met with `allowed` alone.
fn is_met(expression: &str, allowed: &[&str]) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let (met, rest) = any(&words, allowed);
    assert!(rest.is_empty(), "{expression} is no licence expression");
    met
}

fn any<'a>(words: &'a [&'a str], allowed: &[&str]) -> (bool, &'a [&'a str]) {
    let (mut met, mut rest) = all(words, allowed);
    while let ["OR", after @ ..] = rest {
        let (next, left) = all(after, allowed);
        (met, rest) = (met | next, left);
    }
    (met, rest)
}

fn all<'a>(words: &'a [&'a str], allowed: &[&str]) -> (bool, &'a [&'a str]) {
    let (mut met, mut rest) = one(words, allowed);
    while let ["AND", after @ ..] = rest {
        let (next, left) = one(after, allowed);
        (met, rest) = (met & next, left);
    }
    (met, rest)
}

fn one<'a>(words: &'a [&'a str], allowed: &[&str]) -> (bool, &'a [&'a str]) {
    match words {
        ["(", inner @ ..] => {
            let (met, rest) = any(inner, allowed);
            (met, rest.strip_prefix(&[")"]).expect("a closing parenthesis"))
        }
        [name, "WITH", exception, rest @ ..] => {
            (allowed.contains(&format!("{name} WITH {exception}").as_str()), rest)
        }
        [name, rest @ ..] => (allowed.contains(name), rest),
        [] => panic!("a licence is missing"),
    }
}

fn list<'a>(rules: &'a toml::Value, section: &str, key: &str) -> Vec<&'a str> {
    let items = rules[section][key].as_array().expect("a list");
    items.iter().map(|item| item.as_str().expect("a text")).collect()
}

#[test]
fn dependencies_are_those_that_deny_toml_permits() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let rules = std::fs::read_to_string(format!("{root}/deny.toml")).unwrap();
    let rules: toml::Value = toml::from_str(&rules).unwrap();
    let (allowed, banned) = (list(&rules, "licenses", "allow"), list(&rules, "bans", "deny"));
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // Filter by platform: packages for other systems may not be downloaded.
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let output = Command::new(cargo)
        .args([
            "metadata",
            "--format-version",
            "1",
            "--offline",
            "--locked",
            "--filter-platform",
            &platform,
        ])
        .current_dir(root)
        .output()
        .expect("cargo runs, as it ran this test");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    assert!(packages.len() > 100, "not all are listed");
    let mut problems = Vec::new();
    for package in packages.iter().filter(|package| !package["source"].is_null()) {
        let text = |key: &str| package[key].as_str().unwrap_or_default();
        let (name, licence) = (text("name"), text("license"));
        if !text("source").starts_with("registry+https://github.com/rust-lang/crates.io-index") {
            problems.push(format!("{name} does not come from crates.io"));
        }
        if licence.is_empty() || !is_met(licence, &allowed) {
            problems.push(format!("{name} has the licence {licence:?}"));
        }
        if banned.contains(&name) {
            problems.push(format!("{name} is banned"));
        }
    }
    assert!(
        problems.is_empty(),
        "{problems:#?}: use another crate, or change deny.toml with a reason"
    );
}

#[test]
fn licences_that_are_not_permitted_are_found() {
    let allowed = ["MIT", "Apache-2.0 WITH LLVM-exception"];
    for (expression, met) in [
        ("MIT", true),
        ("GPL-3.0-only", false),
        ("MIT OR GPL-3.0-only", true),
        ("Apache-2.0/MIT", true),
        ("MIT AND GPL-3.0-only", false),
        ("(GPL-3.0-only OR MIT) AND Apache-2.0 WITH LLVM-exception", true),
        ("(GPL-3.0-only OR MIT) AND Apache-2.0", false),
    ] {
        assert_eq!(is_met(expression, &allowed), met, "{expression}");
    }
}

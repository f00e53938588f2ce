//! Subcommands and flags of the binary, as its help lists them. Each line of the list is a valid
//! call, with VALUE in place of values; so no new flag may be required. A deprecated flag stays in
//! the help.

use super::lists::{Things, hold};
use crate::kit::run_with;

#[test]
fn flags_stay() {
    let mut today = Things::new();
    walk(&[], &mut today);
    hold("flags", &today);
}

/// Adds the flags of `flotilla COMMAND`, and its subcommands.
fn walk(command: &[&str], things: &mut Things) {
    let help = run_with(&[command, &["-h"]].concat());
    assert_eq!(help.code, Some(0), "{help:?}");
    let call = [&["flotilla"], command].concat().join(" ");
    let mut section = "";
    for line in help.stdout.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match (line.strip_prefix("  "), section) {
            (None, _) if line.starts_with("Usage: ") => calls(&call, line, things),
            (None, _) => section = line,
            (Some(_), "Commands:") if words[0] != "help" => {
                walk(&[command, &words[..1]].concat(), things);
            }
            (Some(option), "Options:") => options(&call, option, things),
            _ => {}
        }
    }
}

/// The calls without options, from the shortest to the longest.
fn calls(call: &str, usage: &str, things: &mut Things) {
    let (_, arguments) = usage.split_once(call).unwrap();
    let mut call = call.to_owned();
    let mut is_required = true;
    for word in arguments.split_whitespace().filter(|word| *word != "[OPTIONS]") {
        if word == "<COMMAND>" {
            return;
        }
        if is_required && word.starts_with('[') {
            is_required = false;
            things.insert(call.clone());
        }
        let value = if word.ends_with("...") { "VALUE..." } else { "VALUE" };
        call += &format!(" {}", if word.starts_with('-') { word } else { value });
    }
    things.insert(call);
}

/// `-o, --output <OUTPUT>  Output format [possible values: table, json]`
fn options(call: &str, line: &str, things: &mut Things) {
    let (names, meaning) = line.trim_start().split_once("  ").unwrap();
    let (names, value) = match names.split_once(" <") {
        Some((names, _)) => (names, " VALUE"),
        None => (names, ""),
    };
    for name in names.split(", ") {
        things.insert(format!("{call} {name}{value}"));
        let possible =
            meaning.split_once("[possible values: ").and_then(|(_, rest)| rest.split_once(']'));
        for value in possible.iter().flat_map(|(values, _)| values.split(", ")) {
            things.insert(format!("{call} {name} {value}"));
        }
    }
}

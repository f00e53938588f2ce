//! Lists of the interfaces that a build offers, and the check that they are complete.

use std::collections::BTreeSet;
use std::path::PathBuf;

pub type Things = BTreeSet<String>;

/// The lines of `surface/{name}.txt`.
pub fn read(name: &str) -> Things {
    // A list whose file does not exist yet is empty.
    let text = std::fs::read_to_string(path(name)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Fails for each line of `surface/{name}.txt` that today's build does not offer.
pub fn hold(name: &str, today: &Things) {
    let held = read(name);
    assert!(std::env::var_os("UPDATE").is_some() || !held.is_empty(), "{name}.txt is empty");
    if let Some(complaint) = missing(name, &held, today) {
        panic!("{complaint}");
    }
    if std::env::var_os("UPDATE").is_some() && !today.is_subset(&held) {
        let lines: Vec<&str> = held.union(today).map(String::as_str).collect();
        std::fs::write(path(name), lines.join("\n") + "\n").unwrap();
    }
}

fn missing(name: &str, held: &Things, today: &Things) -> Option<String> {
    let lines: Vec<&str> = held.difference(today).map(String::as_str).collect();
    (!lines.is_empty()).then(|| {
        format!(
            "programs rely on what is missing now, see engine/tests/surface/{name}.txt:\n\n    {}\n\n\
             It must come back: add beside, deprecate, never remove.\n",
            lines.join("\n    ")
        )
    })
}

fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/surface").join(name).with_extension("txt")
}

#[test]
fn missing_lines_are_reported_and_new_ones_are_not() {
    let things = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Things>();
    let held = things(&["old", "older"]);
    assert_eq!(missing("list", &held, &things(&["new", "old", "older"])), None);
    let complaint = missing("list", &held, &things(&["new", "old"])).unwrap();
    assert!(complaint.contains("    older\n") && !complaint.contains("new"), "{complaint}");
}

//! Keys of the configuration and the accepted forms of their values. Each line of the list is a
//! line of a TOML file; the same value must also work in an environment variable, named `FLOTILLA_`
//! and the key in capitals with `__` for the dot. A key may have several lines; one without a
//! default gets its line by hand.

use super::lists::{Things, hold, read};
use flotilla::settings::{Layers, Loaded, Origin, SettingsError, load};

#[test]
fn settings_stay() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let held = read("settings");
    let mut today: Things = held
        .iter()
        .filter(|line| match try_line(file.path(), line) {
            Ok(()) => true,
            Err(problem) => {
                println!("{line}: {problem}");
                false
            }
        })
        .cloned()
        .collect();
    let is_held = |key: &str| held.iter().any(|line| line.starts_with(&format!("{key} = ")));
    today.extend(defaults().into_iter().filter(|(key, _)| !is_held(key)).map(|(_, line)| line));
    hold("settings", &today);
}

/// Checks that a setting's `line` loads from the file that `FLOTILLA_CONFIG` names, and that the
/// same value loads from the setting's own environment variable.
fn try_line(path: &std::path::Path, line: &str) -> Result<(), String> {
    let (key, _) = line.split_once(" = ").unwrap();
    std::fs::write(path, line).unwrap();
    let origin_in = |loaded: Result<Loaded, SettingsError>| match loaded {
        Ok(loaded) => loaded.origins.get(key).cloned().ok_or("the key is gone".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let path = path.to_str().unwrap();
    let origin = origin_in(from_environment("FLOTILLA_CONFIG", path))?;
    if origin != Origin::File(path.into()) {
        return Err(format!("set in a file, but taken from {origin}"));
    }
    let variable = format!("FLOTILLA_{}", key.replace('.', "__").to_uppercase());
    let table: toml::Table = line.parse().unwrap();
    let value = key.split('.').fold(&toml::Value::Table(table), |table, part| &table[part]).clone();
    // An empty variable counts as not set.
    if in_a_variable(&value).is_empty() {
        return Ok(());
    }
    let origin = origin_in(from_environment(&variable, &in_a_variable(&value)))?;
    if origin != Origin::Environment(variable.clone()) {
        return Err(format!("set by {variable}, but taken from {origin}"));
    }
    Ok(())
}

fn from_environment(variable: &str, value: &str) -> Result<Loaded, SettingsError> {
    let environment = vec![(variable.to_owned(), value.to_owned())];
    load(&Layers { environment, ..Layers::default() })
}

fn in_a_variable(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(items) => items.iter().map(in_a_variable).collect::<Vec<_>>().join(","),
        toml::Value::Table(table) => {
            let pair = |(key, value)| format!("{key}={}", in_a_variable(value));
            table.iter().map(pair).collect::<Vec<_>>().join(",")
        }
        other => other.to_string(),
    }
}

/// Every key with its default, as lines of a file.
fn defaults() -> Vec<(String, String)> {
    let printed = load(&Layers::default()).unwrap().to_toml();
    let mut section = "";
    let mut lines = Vec::new();
    for line in printed.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            section = name;
        } else if let Some((name, rest)) = line.split_once(" = ") {
            let key =
                if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") };
            let (value, _) = rest.rsplit_once(" # ").unwrap();
            lines.push((key.clone(), format!("{key} = {}", value.trim_end())));
        }
    }
    lines
}

//! The names of all settings, and accepted other spellings.
//!
//! Case does not matter, and `-` may replace `_`. In environment variables, one underscore between section
//! and key is accepted besides the documented two. A test ensures that this is unambiguous.

use super::ports::PEER_ADDR_DEFAULT;
use super::values::{KEYS, Settings};

/// Prefix of the environment variables.
const PREFIX: &str = "FLOTILLA_";

/// Environment variables of the client commands, which may share a node's environment and are not
/// reported as unknown.
const OF_COMMANDS: [&str; 4] = ["context", "context_file", "secret_file", "user"];

/// The meaning of an environment variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Variable {
    /// The path of the configuration file.
    File,
    /// The value of this key.
    Key(&'static str),
    /// A variable with the prefix `FLOTILLA_` and an unknown name.
    Unknown,
}

impl Variable {
    /// The meaning of the variable `name`; `None` if it is not for a node. Ignores a byte-order mark
    /// before the name, which some editors write into files of variables.
    pub(super) fn named(name: &str) -> Option<Variable> {
        let name = name.trim_start_matches('\u{feff}').trim();
        let (prefix, name) = name.split_at_checked(PREFIX.len())?;
        if !prefix.eq_ignore_ascii_case(PREFIX) {
            return None;
        }
        let name = flat(name);
        Some(match KEYS.iter().find(|key| flat(key) == name) {
            Some(key) => Variable::Key(key),
            None if name == "config" => Variable::File,
            None if OF_COMMANDS.contains(&name.as_str()) => return None,
            None => Variable::Unknown,
        })
    }

    /// The documented name of the variable; `None` if it is unknown.
    pub(super) fn documented(self) -> Option<String> {
        match self {
            Variable::File => Some(format!("{PREFIX}CONFIG")),
            Variable::Key(key) => Some(variable_of(key)),
            Variable::Unknown => None,
        }
    }
}

/// True if the environment variable `name` sets something.
pub(crate) fn is_setting(name: &str) -> bool {
    Variable::named(name).is_some_and(|about| about != Variable::Unknown)
}

/// The documented variable for `key`.
pub(super) fn variable_of(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "__").to_uppercase())
}

/// The flag for `key`.
pub(crate) fn flag_of(key: &str) -> String {
    format!("--{}", key.rsplit('.').next().unwrap_or(key).replace('_', "-"))
}

/// Converts `name` to the spelling of keys.
pub(super) fn spelt(name: &str) -> String {
    name.trim().to_ascii_lowercase().replace('-', "_")
}

fn flat(name: &str) -> String {
    spelt(name).replace("__", "_").replace('.', "_")
}

/// The key with its section for `name`, in any accepted spelling.
pub(super) fn known_key(name: &str) -> Option<&'static str> {
    KEYS.iter().copied().find(|key| *key == spelt(name))
}

/// The keys in the section `prefix`; for the top level also the names of sections.
pub(super) fn names_below(prefix: &str) -> String {
    let mut names: Vec<String> = Vec::new();
    for key in KEYS.iter().filter_map(|key| key.strip_prefix(prefix)) {
        let name = match key.split_once('.') {
            Some((section, _)) => format!("[{section}]"),
            None => key.to_owned(),
        };
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(", ")
}

/// A valid value of `key`, as text.
pub(super) fn example(key: &str) -> String {
    let default = |key| Settings::default().values().into_iter().find(|(name, _)| *name == key);
    match key {
        "data_dir" => "/var/lib/flotilla".to_owned(),
        "peer_addr" => PEER_ADDR_DEFAULT.to_owned(),
        "peers" => "1=127.0.0.1:7101,2=127.0.0.1:7102".to_owned(),
        "join" | "peer_announce" => "10.0.0.1:7101".to_owned(),
        "founders" => "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103".to_owned(),
        "admin_hosts" => "db-1.example.com".to_owned(),
        "copies" => "3".to_owned(),
        "shards" => "8".to_owned(),
        "split_at" => "g,n,t".to_owned(),
        _ => default(key)
            .and_then(|(_, value)| value)
            .map_or_else(String::new, |value| value.trim_matches('"').to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_two_keys_are_alike_without_their_dots() {
        let flat: BTreeSet<String> = KEYS.iter().map(|key| flat(key)).collect();
        assert_eq!(flat.len(), KEYS.len());
        assert!(!flat.contains("config"));
    }

    #[test]
    fn variables_are_known_however_they_are_spelt() {
        let timeout = Some(Variable::Key("raft.election_timeout"));
        for name in [
            "FLOTILLA_RAFT__ELECTION_TIMEOUT",
            "FLOTILLA_RAFT_ELECTION_TIMEOUT",
            "flotilla_raft__election_timeout",
            "FLOTILLA_raft.election-timeout",
            "\u{feff}FLOTILLA_RAFT__ELECTION_TIMEOUT",
        ] {
            assert_eq!(Variable::named(name), timeout, "{name}");
        }
        assert_eq!(Variable::named("Flotilla_Config"), Some(Variable::File));
        assert_eq!(Variable::named("FLOTILLA_SERVICE_HOST"), Some(Variable::Unknown));
        for name in ["PATH", "FLOTILLA", "MY_FLOTILLA_LOG", "Flotillä_LOG"] {
            assert_eq!(Variable::named(name), None, "{name}");
        }
    }
}

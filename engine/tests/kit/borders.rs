//! The switch that runs tests with other borders between their shards: `TEST_BORDERS=none` or `TEST_BORDERS=all`.

use flotilla::Bytes;
use std::collections::BTreeSet;

const SWITCH: &str = "TEST_BORDERS";

/// Besides single letters and digits, the keys of tests that would otherwise share a shard.
const LONGER_KEYS: [&str; 11] = [
    "account/1",
    "account/2",
    "account/3",
    "account/4",
    "account/5",
    "account/6",
    "account/7",
    "account/8",
    "ha",
    "k\0",
    "r/3",
];

/// The borders for a test whose results must not depend on them: the `usual` ones, unless the
/// switch is set.
pub fn borders_or(usual: &[&'static str]) -> Vec<Bytes> {
    let usual = usual.iter().copied().map(Bytes::from);
    match std::env::var(SWITCH).ok().as_deref() {
        None => usual.collect(),
        Some("none") => Vec::new(),
        Some("all") => {
            let short = (b'0'..=b'9').chain(b'a'..=b'z').map(|byte| Bytes::from(vec![byte]));
            let all: BTreeSet<_> = usual.chain(short).chain(LONGER_KEYS.map(Bytes::from)).collect();
            all.into_iter().collect()
        }
        Some(other) => panic!("{SWITCH} is {other:?}, but must be none or all"),
    }
}

/// Runs the tests that match `filters` in another process, with the switch set to `borders`.
#[cfg(feature = "server")]
pub fn rerun_with_borders(borders: &str, filters: &[&str]) {
    rerun_with(SWITCH, borders, filters);
}

/// Runs the tests that match `filters` in another process, with an environment variable.
#[cfg(feature = "server")]
pub fn rerun_with(switch: &str, value: &str, filters: &[&str]) {
    let mut command = crate::kit::this_program();
    let output = command.args(filters).env(switch, value).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{said}");
    for filter in filters {
        assert!(said.contains(&format!("test {filter}")), "no test matches {filter}");
    }
}

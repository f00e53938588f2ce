//! Naming rules of metrics, and the completeness of `docs/reference/metrics.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The only metric with a label for shards. An idle node has no series of it.
const BUSIEST: &str = "flotilla_busiest_shard_keys_per_second";

/// Name and type of every metric in a Prometheus text, in order.
pub fn types(text: &str) -> BTreeMap<String, String> {
    text.lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .map(|line| line.split_once(' ').unwrap())
        .map(|(name, kind)| (name.to_owned(), kind.to_owned()))
        .collect()
}

/// Fails for a name that violates Prometheus conventions.
pub fn check_names(text: &str) {
    let helped: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '))
        .filter(|(_, help)| !help.trim().is_empty())
        .map(|(name, _)| name)
        .collect();
    for (name, kind) in types(text) {
        assert!(helped.contains(name.as_str()), "{name} has no help");
        assert!(name.starts_with("flotilla_") || name.starts_with("process_"), "{name}: prefix");
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        assert!(name.chars().all(plain), "{name}: characters");
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
        let words: Vec<&str> = name.split('_').collect();
        for word in
            ["ms", "us", "ns", "s", "sec", "secs", "millis", "micros", "kb", "mb", "kib", "mib"]
        {
            assert!(!words.contains(&word), "{name}: {word} is not a base unit in full");
        }
        if words.contains(&"duration") || words.contains(&"time") {
            assert!(words.contains(&"seconds"), "{name}: a time without its unit");
        }
    }
    let (busiest, others): (Vec<_>, Vec<_>) = text.lines().partition(|it| it.starts_with(BUSIEST));
    assert!(busiest.len() <= 10, "{busiest:?}");
    for line in others.into_iter().filter(|line| !line.starts_with('#')) {
        for label in ["shard=", "group=", "key=", "region="] {
            for before in ["{", ","] {
                assert!(!line.contains(&format!("{before}{label}")), "a label per shard: {line}");
            }
        }
    }
}

/// Fails unless `docs/reference/metrics.md` lists exactly the metrics of `text`, with their types.
pub fn check_list(text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let page = std::fs::read_to_string(path).unwrap();
    let listed: BTreeMap<String, String> = page
        .lines()
        .filter_map(|line| {
            let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
            // Rows of other tables begin with commands.
            (!name.contains(' ')).then_some(())?;
            Some((name.to_owned(), rest.split_once(" |")?.0.to_owned()))
        })
        .collect();
    let mut served = types(text);
    served.entry(BUSIEST.to_owned()).or_insert_with(|| "gauge".to_owned());
    assert_eq!(listed, served, "docs/reference/metrics.md against /metrics");
}

/// Fails unless `text`, from a fresh node, has every series that an alert rule uses: `increase()`
/// misses an event that creates its series.
pub fn check_alerts(text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/prometheus/alerts.yml");
    let rules = std::fs::read_to_string(path).unwrap();
    let is_served = |series: &str| {
        let begins = |line: &str| line.strip_prefix(series)?.chars().next();
        text.lines().filter_map(begins).any(|next| [' ', '{'].contains(&next))
    };
    let mut names = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        let expression = rule.split_once("expr: ").unwrap().1.split_once("labels:").unwrap().0;
        let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let metrics =
            words.filter(|word| word.starts_with("flotilla_") || word.starts_with("process_"));
        names.extend(metrics);
        // Prometheus adds the `job` label when it scrapes.
        let labels = expression.split('{').skip(1).map(|rest| rest.split_once('}').unwrap().0);
        for label in labels.filter(|label| !label.starts_with("job=")) {
            // `kind=~"a|b"` stands for both.
            let (name, values) = label.split_once('=').unwrap();
            for value in values.trim_matches(['~', '"']).split('|') {
                let label = format!("{name}=\"{value}\"");
                assert!(
                    text.contains(&label),
                    "an alert looks at {{{label}}}, which is not served"
                );
            }
        }
    }
    for name in &names {
        assert!(is_served(name), "an alert looks at {name}, which is not served");
    }
    assert!(names.len() > 15, "the rules are written in another way: {names:?}");
}

#[test]
fn bad_names_are_noticed() {
    let metric =
        |name: &str, kind: &str| format!("# HELP {name} Help.\n# TYPE {name} {kind}\n{name} 1\n");
    check_names(&metric("flotilla_store_read_bytes_total", "counter"));
    for (name, kind) in [
        ("store_reads_total", "counter"),
        ("flotilla_reads", "counter"),
        ("flotilla_reads_total", "gauge"),
        ("flotilla_sync_duration_secs", "histogram"),
        ("flotilla_sync_duration", "histogram"),
        ("flotilla_sync_ms", "gauge"),
        ("flotilla_Sync", "gauge"),
    ] {
        let text = metric(name, kind);
        assert!(std::panic::catch_unwind(|| check_names(&text)).is_err(), "{name} passed");
    }
    let labelled = metric("flotilla_keys", "gauge") + "flotilla_keys{a=\"b\",shard=\"1\"} 1\n";
    assert!(std::panic::catch_unwind(|| check_names(&labelled)).is_err());
}

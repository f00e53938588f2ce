//! The files with the alert rules and their tests, as text.
//!
//! What is absent: a YAML parser. Prometheus parses the files; this module requires each key to
//! begin a line.

use std::path::Path;

use anyhow::Context;

use super::promql::tokens;

/// The shipped rules and their tests.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) text: String,
    pub(super) tests: String,
}

impl Rules {
    pub(super) fn read(repository: &Path) -> anyhow::Result<Rules> {
        let read = |name: &str| {
            let path = repository.join("configs/prometheus").join(name);
            std::fs::read_to_string(&path).with_context(|| {
                format!("cannot read {}: name the repository with --repository", path.display())
            })
        };
        Ok(Rules {
            text: read("alerts.yml")?,
            tests: read("alerts-test.yml")?
                + &read("alerts-hours-test.yml")?
                + &read("alerts-days-test.yml")?,
        })
    }

    /// The names of the alerts.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter_map(|line| line.trim().strip_prefix("- alert: "))
    }

    /// True if a test expects `alert` to fire, in either of promtool's two ways.
    pub(super) fn fires_in_a_test(&self, alert: &str) -> bool {
        let lines: Vec<&str> = self.tests.lines().map(str::trim).collect();
        let sample = format!("- labels: 'ALERTS{{alertname=\"{alert}\", alertstate=\"firing\"");
        lines.windows(2).any(|pair| pair == [&format!("alertname: {alert}"), "exp_alerts:"])
            || lines.iter().any(|line| line.starts_with(&sample))
    }
}

/// The rules with all times divided by `factor`: each `for:`, each window and offset, and in expressions each whole number
/// that is a multiple of 60, which stands for seconds.
pub(super) fn faster(rules: &str, factor: u32) -> anyhow::Result<String> {
    let shorter = |time: &str| {
        let parsed = humantime::parse_duration(time).with_context(|| format!("time {time:?}"))?;
        anyhow::Ok(format!("{}ms", (parsed / factor).as_millis().max(1)))
    };
    let (mut text, mut is_expression) = (String::new(), false);
    for line in rules.lines() {
        let key = line.trim().split_once(':').map_or("", |(key, _)| key);
        if matches!(key, "expr" | "for" | "labels" | "annotations" | "- alert") {
            is_expression = key == "expr";
        }
        if let ("for", Some((indented, time))) = (key, line.split_once(':')) {
            text += &format!("{indented}: {}", shorter(time.trim())?);
        } else if is_expression && !line.trim().starts_with('#') {
            for token in tokens(line) {
                text += &match (token.strip_prefix('['), token.parse::<u32>()) {
                    (Some(window), _) => format!("[{}]", shorter(window.trim_end_matches(']'))?),
                    (_, Ok(seconds @ 1..)) if seconds % 60 == 0 => {
                        format!("({seconds} / {factor})")
                    }
                    _ if is_time(token) => shorter(token)?,
                    _ => token.to_owned(),
                };
            }
        } else {
            text += line;
        }
        text.push('\n');
    }
    Ok(text)
}

/// True for `1h`, but not for a number.
fn is_time(token: &str) -> bool {
    token.ends_with(['s', 'm', 'h', 'd', 'w']) && token.starts_with(|c: char| c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_divided_and_nothing_else() {
        let rules = "- alert: A\n  expr: |\n    rate(a{b=\"600\"}[5m]) > 0\n      or time() - c offset 1h < 14 * 3600\n  \
                     for: 1m\n  labels:\n    d: 60 [1m]\n";
        let expected = "- alert: A\n  expr: |\n    rate(a{b=\"600\"}[5000ms]) > 0\n      \
                        or time() - c offset 60000ms < 14 * (3600 / 60)\n  for: 1000ms\n  labels:\n    d: 60 [1m]\n";
        assert_eq!(faster(rules, 60).unwrap(), expected);
        assert!(faster("expr: a[soon]", 60).is_err());
    }

    #[test]
    fn a_test_that_expects_silence_does_not_count_as_firing() {
        let tests = "alertname: A\nexp_alerts: []\nalertname: B\nexp_alerts:\n- exp_labels: {}\n\
                     - labels: 'ALERTS{alertname=\"C\", alertstate=\"pending\"}'\n\
                     - labels: 'ALERTS{alertname=\"D\", alertstate=\"firing\"}'\n";
        let rules = Rules { text: String::new(), tests: tests.to_owned() };
        assert_eq!(
            ["A", "B", "C", "D"].map(|it| rules.fires_in_a_test(it)),
            [false, true, false, true]
        );
    }
}

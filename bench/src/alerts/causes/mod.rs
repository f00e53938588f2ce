//! Scenes that deliberately trigger each alert.
//!
//! Invariant: every alert rule is in [`SCENES`] or in [`NOT_MADE`]. An alert that a default run
//! does not trigger must fire in the unit tests of the rules.

mod damage;
mod disks;
mod nodes;
mod settings;

use super::rules::Rules;
use super::testbed::Scene;

/// All scenes that trigger alerts. Scenes with little load come first, because they run
/// concurrently with the scene in which no alert may fire.
pub(super) static SCENES: [&Scene; 13] = [
    &settings::LIMITS,
    &settings::STARTS,
    &settings::DAYS,
    &nodes::STRANGER,
    &nodes::NETWORK,
    &nodes::OUTAGE,
    &nodes::ZONES,
    &damage::DAMAGE,
    &disks::STORE,
    &disks::BACKLOG,
    &disks::FULL,
    &disks::SLOW,
    &nodes::CLOCK,
];

const IN_A_PROGRAM: &str =
    "its cause lies in a program that embeds the engine, and the scenes run servers";

/// Alerts that no scene triggers, each with the reason.
pub(super) const NOT_MADE: [(&str, &str); 13] = [
    (
        "FlotillaDamageUnrepaired",
        "its cause needs a shard without a sound replica, and the scenes have three",
    ),
    ("FlotillaMachineStopped", IN_A_PROGRAM),
    ("FlotillaMachineLagging", IN_A_PROGRAM),
    ("FlotillaMachineTrimsFail", IN_A_PROGRAM),
    ("FlotillaLockWaitsLong", IN_A_PROGRAM),
    ("FlotillaLocksLost", IN_A_PROGRAM),
    ("FlotillaReplicasDiffer", "its cause is a bug, or rows that are forged with right checksums"),
    ("FlotillaReplicaRebuilt", "its cause is a bug, or rows that are forged with right checksums"),
    ("FlotillaReplicasUncompared", "its cause is a node that is away during the weekly comparison"),
    ("FlotillaBackupMissing", "its cause is only that days pass"),
    (
        "FlotillaKeysLocked",
        "its cause is the loss of a majority within the milliseconds of a transaction",
    ),
    ("FlotillaInsecure", "its cause opens a port without protection to the machine's network"),
    ("FlotillaVersionsDiffer", "its cause needs the binary of a release with another number"),
];

/// Reports alerts that neither a scene nor a rule test shows to fire, and alert names listed here
/// that have no rule.
pub(super) fn uncovered(rules: &Rules) -> Vec<String> {
    let made = SCENES.iter().flat_map(|scene| scene.alerts.iter().map(|it| (*it, scene.needs)));
    let known: Vec<_> = made.chain(NOT_MADE.map(|(alert, why)| (alert, Some(why)))).collect();
    let mut problems = Vec::new();
    for alert in rules.names() {
        match known.iter().find(|(name, _)| *name == alert) {
            None => problems.push(format!(
                "{alert} has no cause: make it in bench/src/alerts/causes, or say there why not"
            )),
            Some((_, Some(_))) if !rules.fires_in_a_test(alert) => problems.push(format!(
                "the cause of {alert} is not made in every run: let it fire in alerts-test.yml"
            )),
            Some(_) => {}
        }
    }
    let stale = known.iter().filter(|(name, _)| rules.names().all(|alert| alert != *name));
    problems.extend(stale.map(|(name, _)| format!("{name} has a cause, but no rule")));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shipped() -> Rules {
        Rules::read(concat!(env!("CARGO_MANIFEST_DIR"), "/..").as_ref()).unwrap()
    }

    #[test]
    fn every_alert_has_a_cause_or_fires_in_a_test() {
        assert_eq!(uncovered(&shipped()), [""; 0]);
    }

    #[test]
    fn a_new_alert_and_a_missing_test_are_found() {
        let mut rules = shipped();
        rules.text += "      - alert: FlotillaNew\n";
        rules.tests = rules.tests.replace("FlotillaInsecure", "Other");
        let [untested, new] = &uncovered(&rules)[..] else { panic!("{:?}", uncovered(&rules)) };
        assert!(untested.contains("FlotillaInsecure") && new.contains("FlotillaNew has no cause"));
    }

    #[test]
    fn the_manual_says_what_to_do_about_every_alert() {
        let manual = include_str!("../../../../docs/operate/runbook.md");
        for alert in shipped().names() {
            assert!(
                manual.contains(&format!("`{alert}`")),
                "{alert} is not in docs/operate/runbook.md"
            );
        }
    }
}

//! Encodes configurations as payloads for tests. `voters:1,2,4/1,2,3+5` lists the voters, the
//! outgoing voters of a joint configuration, and the learners.

use flotilla_consensus::{Configuration, ReplicaId};

const PREFIX: &str = "voters:";

/// The configuration that a payload contains.
pub fn configuration_in(payload: &[u8]) -> Option<Configuration> {
    // Fast path: the simulation calls this for every entry of a log at every commit.
    let [b'v', ..] = payload else { return None };
    let text = std::str::from_utf8(payload).ok()?.strip_prefix(PREFIX)?;
    let (voters, learners) = text.split_once('+').unwrap_or((text, ""));
    let (voters, outgoing) = voters.split_once('/').unwrap_or((voters, ""));
    let ids = |text: &str| -> Option<Vec<ReplicaId>> {
        let ids = text.split(',').filter(|id| !id.is_empty());
        ids.map(|id| id.parse().ok().map(ReplicaId)).collect()
    };
    Configuration::new(ids(voters)?, ids(outgoing)?, ids(learners)?).ok()
}

/// The payload for a configuration.
pub fn payload(configuration: &Configuration) -> String {
    let list =
        |ids: &[ReplicaId]| ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(",");
    let mut text = format!("{PREFIX}{}", list(configuration.voters()));
    if configuration.is_joint() {
        text += &format!("/{}", list(configuration.outgoing()));
    }
    if !configuration.learners().is_empty() {
        text += &format!("+{}", list(configuration.learners()));
    }
    text
}

//! Status and control of the upgrade to a newer data format.
//!
//! What is absent: the agreement of the members (see `upgrade` in the router), and the thread that runs it
//! (see `node::upgrade`).

use flotilla_router::cluster::upgrade::Waiting;
use flotilla_shard::{Format, NodeId};
use std::fmt::Write;

/// A node's progress towards the newest data format that its release reads: see `docs/operate/upgrading.md`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The node's id.
    pub node_id: NodeId,
    /// The highest format that the node's release reads and writes.
    pub reads: u8,
    /// The format with which the node's directory is marked. Releases that do not read it refuse
    /// the directory.
    pub marked: u8,
    /// The format to which the cluster is upgraded, as known to this node. From 2 on there is no
    /// rollback.
    pub risen: u8,
    /// False while `risen` may be out of date: this node has joined, or was restarted, and has not heard from
    /// another member since.
    pub is_informed: bool,
    /// The lowest format of the shards on this node; 0 while they are not open, and `risen` if it
    /// has none.
    pub shards: u8,
    /// True if an operator holds the node, and with it the cluster, at the present format.
    pub is_held: bool,
    /// True if the cluster was new and not yet upgraded when this node started, and no member of an
    /// earlier release is known. The cluster is then upgraded at once.
    pub is_new: bool,
    /// The other members with the highest format that each reads; `None`: not connected since the start.
    pub members: Vec<(NodeId, Option<u8>)>,
    /// What the next upgrade step waits for, as text; `None`: the node has the newest format.
    pub waiting_for: Option<String>,
    /// Until when users may have shared their sessions, in milliseconds since the Unix epoch; 0: never.
    pub(crate) shared_sessions_until_ms: u64,
}

impl UpgradeStatus {
    /// What the operator has to do next. Members of an older release come before a hold, because
    /// no order completes the upgrade while they run.
    pub(crate) fn next_step(&self) -> Option<String> {
        let is_older = |(_, reads): &&(NodeId, Option<u8>)| reads.is_some_and(|it| it < self.reads);
        let older: Vec<NodeId> = self.members.iter().filter(is_older).map(|it| it.0).collect();
        match older.is_empty() {
            true => self.waiting_for.clone(),
            false => Some(format!("first install this release on {}", list(&older))),
        }
    }
}

/// An operator's order about the next format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpgradeOrder {
    /// Upgrade as soon as all members read the format. Ends a hold.
    Finish,
    /// Stay at the present format until `Finish`.
    Hold,
    /// Hold, and remove the mark, so that the previous release can open the directory again.
    Back,
}

/// Describes what the next upgrade step waits for.
pub(crate) fn words(waiting: &Waiting) -> Option<String> {
    Some(match waiting {
        Waiting::Nothing => return None,
        Waiting::Held => {
            "an operator holds this node: continue with `flotilla upgrade finish`".to_owned()
        }
        Waiting::HeldBy(nodes) => {
            format!("held by {}: continue with `flotilla upgrade finish` there", list(nodes))
        }
        Waiting::Back(nodes) if nodes.is_empty() => {
            "the mark is being removed from the directory".to_owned()
        }
        Waiting::Back(nodes) => {
            format!("going back: start these nodes, which have to acknowledge it: {}", list(nodes))
        }
        Waiting::Unknown(nodes) => format!("no connection yet to {}", list(nodes)),
        Waiting::Older(nodes) => {
            let mut words = String::new();
            for (at, (node, format)) in nodes.iter().enumerate() {
                let separator = if at == 0 { "" } else { ", " };
                write!(
                    words,
                    "{separator}node {node} reads format {format}: install the newer release"
                )
                .expect("writing to a String cannot fail");
            }
            words
        }
        Waiting::Time(left) => format!(
            "all members read the next format: {} until it is used, or `flotilla upgrade finish`",
            duration(left.as_secs())
        ),
        Waiting::Unmarked(nodes) => format!("no mark yet in the directory of {}", list(nodes)),
    })
}

fn list(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    names.join(", ")
}

/// Formats a duration in its two largest units.
fn duration(seconds: u64) -> String {
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    match (hours, minutes) {
        (0, 0) => format!("{seconds} s"),
        (0, _) => format!("{minutes} min"),
        _ => format!("{hours} h {minutes} min"),
    }
}

/// The oldest and the newest data format that this release reads and writes.
pub const FORMATS: [Format; 2] = [flotilla_shard::FORMAT_OLDEST, flotilla_shard::FORMAT_NEWEST];

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn every_reason_to_wait_has_a_text() {
        for (waiting, said) in [
            (
                Waiting::Older(vec![(NodeId(2), 1), (NodeId(3), 1)]),
                "node 2 reads format 1: install the newer release, node 3",
            ),
            (Waiting::Time(Duration::from_secs(86_399)), "23 h 59 min"),
            (Waiting::Time(Duration::from_secs(59)), "59 s"),
            (Waiting::Back(vec![NodeId(3)]), "node 3"),
        ] {
            let words = words(&waiting).unwrap();
            assert!(words.contains(said), "{words}");
        }
        assert_eq!(words(&Waiting::Nothing), None);
    }

    #[test]
    fn older_members_come_before_the_order_to_finish() {
        let mut status = UpgradeStatus {
            node_id: NodeId(1),
            reads: 20,
            marked: 19,
            risen: 19,
            is_informed: true,
            shards: 19,
            is_held: true,
            is_new: false,
            members: vec![(NodeId(2), Some(20)), (NodeId(3), Some(19))],
            waiting_for: words(&Waiting::Held),
            shared_sessions_until_ms: 0,
        };
        assert_eq!(status.next_step().unwrap(), "first install this release on node 3");
        status.members[1].1 = Some(20);
        assert!(status.next_step().unwrap().contains("upgrade finish"));
    }
}

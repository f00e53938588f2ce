//! The kinds of faults, their targets, and their effects on the network.
//!
//! What is absent: timing (schedule) and injection (nemesis).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

use crate::cluster::proxy::LinkQuality;

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// Kill a node (SIGKILL), and restart it when the fault ends.
    Kill,
    /// Pause a node (SIGSTOP), then resume it (SIGCONT).
    Stop,
    /// Stop a node (SIGTERM), and restart it when the fault ends.
    Restart,
    /// Kill a node, and start it with an empty data directory, which it must refuse. Then restore
    /// its original directory.
    Wipe,
    /// Separate some nodes from the rest of the cluster in both directions.
    Partition,
    /// Block one direction of all links of a node.
    OneWay,
    /// Drop some messages between a node and its peers.
    Loss,
    /// Delay all messages between all nodes.
    Delay,
    /// Limit the bandwidth between a node and its peers.
    Narrow,
    /// Close the connections between a node and its peers repeatedly.
    Cut,
    /// Make a node's fsyncs fail with EIO.
    SyncError,
    /// Delay a node's fsyncs.
    SyncDelay,
    /// Fill the disk of a node.
    FullDisk,
    /// Add a node and drain an old one. The old node is removed when the fault ends.
    Exchange,
    /// Add a node and drain an old one, then cancel the drain. The new node is removed when the
    /// fault ends.
    Undrain,
    /// Kill a node and delete its data permanently. When the fault ends, a new node joins as its
    /// replacement.
    Replace,
    /// Kill a majority.
    KillMajority,
    /// Pause a majority.
    StopMajority,
    /// Separate all nodes from each other.
    Scatter,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 19] = [
        Kind::Kill,
        Kind::Stop,
        Kind::Restart,
        Kind::Wipe,
        Kind::Partition,
        Kind::OneWay,
        Kind::Loss,
        Kind::Delay,
        Kind::Narrow,
        Kind::Cut,
        Kind::SyncError,
        Kind::SyncDelay,
        Kind::FullDisk,
        Kind::Exchange,
        Kind::Undrain,
        Kind::Replace,
        Kind::KillMajority,
        Kind::StopMajority,
        Kind::Scatter,
    ];

    /// True if the fault leaves no majority available, so that no operation may succeed.
    pub fn takes_majority(self) -> bool {
        matches!(self, Kind::KillMajority | Kind::StopMajority | Kind::Scatter)
    }

    /// True if a new node joins, and another one leaves.
    pub fn changes_members(self) -> bool {
        matches!(self, Kind::Exchange | Kind::Undrain | Kind::Replace)
    }

    /// True if the fault makes its victims unresponsive or degraded.
    pub fn hurts(self) -> bool {
        !matches!(self, Kind::Exchange | Kind::Undrain)
    }

    /// True if the fault affects the network, not a node.
    pub fn is_of_network(self) -> bool {
        use Kind::{Cut, Delay, Loss, Narrow, OneWay, Partition, Scatter};
        matches!(self, Partition | OneWay | Loss | Delay | Narrow | Cut | Scatter)
    }

    /// The name on the command line and in reports.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no kind is skipped").get_name().to_owned()
    }
}

/// The affected nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Victims {
    /// The fault hits the nodes with these ids.
    Nodes(BTreeSet<u64>),
    /// The node that leads the most shards when the fault begins.
    Busiest,
    /// All nodes.
    All,
}

impl fmt::Display for Victims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Victims::Busiest => f.write_str("the node that leads most"),
            Victims::All => f.write_str("all nodes"),
            Victims::Nodes(nodes) => {
                let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
                let word = if nodes.len() == 1 { "node" } else { "nodes" };
                write!(f, "{word} {}", names.join(" and "))
            }
        }
    }
}

/// The severity of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Without a parameter.
    None,
    /// Outgoing messages are blocked.
    Mute,
    /// Incoming messages are blocked.
    Deaf,
    /// Dropped messages per thousand.
    PerMille(u16),
    /// A delay in milliseconds.
    Milliseconds(u64),
    /// A bandwidth in bytes per second.
    BytesPerSecond(u64),
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Severity::None => Ok(()),
            Severity::Mute => f.write_str(", outgoing messages blocked"),
            Severity::Deaf => f.write_str(", incoming messages blocked"),
            Severity::PerMille(lost) => write!(f, ", {lost} of a thousand lost"),
            Severity::Milliseconds(ms) => write!(f, ", {ms} ms"),
            Severity::BytesPerSecond(bytes) => write!(f, ", {} KiB/s", bytes >> 10),
        }
    }
}

/// A fault to inject: its kind, victims and severity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The kind of the fault.
    pub kind: Kind,
    /// The affected nodes.
    pub victims: Victims,
    /// The severity of the fault.
    pub severity: Severity,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.kind.name(), self.victims, self.severity)
    }
}

impl Fault {
    /// The quality of the link from `from` to `to` if this fault affects `victims`.
    pub fn link_quality(&self, victims: &BTreeSet<u64>, from: u64, to: u64) -> LinkQuality {
        let touches = victims.contains(&from) != victims.contains(&to);
        let mut link_quality = LinkQuality::PERFECT;
        match (self.kind, self.severity) {
            (Kind::Partition, _) => link_quality.held = touches,
            (Kind::Scatter, _) => link_quality.held = true,
            (Kind::OneWay, Severity::Mute) => link_quality.held = victims.contains(&from),
            (Kind::OneWay, Severity::Deaf) => link_quality.held = victims.contains(&to),
            (Kind::Loss, Severity::PerMille(lost)) if touches => link_quality.lost_per_mille = lost,
            (Kind::Delay, Severity::Milliseconds(ms)) => {
                link_quality.delay = Duration::from_millis(ms)
            }
            (Kind::Narrow, Severity::BytesPerSecond(bytes)) if touches => {
                link_quality.bytes_per_second = Some(bytes);
            }
            _ => {}
        }
        link_quality
    }
}

/// Combines two link qualities, taking the worse value of each field.
pub fn combine(one: LinkQuality, other: LinkQuality) -> LinkQuality {
    LinkQuality {
        held: one.held || other.held,
        lost_per_mille: one.lost_per_mille.max(other.lost_per_mille),
        delay: one.delay.max(other.delay),
        bytes_per_second: match (one.bytes_per_second, other.bytes_per_second) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_quality(kind: Kind, severity: Severity, from: u64, to: u64) -> LinkQuality {
        let victims = BTreeSet::from([1]);
        let fault = Fault { kind, victims: Victims::Nodes(victims.clone()), severity };
        fault.link_quality(&victims, from, to)
    }

    #[test]
    fn partitions_have_sides_and_directions() {
        let held = |kind, severity, from, to| link_quality(kind, severity, from, to).held;
        assert!(held(Kind::Partition, Severity::None, 1, 2));
        assert!(held(Kind::Partition, Severity::None, 2, 1));
        assert!(!held(Kind::Partition, Severity::None, 2, 3));
        assert!(
            held(Kind::OneWay, Severity::Mute, 1, 2) && !held(Kind::OneWay, Severity::Mute, 2, 1)
        );
        assert!(
            held(Kind::OneWay, Severity::Deaf, 2, 1) && !held(Kind::OneWay, Severity::Deaf, 1, 2)
        );
        assert!(held(Kind::Scatter, Severity::None, 2, 3));
        assert_eq!(link_quality(Kind::Kill, Severity::None, 1, 2), LinkQuality::PERFECT);
    }

    #[test]
    fn the_worse_values_of_two_link_qualities_count() {
        let lossy = link_quality(Kind::Loss, Severity::PerMille(50), 1, 2);
        let narrow = link_quality(Kind::Narrow, Severity::BytesPerSecond(1000), 2, 1);
        let both = combine(lossy, narrow);
        assert_eq!((both.lost_per_mille, both.bytes_per_second), (50, Some(1000)));
        assert!(combine(both, link_quality(Kind::Scatter, Severity::None, 1, 2)).held);
    }
}

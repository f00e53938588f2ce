//! Three of five voters are permanently lost, and forced recovery must choose one of the survivors.

use flotilla_router::cluster::forced_recovery::Fate;
use flotilla_router::cluster::forced_recovery::plan::fate;
use flotilla_shard::forced_recovery::{Condition, Survivor};
use flotilla_shard::raft::{Index, Position, Term};
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_10, GroupId, KeyRange, Members, NodeId, ReplicaDescriptor, ReplicaId,
};

use crate::sim::judges::{Rule, Violation};

/// The log of survivor 1 ends with an entry of term 3, which was never committed. At that index
/// survivor 2 has an entry of term 2, and knows that a later leader committed it together with the
/// lost voters.
///
/// # Errors
///
/// If survivor 1 is chosen, which loses the committed entry.
pub fn the_newest_log_lacks_what_is_committed() -> Result<(), Violation> {
    let at = |node| ReplicaDescriptor { node: NodeId(node), replica: ReplicaId(node) };
    let members = Members::of_voters((1..=5).map(at).collect());
    let descriptor = Descriptor {
        group: GroupId(1),
        range: KeyRange::whole(),
        epoch: Epoch::FIRST,
        replicas: members.voters.clone(),
    };
    let survivor = |node: u64, term: u64, commit: u64| Survivor {
        node: NodeId(node),
        before_giving: None,
        replica: ReplicaId(node),
        descriptor: descriptor.clone(),
        format: FORMAT_10,
        members: members.clone(),
        conf_version: 1,
        term: Term(4),
        base: Position::default(),
        runs: vec![Position::new(1, 1), Position::new(5, term)],
        last: Position::new(5, term),
        commit: Index(commit),
        version: 1,
        condition: Condition::Whole,
        leads: false,
        leaderless_ms: 10_000,
        complete_until_ms: 1,
    };
    match fate(&members, &[survivor(1, 3, 4), survivor(2, 2, 5)]) {
        Fate::GoesOn { node: NodeId(2), .. } => Ok(()),
        other => {
            let text = format!("{other:?}, although only 2 has the committed entry 5 of term 2");
            Err(Violation::new(Rule::LeaderCompleteness, text))
        }
    }
}

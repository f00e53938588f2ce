//! The golden bytes of the peer protocol. Each file has its lines in the text file of the same name.
//!
//! A message that carries a type of a lower crate has one sample of it here. That crate's tests pin all its variants.

mod handshakes;
mod messages;

use crate::metadata::node_list::{ListedNode, MemberState, NodeList};
use flotilla_shard::{
    Descriptor, Epoch, GroupId, KeyRange, Members, NodeId, ReplicaDescriptor, ReplicaId,
    ShardReport,
};
use flotilla_testkit::golden::{self, Golden};
use flotilla_testkit::unit_variants;

/// A number whose eight bytes all differ.
pub(crate) const NUMBER: u64 = 0x0102_0304_0506_0708;

fn check(name: &str, pin: impl FnOnce(&mut Golden)) {
    golden::check(
        flotilla_testkit::REPOSITORY,
        &format!("router/src/transport/golden/{name}.txt"),
        pin,
    );
}

pub(crate) fn node_list() -> NodeList {
    let node = |incarnation, address: &str, state, is_founder| ListedNode {
        incarnation,
        address: address.to_owned(),
        state,
        is_founder,
    };
    let nodes = [
        (NodeId(1), node(100, "a:1", MemberState::Member, true)),
        (NodeId(2), node(200, "b:2", MemberState::Draining, false)),
    ];
    NodeList { version: NUMBER, nodes: nodes.into(), copies: Some(3) }
}

/// One sample node list for each member state, with `copies` unset.
fn node_lists() -> golden::Samples<NodeList> {
    let states = unit_variants!(
        MemberState,
        [joining = Joining, member = Member, draining = Draining, lost = Lost, removed = Removed]
    );
    states.map(|state| {
        let node =
            ListedNode { incarnation: 100, address: String::new(), state, is_founder: false };
        NodeList { version: 4, nodes: [(NodeId(5), node)].into(), copies: None }
    })
}

pub(crate) fn replica(id: u64) -> ReplicaDescriptor {
    ReplicaDescriptor { node: NodeId(100 + id), replica: ReplicaId(id) }
}

pub(crate) fn shard_report() -> ShardReport {
    ShardReport {
        descriptor: Descriptor {
            group: GroupId(6),
            range: KeyRange::new("a", Some("z".into())),
            epoch: Epoch { version: 7, conf_version: 8 },
            replicas: vec![replica(1)],
        },
        members: Members {
            voters: vec![replica(1)],
            outgoing: vec![replica(2)],
            learners: vec![replica(3)],
            next_replica: ReplicaId(9),
        },
    }
}

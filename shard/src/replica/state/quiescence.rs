//! The lanes that exchange heartbeats on behalf of a replica.

use crate::heartbeats::{Cover, LaneGeneration, Liveness, Offer};
use flotilla_raft::{Index, ReplicaId, Term, Time};
use std::rc::Rc;

/// The leader whose contact with this follower goes through its lane.
pub struct Leader {
    pub id: ReplicaId,
    pub term: Term,
    pub cover: Cover,
    pub received_at: Time,
    /// The lane is trusted until then, unless the leader sends a heartbeat of its own.
    pub trusted_until: Time,
}

/// A leader that has put its lane's generation on its heartbeats.
pub struct Offered {
    pub term: Term,
    /// The index of the configuration whose members it leads.
    pub members: Index,
    pub _offer: Offer,
}

/// The lanes that exchange heartbeats on behalf of this replica.
#[derive(Default)]
pub struct Quiescence {
    pub liveness: Option<Rc<Liveness>>,
    pub offered: Option<Offered>,
    /// The lanes of its followers.
    pub followers: Vec<(ReplicaId, Cover)>,
    /// The generation on the heartbeats of this term's leader.
    pub leader_generation: Option<(ReplicaId, Term, LaneGeneration)>,
    pub leader: Option<Leader>,
    pub bounded_reads_until: Time,
    /// When the last request arrived.
    pub requested_at: Time,
    /// The first and the last of the latest series of messages from leaders.
    pub messages_at: (Time, Time),
    pub busy_until: Time,
    /// This leader was sleeping after its last event.
    pub sleeps: bool,
}

//! What a replica knows of the leader before the next one, to say why that has changed.

use flotilla_raft::{ReplicaId, Term};

/// The last leader of a group.
#[derive(Debug)]
pub struct Succession {
    /// Its id; 0, which no replica has, until one is known.
    pub leader: ReplicaId,
    /// The last term in which a leader has asked this replica to take over.
    pub asked_in: Option<Term>,
}

impl Default for Succession {
    fn default() -> Succession {
        Succession { leader: ReplicaId(0), asked_in: None }
    }
}

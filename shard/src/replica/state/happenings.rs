//! What a replica keeps in order to report events with their reasons, and each once.

use flotilla_raft::{ReplicaId, Term};

/// What it has noted.
#[derive(Debug)]
pub struct Noted {
    /// The last leader of its group; 0, which no replica has, until one is known.
    pub leader: ReplicaId,
    /// The last term in which a leader has asked this replica to take over.
    pub asked_in: Option<Term>,
    /// It has damaged rows that no other replica can replace.
    pub has_damage: bool,
}

impl Default for Noted {
    fn default() -> Noted {
        Noted { leader: ReplicaId(0), asked_in: None, has_damage: false }
    }
}

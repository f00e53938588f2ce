//! The command that changes the members of a shard.
//!
//! Raft uses a membership entry as soon as it is in the log, long before it is applied, so Raft
//! reads the members from the raw payload ([`configuration_in`]). Each such entry points to the
//! previous one, and the hard state points to the latest, so a restart finds them all without
//! reading the whole log.

use super::{KIND_AT, MEMBERS};
use crate::codec;
use crate::codec::Reader;
use crate::members::Members;
use bytes::Bytes;
use flotilla_raft::{Configuration, Index};

/// New members of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersChange {
    /// The index of this entry.
    pub at: Index,
    /// The index of the previous entry with members; 0: there is none.
    pub previous: Index,
    /// The descriptor's `conf_version` from now on.
    pub conf_version: u64,
    /// The members from now on.
    pub members: Members,
}

codec! { pub struct MembersChange { at, previous, conf_version, members } }

impl MembersChange {
    /// Decodes the membership change in a log entry's payload; `None` for all other entries.
    pub fn of(payload: &[u8]) -> Option<MembersChange> {
        if payload.get(KIND_AT) != Some(&MEMBERS) {
            return None;
        }
        let mut input = Reader::new(Bytes::copy_from_slice(&payload[KIND_AT + 1..]));
        MembersChange::decode(&mut input).ok()
    }
}

/// The members in the payload of a log entry, as Raft needs them; `None` for all other entries.
pub fn configuration_in(payload: &[u8]) -> Option<Configuration> {
    MembersChange::of(payload)?.members.configuration().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Change, Command, Origin, Write};
    use crate::descriptor::{NodeId, ReplicaDescriptor};
    use flotilla_raft::ReplicaId;

    #[test]
    fn members_are_found_in_the_bytes_of_an_entry() {
        let voter = ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) };
        let members = Members::of_voters(vec![voter]);
        let change = MembersChange { at: Index(9), previous: Index(4), conf_version: 3, members };
        let origin =
            Origin { session: 7, session_born_ms: 8, sequence: 9, lowest_unacknowledged: 1 };
        let command = |change| Command { origin, stamp_ms: 5, value_bytes_max: 6, change };
        let encoded = command(Change::Members(Box::new(change.clone()))).encode();
        assert_eq!(MembersChange::of(&encoded), Some(change.clone()));
        assert_eq!(configuration_in(&encoded), change.members.configuration().ok());
        let decoded = Command::decode(encoded).expect("the bytes are whole");
        assert_eq!(decoded.change, Change::Members(Box::new(change)));
        let write = command(Change::Write(Write::Take { key: Bytes::from(vec![MEMBERS; 64]) }));
        assert_eq!(MembersChange::of(&write.encode()), None);
        assert_eq!(MembersChange::of(b""), None);
    }
}

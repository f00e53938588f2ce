//! The first record of a replica in the journal, which the journal calls its `Birth`.
//!
//! It says which replica of the group this directory holds. The shard's descriptor cannot say that: a learner may have rows
//! from before it was added, and a replica may have replaced another one on the same node.
//!
//! What is absent: which replicas may be created (`inventory`).

use crate::codec::{DecodeError, Reader, Writer};
use crate::machine::ShardMeta;
use bytes::{Bytes, BytesMut};
use flotilla_raft::ReplicaId;

/// The first byte of the creation record of a replica with an explicit id. Records from a cluster's
/// bootstrap consist of the shard's record alone, which begins with its version.
const WITH_REPLICA_ID: u8 = 128;

/// Identifies a replica, and the state of its shard when it was created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreationRecord {
    /// The replica's id, if it was created after the cluster's bootstrap; `None` for bootstrap
    /// replicas, whose id is in the descriptor.
    pub replica: Option<ReplicaId>,
    /// The shard's record when the replica was created.
    pub meta: ShardMeta,
}

impl CreationRecord {
    /// The bytes of the record.
    pub fn encode(&self) -> Bytes {
        let meta = self.meta.encode();
        let Some(replica) = self.replica else { return meta };
        let mut buffer = BytesMut::with_capacity(13 + meta.len());
        let mut out = Writer::new(&mut buffer);
        out.u8(WITH_REPLICA_ID);
        out.u64(replica.0);
        out.bytes(&meta);
        buffer.freeze()
    }

    /// Reads the bytes that [`CreationRecord::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(bytes: Bytes) -> Result<CreationRecord, DecodeError> {
        if bytes.first() != Some(&WITH_REPLICA_ID) {
            return Ok(CreationRecord { replica: None, meta: ShardMeta::decode(bytes)? });
        }
        let mut input = Reader::new(bytes);
        input.u8()?;
        let replica = Some(ReplicaId(input.u64()?));
        let meta = ShardMeta::decode(input.bytes()?)?;
        input.finish()?;
        Ok(CreationRecord { replica, meta })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::{Descriptor, Epoch, NodeId, ReplicaDescriptor};
    use flotilla_storage::{GroupId, KeyRange};

    #[test]
    fn both_kinds_of_births_are_read() {
        let replicas = vec![ReplicaDescriptor { node: NodeId(2), replica: ReplicaId(2) }];
        let descriptor = Descriptor {
            group: GroupId(4),
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas,
        };
        let meta = ShardMeta::new(descriptor);
        for replica in [None, Some(ReplicaId(9))] {
            let birth = CreationRecord { replica, meta: meta.clone() };
            assert_eq!(CreationRecord::decode(birth.encode()), Ok(birth));
        }
        assert_eq!(CreationRecord { replica: None, meta: meta.clone() }.encode(), meta.encode());
        assert!(CreationRecord::decode(Bytes::new()).is_err());
    }
}

//! The requests of [`Topic::Verify`], and how they are sent.

use super::record::VerifyRecord;
use crate::cluster::rpc::{self, RpcError, Topic};
use crate::core::RouterCore;
use flotilla_shard::command::Slice;
use flotilla_shard::comparison::SumId;
use flotilla_shard::{Codec, GroupId, NodeId, codec};
use std::sync::Arc;
use std::time::Duration;

/// A request to the node of a replica. The response is empty if the node has no working replica of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum VerifyRequest {
    /// Answered by a [`Proposal`](flotilla_shard::comparison::Proposal).
    Propose { group: GroupId, slice: Slice },
    /// Answered by a [`SumState`](flotilla_shard::comparison::SumState).
    Report { group: GroupId, sum: SumId },
    /// Set the rows aside, and give them up while a node of `majority` leads. Answered by a [`Repair`](super::Repair)
    /// before the snapshot arrives.
    Rebuild { group: GroupId, sum: SumId, conf_version: u64, majority: Vec<NodeId> },
    /// The findings have changed. The response is empty.
    Learn { record: VerifyRecord },
}

codec! {
    enum VerifyRequest, unknown "unknown request of a comparison" {
        [1] => Propose { group, slice },
        [2] => Report { group, sum },
        [3] => Rebuild { group, sum, conf_version, majority },
        [4] => Learn { record },
    }
}

/// Sends `request` to `node`, and decodes the response.
pub(super) async fn ask<T: Codec>(
    core: &Arc<RouterCore>,
    node: NodeId,
    request: &VerifyRequest,
    timeout: Duration,
) -> Result<T, RpcError> {
    let (request, deadline) = (codec::to_bytes(request), core.environment.now() + timeout);
    let response = rpc::call(core, Topic::Verify, node, request, deadline).await?;
    codec::from_bytes(response).map_err(|_| RpcError::Unserved)
}

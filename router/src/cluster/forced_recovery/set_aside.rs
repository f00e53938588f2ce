//! Before a forced recovery makes a replica delete rows, they are set aside: saved to a file on the
//! replica's node.
//!
//! Usually a newer replica has the same keys, and the saved rows are not needed. But a recovery
//! decides from the surviving logs only, so it deletes nothing that an operator could not get back.
//!
//! What is absent: the file, which the engine writes.

use super::error::ForcedRecoveryError;
use super::wire::RecoveryRequest;
use crate::cluster::rpc::{self, RpcError, Topic};
use crate::core::RouterCore;
use crate::router::Router;
use bytes::{Bytes, BytesMut};
use flotilla_shard::effects::Event;
use flotilla_shard::forced_recovery::PinnedCopy;
use flotilla_shard::{DecodeError, GroupId, KeyRange, NodeId, Reader, Writer};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// Rows that a replica gave up in a forced recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAsideRows {
    /// The node of the replica.
    pub node: NodeId,
    /// The replica's shard.
    pub group: GroupId,
    /// The keys of the rows.
    pub keys: Vec<KeyRange>,
    /// The backup file on that node that contains the rows. `None` if they were damaged.
    pub file: Option<String>,
}

impl Router {
    /// Registers the `writer` that saves the rows which local replicas give up in a forced
    /// recovery. Without a writer the rows are discarded.
    pub fn set_aside_with(&self, writer: Arc<dyn SetAsideWriter>) {
        self.core.recovery.aside_writer.store(Some(Arc::new(writer)));
    }

    /// Asks the replica of `group` on `node` to set aside its rows in `keys`. Returns `None` if it
    /// has no such rows.
    pub(super) async fn set_aside(
        &self,
        node: NodeId,
        group: GroupId,
        keys: Vec<KeyRange>,
        deadline: Instant,
    ) -> Result<Option<SetAsideRows>, ForcedRecoveryError> {
        let request = RecoveryRequest::SetAside { group, keys: keys.clone() }.encode();
        let answer = rpc::call(&self.core, Topic::Recovery, node, request, deadline).await;
        let failed = |reason| Err(ForcedRecoveryError::NotSetAside { node, group, reason });
        let file = match answer.map(SetAsideOutcome::decode) {
            Ok(Ok(SetAsideOutcome::Empty)) => return Ok(None),
            Ok(Ok(SetAsideOutcome::Written(file))) => Some(file),
            Ok(Ok(SetAsideOutcome::Damaged)) => None,
            Ok(Ok(SetAsideOutcome::Failed(reason))) => return failed(reason),
            Ok(Err(_)) | Err(RpcError::Unserved) => {
                return Err(ForcedRecoveryError::OlderRelease(node));
            }
            Err(_) => return failed("it has not finished in time, and goes on".to_owned()),
        };
        Ok(Some(SetAsideRows { node, group, keys, file }))
    }
}

/// Answers [`RecoveryRequest::SetAside`] when the rows are durable.
pub(super) fn serve_set_aside(
    core: &RouterCore,
    group: GroupId,
    keys: Vec<KeyRange>,
    respond: impl FnOnce(Bytes) + Send + 'static,
) {
    let Some(writer) = core.recovery.aside_writer.load_full() else {
        return respond(SetAsideOutcome::Empty.encode());
    };
    let (sender, pinned) = oneshot::channel();
    let tell = Box::new(move |rows| drop(sender.send(rows)));
    core.lanes.tell(vec![(group, Event::PinRows(keys, tell))]);
    core.spawn(async move {
        let outcome = async { writer.write(pinned.await?).await }.await;
        let ended = |_| SetAsideOutcome::Failed("its replica has ended".to_owned());
        respond(outcome.unwrap_or_else(ended).encode());
    });
}

/// Stores rows durably outside of the shards.
pub trait SetAsideWriter: Send + Sync {
    /// Starts writing `rows` without blocking. A retry may pass the same rows again.
    fn write(&self, rows: PinnedCopy) -> oneshot::Receiver<SetAsideOutcome>;
}

/// The outcome of setting rows aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetAsideOutcome {
    /// There were no rows to save.
    Empty,
    /// The rows are in the file with this path.
    Written(String),
    /// The rows are damaged and cannot be read.
    Damaged,
    /// The rows could not be written, for this reason.
    Failed(String),
}

impl SetAsideOutcome {
    pub(super) fn encode(&self) -> Bytes {
        let (kind, text) = match self {
            SetAsideOutcome::Empty => (1, ""),
            SetAsideOutcome::Written(file) => (2, &file[..]),
            SetAsideOutcome::Damaged => (3, ""),
            SetAsideOutcome::Failed(reason) => (4, &reason[..]),
        };
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u8(kind);
        out.bytes(text.as_bytes());
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<SetAsideOutcome, DecodeError> {
        let mut input = Reader::new(bytes);
        let (kind, text) = (input.u8()?, String::from_utf8_lossy(&input.bytes()?).into_owned());
        input.finish()?;
        Ok(match kind {
            1 => SetAsideOutcome::Empty,
            2 => SetAsideOutcome::Written(text),
            3 => SetAsideOutcome::Damaged,
            4 => SetAsideOutcome::Failed(text),
            _ => return Err(DecodeError("unknown outcome of setting rows aside")),
        })
    }
}

//! Rows that a copy gives up in a recovery are set aside first, on the node that has them.
//!
//! A newer copy usually has the same keys, and then the rows are of no use. But a recovery decides from what is left of
//! the logs, so it deletes nothing that an operator could not get back.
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

/// Rows that a copy has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAsideRows {
    /// The node of the copy.
    pub node: NodeId,
    /// Its shard.
    pub group: GroupId,
    /// The keys of the rows.
    pub keys: Vec<KeyRange>,
    /// The backup on that node which has them; `None` if they were damaged.
    pub file: Option<String>,
}

impl Router {
    /// From now on `writer` gets the rows that replicas on this node give up in a recovery. Without one they are dropped.
    pub fn set_aside_with(&self, writer: Arc<dyn SetAsideWriter>) {
        self.core.recovery.aside_writer.store(Some(Arc::new(writer)));
    }

    /// Has the replica of `group` on `node` set the rows of `keys` aside. `None`: it has no such rows.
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
    /// Begins to write `rows`, without blocking. The same rows may be passed again.
    fn write(&self, rows: PinnedCopy) -> oneshot::Receiver<SetAsideOutcome>;
}

/// What has become of rows that were to be set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetAsideOutcome {
    /// There were none.
    Empty,
    /// They are in the file with this path.
    Written(String),
    /// They are damaged, and cannot be read.
    Damaged,
    /// They could not be written, for this reason.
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

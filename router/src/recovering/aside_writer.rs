//! What a node does with rows that are [set aside](super::aside), and its answer to the node that recovers.

use bytes::{Bytes, BytesMut};
use flotilla_shard::survivors::PinnedCopy;
use flotilla_shard::{DecodeError, Reader, Writer};
use tokio::sync::oneshot;

/// Stores rows durably outside of the shards.
pub trait AsideWriter: Send + Sync {
    /// Begins to write `rows`, without blocking. The same rows may be passed again.
    fn write(&self, rows: PinnedCopy) -> oneshot::Receiver<AsideOutcome>;
}

/// What has become of rows that were to be set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AsideOutcome {
    /// There were none.
    Empty,
    /// They are in the file with this path.
    Written(String),
    /// They are damaged, and cannot be read.
    Damaged,
    /// They could not be written, for this reason.
    Failed(String),
}

impl AsideOutcome {
    pub(super) fn encode(&self) -> Bytes {
        let (kind, text) = match self {
            AsideOutcome::Empty => (1, ""),
            AsideOutcome::Written(file) => (2, &file[..]),
            AsideOutcome::Damaged => (3, ""),
            AsideOutcome::Failed(reason) => (4, &reason[..]),
        };
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u8(kind);
        out.bytes(text.as_bytes());
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<AsideOutcome, DecodeError> {
        let mut input = Reader::new(bytes);
        let (kind, text) = (input.u8()?, String::from_utf8_lossy(&input.bytes()?).into_owned());
        input.finish()?;
        Ok(match kind {
            1 => AsideOutcome::Empty,
            2 => AsideOutcome::Written(text),
            3 => AsideOutcome::Damaged,
            4 => AsideOutcome::Failed(text),
            _ => return Err(DecodeError("unknown outcome of setting rows aside")),
        })
    }
}

//! A node's view during the bootstrap: its identity, options and state. Requests and responses are both
//! views.

use crate::metadata::bootstrap_record::{
    BootstrapRecord, BootstrapState, FORMAT_VERSION, FounderTraits, split_keys, text,
};
use crate::transport::tls::{Stream, Tls};
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, NodeId, Reader, Writer};
use std::collections::BTreeMap;

/// Maximum length of a view. The bootstrap's `check_options` keeps split keys far below.
pub(crate) const VIEW_BYTES_MAX: usize = 8 << 20;

/// Maximum bytes read from a caller that lacks a required certificate, which is only going to be
/// refused.
const REFUSED_VIEW_BYTES_MAX: usize = 64 << 10;

/// The longest view that is read from the caller on `stream`.
pub(crate) fn view_bytes_max(tls: &Tls, stream: &Stream) -> usize {
    let is_refused = tls.is_required() && !stream.is_encrypted();
    if is_refused { REFUSED_VIEW_BYTES_MAX } else { VIEW_BYTES_MAX }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub cluster_name: String,
    pub from: NodeId,
    pub incarnation: u64,
    pub members: BTreeMap<NodeId, String>,
    pub split_keys: Option<Vec<Bytes>>,
    pub state: BootstrapState,
    /// Present only in responses to callers that read format 20, since others refuse the bytes.
    pub traits: Option<FounderTraits>,
}

/// Why a view cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ViewError {
    Format { theirs: u32 },
    Malformed(&'static str),
}

impl From<DecodeError> for ViewError {
    fn from(error: DecodeError) -> Self {
        ViewError::Malformed(error.0)
    }
}

impl View {
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u32(FORMAT_VERSION);
        out.bytes(self.cluster_name.as_bytes());
        out.u64(self.from.0);
        out.u64(self.incarnation);
        out.u32(self.members.len() as u32);
        for (node, address) in &self.members {
            out.u64(node.0);
            out.bytes(address.as_bytes());
        }
        out.bool(self.split_keys.is_some());
        if let Some(keys) = &self.split_keys {
            out.u32(keys.len() as u32);
            keys.iter().for_each(|key| out.bytes(key));
        }
        out.u8(self.state.rank());
        if let Some(record) = self.state.record() {
            out.bytes(&record.encode());
        }
        if let Some(traits) = &self.traits {
            out.put(traits);
        }
        buffer.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<View, ViewError> {
        let mut input = Reader::new(bytes);
        let format_version = input.u32()?;
        if format_version != FORMAT_VERSION {
            return Err(ViewError::Format { theirs: format_version });
        }
        let cluster_name = text(&mut input)?;
        let (from, incarnation) = (NodeId(input.u64()?), input.u64()?);
        let mut members = BTreeMap::new();
        for _ in 0..input.count(12)? {
            members.insert(NodeId(input.u64()?), text(&mut input)?);
        }
        let split_keys = if input.bool()? { Some(split_keys(&mut input)?) } else { None };
        let state = match input.u8()? {
            0 => BootstrapState::Blank,
            1 => BootstrapState::Prepared(BootstrapRecord::decode(input.bytes()?)?),
            2 => BootstrapState::Committed(BootstrapRecord::decode(input.bytes()?)?),
            _ => return Err(ViewError::Malformed("an unknown state of the bootstrap")),
        };
        let traits = if input.remaining() > 0 { Some(input.take()?) } else { None };
        input.finish()?;
        Ok(View { cluster_name, from, incarnation, members, split_keys, state, traits })
    }
}

impl BootstrapState {
    /// The position of this state in the bootstrap. Later states have a higher rank.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            BootstrapState::Blank => 0,
            BootstrapState::Prepared(_) => 1,
            BootstrapState::Committed(_) => 2,
        }
    }
}

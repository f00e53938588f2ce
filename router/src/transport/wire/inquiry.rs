//! Inquiries about the starts of a node, and their responses. They determine which of two live
//! processes is the real node, and whether a data directory is a stale copy.
//!
//! An inquiry is sent on a connection of its own, or by an acceptor to a dialer before the welcome.
//! The format is specified in `docs/internals/formats/peer-protocol.md`.

use super::handshake::{Greeting, HandshakeError, Identity, Kind, write_greeting};
use crate::transport::start_history::Start;
use bytes::Bytes;
use flotilla_shard::codec::lossy_text;
use flotilla_shard::{Codec, DecodeError, FRAMES_NEWEST, Reader, Writer, codec};
use std::io;
use tokio::io::AsyncWrite;

/// Maximum number of starts in an inquiry, so that it fits into a handshake message.
const MET_MAX: usize = 256;

/// An inquiry about a new start of a node, sent to that node itself or to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inquiry {
    pub cluster_id: u128,
    /// The node that the inquiry is about, with its new start.
    pub who: Identity,
    /// Other starts of the node that were seen before.
    pub met: Vec<Start>,
}

codec! { struct Inquiry { cluster_id, who, met } }

impl Codec for Start {
    const BYTES_MIN: usize = 8;

    fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.to_wire());
    }

    fn decode(input: &mut Reader) -> Result<Start, DecodeError> {
        input.u64().map(Start::from_wire)
    }
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Nothing is wrong with the start. `met` is the last other start of the node that the
    /// responder has seen.
    Good { met: Option<Start> },
    /// Another start of the node is alive, at this address. An empty address means the address to
    /// which the inquiry was sent.
    Rival { address: String },
    /// The node is still giving up the replica state that its stale directory has lost. Retry
    /// later.
    Later,
}

codec! {
    enum Finding, unknown "an unknown answer about the starts of a node" {
        [1] => Good { met via start_or_zero },
        [2] => Rival { address via lossy_text },
        [3] => Later,
    }
}

/// An optional start without a flag: 0 stands for `None`.
mod start_or_zero {
    use super::{DecodeError, Reader, Start, Writer};

    pub(super) fn encode(start: &Option<Start>, out: &mut Writer<'_>) {
        out.u64(start.map_or(0, Start::to_wire));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Option<Start>, DecodeError> {
        let wire = input.u64()?;
        Ok((wire != 0).then(|| Start::from_wire(wire)))
    }
}

impl Inquiry {
    /// Adds a start of the node that was seen before.
    pub(crate) fn add(&mut self, met: Start) {
        if met != self.who.start && !self.met.contains(&met) && self.met.len() < MET_MAX {
            self.met.push(met);
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::to_bytes(self)
    }

    pub(crate) fn decode(payload: Bytes) -> Result<Inquiry, DecodeError> {
        codec::from_bytes(payload)
    }
}

impl Finding {
    pub(crate) fn encode(&self) -> Bytes {
        codec::to_bytes(self)
    }

    fn decode(payload: Bytes) -> Result<Finding, DecodeError> {
        codec::from_bytes(payload)
    }

    /// Reads the answer to an inquiry.
    pub(crate) fn read(greeting: Greeting) -> Result<Finding, HandshakeError> {
        match greeting.kind {
            Kind::Finding => Ok(Finding::decode(greeting.payload)?),
            _ => Err(HandshakeError::Malformed("no answer about the starts of a node")),
        }
    }

    /// Sends the answer.
    pub(crate) async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        write_greeting(stream, Kind::Finding, FRAMES_NEWEST, &self.encode()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::NodeId;

    #[test]
    fn questions_and_answers_arrive_whole_or_not_at_all() {
        let start = |number, nonce| Start { number, nonce };
        let who = Identity { node: NodeId(3), incarnation: 7, start: start(5, 9) };
        let mut inquiry = Inquiry { cluster_id: 1 << 100 | 4, who, met: Vec::new() };
        (1..1000).for_each(|number| inquiry.add(start(number, 9)));
        assert_eq!(inquiry.met.len(), MET_MAX);
        assert!(!inquiry.met.contains(&who.start));
        let bytes = inquiry.encode();
        assert_eq!(Inquiry::decode(bytes.clone()), Ok(inquiry));
        for end in 0..bytes.len() {
            assert!(Inquiry::decode(bytes.slice(..end)).is_err(), "{end}");
        }
        for finding in [
            Finding::Good { met: None },
            Finding::Good { met: Some(start(4, 0)) },
            Finding::Rival { address: "10.0.0.1:7101".to_owned() },
            Finding::Later,
        ] {
            let bytes = finding.encode();
            assert_eq!(Finding::decode(bytes.clone()), Ok(finding));
            for end in 0..bytes.len() {
                assert!(Finding::decode(bytes.slice(..end)).is_err(), "{end}");
            }
        }
    }
}

//! Questions about the starts of a node, with their answers: which of two living starts is the real one, and
//! what an old copy of a data directory has forgotten.
//!
//! An inquiry is a request of its own, or an acceptor's question to a dialer before the welcome. The format is
//! specified in `docs/internals/formats/peer-protocol.md`.

use super::handshake::{Greeting, HandshakeError, Identity, Kind, write_greeting};
use crate::transport::start_history::Start;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, FRAMES_NEWEST, Reader, Writer};
use std::io;
use tokio::io::AsyncWrite;

/// Most starts in a question, so that it fits into a handshake message.
const MET_MAX: usize = 256;

/// A question about a start of a node: to that node itself, or to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inquiry {
    pub cluster_id: u128,
    /// The node, and the start that was not met before.
    pub who: Identity,
    /// Other starts of the node that were met before.
    pub met: Vec<Start>,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Nothing is wrong with the start. The last other one that the responder has met.
    Good { met: Option<Start> },
    /// Another start of the node is alive, at this address; empty: where the question was asked.
    Rival { address: String },
    /// The node gives up what its directory has forgotten: ask again.
    Later,
}

impl Inquiry {
    /// Adds a start that was met before.
    pub(crate) fn add(&mut self, met: Start) {
        if met != self.who.start && !self.met.contains(&met) && self.met.len() < MET_MAX {
            self.met.push(met);
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u64(self.cluster_id as u64);
        out.u64((self.cluster_id >> 64) as u64);
        self.who.encode(&mut out);
        out.u32(self.met.len() as u32);
        self.met.iter().for_each(|start| out.u64(start.to_wire()));
        buffer.freeze()
    }

    pub(crate) fn decode(payload: Bytes) -> Result<Inquiry, DecodeError> {
        let mut input = Reader::new(payload);
        let cluster_id = u128::from(input.u64()?) | u128::from(input.u64()?) << 64;
        let who = Identity::decode(&mut input)?;
        let count = input.count(8)?;
        let met =
            (0..count).map(|_| input.u64().map(Start::from_wire)).collect::<Result<_, _>>()?;
        input.finish()?;
        Ok(Inquiry { cluster_id, who, met })
    }
}

impl Finding {
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        match self {
            Finding::Good { met } => {
                out.u8(1);
                out.u64(met.map_or(0, Start::to_wire));
            }
            Finding::Rival { address } => {
                out.u8(2);
                out.bytes(address.as_bytes());
            }
            Finding::Later => out.u8(3),
        }
        buffer.freeze()
    }

    fn decode(payload: Bytes) -> Result<Finding, DecodeError> {
        let mut input = Reader::new(payload);
        let finding = match input.u8()? {
            1 => {
                let met = input.u64()?;
                Finding::Good { met: (met != 0).then(|| Start::from_wire(met)) }
            }
            2 => Finding::Rival { address: String::from_utf8_lossy(&input.bytes()?).into_owned() },
            3 => Finding::Later,
            _ => return Err(DecodeError("an unknown answer about the starts of a node")),
        };
        input.finish()?;
        Ok(finding)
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

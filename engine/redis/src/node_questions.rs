//! RPCs between the Redis servers of a cluster's nodes: for Pub/Sub, for their client addresses,
//! and for `notify-keyspace-events`.
//!
//! Invariant: the bytes are part of the protocol between nodes, from format 10 on. A node answers
//! an unknown request with an empty response, and the caller ignores nodes that do not answer.

use super::info::ServerInfo;
use super::notifications::classes::Classes;
use super::notifications::hub::Hub;
use super::notifications::setting::Versioned;
use super::pubsub::{Interest, Message, Subscriptions};
use bytes::{Bytes, BytesMut};
use flotilla_router::cluster::redis_rpc::RedisRpcHandler;
use flotilla_shard::{DecodeError, Reader, Writer};
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// A list of names in a response is truncated at this many bytes.
const NAMES_BYTES_MAX: usize = 8 << 20;

const PUBLISH: u8 = 1;
const CHANNELS: u8 = 2;
const LISTENERS: u8 = 3;
const PATTERNS: u8 = 4;
const ENDPOINT: u8 = 5;
const SETTING: u8 = 6;
const AUDIENCE: u8 = 7;
const SUBSCRIBED: u8 = 8;

/// An RPC that a node's Redis server sends to all other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Delivers a Pub/Sub message. The response is the number of subscribers that got it.
    Publish(Message),
    /// Lists the channels that have subscribers; with a pattern, only those that match.
    Channels(Option<Bytes>),
    /// Counts the subscribers of each of these channels.
    Listeners(Vec<Bytes>),
    /// Lists the patterns that have subscribers.
    Patterns,
    /// Asks for the address at which Redis Cluster clients reach the node.
    Endpoint,
    /// Announces the sender's value of `notify-keyspace-events`. From format 19 on.
    Setting(Versioned),
    /// Lists the subscriptions that may receive keyspace events. From format 20 on.
    Audience,
    /// Announces a new such subscription. The response is the count 1 while requests are in flight
    /// that omit their events, and else 0. From format 20 on.
    Subscribed,
}

impl Question {
    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        match self {
            Question::Publish(Message { channel, payload }) => {
                out.u8(PUBLISH);
                out.bytes(channel);
                out.bytes(payload);
            }
            Question::Channels(pattern) => {
                out.u8(CHANNELS);
                out.bool(pattern.is_some());
                pattern.iter().for_each(|pattern| out.bytes(pattern));
            }
            Question::Listeners(channels) => {
                out.u8(LISTENERS);
                out.u32(channels.len() as u32);
                channels.iter().for_each(|channel| out.bytes(channel));
            }
            Question::Patterns => out.u8(PATTERNS),
            Question::Endpoint => out.u8(ENDPOINT),
            Question::Audience => out.u8(AUDIENCE),
            Question::Subscribed => out.u8(SUBSCRIBED),
            Question::Setting(Versioned { version, classes }) => {
                out.u8(SETTING);
                out.u64(*version);
                out.u32(classes.0);
            }
        }
        buffer.freeze()
    }

    fn decode(bytes: Bytes) -> Result<Question, DecodeError> {
        let mut input = Reader::new(bytes);
        let question = match input.u8()? {
            PUBLISH => Question::Publish(Message {
                // Copy both, since the message may stay in memory for long and would keep the whole
                // network frame alive.
                channel: Bytes::copy_from_slice(&input.bytes()?),
                payload: Bytes::copy_from_slice(&input.bytes()?),
            }),
            CHANNELS => Question::Channels(match input.bool()? {
                true => Some(input.bytes()?),
                false => None,
            }),
            LISTENERS => {
                let count = input.count(4)?;
                Question::Listeners((0..count).map(|_| input.bytes()).collect::<Result<_, _>>()?)
            }
            PATTERNS => Question::Patterns,
            ENDPOINT => Question::Endpoint,
            AUDIENCE => Question::Audience,
            SUBSCRIBED => Question::Subscribed,
            SETTING => Question::Setting(Versioned {
                version: input.u64()?,
                classes: Classes(input.u32()?),
            }),
            _ => return Err(DecodeError("unknown question")),
        };
        input.finish()?;
        Ok(question)
    }

    /// Handles a Pub/Sub request on a node's `subscriptions`, and returns the encoded response.
    pub fn answer(&self, subscriptions: &Subscriptions) -> Bytes {
        match self {
            Question::Endpoint | Question::Setting(_) => Bytes::new(),
            Question::Publish(message) => counts([subscriptions.deliver(message)]),
            Question::Listeners(channels) => {
                counts(channels.iter().map(|channel| subscriptions.listeners(channel)))
            }
            Question::Channels(pattern) => names(&subscriptions.channels(pattern.as_deref())),
            Question::Patterns => names(&subscriptions.patterns()),
            Question::Audience => {
                subscriptions.audience.is_surveyed.store(true, Ordering::SeqCst);
                interests(&subscriptions.event_interests())
            }
            Question::Subscribed => counts([u64::from(!subscriptions.audience.forget())]),
        }
    }
}

/// Handles the RPCs from the Redis servers of other nodes.
pub struct QuestionResponder {
    /// The Pub/Sub subscriptions of this node's clients.
    pub subscriptions: Arc<Subscriptions>,
    /// The address at which Redis Cluster clients reach this node. Weak, since it holds the engine, whose router holds
    /// this responder.
    pub endpoint: Weak<OwnEndpoint>,
    /// Holds this node's copy of `notify-keyspace-events`.
    pub notifications: Arc<Hub>,
}

impl RedisRpcHandler for QuestionResponder {
    fn answer(&self, question: Bytes) -> Bytes {
        match Question::decode(question) {
            Ok(Question::Endpoint) => {
                let endpoint = self.endpoint.upgrade().and_then(|own| own.get());
                endpoint.map_or_else(Bytes::new, |endpoint| endpoint.encode())
            }
            Ok(Question::Setting(setting)) => {
                self.notifications.setting.receive(setting);
                Bytes::new()
            }
            Ok(question) => question.answer(&self.subscriptions),
            Err(_) => Bytes::new(),
        }
    }
}

/// Where clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The node's id.
    pub node: u64,
    /// A host name or an IP address; empty if it is not known.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Endpoint {
    fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u64(self.node);
        out.u32(u32::from(self.port));
        out.bytes(self.host.as_bytes());
        buffer.freeze()
    }

    /// Decodes a response. `None` if the node does not serve Redis Cluster clients.
    pub fn decode(answer: Bytes) -> Option<Endpoint> {
        let mut input = Reader::new(answer);
        let (node, port) = (input.u64().ok()?, u16::try_from(input.u32().ok()?).ok()?);
        let host = String::from_utf8(input.bytes().ok()?.to_vec()).ok()?;
        Some(Endpoint { node, host, port })
    }
}

/// Determines the address at which Redis Cluster clients reach this node.
pub struct OwnEndpoint {
    /// `None` if cluster mode is off.
    pub mode: Option<ClusterMode>,
    /// Where the server listens.
    pub local: SocketAddr,
    /// Provides the node's id and host.
    pub info: Arc<dyn ServerInfo>,
}

/// Settings for serving Redis Cluster clients, which take the addresses of several nodes and ask
/// for the cluster's slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMode {
    /// The host and port at which clients reach this node, if they differ from its listening
    /// address.
    pub announced: Option<(String, u16)>,
}

impl OwnEndpoint {
    /// This node's address for Redis Cluster clients; `None` if cluster mode is off.
    pub fn get(&self) -> Option<Endpoint> {
        let mode = self.mode.as_ref()?;
        let node = self.info.facts().node_id;
        let (host, port) = mode.announced.clone().unwrap_or_else(|| {
            let ip = self.local.ip();
            let host = if ip.is_unspecified() { self.info.host() } else { ip.to_string() };
            (host, self.local.port())
        });
        Some(Endpoint { node, host, port })
    }
}

fn counts(counts: impl IntoIterator<Item = u64>) -> Bytes {
    counts.into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Decodes the counts in an RPC response.
pub fn counts_of(answer: &[u8]) -> Vec<u64> {
    answer
        .chunks_exact(8)
        .map(|count| u64::from_le_bytes(count.try_into().expect("eight bytes")))
        .collect()
}

fn names(names: &[Bytes]) -> Bytes {
    let mut buffer = BytesMut::new();
    for name in names {
        if buffer.len() + name.len() > NAMES_BYTES_MAX {
            break;
        }
        Writer::new(&mut buffer).bytes(name);
    }
    buffer.freeze()
}

/// Decodes the names in an RPC response.
pub fn names_of(answer: Bytes) -> Vec<Bytes> {
    let mut input = Reader::new(answer);
    std::iter::from_fn(|| input.bytes().ok()).collect()
}

fn interests(interests: &[Interest]) -> Bytes {
    let mut buffer = BytesMut::new();
    let mut out = Writer::new(&mut buffer);
    for interest in interests {
        let (Interest::Channel(name) | Interest::Pattern(name)) = interest;
        out.bool(interest.is_pattern());
        out.bytes(name);
    }
    buffer.freeze()
}

/// Decodes the subscriptions in an RPC response.
pub fn interests_of(answer: Bytes) -> Vec<Interest> {
    let mut input = Reader::new(answer);
    let next = || {
        let (is_pattern, name) = (input.bool().ok()?, input.bytes().ok()?);
        Some(if is_pattern { Interest::Pattern(name) } else { Interest::Channel(name) })
    };
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod golden;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::NoFacts;

    #[test]
    fn what_is_asked_is_read() {
        let message = Message { channel: "news".into(), payload: "\r\n".into() };
        for question in [
            Question::Publish(message),
            Question::Channels(None),
            Question::Channels(Some("n*".into())),
            Question::Listeners(vec!["news".into(), "".into()]),
            Question::Patterns,
            Question::Endpoint,
            Question::Setting(Versioned { version: 7, classes: Classes(9) }),
        ] {
            let bytes = question.encode();
            assert_eq!(Question::decode(bytes.clone()), Ok(question));
            for length in 0..bytes.len() {
                assert!(Question::decode(bytes.slice(..length)).is_err());
            }
        }
    }

    #[test]
    fn unknown_questions_have_no_answer() {
        let endpoint = Arc::new(OwnEndpoint {
            mode: None,
            local: "127.0.0.1:1".parse().unwrap(),
            info: Arc::new(NoFacts),
        });
        let (subscriptions, notifications) = Default::default();
        let answers =
            QuestionResponder { subscriptions, endpoint: Arc::downgrade(&endpoint), notifications };
        for question in [&b""[..], b"\xff", b"\x04more", b"\x05"] {
            assert_eq!(answers.answer(Bytes::from_static(question)), Bytes::new());
        }
        assert!(counts_of(b"").is_empty() && names_of(Bytes::new()).is_empty());
        assert_eq!(Endpoint::decode(Bytes::new()), None);
    }
}

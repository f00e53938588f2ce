//! The handshake that opens every connection to a peer port.
//!
//! The dialer sends its identity, and the id and incarnation that it expects; the acceptor welcomes or
//! refuses it. Nothing else is read before, and the handshake is bounded in bytes and time. The format is
//! specified in `docs/internals/formats/peer-protocol.md`.
//!
//! Invariants:
//!
//! * Both sides belong to one cluster, are the nodes that the other side expects, and have the incarnations
//!   of the node list. A node whose directory was wiped or replaced has another incarnation and is
//!   refused: it has lost its votes and could vote twice.
//! * Each side sends the highest format that it reads. Releases before 0.2 send 0 and ignore the field. A
//!   node that does not read the cluster's format is refused.
//! * The envelope and the refusal have the same layout in all protocol versions, so that any two releases
//!   can report that they differ.
//!
//! What is absent: encryption and authentication, which the TLS session around the handshake
//! provides (`tls`). Without TLS, a peer port needs a trusted network.

use super::message::{Class, node_name};
use crate::transport::start_history::{OldCopy, Start};
use bytes::{BufMut, Bytes, BytesMut};
use flotilla_shard::{DecodeError, FORMAT_OLDEST, Format, NodeId, Reader, Writer};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Version of the protocol that this release speaks.
pub const PROTOCOL_VERSION: u16 = 4;

const MAGIC: [u8; 8] = *b"FLOTPEER";
const HEADER_BYTES: usize = 20;
const GREETING_BYTES_MAX: usize = 4096;
const REASON_BYTES_MAX: usize = 2048;
/// Number of bytes that are discarded after a refused handshake.
const LINGER_BYTES_MAX: u64 = 1 << 20;

/// Kinds of handshake messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Hello = 1,
    Welcome = 2,
    Refused = 3,
    BootstrapView = 4,
    /// A join request from a node that belongs to no cluster yet.
    Join = 5,
    Admitted = 6,
    /// An inquiry about the starts of a node, answered by `Finding`. Only between releases that
    /// read format 11.
    Inquiry = 7,
    Finding = 8,
    /// A request for the settings that should be the same on all nodes, answered by `Settings`.
    /// Only between releases that read format 11.
    SettingsQuestion = 9,
    Settings = 10,
    /// The request of a client without data, answered by `ClientWelcome`. Releases that do not read
    /// format 17 refuse it as malformed.
    ClientHello = 11,
    ClientWelcome = 12,
    /// Like `Join`, but replaces the node that has the same address. Releases that do not read
    /// format 20 refuse it as malformed.
    JoinInPlace = 13,
}

/// The dialer's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub class: Class,
    pub cluster_id: u128,
    pub from: Identity,
    pub to: NodeId,
    pub to_incarnation: u64,
}

/// Identity of a running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The random number that identifies the node's data directory.
    pub incarnation: u64,
    /// The node's current start.
    pub start: Start,
}

/// Why an acceptor refused a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The releases speak different protocol versions.
    ProtocolVersion,
    /// The nodes belong to different clusters.
    OtherCluster,
    /// The dialer has left the acceptor's cluster.
    UnknownNode,
    /// The data directory of one node was wiped or replaced.
    WrongIncarnation,
    /// The node reached itself.
    Oneself,
    /// Another node listens at that address.
    WrongAddress,
    /// Another node has the dialer's id.
    DuplicateNode,
    /// The acceptor's cluster is still being bootstrapped, or it cannot admit a new node at the moment.
    NotReady,
    /// The handshake is malformed.
    Malformed,
    /// The release of one node does not read the format of the cluster.
    OtherFormat,
    /// The dialer's data directory is an old copy.
    OldCopy,
    /// The cluster does not admit the new node.
    NotAdmitted,
    /// Another process with the dialer's node id is alive. One of the two runs on a copy of the
    /// data directory.
    Rival,
    /// A forced recovery has declared the dialer lost.
    GivenUp,
    /// The client has no certificate, or an unsuitable one.
    NeedsCertificate,
    /// A reason of a newer release.
    Other(u8),
}

impl RefusalReason {
    fn code(self) -> u8 {
        match self {
            RefusalReason::ProtocolVersion => 1,
            RefusalReason::OtherCluster => 2,
            RefusalReason::UnknownNode => 3,
            RefusalReason::WrongIncarnation => 4,
            RefusalReason::Oneself => 5,
            RefusalReason::WrongAddress => 6,
            RefusalReason::DuplicateNode => 7,
            RefusalReason::NotReady => 8,
            RefusalReason::Malformed => 9,
            RefusalReason::OtherFormat => 10,
            RefusalReason::OldCopy => 11,
            RefusalReason::NotAdmitted => 12,
            RefusalReason::Rival => 13,
            RefusalReason::GivenUp => 14,
            RefusalReason::NeedsCertificate => 15,
            RefusalReason::Other(code) => code,
        }
    }

    fn from_code(code: u8) -> RefusalReason {
        match code {
            1 => RefusalReason::ProtocolVersion,
            2 => RefusalReason::OtherCluster,
            3 => RefusalReason::UnknownNode,
            4 => RefusalReason::WrongIncarnation,
            5 => RefusalReason::Oneself,
            6 => RefusalReason::WrongAddress,
            7 => RefusalReason::DuplicateNode,
            8 => RefusalReason::NotReady,
            9 => RefusalReason::Malformed,
            10 => RefusalReason::OtherFormat,
            11 => RefusalReason::OldCopy,
            12 => RefusalReason::NotAdmitted,
            13 => RefusalReason::Rival,
            14 => RefusalReason::GivenUp,
            15 => RefusalReason::NeedsCertificate,
            code => RefusalReason::Other(code),
        }
    }
}

/// A refusal with its reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct HandshakeRefusal {
    /// The kind of refusal, for programs to match on.
    pub reason: RefusalReason,
    /// For people: the problem and what to do, from the acceptor's point of view.
    pub text: String,
}

/// Why a connection could not be established.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// An error of the network.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The other side did not respond in time.
    #[error("the handshake timed out: is it a Flotilla peer port, and does that node run?")]
    TimedOut,
    /// The other side is not a Flotilla node.
    #[error("the other side is not a Flotilla peer port: correct the address")]
    Foreign,
    /// The other side speaks another version of the protocol.
    #[error(
        "it speaks peer protocol {theirs}, this node {PROTOCOL_VERSION}: run releases that speak \
         the same on both"
    )]
    ProtocolVersion {
        /// The version of the other side.
        theirs: u16,
    },
    /// The release of the other side does not read the format of the cluster.
    #[error(
        "its release reads formats up to {theirs}, and the cluster was upgraded to {risen}: run a newer release there"
    )]
    OlderFormat {
        /// The highest format that the other side reads.
        theirs: Format,
        /// The format of the cluster.
        risen: Format,
    },
    /// The data directory of the other side is an old copy.
    #[error("{0}")]
    OldCopy(#[from] OldCopy),
    /// Another process with the other side's node id is alive.
    #[error(
        "another start of {name} is alive{place}: this one runs on a copy of its data directory, or on the \
         original of a copy. Only one of them can belong to the cluster: stop the other one. To try something \
         with real data, restore a backup, which makes a cluster of its own",
        name = node_name(*node),
        place = if address.is_empty() { String::new() } else { format!(", at {address}") }
    )]
    Rival {
        /// The node.
        node: NodeId,
        /// The address of the other process. Empty if unknown.
        address: String,
    },
    /// The other side's data directory is a stale copy, and its replicas have not yet stopped
    /// taking part in their groups.
    #[error(
        "the data directory of {name} is an old copy: {name} is admitted as soon as its replicas take part in \
         nothing any more",
        name = node_name(*node)
    )]
    Forgetful {
        /// The node.
        node: NodeId,
    },
    /// The certificate of the other side is for another node.
    #[error("the certificate at the address of {name} is for another node: create one there for {name}", name = node_name(*node))]
    WrongCertificate {
        /// The node that answered.
        node: NodeId,
    },
    /// The handshake is malformed.
    #[error("malformed handshake: {0}")]
    Malformed(&'static str),
    /// The acceptor refused the connection.
    #[error("refused: {0}")]
    Refused(HandshakeRefusal),
    /// The dialed node has another incarnation.
    #[error(
        "{name} answered with data directory {found:016x}, but the cluster knows it with {expected:016x}: its \
         directory was wiped or replaced and it would vote twice; restore the original one, or {JOIN_AGAIN}",
        name = node_name(*node)
    )]
    WrongIncarnation {
        /// The dialed node.
        node: NodeId,
        /// The incarnation in this node's list.
        expected: u64,
        /// The incarnation that the dialed node sent.
        found: u64,
    },
    /// Another node responded.
    #[error("{found} answered instead of {expected}: correct the address of {expected}",
        found = node_name(*found), expected = node_name(*expected))]
    WrongNode {
        /// The dialed node.
        expected: NodeId,
        /// The node that responded.
        found: NodeId,
    },
}

impl From<DecodeError> for HandshakeError {
    fn from(error: DecodeError) -> Self {
        HandshakeError::Malformed(error.0)
    }
}

/// A received handshake message before its payload is checked.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub kind: Kind,
    /// The highest format that the sender reads.
    pub reads: Format,
    pub payload: Bytes,
}

/// Encodes a handshake message.
pub(crate) fn envelope(kind: Kind, reads: Format, payload: &[u8]) -> Bytes {
    let mut buffer = BytesMut::with_capacity(HEADER_BYTES + payload.len());
    buffer.put_slice(&MAGIC);
    buffer.put_u16_le(PROTOCOL_VERSION);
    buffer.put_u8(kind as u8);
    buffer.put_u8(reads);
    buffer.put_u32_le(u32::try_from(payload.len()).expect("handshake messages are bounded"));
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&buffer[8..16]), payload);
    buffer.put_u32_le(checksum);
    buffer.put_slice(payload);
    buffer.freeze()
}

/// Sends a handshake message.
pub(crate) async fn write_greeting(
    stream: &mut (impl AsyncWrite + Unpin),
    kind: Kind,
    reads: Format,
    payload: &[u8],
) -> io::Result<()> {
    stream.write_all(&envelope(kind, reads, payload)).await?;
    stream.flush().await
}

/// Sends a refusal and waits until the other side has closed the connection. Closing it from this
/// side first could discard the refusal.
pub(crate) async fn refuse(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    refusal: &HandshakeRefusal,
) -> io::Result<()> {
    let fits = |(start, char): &(usize, char)| start + char.len_utf8() <= REASON_BYTES_MAX;
    let text: String = refusal.text.char_indices().take_while(fits).map(|(_, char)| char).collect();
    let mut buffer = BytesMut::new();
    let mut out = Writer::new(&mut buffer);
    out.u8(refusal.reason.code());
    out.bytes(text.as_bytes());
    write_greeting(stream, Kind::Refused, 0, &buffer).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await?;
    Ok(())
}

/// The refusal of a caller whose certificate is for another node than `node`.
pub(crate) fn wrong_certificate(node: NodeId) -> HandshakeRefusal {
    let name = node_name(node);
    HandshakeRefusal {
        reason: RefusalReason::NotAdmitted,
        text: format!("the certificate of {name} is for another node: create one for {name}"),
    }
}

/// The refusal of a caller without TLS at a port that requires it.
pub(crate) fn without_tls() -> HandshakeRefusal {
    HandshakeRefusal {
        reason: RefusalReason::NotAdmitted,
        text: "this node takes only encrypted connections: give the calling one certificates too (certs). \
               To move a running cluster, restart all nodes with certs and insecure first"
            .to_owned(),
    }
}

/// Reads one handshake message; those with a bootstrap record may be `view_bytes_max` long. A refusal of any protocol
/// version is returned as [`HandshakeError::Refused`].
pub(crate) async fn read_greeting(
    stream: &mut (impl AsyncRead + Unpin),
    view_bytes_max: usize,
) -> Result<Greeting, HandshakeError> {
    let mut header = [0; HEADER_BYTES];
    // The first bytes reveal another protocol, whose message may be shorter than a header.
    stream.read_exact(&mut header[..8]).await?;
    if header[..8] != MAGIC {
        return Err(HandshakeError::Foreign);
    }
    stream.read_exact(&mut header[8..]).await?;
    let version = u16::from_le_bytes([header[8], header[9]]);
    let length = u32::from_le_bytes([header[12], header[13], header[14], header[15]]) as usize;
    let checksum = u32::from_le_bytes([header[16], header[17], header[18], header[19]]);
    let kind = match header[10] {
        3 => Kind::Refused,
        _ if version != PROTOCOL_VERSION => {
            return Err(HandshakeError::ProtocolVersion { theirs: version });
        }
        1 => Kind::Hello,
        2 => Kind::Welcome,
        4 => Kind::BootstrapView,
        5 => Kind::Join,
        6 => Kind::Admitted,
        7 => Kind::Inquiry,
        8 => Kind::Finding,
        9 => Kind::SettingsQuestion,
        10 => Kind::Settings,
        11 => Kind::ClientHello,
        12 => Kind::ClientWelcome,
        13 => Kind::JoinInPlace,
        _ => return Err(HandshakeError::Malformed("unknown kind of message")),
    };
    let length_max = match kind {
        Kind::BootstrapView | Kind::Admitted => view_bytes_max,
        _ => GREETING_BYTES_MAX,
    };
    if length > length_max {
        return Err(HandshakeError::Malformed("the message is too long"));
    }
    // Grows as bytes arrive, so that a claimed length alone reserves nothing.
    let mut payload = BytesMut::new();
    let mut rest = stream.take(length as u64);
    while payload.len() < length {
        if rest.read_buf(&mut payload).await? == 0 {
            return Err(HandshakeError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
    }
    if crc32c::crc32c_append(crc32c::crc32c(&header[8..16]), &payload) != checksum {
        return Err(HandshakeError::Malformed("the message fails its checksum"));
    }
    let payload = payload.freeze();
    if kind == Kind::Refused {
        let mut input = Reader::new(payload);
        let reason = RefusalReason::from_code(input.u8()?);
        let text = String::from_utf8_lossy(&input.bytes()?).into_owned();
        return Err(HandshakeError::Refused(HandshakeRefusal { reason, text }));
    }
    Ok(Greeting { kind, reads: header[11].max(FORMAT_OLDEST), payload })
}

impl Hello {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u8(match self.class {
            Class::Liveness => 1,
            Class::Data => 2,
            Class::Bulk => 3,
        });
        out.u64(self.cluster_id as u64);
        out.u64((self.cluster_id >> 64) as u64);
        self.from.encode(&mut out);
        out.u64(self.to.0);
        out.u64(self.to_incarnation);
        buffer
    }

    pub(crate) fn decode(payload: Bytes) -> Result<Hello, DecodeError> {
        let mut input = Reader::new(payload);
        let hello = Hello {
            class: match input.u8()? {
                1 => Class::Liveness,
                2 => Class::Data,
                3 => Class::Bulk,
                _ => return Err(DecodeError("unknown class of connection")),
            },
            cluster_id: u128::from(input.u64()?) | u128::from(input.u64()?) << 64,
            from: Identity::decode(&mut input)?,
            to: NodeId(input.u64()?),
            to_incarnation: input.u64()?,
        };
        input.finish()?;
        Ok(hello)
    }
}

impl Identity {
    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.node.0);
        out.u64(self.incarnation);
        out.u64(self.start.to_wire());
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Identity, DecodeError> {
        let (node, incarnation) = (NodeId(input.u64()?), input.u64()?);
        Ok(Identity { node, incarnation, start: Start::from_wire(input.u64()?) })
    }
}

/// Reads the acceptor's answer to `hello`. Returns the identity of the acceptor and the highest format that it
/// reads.
pub(crate) fn read_welcome(
    greeting: Greeting,
    hello: &Hello,
    formats: Formats,
) -> Result<(Identity, Format), HandshakeError> {
    if greeting.kind != Kind::Welcome {
        return Err(HandshakeError::Malformed("neither a welcome nor a refusal"));
    }
    let mut input = Reader::new(greeting.payload);
    let answered = Identity::decode(&mut input)?;
    input.finish()?;
    if answered.node != hello.to {
        return Err(HandshakeError::WrongNode { expected: hello.to, found: answered.node });
    }
    if answered.incarnation != hello.to_incarnation {
        return Err(HandshakeError::WrongIncarnation {
            node: hello.to,
            expected: hello.to_incarnation,
            found: answered.incarnation,
        });
    }
    if greeting.reads < formats.risen {
        return Err(HandshakeError::OlderFormat { theirs: greeting.reads, risen: formats.risen });
    }
    Ok((answered, greeting.reads))
}

/// The formats of a node: the newest that it reads, and the one to which the cluster is upgraded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Formats {
    pub newest: Format,
    pub risen: Format,
}

/// Sends the acceptor's welcome.
pub(crate) async fn write_welcome(
    stream: &mut (impl AsyncWrite + Unpin),
    me: &Identity,
    reads: Format,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    me.encode(&mut Writer::new(&mut buffer));
    write_greeting(stream, Kind::Welcome, reads, &buffer).await
}

/// Refuses a dialer whose release does not read the format of the cluster.
pub(crate) fn judge_format(
    reads: Format,
    from: &str,
    formats: Formats,
) -> Result<(), HandshakeRefusal> {
    if reads >= formats.risen {
        return Ok(());
    }
    let risen = formats.risen;
    Err(HandshakeRefusal {
        reason: RefusalReason::OtherFormat,
        text: format!(
            "the cluster was upgraded to format {risen}, and the release of {from} reads up to {reads}: run a \
             newer release on {from}"
        ),
    })
}

/// A dialing node's standing according to the accepting node's list of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The dialer is a peer.
    Listed {
        /// The incarnation that the dialer must have.
        incarnation: u64,
    },
    /// The dialer has left the cluster, and can never rejoin.
    Removed,
    /// The dialer has left a cluster that has been through a forced recovery. It may form a
    /// majority with other former nodes.
    GivenUp,
    /// The dialer is not listed yet.
    Unknown,
}

/// Advice for a machine whose node is refused permanently. No node can tell whether the machine's
/// data is still needed.
const JOIN_AGAIN: &str = "start it with an empty data directory and --join to add this machine again. Keep the old directory until `flotilla \
     status` says Healthy and no keys are missing: it may have their last copy, which `flotilla backup create --data-dir` reads";

/// The message that a node reports after it was removed from its cluster.
pub fn removal_notice(node: NodeId) -> String {
    format!("{} was removed from the cluster: {JOIN_AGAIN}", node_name(node))
}

/// Decides whether the dialer that sent `hello` is admitted.
pub(crate) fn judge(
    hello: &Hello,
    me: &Identity,
    cluster_id: u128,
    standing: Standing,
) -> Result<(), HandshakeRefusal> {
    let refuse = |reason, text| Err(HandshakeRefusal { reason, text });
    let mine = node_name(me.node);
    let from = node_name(hello.from.node);
    if hello.cluster_id != cluster_id {
        return refuse(
            RefusalReason::OtherCluster,
            format!(
                "{mine} belongs to cluster {cluster_id:032x}, the caller ({from}) to \
                 {:032x}: correct the peer addresses, or the data directory",
                hello.cluster_id
            ),
        );
    }
    if hello.from == *me {
        return refuse(
            RefusalReason::Oneself,
            format!(
                "{mine} has reached itself: the address listed for {} is its own; correct the \
                 peer addresses",
                node_name(hello.to)
            ),
        );
    }
    if hello.from.node == me.node {
        return refuse(
            RefusalReason::DuplicateNode,
            format!("this is {mine} too: two nodes run with the same id; stop one of them"),
        );
    }
    if hello.to != me.node {
        return refuse(
            RefusalReason::WrongAddress,
            format!(
                "this is {mine}, not {to}: correct the address that is listed for {to}",
                to = node_name(hello.to)
            ),
        );
    }
    let known = match standing {
        Standing::Listed { incarnation } => incarnation,
        Standing::Removed => {
            return refuse(RefusalReason::UnknownNode, removal_notice(hello.from.node));
        }
        Standing::GivenUp => {
            let text = format!(
                "{from} was lost with others, and {mine} has gone on without them: `flotilla recover` gave them up. The \
                 data of {from} stay where they are: `flotilla backup create --data-dir` reads what only it has"
            );
            return refuse(RefusalReason::GivenUp, text);
        }
        Standing::Unknown => {
            return refuse(
                RefusalReason::NotReady,
                format!(
                    "{mine} does not know {from} yet, and accepts it as soon as it has the newest list \
                     of nodes"
                ),
            );
        }
    };
    if hello.from.incarnation != known {
        return refuse(
            RefusalReason::WrongIncarnation,
            format!(
                "{from} comes with data directory {:016x}, but the cluster knows it with {known:016x}: the \
                 directory was wiped or replaced and {from} would vote twice; restore the original one, or \
                 {JOIN_AGAIN}",
                hello.from.incarnation
            ),
        );
    }
    if hello.to_incarnation != me.incarnation {
        return refuse(
            RefusalReason::WrongIncarnation,
            format!(
                "{from} expects {mine} with data directory {:016x}, but it runs on {:016x}: it was \
                 wiped or replaced; restore the original one",
                hello.to_incarnation, me.incarnation
            ),
        );
    }
    Ok(())
}

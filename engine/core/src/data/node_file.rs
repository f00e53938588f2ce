//! The encoding of the file `node`, which identifies a data directory's node and the data formats
//! that it may contain.
//!
//! In order: magic, version, node id, incarnation, number of starts, the flag `bootstrapped`, the bootstrap record, in
//! version 2 two format numbers, and a CRC-32C of all that. Version 1 is written for as long as the directory holds only
//! the oldest format, so that the first release can still open it.
//!
//! What is absent: IO. [`Directory`](super::directory::Directory) reads and replaces the file.

use bytes::{Bytes, BytesMut};
use flotilla_router::cluster::bootstrap::{BootstrapRecord, BootstrapState};
use flotilla_router::cluster::upgrade::Marks;
use flotilla_shard::{
    DecodeError, FORMAT_NEWEST, FORMAT_OLDEST, NodeId, Reader, Writer, is_readable,
};

pub(super) const FILE: &str = "node";

pub(super) const MAGIC: &[u8] = b"flotilla node";

/// The file version that includes the format numbers, written once the directory is marked with a
/// newer data format.
const VERSION: u32 = 2;

const VERSION_WITHOUT_FORMATS: u32 = 1;

/// The content of the file.
#[derive(Clone)]
pub(super) struct NodeRecord {
    pub(super) node: NodeId,
    /// A random number, chosen when the directory was created.
    pub(super) incarnation: u64,
    /// The number of starts with this directory.
    pub(super) boot: u64,
    /// The first records of the node's groups are in the journal.
    pub(super) bootstrapped: bool,
    pub(super) bootstrap: BootstrapState,
    /// `is_held` is not encoded: it has a marker file of its own.
    pub(super) marks: Marks,
}

pub(super) fn encode(record: &NodeRecord) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    let mut out = Writer::new(&mut buffer);
    out.bytes(MAGIC);
    let names_formats = record.marks.marked > FORMAT_OLDEST;
    out.u32(if names_formats { VERSION } else { VERSION_WITHOUT_FORMATS });
    out.u64(record.node.0);
    out.u64(record.incarnation);
    out.u64(record.boot);
    out.bool(record.bootstrapped);
    match &record.bootstrap {
        BootstrapState::Blank => out.u8(0),
        BootstrapState::Prepared(bootstrap) => {
            out.u8(1);
            out.bytes(&bootstrap.encode());
        }
        BootstrapState::Committed(bootstrap) => {
            out.u8(2);
            out.bytes(&bootstrap.encode());
        }
    }
    if names_formats {
        let mut out = Writer::new(&mut buffer);
        out.u8(record.marks.marked);
        out.u8(record.marks.risen);
    }
    let checksum = crc32c::crc32c(&buffer);
    buffer.extend_from_slice(&checksum.to_le_bytes());
    buffer.to_vec()
}

pub(super) fn decode(mut bytes: Bytes) -> Result<NodeRecord, DecodeError> {
    if bytes.len() < 4 {
        return Err(DecodeError("it ends early"));
    }
    let checksum = bytes.split_off(bytes.len() - 4);
    if crc32c::crc32c(&bytes).to_le_bytes() != checksum[..] {
        return Err(DecodeError("its checksum is wrong"));
    }
    let mut input = Reader::new(bytes);
    if input.bytes()? != MAGIC {
        return Err(DecodeError("it is not a node's file"));
    }
    let version = input.u32()?;
    if version != VERSION && version != VERSION_WITHOUT_FORMATS {
        return Err(DecodeError("its format version is another release's"));
    }
    let (node, incarnation, boot) = (NodeId(input.u64()?), input.u64()?, input.u64()?);
    let bootstrapped = input.bool()?;
    let bootstrap = match input.u8()? {
        0 => BootstrapState::Blank,
        1 => BootstrapState::Prepared(BootstrapRecord::decode(input.bytes()?)?),
        2 => BootstrapState::Committed(BootstrapRecord::decode(input.bytes()?)?),
        _ => return Err(DecodeError("its bootstrap record has an unknown state")),
    };
    let mut marks = Marks::default();
    if version == VERSION {
        (marks.marked, marks.risen) = (input.u8()?, input.u8()?);
        if marks.marked > FORMAT_NEWEST {
            return Err(DecodeError("a newer release has raised its format"));
        }
        if !is_readable(marks.risen) {
            return Err(DecodeError("no release has written data of its format"));
        }
    }
    input.finish()?;
    Ok(NodeRecord { node, incarnation, boot, bootstrapped, bootstrap, marks })
}

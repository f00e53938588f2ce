//! Encodes and decodes one backup file; `docs/internals/formats/backup.md` specifies the format.
//!
//! A backup is a sequence of blocks, so that it can be written to a pipe. Each block's checksum
//! also covers its sequence number, which detects missing, repeated and moved blocks. The last
//! block marks the backup as complete.

use super::BackupError;
use super::file_kind::{FIRST_BYTES, FileKind};
use bytes::{Bytes, BytesMut};
use flotilla_shard::{FORMAT_19, FORMAT_20, FORMAT_OLDEST, Format, KeyRange, Reader, Writer};
use std::io::{self, Read};
use std::time::SystemTime;

/// The newest version of the backup file format. Later releases read all earlier versions.
pub const FORMAT_VERSION: u32 = 5;

/// The version of backups without users, which earlier releases read too.
const WITHOUT_USERS: u32 = 1;

/// The version of backups that have users and no missing shards.
const WITHOUT_GAPS: u32 = 2;

/// The version of backups that may lack shards, from clusters whose data format has no collections.
const WITHOUT_COLLECTIONS: u32 = 3;

/// The version of backups from clusters whose collections cannot have chores.
const WITHOUT_CHORES: u32 = 4;

/// The first bytes of a backup.
const MAGIC: &[u8; 16] = b"FLOTILLA BACKUP\n";

/// Size of a block header: kind, length and checksum.
const BLOCK_HEADER_BYTES: usize = 9;

/// Maximum length of a block. It fits the largest row that any setting allows, with its key.
const BLOCK_BYTES_MAX: u32 = 1 << 30;

/// Upper bound of LZ4's compression ratio.
const COMPRESSION_MAX: usize = 256;

/// Summary of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// Identifies the backup.
    pub id: u64,
    /// The id of the base of an incremental backup; `None` for a full backup.
    pub base: Option<u64>,
    /// Identifies the cluster; a restored one has another id.
    pub cluster_id: u64,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The time of the backup point, by the clock of the node that made the backup.
    pub created: SystemTime,
    /// The number of shards.
    pub shards: usize,
    /// The number of keys, including expired keys that were not yet removed. 0 if the backup was
    /// not read to its end, and its writer's note of the number is lost.
    pub keys: u64,
    /// Bytes of keys and values, plus a few bytes of overhead per row. 0 if the backup was not read
    /// to its end.
    pub bytes: u64,
    /// Key ranges that the backup lacks, because their shards had no replica left when it was made.
    pub missing: Vec<KeyRange>,
    /// The first key of each shard but the first.
    pub boundaries: Vec<Bytes>,
}

/// The decoded content of one block of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The header, which is the first block.
    Begin(BackupHeader),
    /// The users of the cluster.
    Users(Bytes),
    /// The key ranges of the shards that had no replica left.
    Missing(Vec<KeyRange>),
    /// Begins a shard; its rows follow.
    Shard {
        /// The shard's version counter.
        version: u64,
        /// The shard's encoded `ShardMeta`, as a checkpoint stores it.
        record: Bytes,
    },
    /// Rows of the shard, in the encoding of [`rows_of`](flotilla_storage::store::rows_of); in an
    /// incremental backup, in that of [`changes_of`](flotilla_storage::store::changes_of).
    Rows(Bytes),
    /// The shard is complete.
    ShardEnd {
        /// Number of rows in the shard, including those that only the base contains.
        rows: u64,
        /// Digest of all rows of the shard.
        digest: u64,
    },
    /// The backup is complete.
    End {
        /// Number of all rows.
        rows: u64,
    },
}

/// The metadata at the start of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupHeader {
    /// Identifies the backup.
    pub(crate) id: u64,
    /// The id of the base, if the backup is incremental.
    pub(crate) base: Option<u64>,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub(crate) created_ms: u64,
    /// Half of the cluster's random id.
    pub(crate) cluster_id: u64,
    pub(crate) cluster_name: String,
    /// The ranges of the shards, in key order.
    pub(crate) shards: Vec<KeyRange>,
    /// The list of users, if there are any. The list is stored in a block of its own.
    pub(crate) users: Option<Bytes>,
    /// The ranges of the shards that had no replica left. They have a block of their own.
    pub(crate) missing: Vec<KeyRange>,
    /// The data format that the rows may need. An earlier release would restore them without an
    /// error, and then misread collections.
    pub(crate) rows_format: Format,
}

impl BackupHeader {
    fn version(&self) -> u32 {
        match (self.missing.is_empty(), &self.users) {
            _ if self.rows_format >= FORMAT_20 => FORMAT_VERSION,
            _ if self.rows_format >= FORMAT_19 => WITHOUT_CHORES,
            (false, _) => WITHOUT_COLLECTIONS,
            (true, Some(_)) => WITHOUT_GAPS,
            (true, None) => WITHOUT_USERS,
        }
    }

    /// The header's further blocks, after the first: users and missing ranges, if the version has
    /// them.
    pub(crate) fn more(&self) -> Vec<Part> {
        let version = self.version();
        let users = || Part::Users(self.users.clone().unwrap_or_default());
        let users = (version > WITHOUT_USERS).then(users);
        let missing = (version > WITHOUT_GAPS).then(|| Part::Missing(self.missing.clone()));
        users.into_iter().chain(missing).collect()
    }
}

/// Encodes parts into blocks.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    version: u32,
    blocks: u64,
}

impl Encoder {
    /// Encodes `part` as the next block. The first block is preceded by the magic bytes and the
    /// version.
    pub(crate) fn encode(&mut self, part: &Part) -> Bytes {
        let mut body = BytesMut::new();
        let kind = encode_body(part, &mut body);
        let mut buffer = BytesMut::new();
        if self.blocks == 0 {
            buffer.extend_from_slice(MAGIC);
            self.version = match part {
                Part::Begin(begin) => begin.version(),
                _ => WITHOUT_USERS,
            };
            buffer.extend_from_slice(&self.version.to_le_bytes());
        }
        let length = u32::try_from(body.len()).expect("rows stay far below 4 GiB");
        buffer.extend_from_slice(&[kind]);
        buffer.extend_from_slice(&length.to_le_bytes());
        buffer.extend_from_slice(&checksum(self.version, self.blocks, kind, &body).to_le_bytes());
        buffer.extend_from_slice(&body);
        self.blocks += 1;
        buffer.freeze()
    }
}

fn encode_body(part: &Part, body: &mut BytesMut) -> u8 {
    let mut out = Writer::new(body);
    match part {
        Part::Begin(begin) => {
            out.u64(begin.id);
            out.bool(begin.base.is_some());
            begin.base.iter().for_each(|base| out.u64(*base));
            out.u64(begin.created_ms);
            out.u64(begin.cluster_id);
            out.bytes(begin.cluster_name.as_bytes());
            out.u32(begin.shards.len() as u32);
            begin.shards.iter().for_each(|range| out.range(range));
            1
        }
        Part::Users(users) => {
            out.bytes(users);
            6
        }
        Part::Missing(ranges) => {
            out.u32(ranges.len() as u32);
            ranges.iter().for_each(|range| out.range(range));
            7
        }
        Part::Shard { version, record } => {
            out.u64(*version);
            out.bytes(record);
            2
        }
        Part::Rows(rows) => {
            body.extend_from_slice(&lz4_flex::block::compress_prepend_size(rows));
            3
        }
        Part::ShardEnd { rows, digest } => {
            out.u64(*rows);
            out.u64(*digest);
            4
        }
        Part::End { rows } => {
            out.u64(*rows);
            5
        }
    }
}

fn checksum(version: u32, number: u64, kind: u8, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), &[kind]);
    // Versions 4 and 5 have the same blocks, so nothing else would show a flipped bit in the version.
    let mask = if version > WITHOUT_CHORES { version } else { 0 };
    crc32c::crc32c_append(crc, body) ^ mask
}

/// Decodes the parts of a backup.
#[derive(Debug)]
pub(crate) struct Decoder<R> {
    input: R,
    blocks: u64,
    /// The backup's format version; 0 until it is read.
    version: u32,
}

impl<R: Read> Decoder<R> {
    pub(crate) fn new(input: R) -> Decoder<R> {
        Decoder { input, blocks: 0, version: 0 }
    }

    /// Decodes the next part. Reads nothing after [`Part::End`].
    pub(crate) fn next(&mut self) -> Result<Part, BackupError> {
        if self.blocks == 0 {
            self.read_magic()?;
        }
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.input.read_exact(&mut header).map_err(unread)?;
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = header;
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        if length > BLOCK_BYTES_MAX {
            return Err(self.damaged("its length is impossible"));
        }
        // Grow the buffer with the bytes actually read, instead of trusting `length`.
        let mut body = Vec::new();
        let read = (&mut self.input).take(length.into()).read_to_end(&mut body).map_err(unread)?;
        if read < length as usize {
            return Err(BackupError::Cut);
        }
        if checksum(self.version, self.blocks, kind, &body) != u32::from_le_bytes([c0, c1, c2, c3])
        {
            return Err(self.damaged("its checksum differs"));
        }
        let part = decode_body(kind, body.into()).map_err(|what| self.damaged(what))?;
        self.blocks += 1;
        Ok(part)
    }

    /// Reads the header blocks, and checks that the shards cover the whole key space.
    pub(crate) fn begin(&mut self) -> Result<BackupHeader, BackupError> {
        let Part::Begin(mut begin) = self.next()? else {
            return Err(self.damaged("the backup does not begin here"));
        };
        let mut next = Some(Bytes::new());
        for range in &begin.shards {
            if next.as_ref() != Some(&range.start) || range.is_empty() {
                return Err(self.damaged("the shards do not follow each other"));
            }
            next.clone_from(&range.end);
        }
        if next.is_some() {
            return Err(self.damaged("shards are missing"));
        }
        if self.version > WITHOUT_USERS {
            let Part::Users(users) = self.next()? else {
                return Err(self.damaged("the users are missing"));
            };
            begin.users = Some(users).filter(|users| !users.is_empty());
        }
        if self.version > WITHOUT_GAPS {
            let Part::Missing(missing) = self.next()? else {
                return Err(self.damaged("it does not say which shards are missing"));
            };
            begin.missing = missing;
        }
        begin.rows_format = match self.version {
            ..WITHOUT_CHORES => FORMAT_OLDEST,
            WITHOUT_CHORES => FORMAT_19,
            _ => FORMAT_20,
        };
        Ok(begin)
    }

    /// A `Damaged` error that names the current block.
    pub(crate) fn damaged(&self, what: impl std::fmt::Display) -> BackupError {
        BackupError::Damaged(format!("block {}: {what}", self.blocks))
    }

    fn read_magic(&mut self) -> Result<(), BackupError> {
        let mut first = Vec::new();
        (&mut self.input).take(MAGIC.len() as u64).read_to_end(&mut first).map_err(unread)?;
        if first != MAGIC {
            if !first.is_empty() && MAGIC.starts_with(&first) {
                return Err(BackupError::Cut);
            }
            let more = FIRST_BYTES.saturating_sub(first.len()) as u64;
            (&mut self.input).take(more).read_to_end(&mut first)?;
            return Err(FileKind::of(&first).map_or(BackupError::Foreign, BackupError::Mistaken));
        }
        let mut version = [0; 4];
        self.input.read_exact(&mut version).map_err(unread)?;
        self.version = u32::from_le_bytes(version);
        match self.version {
            WITHOUT_USERS..=FORMAT_VERSION => Ok(()),
            newer => Err(BackupError::Newer(newer)),
        }
    }
}

impl BackupInfo {
    /// The summary from a backup's header, with `keys` and `bytes` set to 0.
    pub(crate) fn of(begin: &BackupHeader) -> BackupInfo {
        BackupInfo {
            id: begin.id,
            base: begin.base,
            cluster_id: begin.cluster_id,
            cluster_name: begin.cluster_name.clone(),
            created: crate::entry::time_of(begin.created_ms),
            shards: begin.shards.len(),
            keys: 0,
            bytes: 0,
            missing: begin.missing.clone(),
            boundaries: begin.shards.iter().skip(1).map(|range| range.start.clone()).collect(),
        }
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn milliseconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Converts a read error. An unexpected end of file means that the backup is truncated.
pub(crate) fn unread(error: io::Error) -> BackupError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Cut,
        // An error with a payload comes from decryption, not from the operating system.
        io::ErrorKind::PermissionDenied if error.get_ref().is_some() => {
            BackupError::Locked(error.to_string())
        }
        _ => error.into(),
    }
}

fn decode_body(kind: u8, body: Bytes) -> Result<Part, String> {
    if kind == 3 {
        let size =
            body.first_chunk::<4>().map_or(usize::MAX, |size| u32::from_le_bytes(*size) as usize);
        if size > body.len().saturating_mul(COMPRESSION_MAX).min(BLOCK_BYTES_MAX as usize) {
            return Err("its uncompressed length is impossible".to_owned());
        }
        let rows = lz4_flex::block::decompress_size_prepended(&body);
        return rows.map(|rows| Part::Rows(rows.into())).map_err(|error| error.to_string());
    }
    let mut input = Reader::new(body);
    let decode = || {
        let part = match kind {
            1 => {
                let id = input.u64()?;
                let base = if input.bool()? { Some(input.u64()?) } else { None };
                let (created_ms, cluster_id) = (input.u64()?, input.u64()?);
                let cluster_name = String::from_utf8_lossy(&input.bytes()?).into_owned();
                let shards =
                    (0..input.count(5)?).map(|_| input.range()).collect::<Result<_, _>>()?;
                let (users, missing) = (None, Vec::new());
                Part::Begin(BackupHeader {
                    id,
                    base,
                    created_ms,
                    cluster_id,
                    cluster_name,
                    shards,
                    users,
                    missing,
                    rows_format: FORMAT_OLDEST,
                })
            }
            2 => Part::Shard { version: input.u64()?, record: input.bytes()? },
            4 => Part::ShardEnd { rows: input.u64()?, digest: input.u64()? },
            5 => Part::End { rows: input.u64()? },
            6 => Part::Users(input.bytes()?),
            7 => Part::Missing(
                (0..input.count(5)?).map(|_| input.range()).collect::<Result<_, _>>()?,
            ),
            _ => return Err(flotilla_shard::DecodeError("an unknown kind of block")),
        };
        input.finish()?;
        Ok(part)
    };
    decode().map_err(|error| error.to_string())
}

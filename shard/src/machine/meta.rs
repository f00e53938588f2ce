//! The record that a checkpoint keeps about a shard besides its rows, and its encoding.
//!
//! Invariants: the first byte is the record's version. A shard of the oldest format has the same
//! bytes as in its release. What is absent: checksums; the store's
//! record has one.

use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::command::{GiftState, HandoverRole, Restores};
use crate::descriptor::Descriptor;
use crate::format::{FORMAT_20, FORMAT_FOUNDED, FORMAT_NEWEST, FORMAT_OLDEST, Format, is_readable};
use crate::machine::reservations::Reservation;
use crate::machine::sessions::SessionTable;
use crate::machine::{History, Transactions};
use crate::members::Members;
use bytes::{Bytes, BytesMut};
use flotilla_raft::{Configuration, Index};
use flotilla_storage::KeyRange;
use std::collections::BTreeMap;

/// The record that a checkpoint keeps about a shard besides its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMeta {
    /// The shard's descriptor.
    pub descriptor: Descriptor,
    /// The shard's format.
    pub format: Format,
    /// The timestamp of the last applied command.
    pub stamp_ms: u64,
    /// Earlier leaders may have served reads by their own clocks up to this time.
    pub ceiling_ms: u64,
    /// The offset of the shard's clock from the nodes' wall clocks. Not stored in the oldest
    /// format.
    pub ahead_ms: i64,
    /// No row expires after this; 0: none expires.
    pub expiring_until_ms: u64,
    /// The members, and the index of the entry that set them; `None` if they have never changed.
    /// Not stored in the oldest format.
    pub members: Option<(Index, Members)>,
    /// Backups that were restored. Kept from format 10 on.
    pub restores: Restores,
    /// The session table, which deduplicates retried writes.
    pub sessions: SessionTable,
    /// Locks, and rows that are owed to other shards. Kept from format 15 on.
    pub transactions: Transactions,
    /// Keys that move to or from a neighbour. Kept from format 16 on.
    pub handovers: Handovers,
    /// The keys that are watched, and their newest changes. Kept from format 17 on.
    pub history: History,
}

/// The version of records that contain the shard's format, used by all formats but the oldest.
const META_VERSION: u8 = 3;
const META_VERSION_WITHOUT_FORMAT: u8 = 2;

// The format numbers from which a shard record has its transaction, handover and history tables.
// All three were released with format 19.
const RECORD_WITH_TRANSACTIONS: Format = 15;
const RECORD_WITH_HANDOVERS: Format = 16;
const RECORD_WITH_HISTORY: Format = 17;

/// The tag of [`GiftState::None`], which a record omits. Roles have lower tags, other states higher ones.
const NO_GIFT_TAG: u8 = 16;

/// A shard's persistent handover state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handovers {
    /// The shard's current role in a handover.
    pub role: HandoverRole,
    /// How far the shard has come with adopting a gift. From format 20 on.
    pub gift: GiftState,
    /// The shard's range and range version at the beginning of its log; `None` if they have never
    /// changed.
    pub(super) first: Option<(KeyRange, u64)>,
    /// The ranges of handovers from which the shard has withdrawn as the destination, each with the
    /// source's range version. From format 20 on.
    pub(super) withdrawn: Vec<(KeyRange, u64)>,
    /// The living reservations by collection id. From format 20 on; if there are any, they end the
    /// shard's record.
    pub(super) reservations: BTreeMap<u128, Reservation>,
}

impl Handovers {
    fn encode(&self, out: &mut Writer<'_>) {
        if self.gift != GiftState::None {
            self.gift.encode(out);
        }
        self.role.encode(out);
        // `withdrawn` and `first` are encoded as one list. A shard that has withdrawn always has
        // `first`, so the last item is unambiguous.
        let ranges: Vec<_> = self.withdrawn.iter().chain(&self.first).collect();
        out.list(&ranges, |range, out| out.put(*range));
    }

    fn decode(input: &mut Reader) -> Result<Handovers, DecodeError> {
        let has_gift = input.peek().is_some_and(|tag| tag > NO_GIFT_TAG);
        let gift = if has_gift { input.take()? } else { GiftState::None };
        let role = HandoverRole::decode(input)?;
        let mut ranges: Vec<_> = input.take()?;
        Ok(Handovers { role, gift, first: ranges.pop(), withdrawn: ranges, ..Handovers::default() })
    }
}

impl ShardMeta {
    /// The record of a shard to which nothing has been applied.
    pub fn new(descriptor: Descriptor) -> ShardMeta {
        ShardMeta {
            descriptor,
            format: FORMAT_OLDEST,
            stamp_ms: 0,
            ceiling_ms: 0,
            ahead_ms: 0,
            expiring_until_ms: 0,
            members: None,
            restores: Restores::default(),
            sessions: SessionTable::default(),
            transactions: Transactions::default(),
            handovers: Handovers::default(),
            history: History::default(),
        }
    }

    /// The first record of a replica that is added after the entry at `adopted_at` has adopted a
    /// gift. It only carries that index: see [`ShardMeta::take_adoption_mark`].
    pub(crate) fn after_adoption(descriptor: Descriptor, adopted_at: Index) -> ShardMeta {
        let handovers = Handovers { gift: GiftState::Adopted(adopted_at), ..Handovers::default() };
        ShardMeta { format: FORMAT_20, handovers, ..ShardMeta::new(descriptor) }
    }

    /// Turns a record of [`ShardMeta::after_adoption`] into a new one, and returns its index.
    pub(crate) fn take_adoption_mark(&mut self) -> Option<Index> {
        let GiftState::Adopted(index) = self.handovers.gift else { return None };
        if *self != ShardMeta::after_adoption(self.descriptor.clone(), index) {
            return None;
        }
        *self = ShardMeta::new(self.descriptor.clone());
        Some(index)
    }

    /// The shard's current members, whether they have ever changed or not.
    pub fn current_members(&self) -> Members {
        match &self.members {
            Some((_, members)) => members.clone(),
            None => Members::of_voters(self.descriptor.replicas.clone()),
        }
    }

    /// The members as Raft needs them, with the index of their entry; `None` if no entry in the log
    /// has changed them.
    pub fn configuration(&self) -> Option<(Index, Configuration)> {
        let (index, members) = self.members.as_ref().filter(|(index, _)| *index > Index(0))?;
        Some((*index, members.configuration().ok()?))
    }

    /// The bytes that a checkpoint keeps.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        if self.format == FORMAT_OLDEST {
            out.u8(META_VERSION_WITHOUT_FORMAT);
        } else {
            out.u8(META_VERSION);
            out.u8(self.format);
        }
        out.u64(self.stamp_ms);
        out.u64(0); // Without meaning.
        self.descriptor.encode(&mut out);
        out.u64(self.ceiling_ms);
        if self.format > FORMAT_OLDEST {
            out.u64(self.ahead_ms.cast_unsigned());
        }
        out.u64(self.expiring_until_ms);
        if self.format > FORMAT_OLDEST {
            self.members.encode(&mut out);
        }
        if self.format > FORMAT_FOUNDED {
            self.restores.encode(&mut out);
        }
        self.sessions.encode(&mut out);
        if self.format >= RECORD_WITH_TRANSACTIONS {
            self.transactions.encode(&mut out);
        }
        if self.format >= RECORD_WITH_HANDOVERS {
            self.handovers.encode(&mut out);
        }
        if self.format >= RECORD_WITH_HISTORY {
            self.history.encode(&mut out);
        }
        if self.format >= FORMAT_20 && !self.handovers.reservations.is_empty() {
            self.handovers.reservations.encode(&mut out);
        }
        buffer.freeze()
    }

    /// The bytes of [`ShardMeta::encode`] without the session table: a planted bug.
    pub(crate) fn without_sessions(bytes: &Bytes) -> Bytes {
        match ShardMeta::decode(bytes.clone()) {
            Ok(meta) => ShardMeta { sessions: SessionTable::default(), ..meta }.encode(),
            Err(_) => bytes.clone(),
        }
    }

    /// The encoded record with the oldest format in place of the shard's own: a planted bug.
    pub(crate) fn without_format(bytes: &Bytes) -> Bytes {
        match ShardMeta::decode(bytes.clone()) {
            Ok(meta) => ShardMeta { format: FORMAT_OLDEST, ..meta }.encode(),
            Err(_) => bytes.clone(),
        }
    }

    /// Reads the bytes that [`ShardMeta::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing, left over, or of an unknown version.
    pub fn decode(bytes: Bytes) -> Result<ShardMeta, DecodeError> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        let format = match version {
            META_VERSION_WITHOUT_FORMAT => FORMAT_OLDEST,
            META_VERSION => input.u8()?,
            _ => return Err(DecodeError("a shard record of an unknown version")),
        };
        if format > FORMAT_NEWEST {
            return Err(DecodeError("a shard record of a newer release's format"));
        }
        if !is_readable(format) {
            return Err(DecodeError("a shard record of a format that no release has written"));
        }
        let (stamp_ms, _) = (input.u64()?, input.u64()?);
        let mut meta = ShardMeta::new(Descriptor::decode(&mut input)?);
        (meta.format, meta.stamp_ms) = (format, stamp_ms);
        meta.ceiling_ms = input.u64()?;
        let has_risen = format > FORMAT_OLDEST;
        if has_risen {
            meta.ahead_ms = input.u64()?.cast_signed();
        }
        meta.expiring_until_ms = input.u64()?;
        if has_risen && input.bool()? {
            meta.members = Some((Index(input.u64()?), Members::decode(&mut input)?));
        }
        if format > FORMAT_FOUNDED {
            meta.restores = Restores::decode(&mut input)?;
        }
        meta.sessions = SessionTable::decode(&mut input)?;
        if format >= RECORD_WITH_TRANSACTIONS {
            meta.transactions = Transactions::decode(&mut input)?;
        }
        if format >= RECORD_WITH_HANDOVERS {
            meta.handovers = Handovers::decode(&mut input)?;
        }
        if format >= RECORD_WITH_HISTORY {
            meta.history = History::decode(&mut input)?;
        }
        if format >= FORMAT_20 && input.remaining() > 0 {
            meta.handovers.reservations = input.take()?;
            if meta.handovers.reservations.is_empty() {
                return Err(DecodeError("an empty list of reservations"));
            }
        }
        input.finish()?;
        Ok(meta)
    }
}

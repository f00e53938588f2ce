//! The record of a shard: its applied index and totals, and the extents in which its rows lie.
//!
//! An extent is a table and a clip: the keys of the table that belong to the shard. Table numbers
//! come from a durable counter and are never reused, so that a row can only be reached through an
//! extent of some record. The record is written in the same commit as the rows; its bytes are fixed
//! in `docs/internals/formats/store.md`.
//!
//! The extents of a large shard form [`levels`]. `sharing` and `file_uses` sort the extents of all records by table.

use bytes::{Buf, BufMut, Bytes};

use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::table::TableId;
use crate::store::table::file::layout::Seal;
use crate::store::table::totals::Totals;

pub(super) mod file_uses;
pub(super) mod levels;
pub(super) mod sharing;

/// Version of the record's layout: its first byte.
const RECORD_VERSION: u8 = 3;
const RECORD_VERSION_WITHOUT_CHECKSUM: u8 = 2;
const RECORD_VERSION_WITH_LEVELS: u8 = 4;
const RECORD_VERSION_WITH_FILES: u8 = 5;
/// Flags of an extent in a record with levels: `TOTALS_KNOWN` if its totals follow,
/// `CHECKSUM_KNOWN` if their checksum does too.
const TOTALS_KNOWN: u8 = 1;
const CHECKSUM_KNOWN: u8 = 2;
/// Bit of a clip's kind byte: the clip has an end.
const CLIP_HAS_END: u8 = 1;

/// The bit that distinguishes the number of a gift from the id of its taker. Group ids are counted
/// from 0, and never reach it.
const GIFT_BIT: u64 = 1 << 63;

/// The number under which the [gift](crate::store::gift) for `taker` is recorded.
pub(crate) fn gift_number(taker: GroupId) -> GroupId {
    GroupId(taker.0 | GIFT_BIT)
}

/// True if a record with this number is a gift.
pub(crate) fn is_gift(number: GroupId) -> bool {
    number.0 & GIFT_BIT != 0
}

/// The taker of the gift with this number; `None` for the number of a shard.
pub(crate) fn taker_of(number: GroupId) -> Option<GroupId> {
    is_gift(number).then_some(GroupId(number.0 & !GIFT_BIT))
}

/// A part of a table that belongs to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The table.
    pub table: TableId,
    /// The keys of the table that belong to the shard.
    pub clip: KeyRange,
    /// Totals of the rows in the clip, tombstones included. `None` in a shard without levels,
    /// whose only extent has the totals of the record.
    pub(crate) totals: Option<Totals>,
    /// Present if the table is a file.
    pub(crate) seal: Option<Seal>,
}

impl Extent {
    /// An extent of a shard without levels.
    pub(crate) fn new(table: TableId, clip: KeyRange) -> Extent {
        Extent { table, clip, totals: None, seal: None }
    }

    /// Another extent of the same table.
    pub(crate) fn part(&self, clip: KeyRange, totals: Option<Totals>) -> Extent {
        Extent { table: self.table, clip, totals, seal: self.seal }
    }
}

/// The record that the last checkpoint of a shard wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardState {
    /// The shard.
    pub group: GroupId,
    /// Index and term of the last command whose effects are in the rows. (0, 0) if none.
    pub applied: (u64, u64),
    /// The shard's version counter after the last applied command.
    pub version: u64,
    /// Number of rows in the extents. Exact if there are no levels.
    pub rows: u64,
    /// Bytes of the rows' keys and stored values.
    pub bytes: u64,
    /// Checksum over all rows. `None` if unknown, until the rows are rewritten.
    pub checksum: Option<u64>,
    /// The location of the rows. The extents of one level have disjoint clips, in key order; the
    /// newest level comes first.
    pub extents: Vec<Extent>,
    /// Number of extents in each level above the base, the newest level first; the remaining
    /// extents form the base. `None`: the shard has no levels, and its totals are those of the
    /// record.
    pub(crate) above: Option<Vec<usize>>,
    /// Timestamp of the last command in the rows, for shards with levels: rows that expired before
    /// it are absent.
    pub(crate) now_ms: u64,
    /// The bytes that the layer above passed to [`freeze`](crate::store::Shard::freeze). Opaque to
    /// the store.
    pub meta: Bytes,
}

impl ShardState {
    /// The record of a shard without rows.
    pub(crate) fn empty(group: GroupId, meta: Bytes) -> ShardState {
        ShardState {
            group,
            applied: (0, 0),
            version: 0,
            rows: 0,
            bytes: 0,
            checksum: Some(0),
            extents: Vec::new(),
            above: None,
            now_ms: 0,
            meta,
        }
    }

    /// Totals of the rows of a shard without levels.
    pub(crate) fn totals(&self) -> Totals {
        Totals { rows: self.rows, bytes: self.bytes, checksum: self.checksum }
    }

    pub(crate) fn has_files(&self) -> bool {
        self.extents.iter().any(|extent| extent.table.is_file())
    }

    /// The file of this record that `error` is about, if any.
    pub(crate) fn file_of(&self, error: &StoreError) -> Option<TableId> {
        self.extents
            .iter()
            .map(|extent| extent.table)
            .find(|it| it.is_file() && error.is_about(&it.name()))
    }

    pub(crate) fn extents_in_redb(&self) -> impl Iterator<Item = &Extent> {
        self.extents.iter().filter(|extent| !extent.table.is_file())
    }

    /// The bytes of the entries in one of the record's extents.
    pub(crate) fn bytes_of(&self, extent: &Extent) -> u64 {
        extent.totals.map_or(self.bytes, |totals| totals.bytes)
    }

    /// Encodes the record.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let layout = match (&self.above, self.checksum) {
            (Some(_), _) if self.has_files() => RECORD_VERSION_WITH_FILES,
            (Some(_), _) => RECORD_VERSION_WITH_LEVELS,
            (None, Some(_)) => RECORD_VERSION,
            (None, None) => RECORD_VERSION_WITHOUT_CHECKSUM,
        };
        let mut out = vec![layout];
        let (index, term) = self.applied;
        for number in [index, term, self.version, self.rows, self.bytes] {
            out.put_u64_le(number);
        }
        match &self.above {
            Some(above) => {
                out.put_u64_le(self.now_ms);
                out.put_u32_le(above.len() as u32);
                above.iter().for_each(|extents| out.put_u32_le(*extents as u32));
            }
            None => self.checksum.into_iter().for_each(|checksum| out.put_u64_le(checksum)),
        }
        out.put_u32_le(self.extents.len() as u32);
        for Extent { table, clip, totals, seal } in &self.extents {
            out.put_u64_le(table.0);
            put_bytes(&mut out, &clip.start);
            out.put_u8(if clip.end.is_some() { CLIP_HAS_END } else { 0 });
            if let Some(end) = &clip.end {
                put_bytes(&mut out, end);
            }
            if self.above.is_some() {
                put_totals(&mut out, *totals);
            }
            seal.iter().for_each(|seal| seal.put(&mut out));
        }
        put_bytes(&mut out, &self.meta);
        let crc = checksum(self.group, &out);
        out.put_u32_le(crc);
        out
    }

    /// Decodes the stored record of `group`.
    ///
    /// # Errors
    ///
    /// A description of the mismatch, for
    /// [`StoreError::Corrupt`].
    pub(crate) fn decode(group: GroupId, stored: &[u8]) -> Result<ShardState, String> {
        let Some((body, crc)) = stored.split_last_chunk::<4>() else {
            return Err(format!("a record of {} bytes has no room for a checksum", stored.len()));
        };
        let (want, got) = (u32::from_le_bytes(*crc), checksum(group, body));
        if want != got {
            return Err(format!("record checksum is {got:08x}, stored was {want:08x}"));
        }
        let mut body = Bytes::copy_from_slice(body);
        let state = take_record(group, &mut body)
            .ok_or_else(|| "record ends early, or is of an unknown version".to_owned())?;
        if !body.is_empty() {
            return Err(format!("record has {} bytes too many", body.len()));
        }
        if state.above.iter().flatten().sum::<usize>() > state.extents.len() {
            return Err("its levels have more extents than there are".to_owned());
        }
        let follows = |pair: &[Extent]| {
            pair[0].clip.end.as_ref().is_some_and(|end| *end <= pair[1].clip.start)
        };
        let is_ordered =
            |level: std::ops::Range<usize>| state.extents[level].windows(2).all(follows);
        if !state.levels().into_iter().all(is_ordered) {
            return Err("clips of the extents overlap or are out of order".to_owned());
        }
        Ok(state)
    }
}

fn take_record(group: GroupId, body: &mut Bytes) -> Option<ShardState> {
    let layout = body.try_get_u8().ok()?;
    let applied = (body.try_get_u64_le().ok()?, body.try_get_u64_le().ok()?);
    let version = body.try_get_u64_le().ok()?;
    let rows = body.try_get_u64_le().ok()?;
    let bytes = body.try_get_u64_le().ok()?;
    let (mut checksum, mut now_ms, mut above) = (None, 0, None);
    match layout {
        RECORD_VERSION => checksum = Some(body.try_get_u64_le().ok()?),
        RECORD_VERSION_WITHOUT_CHECKSUM => {}
        RECORD_VERSION_WITH_LEVELS | RECORD_VERSION_WITH_FILES => {
            now_ms = body.try_get_u64_le().ok()?;
            let levels = body.try_get_u32_le().ok()?;
            let extents = |_| body.try_get_u32_le().ok().map(|extents| extents as usize);
            above = Some((0..levels).map(extents).collect::<Option<Vec<usize>>>()?);
        }
        _ => return None,
    }
    let mut extents = Vec::new();
    for _ in 0..body.try_get_u32_le().ok()? {
        let table = TableId(body.try_get_u64_le().ok()?);
        let start = take_bytes(body)?;
        let end = match body.try_get_u8().ok()? {
            0 => None,
            CLIP_HAS_END => Some(take_bytes(body)?),
            _ => return None,
        };
        let totals = if above.is_some() { take_totals(body)? } else { None };
        let seal = match table.is_file() {
            true if layout != RECORD_VERSION_WITH_FILES => return None,
            true => Some(Seal::take(body)?),
            false => None,
        };
        extents.push(Extent { table, clip: KeyRange { start, end }, totals, seal });
    }
    let meta = take_bytes(body)?;
    Some(ShardState {
        group,
        applied,
        version,
        rows,
        bytes,
        checksum,
        extents,
        above,
        now_ms,
        meta,
    })
}

fn put_totals(out: &mut Vec<u8>, totals: Option<Totals>) {
    let Some(Totals { rows, bytes, checksum }) = totals else { return out.put_u8(0) };
    out.put_u8(TOTALS_KNOWN | if checksum.is_some() { CHECKSUM_KNOWN } else { 0 });
    out.put_u64_le(rows);
    out.put_u64_le(bytes);
    checksum.into_iter().for_each(|checksum| out.put_u64_le(checksum));
}

/// Decodes the totals of an extent. `None` if the record ends early or is invalid; `Some(None)` if
/// the totals are unknown.
fn take_totals(body: &mut Bytes) -> Option<Option<Totals>> {
    let known = body.try_get_u8().ok()?;
    if known == 0 {
        return Some(None);
    }
    let (rows, bytes) = (body.try_get_u64_le().ok()?, body.try_get_u64_le().ok()?);
    let checksum = match known {
        TOTALS_KNOWN => None,
        _ if known == TOTALS_KNOWN | CHECKSUM_KNOWN => Some(body.try_get_u64_le().ok()?),
        _ => return None,
    };
    Some(Some(Totals { rows, bytes, checksum }))
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("keys and shard meta stay far below 4 GiB");
    out.put_u32_le(len);
    out.put_slice(bytes);
}

/// Returns a copy: a clip outlives its record, whose `meta` may have megabytes.
fn take_bytes(body: &mut Bytes) -> Option<Bytes> {
    let len = body.try_get_u32_le().ok()? as usize;
    (len <= body.len()).then(|| Bytes::copy_from_slice(&body.split_to(len)))
}

/// The checksum covers the group: a record under another group's key is as wrong as a flipped bit.
fn checksum(group: GroupId, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&group.0.to_le_bytes()), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> ShardState {
        let extent = |table, start: &'static str, end: Option<&'static str>| {
            Extent::new(TableId(table), KeyRange::new(start, end.map(Bytes::from)))
        };
        ShardState {
            group: GroupId(3),
            applied: (70, 2),
            version: 90,
            rows: 1000,
            bytes: 70_000,
            checksum: Some(0x1234_5678_9abc_def0),
            extents: vec![extent(4, "", Some("m")), extent(9, "m", None)],
            above: None,
            now_ms: 0,
            meta: Bytes::from_static(b"descriptor"),
        }
    }

    /// A record with levels: two extents above a base extent that covers both, with every kind of
    /// totals.
    fn levelled() -> ShardState {
        let mut state = ShardState { checksum: None, above: Some(vec![1, 0, 1]), ..state() };
        state.now_ms = 77;
        state.extents[0].totals = Some(Totals { rows: 4, bytes: 50, checksum: Some(u64::MAX) });
        state.extents[1].totals = Some(Totals { rows: 5, bytes: 60, checksum: None });
        state.extents.push(Extent::new(TableId(1), KeyRange::whole()));
        state
    }

    /// A record with a file above tables in redb.
    fn with_file() -> ShardState {
        let mut state = levelled();
        state.extents[0].table = TableId(TableId::FIRST_FILE.0 + 6);
        state.extents[0].seal =
            Some(Seal { file_bytes: 300, row_bytes: 80, checksum: 0x0102_0304 });
        state
    }

    #[test]
    fn a_record_with_files_keeps_its_bytes() {
        let path = "shard/storage/src/store/record/golden.txt";
        flotilla_testkit::golden::check(flotilla_testkit::REPOSITORY, path, |file| {
            let stored = file.bytes("record.layout_5", with_file().encode());
            assert_eq!(ShardState::decode(GroupId(3), &stored), Ok(with_file()));
        });
        assert_eq!(with_file().extents[0].table.name(), "000000000006.table");
    }

    #[test]
    fn a_record_survives_the_round_trip() {
        let empty = ShardState { extents: Vec::new(), meta: Bytes::new(), ..state() };
        let without_checksum = ShardState { checksum: None, ..state() };
        for state in [state(), empty, without_checksum, levelled()] {
            assert_eq!(ShardState::decode(state.group, &state.encode()), Ok(state));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        for stored in [state().encode(), levelled().encode(), with_file().encode()] {
            for bit in 0..stored.len() * 8 {
                let mut damaged = stored.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(ShardState::decode(GroupId(3), &damaged).is_err(), "bit {bit}");
            }
            for len in 0..stored.len() {
                assert!(ShardState::decode(GroupId(3), &stored[..len]).is_err(), "cut to {len}");
            }
            assert!(ShardState::decode(GroupId(4), &stored).is_err(), "another group's record");
        }
    }

    #[test]
    fn overlapping_clips_are_refused() {
        let mut state = state();
        state.extents[1].clip.start = Bytes::from_static(b"l");
        assert!(ShardState::decode(state.group, &state.encode()).is_err());
        let too_many = ShardState { above: Some(vec![2, 2]), ..levelled() };
        assert!(ShardState::decode(state.group, &too_many.encode()).is_err());
    }

    #[test]
    fn table_names_round_trip_and_others_are_refused() {
        assert_eq!(TableId(255).name(), "rows.00000000000000ff");
        assert_eq!(TableId::from_name("rows.00000000000000ff"), Some(TableId(255)));
        for other in ["store", "rows.", "rows.ff", "rows.00000000000000FF"] {
            assert_eq!(TableId::from_name(other), None, "{other}");
        }
    }
}

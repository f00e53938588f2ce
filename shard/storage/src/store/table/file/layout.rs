//! The references between the parts of a table file, and their encoding.

use bytes::{Buf, BufMut};

use super::block::{Block, put_entry};
use crate::store::table::summary::{HiddenBytes, Summary};
use crate::store::table::totals::Totals;

/// The last bytes of a table file.
const MAGIC: &[u8; 8] = b"FLOTTAB1";
pub(super) const FOOTER_BYTES: usize = 72;

/// What a record knows of a table file. Copies of a directory go on to write different files under the same names, so the
/// name does not identify one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    /// The length of the file.
    pub(crate) file_bytes: u64,
    /// Keys and stored forms of all its entries, before compression.
    pub(crate) row_bytes: u64,
    /// The checksum of its footer.
    pub(crate) checksum: u32,
}

impl Seal {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.file_bytes);
        out.put_u64_le(self.row_bytes);
        out.put_u32_le(self.checksum);
    }

    pub(crate) fn take(bytes: &mut impl Buf) -> Option<Seal> {
        let (file_bytes, row_bytes) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        Some(Seal { file_bytes, row_bytes, checksum: bytes.try_get_u32_le().ok()? })
    }
}

/// Where a block lies in its file. It is compressed if its two lengths differ.
#[derive(Clone, Copy, Debug)]
pub(super) struct Address {
    pub(super) offset: u64,
    pub(super) stored_bytes: u32,
    pub(super) plain_bytes: u32,
    /// The checksum of the stored bytes.
    pub(super) checksum: u32,
}

impl Address {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.offset);
        for number in [self.stored_bytes, self.plain_bytes, self.checksum] {
            out.put_u32_le(number);
        }
    }

    fn take(bytes: &mut &[u8]) -> Option<Address> {
        let offset = bytes.try_get_u64_le().ok()?;
        let mut number = || bytes.try_get_u32_le().ok();
        Some(Address {
            offset,
            stored_bytes: number()?,
            plain_bytes: number()?,
            checksum: number()?,
        })
    }
}

/// The value of an entry of an index.
pub(super) struct Child {
    pub(super) address: Address,
    /// The totals of all rows of the file before the child.
    pub(super) before: Totals,
    /// Only the children of the root have a filter.
    pub(super) filter: Option<Address>,
    /// Likewise, and only from format 22 on. `u64::MAX` if no row expires.
    pub(super) earliest_expiry_ms: Option<u64>,
}

impl Child {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        self.address.put(&mut out);
        put_totals(&self.before, &mut out);
        self.filter.iter().for_each(|filter| filter.put(&mut out));
        self.earliest_expiry_ms.iter().for_each(|at_ms| out.put_u64_le(*at_ms));
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Child> {
        let (address, before) = (Address::take(&mut bytes)?, take_totals(&mut bytes)?);
        let filter = Address::take(&mut bytes);
        Some(Child { address, before, filter, earliest_expiry_ms: bytes.try_get_u64_le().ok() })
    }
}

/// The end of a table file.
pub(super) struct Footer {
    pub(super) root: Address,
    pub(super) summary: Address,
    pub(super) totals: Totals,
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_BYTES);
        self.root.put(&mut out);
        self.summary.put(&mut out);
        put_totals(&self.totals, &mut out);
        out.extend_from_slice(MAGIC);
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Footer> {
        let (root, summary) = (Address::take(&mut bytes)?, Address::take(&mut bytes)?);
        let totals = take_totals(&mut bytes)?;
        (bytes == MAGIC).then_some(Footer { root, summary, totals })
    }
}

pub(super) fn encode_summary(summary: &Summary) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64_le(summary.key_entries);
    out.put_i64_le(summary.added_keys);
    for (key, bytes) in summary.hidden.samples() {
        put_entry(&mut out, key, &bytes.to_le_bytes());
    }
    out
}

pub(super) fn decode_summary(mut bytes: &[u8]) -> Option<Summary> {
    let (key_entries, added_keys) = (bytes.try_get_u64_le().ok()?, bytes.try_get_i64_le().ok()?);
    let (samples, mut hidden) = (Block::parse(bytes.to_vec())?, HiddenBytes::default());
    for at in 0..samples.len() {
        hidden.add(samples.key(at), samples.value(at).try_get_u64_le().ok()?);
    }
    Some(Summary { hidden: hidden.into(), key_entries, added_keys })
}

fn put_totals(totals: &Totals, out: &mut Vec<u8>) {
    let checksum = totals.checksum.expect("no row is removed from a file");
    [totals.rows, totals.bytes, checksum].into_iter().for_each(|number| out.put_u64_le(number));
}

fn take_totals(bytes: &mut &[u8]) -> Option<Totals> {
    let mut number = || bytes.try_get_u64_le().ok();
    let totals = Totals { rows: number()?, bytes: number()?, checksum: Some(number()?) };
    // Readers add to these numbers.
    (totals.rows.max(totals.bytes) < 1 << 62).then_some(totals)
}

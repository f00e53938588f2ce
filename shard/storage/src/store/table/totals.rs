//! Number, size and checksum of a shard's rows in redb, updated with every change.
//!
//! The checksum shows whether a full scan found exactly the rows of the shard's record: none
//! missing, none extra, none outdated. redb does not notice when a damaged reference leads to other
//! pages.

use crate::store::row;

/// The golden ratio as a fraction of 2^64: odd, and without a pattern in its bits.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Totals of a shard's rows in redb.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// `None` if unknown, after a damaged row was removed.
    pub(crate) checksum: Option<u64>,
}

impl Default for Totals {
    /// The totals of no rows.
    fn default() -> Totals {
        Totals { rows: 0, bytes: 0, checksum: Some(0) }
    }
}

impl Totals {
    pub(crate) fn add(&mut self, key: &[u8], stored: &[u8]) {
        self.rows += 1;
        self.bytes += (key.len() + stored.len()) as u64;
        self.checksum =
            self.checksum.map(|checksum| checksum.wrapping_add(row_checksum(key, stored)));
    }

    pub(crate) fn remove(&mut self, key: &[u8], stored: &[u8]) {
        self.rows = self.rows.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub((key.len() + stored.len()) as u64);
        // A damaged row's contribution to the checksum is unknown.
        self.checksum = match row::decode(key, stored) {
            Ok(_) => self.checksum.map(|checksum| checksum.wrapping_sub(row_checksum(key, stored))),
            Err(_) => None,
        };
    }

    /// Adds the totals of another set of rows.
    pub(crate) fn add_all(&mut self, others: &Totals) {
        self.rows += others.rows;
        self.bytes += others.bytes;
        self.checksum =
            self.checksum.zip(others.checksum).map(|(own, theirs)| own.wrapping_add(theirs));
    }

    /// Subtracts the totals of `part`, a subset of these rows. Exact, since the checksum is a sum
    /// over rows.
    pub(crate) fn remove_all(&mut self, part: &Totals) {
        self.rows = self.rows.saturating_sub(part.rows);
        self.bytes = self.bytes.saturating_sub(part.bytes);
        self.checksum = self.checksum.zip(part.checksum).map(|(own, part)| own.wrapping_sub(part));
    }

    /// True if the totals `seen` of a scan agree with these totals. The checksum is compared only
    /// if it is known.
    pub(crate) fn matches(&self, seen: &Totals) -> bool {
        self.rows == seen.rows && (self.checksum.is_none() || self.checksum == seen.checksum)
    }

    /// Like [`Totals::matches`] for a scan that found `damaged` damaged rows. They change the
    /// checksum, so then only the number of rows is compared.
    pub(crate) fn matches_damaged(&self, seen: &Totals, damaged: u64) -> bool {
        match damaged {
            0 => self.matches(seen),
            _ => self.rows == seen.rows,
        }
    }
}

/// Contribution of a row to the checksum of its shard. The row's own checksum covers key and
/// content.
fn row_checksum(key: &[u8], stored: &[u8]) -> u64 {
    let crc = stored.first_chunk::<4>().map_or(0, |crc| u32::from_le_bytes(*crc));
    mix(mix(u64::from(crc)) ^ (((key.len() as u64) << 32) ^ stored.len() as u64))
}

/// Mixes the bits of a number.
pub(crate) fn mix(word: u64) -> u64 {
    let mixed = word.wrapping_add(MULTIPLIER).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed ^ (mixed >> 29)).wrapping_mul(MULTIPLIER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(key: &[u8], value: &'static str) -> Vec<u8> {
        let row = row::Row { version: 1, flags: 0, expires_at_ms: None, value: value.into() };
        let mut out = Vec::new();
        row::encode(key, &row, &mut out);
        out
    }

    #[test]
    fn a_sum_does_not_depend_on_the_order_and_sees_every_change() {
        let rows: Vec<(&[u8], Vec<u8>)> = [("a", "x"), ("b", "x"), ("c", "x"), ("c", "y")]
            .map(|(key, value)| (key.as_bytes(), stored(key.as_bytes(), value)))
            .into();
        let of = |order: &[usize]| {
            let mut size = Totals::default();
            order.iter().for_each(|at| size.add(rows[*at].0, &rows[*at].1));
            size
        };
        assert_eq!(of(&[0, 1, 2]), of(&[2, 0, 1]));
        assert!(!of(&[0, 1, 2]).matches(&of(&[0, 1, 3])));
        assert!(!of(&[0, 1]).matches(&of(&[0, 1, 2])));
        let mut size = of(&[0, 1, 2]);
        size.remove(rows[1].0, &rows[1].1);
        assert_eq!(size, of(&[2, 0]));
        let unknown = Totals { checksum: None, ..of(&[0, 1]) };
        assert!(unknown.matches(&of(&[2, 3])), "only the number of rows is known");
        let mut damaged = rows[0].1.clone();
        damaged[1] ^= 1;
        size.remove(rows[0].0, &damaged);
        assert_eq!(
            (size.rows, size.checksum),
            (1, None),
            "the original checksum of the row is unknown"
        );
    }
}

//! The commands of hashes, sets, sorted sets, lists and streams, which [the leader executes](crate::call).
//!
//! Each type lays its elements out in the trees of a [collection](flotilla_shard::collection). These layouts are stored
//! formats: `docs/internals/collections.md` has them.

mod arguments;
pub mod bits;
pub mod dump;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
mod joined;
pub mod lists;
mod merge;
mod random;
mod scan;
pub mod sets;
mod sizes;
pub mod sort;
pub mod sorted_sets;
mod sorter;
pub mod streams;

/// The hash of a field or member. It determines the stored order and serves as the cursor of scans,
/// so it is part of the data format.
pub fn hash(member: &[u8]) -> u32 {
    (flotilla_shard::pages::draw(&[member]) >> 96) as u32
}

#[cfg(test)]
mod tests {
    /// If the hash function changed, no stored field would be found.
    #[test]
    fn the_hash_is_that_of_the_format() {
        let members: [&[u8]; 3] = [b"", b"a", b"a member of more than sixteen bytes"];
        assert_eq!(members.map(super::hash), [0x4ba4_e9fe, 0x3a2f_fd45, 0xf51d_925a]);
    }
}

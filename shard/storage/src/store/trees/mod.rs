//! The upkeep that only tables in redb need. A B-tree has no filter and no totals of its parts, must be verified before it
//! is trusted, and is freed page by page.
//!
//! Large shards have such tables below format 21, and while a full disk has room inside the redb file only.
//!
//! * `verify`: compares a long table with its totals before a merge, in slices.
//! * `filters`: builds the Bloom filters again after a start.
//! * `cut`: reads the totals of the parts that a range deletion leaves.
//! * `trim`, `unused_rows`, `orphans`: free merged rows, rows outside of all clips, and tables that no record refers to.

pub(super) mod cut;
pub(super) mod filters;
pub(super) mod orphans;
pub(super) mod trim;
pub(super) mod unused_rows;
pub(super) mod verify;

//! A leader's index of the heads that have pages. It tells the sweep which collections may have
//! died, so that living ones need not be read again and again.
//!
//! A plain put does not read the row that it replaces, and a checkpoint may drop an expired head
//! unseen. So the index keeps the hash of each head's key, and its expiry. A collection becomes a
//! *suspect* when its key gets another value, when it expires or has chores, and when its owner page
//! is written.
//!
//! Invariants:
//!
//! * The index proves nothing and has no influence on rows: the sweep checks each suspect.
//! * While the index is complete, every collection with pages is in it, is a suspect, or is yet to be
//!   visited by the round in progress.
//! * Any version of the shard that the index has not seen makes it incomplete. So rare changes, such
//!   as handovers and restores, need not report to it.
//!
//! What is absent: the rounds that fill and use it (`replica::sweep`).

use super::locks::hash;
use crate::collection::{Head, has_chores, has_due_chores};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_storage::pages::{self, OWNER, PageId};
use flotilla_storage::store::{Row, RowChange};
use std::collections::{BTreeMap, BTreeSet};

/// The most small heads, suspects and recent writes of a shard. A head takes about 20 bytes.
const ENTRIES_MAX: usize = 1 << 16;

/// The most keys with chores that wait for the sweep. The next round finds any others.
const CHORES_MAX: usize = 64;

/// A collection with this many bytes in pages is indexed even beyond the limit.
const LARGE_BYTES: u64 = 256 << 10;

/// A round through all collections is worth its reads once 1/`DEAD_SHARE` of them may be dead.
const DEAD_SHARE: u64 = 8;

/// The bits of a collection id that follow its prefix.
const SUFFIX_BITS: u32 = u128::BITS - u32::BITS;

/// The first bits of a collection id. Ids are random, so few collections share them.
fn prefix_of(collection: u128) -> u32 {
    (collection >> SUFFIX_BITS) as u32
}

fn hash_of(key: &[u8]) -> u32 {
    hash(pages::unaliased(key)) as u32
}

/// Whole seconds, rounded down so that no expiry is noticed late.
fn seconds(ms: u64) -> u32 {
    u32::try_from(ms / 1000).unwrap_or(u32::MAX)
}

fn is_large(head: &Row) -> bool {
    Head::read(&head.value).is_some_and(|head| head.stored_bytes() >= LARGE_BYTES)
}

/// A set of collections that may be dead. It may include others too.
#[derive(Debug, Default)]
pub struct Suspects(BTreeSet<u32>);

impl Suspects {
    /// The lowest id in the set that is not below `collection`.
    pub(crate) fn first_from(&self, collection: u128) -> Option<u128> {
        let prefix = self.0.range(prefix_of(collection)..).next()?;
        Some(collection.max(u128::from(*prefix) << SUFFIX_BITS))
    }
}

/// What the index needs to know of a living head that a scan has read.
#[derive(Debug)]
pub(crate) struct LivingHead {
    entry: (u32, u32),
    expires_at_ms: Option<u64>,
    is_large: bool,
}

impl LivingHead {
    pub(crate) fn new(key: &[u8], collection: u128, head: &Row) -> LivingHead {
        let entry = (hash_of(key), prefix_of(collection));
        LivingHead { entry, expires_at_ms: head.expires_at_ms, is_large: is_large(head) }
    }
}

/// The index of one shard.
#[derive(Debug, Default)]
pub(crate) struct HeadIndex {
    /// The second in which each head expires, by the hash of its key and the prefix of its id.
    heads: BTreeMap<(u32, u32), u32>,
    suspects: Suspects,
    /// The keys of heads with due chores that were written since the sweep last took them.
    pub(crate) chores: BTreeSet<Bytes>,
    /// While a scan runs: the hashes of the keys that were written since it began.
    written: Option<Vec<u32>>,
    /// The shard's version after the last change that the index has seen.
    version: u64,
    has_missed: bool,
    /// Set once a head has found no room: the second in which the first such head expires.
    overflow_expiry: Option<u32>,
    /// The keys that were written or deleted. Each can have ended one collection.
    writes: u64,
}

impl HeadIndex {
    /// An empty index, for a round through all collections that begins at `version`.
    pub(crate) fn new(version: u64) -> HeadIndex {
        HeadIndex { version, ..HeadIndex::default() }
    }

    /// True if no collection can have died unsuspected until the shard's present `version`.
    pub(crate) fn is_complete(&self, version: u64) -> bool {
        !self.has_missed && self.version == version && self.overflow_expiry.is_none()
    }

    /// True if the index is at worst full, and only a small share of the `living` collections can have died unsuspected.
    pub(crate) fn misses_few(&self, version: u64, stamp_ms: u64, living: u32) -> bool {
        let has_few_deaths = self.writes * DEAD_SHARE < living.into()
            && self.overflow_expiry.is_none_or(|at| at > seconds(stamp_ms));
        !self.has_missed
            && self.version == version
            && (has_few_deaths || planted(Mutation::TrustFullHeadIndex))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    /// Notes the changes of the command that follows `version` and the time `stamp_ms`.
    pub(super) fn note(&mut self, version: u64, stamp_ms: u64, changes: &[RowChange]) {
        self.has_missed |= self.version != version;
        self.version = version + 1;
        for change in changes {
            match change {
                RowChange::Put { key, value, flags, expires_at_ms } if *flags != 0 => {
                    let (flags, expires_at_ms, value) = (*flags, *expires_at_ms, value.clone());
                    self.note_write(
                        key,
                        Some(&Row { version, flags, expires_at_ms, value }),
                        stamp_ms,
                    );
                }
                RowChange::Restore { key, row } => self.note_write(key, Some(row), stamp_ms),
                RowChange::Put { key, .. } | RowChange::Delete { key } => {
                    self.note_write(key, None, stamp_ms)
                }
                RowChange::DeleteRange(_) => self.has_missed = true,
            }
        }
        let restored = changes.iter().filter_map(|change| match change {
            RowChange::Restore { row, .. } => Some(row.version + 1),
            _ => None,
        });
        self.version = restored.fold(self.version, u64::max);
    }

    /// Notes a write of `key`. `row` is its new row, if that may be a head.
    fn note_write(&mut self, key: &[u8], row: Option<&Row>, stamp_ms: u64) {
        if pages::is_name(key) {
            if let Some(id) = PageId::of(key).filter(|id| id.page == OWNER) {
                self.suspect(id.collection);
            }
            return;
        }
        let (hash, prefix) = (hash_of(key), row.and_then(pages::number_in).map(prefix_of));
        self.writes += 1;
        self.written.take_if(|written| written.len() >= ENTRIES_MAX);
        if let Some(written) = &mut self.written {
            written.push(hash);
        }
        let known = self.heads.range((hash, 0)..=(hash, u32::MAX)).map(|((_, it), _)| *it);
        for replaced in Vec::from_iter(known.filter(|it| Some(*it) != prefix)) {
            self.heads.remove(&(hash, replaced));
            self.suspect_prefix(replaced);
        }
        if let Some((prefix, head)) = prefix.zip(row) {
            self.insert((hash, prefix), head.expires_at_ms, || is_large(head));
            if has_chores(head) {
                if self.chores.len() < CHORES_MAX && has_due_chores(head, stamp_ms) {
                    self.chores.insert(Bytes::copy_from_slice(key));
                }
                self.suspect_prefix(prefix);
            }
        }
    }

    fn insert(&mut self, entry: (u32, u32), expiry_ms: Option<u64>, is_large: impl Fn() -> bool) {
        let expiry = expiry_ms.map_or(u32::MAX, seconds);
        if self.heads.len() < ENTRIES_MAX || self.heads.contains_key(&entry) || is_large() {
            self.heads.insert(entry, expiry);
        } else {
            self.overflow_expiry = Some(self.overflow_expiry.map_or(expiry, |it| it.min(expiry)));
        }
    }

    /// Makes the next round check `collection`.
    pub(crate) fn suspect(&mut self, collection: u128) {
        self.suspect_prefix(prefix_of(collection));
    }

    fn suspect_prefix(&mut self, prefix: u32) {
        if self.suspects.0.len() < ENTRIES_MAX {
            self.suspects.0.insert(prefix);
        } else {
            self.has_missed = true;
        }
    }

    /// Takes the suspects for a round, including the heads that may have expired at `stamp_ms`.
    pub(crate) fn take_suspects(&mut self, stamp_ms: u64) -> Suspects {
        let mut suspects = std::mem::take(&mut self.suspects);
        self.heads.retain(|(_, prefix), expiry| {
            let lives = *expiry > seconds(stamp_ms);
            suspects.0.extend((!lives).then_some(*prefix));
            lives
        });
        suspects
    }

    /// Notes that a scan has pinned the rows.
    pub(crate) fn begin_scan(&mut self) {
        self.written = Some(Vec::new());
    }

    /// Adds the heads that the scan has found. Those that may have changed since become suspects.
    pub(crate) fn end_scan(&mut self, living: Vec<LivingHead>) {
        let written: Option<BTreeSet<u32>> = self.written.take().map(BTreeSet::from_iter);
        for LivingHead { entry, expires_at_ms, is_large } in living {
            if written.as_ref().is_some_and(|written| !written.contains(&entry.0)) {
                self.insert(entry, expires_at_ms, || is_large);
            } else if !self.heads.contains_key(&entry) {
                self.suspect_prefix(entry.1);
            }
        }
    }
}

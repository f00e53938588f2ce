//! Handling the pages of collections in type-agnostic writes: moving pages with their head, copying
//! them, and removing orphaned pages.
//!
//! Deleting or overwriting a head needs no work here: the leader finds the orphaned pages later
//! (`replica::sweep`).

use super::execution::{Execution, MissingRows, ResolvedExpiry};
use super::{Machine, Overlay};
use crate::collection::{Head, Kind, Node};
use crate::command::{Entry, HandoverRole, WriteOutcome};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{self, OWNER, PageId};
use flotilla_storage::store::RowChange;

/// The most bytes of pages, including their keys, that one write copies. Part of the format.
const COPIED_BYTES_MAX: u64 = 32 << 20;

/// The result of moving or copying a value's pages to another key.
pub(super) enum PageTransfer {
    /// The pages, if any, were transferred. Contains the value to store under the target key.
    Value(Bytes),
    TooLarge,
    /// A page is missing or damaged.
    Broken,
}

impl Execution<'_> {
    /// Moves or `copies` the pages of `source`, the value of `from`, to the key `to`. A move within
    /// one shard writes only a single row.
    pub(super) fn transfer_pages(
        &mut self,
        from: &Bytes,
        source: &Entry,
        to: &Bytes,
        copies: bool,
    ) -> Result<PageTransfer, MissingRows> {
        let number = pages::number_in_head(&source.value).filter(|_| source.kind != Kind::String);
        let Some(number) = number else { return Ok(PageTransfer::Value(source.value.clone())) };
        if !copies && self.is_in_one_shard() {
            if !planted(Mutation::RenameWithoutOwner) {
                self.put(&pages::name(to, number, OWNER), to.clone(), ResolvedExpiry::Never);
            }
            return Ok(PageTransfer::Value(source.value.clone()));
        }
        let Some(head) = Head::read(&source.value) else { return Ok(PageTransfer::Broken) };
        let borrow = |overlay: &Overlay| overlay.borrow_pages(from, number, head.paged_bytes(), to);
        if let Some(provisional) = self.overlay().and_then(borrow) {
            self.put(&pages::name(to, provisional, OWNER), to.clone(), ResolvedExpiry::Never);
            return Ok(PageTransfer::Value(pages::with_number(&source.value, provisional)));
        }
        if head.paged_bytes() > COPIED_BYTES_MAX {
            return Ok(PageTransfer::TooLarge);
        }
        let Some(found) = self.read_pages(from, number, &head)? else {
            return Ok(PageTransfer::Broken);
        };
        let bytes =
            found.iter().map(|(_, page)| (to.len() + pages::SUFFIX_BYTES + page.len()) as u64);
        if bytes.sum::<u64>() > COPIED_BYTES_MAX {
            return Ok(PageTransfer::TooLarge);
        }
        let new = self.draw_number(to, number);
        for (page, bytes) in [(OWNER, to.clone())].into_iter().chain(found) {
            self.put(&pages::name(to, new, page), bytes, ResolvedExpiry::Never);
        }
        Ok(PageTransfer::Value(pages::with_number(&source.value, new)))
    }

    /// Reads all pages below `head`; `None` if one is missing or damaged. All pages that are not in
    /// memory are requested at once, as far as their parents are known.
    fn read_pages(
        &self,
        key: &Bytes,
        number: u128,
        head: &Head,
    ) -> Result<Option<Vec<(u64, Bytes)>>, MissingRows> {
        let (mut left, mut found, mut missing) =
            (Vec::from_iter(head.children()), Vec::new(), Vec::new());
        let mut is_whole = true;
        while let Some(page) = left.pop() {
            let name = pages::name(key, number, page);
            let row = self.present(&name);
            if row.as_ref().is_ok_and(|row| row.as_ref().is_some_and(Entry::is_lost)) {
                return Ok(None);
            }
            match row.map(|row| row.and_then(|row| Node::read(row.value))) {
                Ok(Some(node)) => {
                    left.extend(node.children());
                    found.push((page, node.into_bytes()));
                    self.note_page_read(name);
                }
                Ok(None) => is_whole = false,
                Err(MissingRows(names)) if names.is_empty() => return Err(MissingRows(names)),
                Err(MissingRows(names)) => missing.extend(names),
            }
        }
        if missing.is_empty() { Ok(is_whole.then_some(found)) } else { Err(MissingRows(missing)) }
    }
}

impl Machine {
    /// The key ranges whose pages must be kept although this shard has no head for them. A
    /// handover's destination and a restore may get pages before their head. At the source, a head
    /// may expire after it was read, while its pages are still being copied.
    pub fn keys_in_transit(&self) -> Vec<KeyRange> {
        let handed = match self.handover_role() {
            _ if planted(Mutation::SweepInHandover) => None,
            HandoverRole::Giving(handover) | HandoverRole::Taking(handover) => {
                Some(handover.rest(&self.descriptor.range))
            }
            HandoverRole::Idle | HandoverRole::Ended => None,
        };
        let restored = self.restoring().map(|it| it.range.clone());
        handed.into_iter().chain(restored).collect()
    }

    /// Called when the shard is upgraded to a format with collections. Existing keys in the key
    /// range reserved for pages are hidden from now on, until the leader's next sweep renames them.
    pub(super) fn allow_pages(&mut self) {
        let version = self.shard.version();
        self.shard.set_pages_since(Some(version));
        self.may_have_legacy_keys = version > 0 && self.clip(&pages::range()).is_some();
        self.may_have_pages |= self.may_have_legacy_keys;
    }

    /// True if the upgrade to collections may have hidden keys that still need renaming.
    pub(crate) fn may_have_legacy_keys(&self) -> bool {
        self.may_have_legacy_keys
    }

    /// Records that a complete sweep has found no hidden key that can be renamed.
    pub(crate) fn clear_legacy_keys(&mut self) {
        self.may_have_legacy_keys = false;
    }

    /// Removes pages that the leader has found orphaned. Their collection ids are never reused, so
    /// nothing is checked.
    pub(super) fn sweep(&mut self, keys: &[Bytes]) -> WriteOutcome {
        let stored = keys.iter().filter_map(|key| PageId::of(key));
        self.shard.apply(stored.map(|id| RowChange::Delete { key: id.stored() }).collect());
        WriteOutcome::Reaped { count: keys.len() as u64 }
    }
}

//! Litter: subtrees that a removal has cut off, and whose pages it has left for chores to delete.
//!
//! So removing a range costs O(log n), and fits into a log entry however long the range is.
//!
//! Invariant: nothing but the litter refers to these pages, so they may be missing. A copy of a
//! collection that walks its trees gets the list of the litter without the pages.

use super::head::LITTER;
use super::node::{Link, Slot, put_number};
use super::tree::{Collection, Source};

/// A subtree that no tree contains any more.
#[derive(Clone, Copy)]
pub(super) struct Subtree {
    pub level: u8,
    pub link: Link,
}

impl Subtree {
    fn encode(self) -> Vec<u8> {
        let (Link { page, count, bytes }, mut out) = (self.link, vec![self.level]);
        [page, count, bytes].into_iter().for_each(|number| put_number(&mut out, number));
        out
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Subtree> {
        let (level, value) = bytes.split_first()?;
        Some(Subtree { level: *level, link: Slot { key: &[], value }.link() })
    }
}

impl<S: Source> Collection<S> {
    /// Deletes the pages of `subtrees`, unless they are more than `pages_max` and become litter.
    pub(super) fn discard(
        &mut self,
        mut subtrees: Vec<Subtree>,
        pages_max: Option<u64>,
    ) -> Result<(), S::Error> {
        let pages: u64 = subtrees.iter().map(|it| it.link.pages()).sum();
        if pages_max.is_some_and(|max| pages > max) {
            return self.add_litter(&subtrees);
        }
        while let Some(subtree) = subtrees.pop() {
            if !self.delete_top(subtree, &mut subtrees)? {
                return Err(self.broken());
            }
            self.source.check_written(self.written_bytes())?;
        }
        Ok(())
    }

    fn add_litter(&mut self, subtrees: &[Subtree]) -> Result<(), S::Error> {
        self.head.litter_bytes += subtrees.iter().map(|it| it.link.bytes).sum::<u64>();
        let items = Vec::from_iter(subtrees.iter().map(|it| it.encode()));
        self.push(LITTER, false, items.iter().map(Vec::as_slice))
    }

    /// Deletes the top page of `subtree`, and adds its children to `rest`. False if it is an inner node and missing.
    fn delete_top(&mut self, subtree: Subtree, rest: &mut Vec<Subtree>) -> Result<bool, S::Error> {
        if let Some(level) = subtree.level.checked_sub(1) {
            let Some(node) = self.node(subtree.link.page, subtree.level)? else { return Ok(false) };
            rest.extend(node.links(0..node.len()).map(|link| Subtree { level, link }));
        }
        self.pages.write(subtree.link.page, None);
        Ok(true)
    }

    /// Deletes pages of the litter, until it has read or written `bytes_max`.
    pub(super) fn delete_litter(&mut self, bytes_max: usize) -> Result<(), S::Error> {
        let mut rest = Vec::new();
        loop {
            if rest.is_empty() {
                rest.extend(self.pop_litter()?);
            }
            let Some(subtree) = rest.pop() else { break };
            self.delete_top(subtree, &mut rest)?;
            if self.written_bytes().max(self.pages.read_bytes()) >= bytes_max {
                break;
            }
        }
        self.add_litter(&rest)
    }

    fn pop_litter(&mut self) -> Result<Option<Subtree>, S::Error> {
        let Some(last) = self.len(LITTER).checked_sub(1) else { return Ok(None) };
        let subtree = self.at(LITTER, last)?.and_then(|item| Subtree::read(&item.value));
        let subtree = subtree.ok_or_else(|| self.broken())?;
        let emptied = self.unlink(LITTER, last..last + 1)?;
        self.discard(emptied, None)?;
        self.head.litter_bytes = self.head.litter_bytes.saturating_sub(subtree.link.bytes);
        Ok(Some(subtree))
    }
}

//! The pages of an open collection that are in memory: those that it has changed, and a cache for lookups.
//!
//! Invariant: a changed page is never taken from the cache or from the source.

use super::node::{NODE_BYTES_MAX, Node};
use super::tree::{Collection, Source, Tree};
use crate::number_map::NumberMap;
use bytes::Bytes;
use flotilla_storage::pages::{self, SUFFIX_BYTES};
use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The cache is emptied at this size. A command may have many collections open.
const CACHE_BYTES_MAX: usize = 128 << 10;

#[derive(Default)]
pub(super) struct OpenPages {
    /// The changed pages by their numbers; `None` if the page was removed, or is being edited.
    written: NumberMap<Option<Node>>,
    written_bytes: usize,
    /// The lock is never contended. It lets threads share a collection for reading.
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    nodes: NumberMap<Node>,
    bytes: usize,
    /// The bytes of all pages that were read from the source.
    read_bytes: usize,
}

fn size(node: Option<&Node>) -> usize {
    node.map_or(0, |node| node.bytes().len())
}

impl OpenPages {
    /// Changes a page; `None` removes it.
    pub(super) fn write(&mut self, page: u64, node: Option<Node>) {
        self.written_bytes += size(node.as_ref());
        self.written_bytes -= size(self.written.insert(page, node).flatten().as_ref());
    }

    /// Returns a node that was [taken](Collection::take_child) and not changed.
    pub(super) fn put_back(&mut self, page: u64, node: Node) {
        if self.written.contains_key(&page) {
            return self.write(page, Some(node));
        }
        let mut cache = self.cache();
        cache.bytes += node.bytes().len();
        cache.nodes.insert(page, node);
    }

    pub(super) fn into_written(self) -> impl Iterator<Item = (u64, Option<Bytes>)> {
        let row = |(page, node): (u64, Option<Node>)| (page, node.map(Node::into_bytes));
        let mut rows = Vec::from_iter(self.written.into_iter().map(row));
        rows.sort_unstable_by_key(|(page, _)| *page);
        rows.into_iter()
    }

    /// The bytes of all pages that were read from the source.
    pub(super) fn read_bytes(&self) -> usize {
        self.cache().read_bytes
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.bytes > CACHE_BYTES_MAX {
            (cache.nodes, cache.bytes) = (NumberMap::default(), 0);
        }
        cache
    }
}

impl<S: Source> Collection<S> {
    /// Walks from the root through the slots that `choose` gives, and passes the leaf to `read`.
    pub(super) fn descend<T>(
        &self,
        tree: Tree,
        mut choose: impl FnMut(&Node) -> usize,
        read: impl FnOnce(&Node) -> T,
    ) -> Result<T, S::Error> {
        let cache = &mut *self.pages.cache();
        let mut node = self.head.root(tree);
        while let Some(level) = node.level().checked_sub(1) {
            let page = node.slot(choose(node)).link().page;
            let child = match self.pages.written.get(&page) {
                Some(written) => written.as_ref(),
                None => match cache.nodes.entry(page) {
                    Entry::Occupied(entry) => Some(&*entry.into_mut()),
                    Entry::Vacant(entry) => {
                        let loaded = self.load(page, &mut cache.read_bytes)?;
                        cache.bytes += size(loaded.as_ref());
                        loaded.map(|node| &*entry.insert(node))
                    }
                },
            };
            node = child.filter(|child| child.level() == level).ok_or_else(|| self.broken())?;
        }
        Ok(read(node))
    }

    /// The node in `page`, which must have this `level`. It does not enter the cache.
    pub(super) fn node(&self, page: u64, level: u8) -> Result<Option<Cow<'_, Node>>, S::Error> {
        let node = match self.pages.written.get(&page) {
            Some(written) => written.as_ref().map(Cow::Borrowed),
            None => {
                let cache = &mut *self.pages.cache();
                match cache.nodes.get(&page) {
                    Some(cached) => Some(Cow::Owned(cached.clone())),
                    None => self.load(page, &mut cache.read_bytes)?.map(Cow::Owned),
                }
            }
        };
        Ok(node.filter(|node| node.level() == level))
    }

    /// The child in the slot `at` of `parent`.
    pub(super) fn child(&self, parent: &Node, at: usize) -> Result<Cow<'_, Node>, S::Error> {
        self.node(parent.slot(at).link().page, parent.level() - 1)?.ok_or_else(|| self.broken())
    }

    /// Takes the child of `parent` in `page` for an edit. The caller writes it, or puts it back.
    pub(super) fn take_child(&mut self, parent: &Node, page: u64) -> Result<Node, S::Error> {
        let node = if let Some(written) = self.pages.written.get_mut(&page) {
            self.pages.written_bytes -= size(written.as_ref());
            written.take()
        } else {
            let cache = &mut *self.pages.cache();
            let cached = cache.nodes.remove(&page);
            cache.bytes -= size(cached.as_ref());
            if cached.is_some() { cached } else { self.load(page, &mut cache.read_bytes)? }
        };
        node.filter(|node| node.level() == parent.level() - 1).ok_or_else(|| self.broken())
    }

    /// Reads a page from the source; `None` if it is missing or invalid.
    fn load(&self, page: u64, read_bytes: &mut usize) -> Result<Option<Node>, S::Error> {
        let Some(number) = self.head.number else { return Ok(None) };
        let node = self.source.page(&pages::name(&self.key, number, page))?.and_then(Node::read);
        *read_bytes += size(node.as_ref());
        Ok(node.filter(|node| !node.is_empty()))
    }

    /// Allocates a page number that this collection has never used.
    pub(super) fn new_page(&mut self) -> u64 {
        self.head.number.get_or_insert_with(|| self.source.draw(&self.key));
        self.head.last_page += 1;
        self.head.last_page
    }

    /// The bytes that the changed pages take in a log entry, where the name of each repeats the key.
    pub(super) fn written_bytes(&self) -> usize {
        self.pages.written_bytes + self.pages.written.len() * (self.key.len() + SUFFIX_BYTES)
    }

    /// Scales a limit for pages down, if the key in each of their names is longer than a page.
    pub(super) fn scaled_for_key(&self, limit: u64) -> u64 {
        limit / (self.key.len() + SUFFIX_BYTES).div_ceil(NODE_BYTES_MAX) as u64
    }

    pub(super) fn removal_pages_max(&self) -> Option<u64> {
        self.source.removal_pages_max().map(|max| self.scaled_for_key(max))
    }

    pub(super) fn broken(&self) -> S::Error {
        self.source.broken(&self.key)
    }
}

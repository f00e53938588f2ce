//! Collections in a trial: their pages, and saving them.
//!
//! Pages have no guards: that of their head fails whenever one has changed.

use super::{Source, Trial, TrialError};
use crate::collection::{Head, Kind, Node, Saved};
use crate::format::FORMAT_WITH_COLLECTIONS;
use crate::machine::run::Missing;
use bytes::Bytes;
use flotilla_storage::pages::{self, PageId};
use flotilla_storage::store::{Row, RowChange};

/// A transaction that has so many pages of a collection, and needs another one, reads much of it. Then it asks for so many
/// times as many as it has: each request takes a round, and the program begins again.
const MANY_PAGES: usize = 6;
const GROWTH: usize = 8;

impl Trial {
    /// False while the shard has a format without collections.
    pub fn has_collections(&self) -> bool {
        self.format >= FORMAT_WITH_COLLECTIONS
    }

    /// The kind and the bytes of the value of `key`.
    ///
    /// # Errors
    ///
    /// As [`Trial::execute`].
    pub fn value(&self, key: &Bytes) -> Result<Option<(Kind, Bytes)>, TrialError> {
        Ok(self.living(key)?.map(|row| (Kind::of(row.flags), row.value)))
    }

    fn living(&self, key: &Bytes) -> Result<Option<Row>, TrialError> {
        self.check_range(key)?;
        let found = self.find(key).map_err(|_| self.unread())?;
        Ok(found.filter(|row| !row.is_expired(self.now_ms())))
    }

    /// The page with this name, of a collection whose head was read. For a transaction it is absent until it is locked.
    ///
    /// # Errors
    ///
    /// [`TrialError::Unread`].
    pub fn page(&self, name: &Bytes) -> Result<Option<Bytes>, TrialError> {
        let found = self.find_page(name).map_err(|_| self.unread())?;
        if found.is_none() {
            self.ask_for_more(name);
        }
        Ok(found.map(|row| row.value))
    }

    /// A number for a new collection at `key`.
    pub fn draw(&self, key: &[u8]) -> u128 {
        let draws = self.draws.replace(self.draws.get() + 1);
        let numbers = [self.serial, self.version, self.clock.now_ms, self.clock.begun_nanos, draws];
        pages::draw(&[key, numbers.map(u64::to_be_bytes).as_flattened()])
    }

    /// A number from which a program makes random choices. A transaction gets the same ones in each of its runs: else it
    /// would lack other pages each time, until it had locked all.
    pub fn seed(&self, key: &[u8]) -> u64 {
        let draws = self.draws.replace(self.draws.get() + 1);
        // The version of a transaction rises with each round of locks.
        let version = if self.is_over_locked() { 0 } else { self.version };
        let numbers = [self.serial, version, self.clock.now_ms, self.clock.begun_nanos, draws];
        pages::draw(&[key, numbers.map(u64::to_be_bytes).as_flattened()]) as u64
    }

    /// Writes a collection. Unless it `stores`, that is possible while the disk is full.
    ///
    /// # Errors
    ///
    /// As [`Trial::execute`].
    pub fn save(&mut self, saved: Saved, stores: bool) -> Result<(), TrialError> {
        let Saved { key, kind, head, existed, pages } = saved;
        self.check_range(&key)?;
        let before = if existed { self.living(&key)? } else { None };
        let change = |key, value: Option<Bytes>, flags, expires_at_ms| match value {
            Some(value) => RowChange::Put { key, value, flags, expires_at_ms },
            None => RowChange::Delete { key },
        };
        self.note(change(key, head, kind as u8, before.and_then(|row| row.expires_at_ms)));
        pages.into_iter().for_each(|(name, page)| self.note(change(name, page, 0, None)));
        self.stores |= stores;
        if self.own_bytes > self.entry_bytes_max { Err(TrialError::TooLarge) } else { Ok(()) }
    }

    pub(in crate::machine) fn is_over_locked(&self) -> bool {
        matches!(self.rows, Source::Locked(..))
    }

    pub(super) fn find_page(&self, name: &Bytes) -> Result<Option<Row>, Missing> {
        let written = PageId::of(name)
            .and_then(|id| self.own_pages.get(&id).or_else(|| self.kept_pages.get(&id)));
        match written {
            Some((_, page)) => Ok(page.clone().map(|value| self.page_row(value))),
            None => self.read_row(name),
        }
    }

    fn page_row(&self, value: Bytes) -> Row {
        Row { version: self.version + 1, flags: 0, expires_at_ms: None, value }
    }

    /// Moves the pages that are kept among the other rows.
    pub(super) fn name_pages(&mut self) {
        for (name, page) in std::mem::take(&mut self.kept_pages).into_values() {
            self.kept.insert(name, page.map(|value| self.page_row(value)));
        }
    }

    /// A transaction lacks the page `name`: has it ask for others of that collection too, if it seems to need many.
    fn ask_for_more(&self, name: &Bytes) {
        let (Source::Locked(locked, unlocked), Some(id)) = (&self.rows, PageId::of(name)) else {
            return;
        };
        let key = pages::key_of(name);
        let head =
            locked.rows.get(key).and_then(Option::as_ref).and_then(|it| Head::read(&it.value));
        let mut left: Vec<u64> = head.iter().flat_map(Head::children).collect();
        let (mut known, mut lacking) = (0, Vec::new());
        while let Some(page) = left.pop() {
            let name = pages::name(key, id.collection, page);
            match locked.rows.get(&name) {
                Some(row) => {
                    known += 1;
                    let node = row.as_ref().and_then(|row| Node::read(row.value.clone()));
                    left.extend(node.iter().flat_map(Node::children));
                }
                None => lacking.push(name),
            }
        }
        if known >= MANY_PAGES {
            // In the order of the tree, those nearest to the one that is needed.
            let count = lacking.len().min(known * GROWTH);
            let at = lacking.iter().position(|it| it == name).unwrap_or(0);
            let start = at.saturating_sub(count / 2).min(lacking.len() - count);
            unlocked.borrow_mut().keys.extend(lacking.drain(start..start + count));
        }
    }
}

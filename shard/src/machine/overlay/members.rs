//! The members of a call that carries several requests of a pipeline: each can be undone, and is sampled, by itself.

use super::{Overlay, RowWrites, hides};
use crate::load_sample::SampledTransaction;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::pages::PageId;
use flotilla_storage::store::Row;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// A page that a call has written, with its name.
type WrittenPage = (Bytes, Option<Bytes>);

/// What an overlay knows about the members of its current call.
#[derive(Default)]
pub(super) struct Members {
    savepoint: Option<Savepoint>,
    /// The keys whose watchers must see each value.
    watched: Vec<KeyRange>,
    /// The keys of which a member hides the value of an earlier one.
    pub(super) rewritten: Vec<Bytes>,
    /// While the call is sampled: its own keys, and then those of each member.
    sample: Option<RefCell<Vec<SampledTransaction>>>,
}

/// The state of the call before its current member, as far as that has changed it.
#[derive(Default)]
struct Savepoint {
    rows: BTreeMap<Bytes, Option<Option<Row>>>,
    pages: BTreeMap<PageId, Option<WrittenPage>>,
    bytes: usize,
    stores: bool,
}

impl Members {
    pub(super) fn end_call(&mut self) {
        self.savepoint = None;
        self.rewritten.clear();
    }

    pub(super) fn note_use(&self, key: &[u8]) {
        if let Some(sample) = &self.sample
            && let Some(current) = sample.borrow_mut().last_mut()
        {
            current.add(key);
        }
    }

    /// Notes that `key` is about to be written among the call's `own` rows.
    pub(super) fn note_row(&mut self, key: &Bytes, own: &RowWrites) {
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.rows.entry(key.clone()).or_insert_with(|| own.get(key).cloned());
        }
        if let Some(current) = self.sample.as_mut().and_then(|it| it.get_mut().last_mut()) {
            current.is_write = true;
        }
    }

    pub(super) fn note_page(&mut self, id: PageId, replaced: Option<WrittenPage>) {
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.pages.entry(id).or_insert(replaced);
        }
    }
}

#[doc(hidden)]
impl Overlay {
    /// Begins the next member of the current call.
    pub fn begin_member(&mut self) {
        self.members.savepoint =
            Some(Savepoint { bytes: self.own_bytes, stores: self.stores, ..Savepoint::default() });
        if let Some(sample) = &mut self.members.sample {
            sample.get_mut().push(SampledTransaction::default());
        }
    }

    /// Ends the current member. Returns false if it must be undone, because a watcher would miss the write of an earlier
    /// one. A transaction does not know which keys are watched.
    pub fn end_member(&mut self) -> bool {
        let Some(savepoint) = &self.members.savepoint else { return true };
        let is_hidden = |(key, earlier): &(&Bytes, &Option<Option<Row>>)| {
            earlier.as_ref().is_some_and(|earlier| hides(&self.own[*key], earlier))
        };
        let hidden = savepoint.rows.iter().filter(is_hidden).map(|(key, _)| key);
        if hidden.clone().any(|key| self.is_over_locked() || self.is_watched(key)) {
            return false;
        }
        self.members.rewritten.extend(hidden.cloned());
        true
    }

    /// Discards the writes of the current member.
    pub fn undo_member(&mut self) {
        let Some(Savepoint { rows, pages, bytes, stores }) = self.members.savepoint.take() else {
            return;
        };
        (self.own_bytes, self.stores) = (bytes, stores);
        restore(&mut self.own, rows);
        restore(&mut self.own_pages, pages);
    }

    pub(crate) fn set_watched(&mut self, watched: Vec<KeyRange>) {
        self.members.watched = watched;
    }

    pub(crate) fn is_watched(&self, key: &[u8]) -> bool {
        self.members.watched.iter().any(|range| range.contains(key))
    }

    /// Runs a call that declares `keys`, and returns the keys that it uses, or each of its members.
    pub(crate) fn sampled<T>(
        &mut self,
        keys: &[Bytes],
        run: impl FnOnce(&mut Overlay) -> T,
    ) -> (T, Vec<SampledTransaction>) {
        self.members.sample = Some(RefCell::new(vec![SampledTransaction::default()]));
        keys.iter().for_each(|key| self.members.note_use(key));
        let end = run(self);
        let mut sample = self.members.sample.take().unwrap_or_default().into_inner();
        if sample.len() > 1 {
            sample.remove(0);
        }
        (end, sample)
    }
}

fn restore<K: Ord, V>(map: &mut BTreeMap<K, V>, earlier: BTreeMap<K, Option<V>>) {
    for (key, value) in earlier {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

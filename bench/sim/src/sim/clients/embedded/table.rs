//! The rows of the embedding programs, and the history of their transactions.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use flotilla_router::Page;
use flotilla_shard::{Entry, Expiry, KeyRange, Kind, NewRow};

use crate::judge::serializable::{Row, Transaction};
use crate::sim::clients::bank::number;
use crate::sim::judges::expiry::ExpiringRead;

/// The keys of the rows. They are few, so that transactions conflict.
pub const KEYS: [&str; 8] =
    ["00/z0", "00/z1", "00/z2", "01/03", "01/04", "01/05", "02/06", "02/07"];

/// The rows that are scanned. They lie around the first shard border, without keys of other clients
/// between them.
pub const SCANNED: Range<usize> = 0..6;

/// The key of a row.
pub fn key_of(row: usize) -> Bytes {
    Bytes::from(KEYS[row])
}

pub(super) fn keys_of(rows: &[usize]) -> Vec<Bytes> {
    rows.iter().copied().map(key_of).collect()
}

/// The range of the rows in `span`; `None` if there are none.
pub(super) fn range_of(span: &Range<usize>) -> Option<KeyRange> {
    let last = span.clone().next_back()?;
    Some(KeyRange::new(key_of(span.start), Some(KeyRange::successor(&key_of(last)))))
}

pub(super) fn value_of(entry: &Entry) -> u64 {
    number(&entry.value).unsigned_abs()
}

pub(super) fn new_row((row, value): Row, expiry: Expiry) -> NewRow {
    let value = value.map(|value| value.to_string().into());
    NewRow { key: key_of(row), value, expiry, kind: Kind::String }
}

/// The part of `range` of which its first `page` shows all rows.
pub(super) fn covered(range: KeyRange, page: &Page, reverse: bool) -> KeyRange {
    match page.rest.clone() {
        None => range,
        Some(rest) if reverse => KeyRange { start: rest.end.expect("spans end"), end: range.end },
        Some(rest) => KeyRange { start: range.start, end: Some(rest.start) },
    }
}

/// All rows in `covered`, also the absent ones, as `page` shows them.
pub(super) fn rows_in(covered: &KeyRange, page: &Page) -> Vec<Row> {
    assert!(page.rows.iter().all(|(key, _)| covered.contains(key)), "{page:?} exceeds {covered:?}");
    let entry = |row| page.rows.iter().find(|(key, _)| *key == key_of(row));
    let rows = SCANNED.filter(|row| covered.contains(&key_of(*row)));
    rows.map(|row| (row, entry(row).map(|(_, entry)| value_of(entry)))).collect()
}

/// The history of the rows; clones share it. A write is added before it is sent, so its outcome is
/// unknown wherever its program ends.
#[derive(Clone, Default)]
pub struct History(Rc<RefCell<Recorded>>);

#[derive(Default)]
struct Recorded {
    clock: u64,
    /// `None` for a transaction that was refused.
    transactions: Vec<Option<Transaction>>,
    expiring: Vec<ExpiringRead>,
    counts: Vec<(u64, &'static str)>,
}

impl History {
    /// A time after all earlier ones. It also serves as a unique value.
    pub(super) fn now(&self) -> u64 {
        let mut recorded = self.0.borrow_mut();
        recorded.clock += 1;
        recorded.clock
    }

    /// Adds a transaction, and returns its number.
    pub(super) fn add(&self, transaction: Transaction) -> usize {
        let mut recorded = self.0.borrow_mut();
        recorded.transactions.push(Some(transaction));
        recorded.transactions.len() - 1
    }

    /// Adds a transaction that may take effect from now on, and returns its number.
    pub(super) fn begin(&self, reads: Vec<Row>, writes: Vec<Row>) -> usize {
        self.add(Transaction { called: self.now(), returned: None, reads, writes })
    }

    /// Records that a transaction has taken effect by now.
    pub(super) fn confirm(&self, number: usize) {
        let transaction = self.remove(number);
        self.add(Transaction { returned: Some(self.now()), ..transaction });
    }

    /// Removes a transaction, which must then never take effect.
    pub(super) fn remove(&self, number: usize) -> Transaction {
        self.0.borrow_mut().transactions[number].take().expect("a transaction ends once")
    }

    pub(super) fn add_expiring(&self, read: ExpiringRead) {
        self.0.borrow_mut().expiring.push(read);
    }

    /// Removes and returns what transactions have seen of carts.
    pub fn take_expiring(&self) -> Vec<ExpiringRead> {
        std::mem::take(&mut self.0.borrow_mut().expiring)
    }

    pub(super) fn count(&self, what: &'static str) {
        let now = self.now();
        self.0.borrow_mut().counts.push((now, what));
    }

    /// Removes and returns the events for the report's counters, with their times.
    pub fn take_counts(&self) -> Vec<(u64, &'static str)> {
        std::mem::take(&mut self.0.borrow_mut().counts)
    }

    /// The transactions that have taken effect so far, or still may.
    pub fn transactions(&self) -> Vec<Transaction> {
        self.0.borrow().transactions.iter().flatten().cloned().collect()
    }
}

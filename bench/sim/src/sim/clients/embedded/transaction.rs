//! Optimistic transactions of the embedding programs: reads without locks, and a commit that
//! validates them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::task::Poll;

use flotilla_router::PageOptions;
use flotilla_router::route::transaction::{Commit, ReadSet};
use flotilla_shard::Expiry;

use super::table::{covered, key_of, keys_of, new_row, range_of, rows_in, value_of};
use super::{PAGE, Program, unless_fault};
use crate::judge::serializable::{Row, Transaction};

/// A transaction before its commit. All its reads come before its writes.
pub struct OpenTransaction {
    program: Program,
    begun: u64,
    read_set: ReadSet,
    reads: Vec<Row>,
    writes: BTreeMap<usize, Option<u64>>,
    expiry: Expiry,
}

impl Program {
    /// Begins a transaction.
    pub fn begin(self) -> OpenTransaction {
        let (begun, reads, writes) = (self.history.now(), Vec::new(), BTreeMap::new());
        let (read_set, expiry) = (ReadSet::new(begun), Expiry::Never);
        OpenTransaction { program: self, begun, read_set, reads, writes, expiry }
    }
}

impl OpenTransaction {
    /// What the transaction has read.
    pub(super) fn reads(&self) -> &[Row] {
        &self.reads
    }

    /// Reads those of `rows` that were not read yet.
    pub async fn get(mut self, mut rows: Vec<usize>) -> Option<OpenTransaction> {
        rows.retain(|row| self.reads.iter().all(|(read, _)| read != row));
        if rows.is_empty() {
            return Some(self);
        }
        let found = self.program.router.get_many(keys_of(&rows), self.program.deadline);
        for (row, entry) in rows.into_iter().zip(unless_fault(found.await)?) {
            self.read_set.add_key(key_of(row), entry.as_ref());
            self.reads.push((row, entry.as_ref().map(value_of)));
        }
        Some(self)
    }

    /// Scans the rows in `span`.
    pub async fn scan(mut self, span: Range<usize>, reverse: bool) -> Option<OpenTransaction> {
        let (mut rest, options) = (range_of(&span), PageOptions { reverse, ..PAGE });
        while let Some(range) = rest {
            let page = self.program.router.page(range.clone(), options, self.program.deadline);
            let page = unless_fault(page.await)?;
            let covered = covered(range, &page, reverse);
            self.reads.extend(rows_in(&covered, &page));
            self.read_set.add_span(covered, &page.rows);
            rest = page.rest;
        }
        Some(self)
    }

    /// Gives `row` a new value.
    pub fn put(mut self, row: usize) -> OpenTransaction {
        self.writes.insert(row, Some(self.program.history.now()));
        self
    }

    /// Deletes `row`.
    pub fn delete(mut self, row: usize) -> OpenTransaction {
        self.writes.insert(row, None);
        self
    }

    /// Lets the values that were put expire. To the history, that is a deletion at an unknown time.
    pub fn expiring(self, after_ms: u64) -> OpenTransaction {
        for (row, value) in &self.writes {
            self.program.history.begin(vec![(*row, *value)], vec![(*row, None)]);
        }
        OpenTransaction { expiry: Expiry::After(after_ms), ..self }
    }

    /// Commits; false after a conflict.
    pub async fn commit(self) -> Option<bool> {
        let OpenTransaction { program, begun, read_set, reads, writes, expiry } = self;
        let (history, writes) = (&program.history, Vec::from_iter(writes));
        let rows = writes.iter().map(|row| new_row(*row, expiry)).collect();
        // A transaction that writes must hold during its commit, any other at some time of its life.
        let (called, kind) = match writes.is_empty() {
            true => (begun, "optimistic commits that only read"),
            false => (history.now(), "optimistic commits that wrote"),
        };
        let number = history.add(Transaction { called, returned: None, reads, writes });
        let result = program.router.commit_optimistic(&read_set, rows, program.deadline).await;
        match &result {
            Ok(Commit::Done(_)) => {
                history.confirm(number);
                history.count(kind);
            }
            Err(error) if error.maybe_committed() => history.count("optimistic commits in doubt"),
            _ => {
                history.remove(number);
                history.count("optimistic commits without effect");
            }
        }
        unless_fault(result).map(|commit| matches!(commit, Commit::Done(_)))
    }

    /// Drops the commit when it has to wait more than `waits` times. Returns true if it was dropped.
    pub async fn abandon_commit(self, mut waits: u64) -> Option<bool> {
        let history = self.program.history.clone();
        let mut commit = pin!(self.commit());
        poll_fn(|context| match commit.as_mut().poll(context) {
            Poll::Ready(ended) => Poll::Ready(ended.map(|_| false)),
            Poll::Pending if waits == 0 => {
                history.count("optimistic commits that were dropped");
                Poll::Ready(Some(true))
            }
            Poll::Pending => {
                waits -= 1;
                Poll::Pending
            }
        })
        .await
    }
}

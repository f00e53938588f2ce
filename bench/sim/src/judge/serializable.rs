//! Checks transactions that read, insert, overwrite and delete rows: are they strictly serializable?
//!
//! Rows are numbered, and initially absent. No value is written to a row twice. A scan counts as a
//! read of every row in its span, present or absent, so a phantom is a wrong read like any other.
//!
//! An absent row does not reveal its place in the row's order, as an account of the
//! [`ledger`](super::ledger) does, so this checker searches. It follows the history in real time, and
//! keeps every serial order that explains it so far. A transaction is placed as late as possible:
//! when it returns, or before another that returns.
//!
//! What is absent: transactions that certainly had no effect. They are left out of the history, so
//! that a read of their values has no explanation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

/// Maximum number of serial orders that are tried for one transaction.
const ORDERS_MAX: usize = 100_000;

/// Maximum number of states, and of concurrent transactions, that are reported.
const SHOWN_MAX: usize = 6;

/// The number of a row, and its value unless it is absent.
pub type Row = (usize, Option<u64>);

/// A transaction that has committed, or may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The earliest time at which it may take effect, by a clock that all clients share.
    pub called: u64,
    /// When its reply arrived. With `None` it may take effect at any later time, or never.
    pub returned: Option<u64>,
    /// What it has read, apart from its own writes.
    pub reads: Vec<Row>,
    /// What it has written or deleted.
    pub writes: Vec<Row>,
}

/// Why a history was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The history is not strictly serializable, as the text explains.
    #[error("{0}")]
    Anomaly(String),
    /// The search gave up.
    #[error("too many transactions are concurrent")]
    TooConcurrent,
}

/// Checks that `history` is strictly serializable.
///
/// # Errors
///
/// [`Rejection`], for the first transaction that no serial order explains.
pub fn judge(history: &[Transaction]) -> Result<(), Rejection> {
    let read: BTreeSet<&Row> = history.iter().flat_map(|it| &it.reads).collect();
    let mut events = Vec::new();
    for (at, transaction) in history.iter().enumerate() {
        // A transaction of unknown outcome explains nothing unless one of its writes was read.
        if transaction.returned.is_some() || transaction.writes.iter().any(|it| read.contains(it)) {
            events.push((transaction.called, false, at));
            events.extend(transaction.returned.map(|returned| (returned, true, at)));
        }
    }
    events.sort_unstable();
    let orders = BTreeSet::from([Order::default()]);
    let mut search = Search { history, orders, open: BTreeSet::new(), written: BTreeSet::new() };
    for (_, is_return, at) in events {
        if !is_return {
            search.open.insert(at);
        } else if search.open.contains(&at) {
            search.place(at)?;
            search.close_decided();
        }
    }
    Ok(())
}

/// What matters of a serial order for its continuation.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    rows: BTreeMap<usize, u64>,
    /// The open transactions that the order contains.
    placed: BTreeSet<usize>,
}

impl Order {
    fn has(&self, (row, value): &Row) -> bool {
        self.rows.get(row) == value.as_ref()
    }

    /// The order with transaction number `at` appended, if that explains its reads.
    fn followed_by(&self, at: usize, transaction: &Transaction) -> Option<Order> {
        if self.placed.contains(&at) || !transaction.reads.iter().all(|read| self.has(read)) {
            return None;
        }
        let mut next = self.clone();
        next.placed.insert(at);
        for (row, value) in &transaction.writes {
            match value {
                Some(value) => next.rows.insert(*row, *value),
                None => next.rows.remove(row),
            };
        }
        Some(next)
    }
}

struct Search<'a> {
    history: &'a [Transaction],
    /// The orders that explain all transactions that have returned.
    orders: BTreeSet<Order>,
    /// The transactions that were called, and that some order may still append.
    open: BTreeSet<usize>,
    /// The values of closed transactions. Once overwritten, they never come back.
    written: BTreeSet<Row>,
}

impl Search<'_> {
    /// Continues the orders in every way until they contain `returned`.
    fn place(&mut self, returned: usize) -> Result<(), Rejection> {
        let mut tried = self.orders.clone();
        let mut left: Vec<Order> = tried.iter().cloned().collect();
        while let Some(order) = left.pop() {
            if tried.len() > ORDERS_MAX {
                return Err(Rejection::TooConcurrent);
            }
            if !order.placed.contains(&returned) {
                let next =
                    self.open.iter().filter_map(|at| order.followed_by(*at, &self.history[*at]));
                left.extend(next.filter(|next| tried.insert(next.clone())));
            }
        }
        tried.retain(|order| order.placed.contains(&returned));
        if tried.is_empty() {
            return Err(Rejection::Anomaly(self.describe(returned)));
        }
        self.orders = tried;
        Ok(())
    }

    /// Closes the transactions that no order can append any more, so that orders which differ only
    /// in these become one.
    fn close_decided(&mut self) {
        let is_decided = |at: &usize| {
            let Transaction { returned, reads, .. } = &self.history[*at];
            let is_too_late = |order: &Order| {
                returned.is_none()
                    && reads.iter().any(|it| self.written.contains(it) && !order.has(it))
            };
            self.orders.iter().all(|order| order.placed.contains(at) || is_too_late(order))
        };
        let decided: BTreeSet<usize> = self.open.iter().copied().filter(is_decided).collect();
        let writes = decided.iter().flat_map(|at| &self.history[*at].writes);
        self.written.extend(writes.filter(|(_, value)| value.is_some()));
        self.open = &self.open - &decided;
        let orders = std::mem::take(&mut self.orders).into_iter();
        self.orders =
            orders.map(|it| Order { placed: &it.placed - &decided, rows: it.rows }).collect();
    }

    fn describe(&self, returned: usize) -> String {
        let mut text = format!("no serial order explains {}", self.history[returned]);
        let states: BTreeSet<_> = self.orders.iter().map(|order| &order.rows).collect();
        for rows in states.into_iter().take(SHOWN_MAX) {
            let _ = write!(text, "\n  the rows may be {rows:?}");
        }
        let Transaction { called, returned: end, .. } = self.history[returned];
        let concurrent = self.history.iter().enumerate().rev().filter(|(at, other)| {
            let overlaps = Some(other.called) <= end && other.returned >= Some(called);
            *at != returned && (overlaps || self.open.contains(at))
        });
        for (_, other) in concurrent.take(SHOWN_MAX) {
            let _ = write!(text, "\n  beside {other}");
        }
        text
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.returned {
            Some(returned) => write!(f, "the transaction from {} to {returned}:", self.called)?,
            None => write!(f, "the unanswered transaction from {}:", self.called)?,
        }
        for (verb, rows) in [("read", &self.reads), ("wrote", &self.writes)] {
            if !rows.is_empty() {
                write!(f, " {verb}")?;
            }
            for (row, value) in rows {
                match value {
                    Some(value) => write!(f, " {row}={value}")?,
                    None => write!(f, " {row}=absent")?,
                }
            }
        }
        Ok(())
    }
}

//! Checks transactions over several keys: are they strictly serializable?
//!
//! The keys are accounts, which are initially absent. A transfer adds [`change`] to some of them,
//! with amounts whose sum is zero, and returns their new values. The low bits of a value count the
//! changes of its account, so every answered transaction reveals its position in each account's
//! order, and no search is needed: the history is strictly serializable if these orders and the
//! real-time order form no cycle. A transfer of unknown outcome reveals nothing, but applying only
//! half of it would break the sum of all accounts.
//!
//! A non-transactional read of several shards has a weaker guarantee: each key is current, and no
//! transfer is partially visible.
//!
//! What is absent: a check that each transfer is applied once. The final change counts show that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// Number of low bits of a value that count the account's changes.
const COUNT_BITS: u32 = 24;

/// Maximum number of transactions of a cycle that are reported.
const SHOWN_MAX: usize = 8;

/// The delta to add to an account's stored value for a transfer of `amount`, which may be negative.
pub fn change(amount: i64) -> i64 {
    (amount << COUNT_BITS) + 1
}

/// The number of changes of an account with this value.
pub fn count(value: i64) -> u64 {
    (value & ((1 << COUNT_BITS) - 1)).unsigned_abs()
}

/// The balance of an account with this value.
pub fn balance(value: i64) -> i64 {
    value >> COUNT_BITS
}

/// The kinds of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A transaction that changes its accounts atomically.
    Transfer,
    /// A transaction that reads its accounts at one point in time.
    Read,
    /// A read that sees each account at a separate point in time, but all or nothing of a transfer.
    Looks,
}

/// A transfer or a read that was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// When the transaction was first sent, by a clock that all clients share.
    pub called: u64,
    /// When the reply arrived.
    pub returned: u64,
    /// The kind of transaction, which determines its guarantees.
    pub kind: Kind,
    /// Account numbers, each at most once, with the values seen: for a transfer the new values; 0
    /// for an absent account.
    pub seen: Vec<(usize, i64)>,
}

/// Checks that a history over `accounts` accounts is strictly serializable.
///
/// # Errors
///
/// A description of the anomaly.
pub fn judge(history: &[Transaction], accounts: usize) -> Result<(), String> {
    for read in history.iter().filter(|it| it.seen.len() == accounts) {
        let sum: i64 = read.seen.iter().map(|(_, value)| balance(*value)).sum();
        if sum != 0 {
            return Err(format!("all accounts together have {sum}, not 0: {}", describe(read)));
        }
    }
    check_whole(history)?;
    let single = |it: &Transaction| match it.kind {
        Kind::Looks => {
            it.seen.iter().map(|seen| Transaction { seen: vec![*seen], ..*it }).collect()
        }
        _ => vec![it.clone()],
    };
    let history: &[Transaction] = &history.iter().flat_map(single).collect::<Vec<_>>();
    let mut graph = Graph { before: vec![Vec::new(); history.len()] };
    graph.add_accounts(history)?;
    graph.add_time(history);
    let Some(circle) = graph.circle() else { return Ok(()) };
    let mut text = "each of these comes before the next, and the last before the first:".to_owned();
    for transaction in circle.iter().filter_map(|node| history.get(*node)).take(SHOWN_MAX) {
        let _ = write!(text, "\n  {}", describe(transaction));
    }
    Err(text)
}

/// Checks atomic visibility: a read that sees a transfer's change in one account must see its
/// changes, or later ones, in its other accounts.
fn check_whole(history: &[Transaction]) -> Result<(), String> {
    let mut writers = BTreeMap::new();
    for transfer in history.iter().filter(|it| it.kind == Kind::Transfer) {
        writers.extend(transfer.seen.iter().map(|state| (*state, transfer)));
    }
    for read in history.iter().filter(|it| it.kind == Kind::Looks) {
        let counts: BTreeMap<usize, u64> =
            read.seen.iter().map(|(account, value)| (*account, count(*value))).collect();
        let is_missed = |(account, value): &(usize, i64)| {
            counts.get(account).is_some_and(|it| *it < count(*value))
        };
        let mut seen = read.seen.iter().filter_map(|state| writers.get(state));
        if let Some(transfer) = seen.find(|transfer| transfer.seen.iter().any(is_missed)) {
            return Err(format!("half of {}\n  is in {}", describe(transfer), describe(read)));
        }
    }
    Ok(())
}

fn describe(transaction: &Transaction) -> String {
    let Transaction { called, returned, kind, seen } = transaction;
    let kind = if *kind == Kind::Transfer { "a transfer" } else { "a read" };
    let mut text = format!("{kind} from {called} to {returned} saw");
    for (account, value) in seen {
        let _ = write!(
            text,
            " account {account}: {} after {} changes;",
            balance(*value),
            count(*value)
        );
    }
    text
}

/// The precedence graph: for each node, its predecessors. The first nodes are the transactions.
struct Graph {
    before: Vec<Vec<usize>>,
}

/// One state of one account.
struct State {
    value: i64,
    writer: Option<usize>,
    readers: Vec<usize>,
}

impl Graph {
    fn add_node(&mut self, before: Vec<usize>) -> usize {
        self.before.push(before);
        self.before.len() - 1
    }

    /// Adds each account's edges: the writer of a state precedes its readers, and they precede the
    /// next state.
    fn add_accounts(&mut self, history: &[Transaction]) -> Result<(), String> {
        let mut states: BTreeMap<(usize, u64), State> = BTreeMap::new();
        for (node, transaction) in history.iter().enumerate() {
            let is_transfer = transaction.kind == Kind::Transfer;
            for &(account, value) in &transaction.seen {
                let new = || State { value, writer: None, readers: Vec::new() };
                let state = states.entry((account, count(value))).or_insert_with(new);
                let is_taken = is_transfer && state.writer.replace(node).is_some();
                if is_taken || state.value != value {
                    return Err(format!(
                        "account {account} had this state twice: {}",
                        describe(transaction)
                    ));
                }
                state.readers.extend((!is_transfer).then_some(node));
            }
        }
        let mut last: Option<(usize, usize)> = None;
        for ((account, _), State { writer, mut readers, .. }) in states {
            let written = writer.unwrap_or_else(|| self.add_node(Vec::new()));
            self.before[written]
                .extend(last.filter(|(of, _)| *of == account).map(|(_, over)| over));
            readers.iter().for_each(|reader| self.before[*reader].push(written));
            readers.push(written);
            last = Some((account, self.add_node(readers)));
        }
        Ok(())
    }

    /// Adds the real-time order: a transaction that has returned precedes all that are called
    /// later. A chain of time nodes avoids an edge for each pair.
    fn add_time(&mut self, history: &[Transaction]) {
        let mut by_return: Vec<usize> = (0..history.len()).collect();
        by_return.sort_by_key(|node| history[*node].returned);
        let mut moments: Vec<(u64, usize)> = Vec::with_capacity(history.len());
        for node in by_return {
            let before = moments.last().map(|(_, moment)| *moment).into_iter().chain([node]);
            moments.push((history[node].returned, self.add_node(before.collect())));
        }
        for (node, transaction) in history.iter().enumerate() {
            let earlier = moments.partition_point(|(time, _)| *time < transaction.called);
            self.before[node].extend(moments[..earlier].last().map(|(_, moment)| *moment));
        }
    }

    /// Finds a cycle and returns its nodes in order.
    fn circle(&self) -> Option<Vec<usize>> {
        let mut is_done = vec![false; self.before.len()];
        for start in 0..self.before.len() {
            // The depth-first path: each node with the number of its edges that were followed.
            let (mut path, mut on_path) = (vec![(start, 0)], BTreeSet::from([start]));
            while let Some((node, followed)) = path.last_mut() {
                let next = self.before[*node].get(*followed).filter(|_| !is_done[*node]);
                *followed += 1;
                match next {
                    None => {
                        is_done[*node] = true;
                        on_path.remove(node);
                        path.pop();
                    }
                    Some(next) if on_path.insert(*next) => path.push((*next, 0)),
                    Some(next) => {
                        let back = path.iter().rev().map(|(node, _)| *node);
                        return Some(back.take_while(|node| node != next).chain([*next]).collect());
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(called: u64, returned: u64, is_transfer: bool, seen: &[(usize, i64)]) -> Transaction {
        let kind = if is_transfer { Kind::Transfer } else { Kind::Read };
        Transaction { called, returned, kind, seen: seen.to_vec() }
    }

    #[test]
    fn planted_anomalies_are_found() {
        let (less, more, same) = (change(-5), change(5), change(0));
        let transfer = at(1, 4, true, &[(0, less), (1, more)]);
        let with =
            |others: &[Transaction]| judge(&[std::slice::from_ref(&transfer), others].concat(), 3);
        let before = at(2, 3, false, &[(0, 0), (1, 0), (2, 0)]);
        let after = at(2, 9, false, &[(0, less), (1, more), (2, 0)]);
        // The first change of account 2 is of unknown outcome.
        assert_eq!(with(&[before, after, at(5, 6, true, &[(2, 2 * same)])]), Ok(()));
        let found = |others: &[Transaction]| with(others).unwrap_err();
        assert!(found(&[at(2, 3, false, &[(0, less), (1, 0), (2, 0)])]).contains("have -5"));
        assert!(
            found(&[at(2, 3, false, &[(0, less), (1, 0)])]).contains("before the first"),
            "half"
        );
        assert!(found(&[at(5, 6, false, &[(1, 0)])]).contains("before the first"), "stale");
        assert!(found(&[at(2, 3, true, &[(0, less)])]).contains("twice"), "a lost update");
        let looks = |seen: &[_]| Transaction { kind: Kind::Looks, ..at(0, 9, false, seen) };
        assert!(found(&[looks(&[(0, less), (1, 0)])]).contains("half of"));
        let later = at(5, 6, true, &[(2, same)]);
        assert_eq!(with(&[later, looks(&[(0, 0), (2, same)])]), Ok(()), "of two moments");
        let crossed = at(1, 4, true, &[(0, less + same), (2, same)]);
        let back = at(1, 4, false, &[(2, same), (1, 0)]);
        assert_eq!(found(&[crossed, back]).lines().count(), 4, "a circle of three");
    }
}

//! Random transfers between accounts, and the balances that the committed ones must leave.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use anyhow::ensure;
use flotilla::{Error, Version};

use super::drive::number;

const ACCOUNTS: u16 = 1024;

/// An account, and the amount that a transfer adds to it.
#[derive(Clone, Copy)]
pub(super) struct Posting {
    account: u16,
    amount: i64,
}

impl Posting {
    pub(super) fn key(self) -> [u8; 2] {
        key(self.account)
    }

    /// The account's new balance.
    pub(super) fn added_to(self, balance: Option<&[u8]>) -> anyhow::Result<String> {
        Ok((number(balance)? + self.amount).to_string())
    }
}

/// Spreads the accounts evenly over the shards.
fn key(account: u16) -> [u8; 2] {
    account.to_le_bytes()
}

/// A transfer between two different accounts.
pub(super) fn random_transfer() -> [Posting; 2] {
    let from = rand::random_range(0..ACCOUNTS);
    let to = (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS;
    [Posting { account: from, amount: -1 }, Posting { account: to, amount: 1 }]
}

/// False if a commit has met a conflict, and is to be repeated.
pub(super) fn is_committed(result: Result<Option<Version>, Error>) -> anyhow::Result<bool> {
    match result {
        Ok(_) => Ok(true),
        Err(Error::Conflict { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The expected balance of each account. All begin at 0.
pub(super) struct Ledger(Vec<AtomicI64>);

impl Ledger {
    pub(super) fn new() -> Ledger {
        Ledger((0..ACCOUNTS).map(|_| AtomicI64::new(0)).collect())
    }

    pub(super) fn record(&self, transfer: [Posting; 2]) {
        for Posting { account, amount } in transfer {
            self.0[usize::from(account)].fetch_add(amount, Relaxed);
        }
    }

    /// Compares each account with the balance that is `stored` under its key.
    pub(super) fn check(
        &self,
        stored: impl Fn(&[u8]) -> anyhow::Result<i64>,
    ) -> anyhow::Result<()> {
        for (account, expected) in (0..ACCOUNTS).zip(&self.0) {
            let (found, expected) = (stored(&key(account))?, expected.load(Relaxed));
            ensure!(found == expected, "account {account} has {found} instead of {expected}");
        }
        Ok(())
    }
}

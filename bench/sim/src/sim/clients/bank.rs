//! The bank workload: accounts in all shards, between which clients transfer money while other
//! clients read them.
//!
//! What is absent: the rules for what the clients see ([`crate::judge::ledger`]).

use bytes::Bytes;
use flotilla_shard::{
    Answer, Call as Program, Entry, KeyRange, Operation, Step, StepOutcome, Write, WriteOutcome,
};

use crate::judge::ledger;
use crate::sim::random::Random;

/// The number of accounts. It is small, so that transactions conflict.
pub const ACCOUNTS: usize = 8;

/// The bank accounts of a simulated run.
#[derive(Debug)]
pub struct Bank {
    keys: Vec<Bytes>,
    /// True if most operations include the second account.
    pub(super) has_hot_key: bool,
}

/// A transfer between bank accounts, or a read of accounts.
#[derive(Clone, Debug)]
pub struct BankOperation {
    /// The numbers of the accounts, in the order in which the operation uses them.
    pub accounts: Vec<usize>,
    /// True if the operation changes the accounts.
    pub is_transfer: bool,
}

impl Bank {
    /// Creates the accounts, spread over `groups` shards.
    pub fn new(groups: u64) -> Bank {
        let key = |number| format!("{:02}/a{number}", number as u64 % groups).into();
        Bank { keys: (0..ACCOUNTS).map(key).collect(), has_hot_key: false }
    }

    /// The keys of the accounts, indexed by account number.
    pub fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    /// A read of all accounts.
    pub fn audit(&self) -> (Operation, BankOperation) {
        let business = BankOperation { accounts: (0..ACCOUNTS).collect(), is_transfer: false };
        (Operation::GetMany { keys: self.keys.clone() }, business)
    }

    /// Chooses a random transfer or read.
    pub fn choose(&self, random: &mut Random) -> (Operation, BankOperation) {
        let mut accounts: Vec<usize> =
            (0..random.between(1, 3)).map(|_| random.below(ACCOUNTS as u64) as usize).collect();
        if self.has_hot_key && random.permille(800) {
            accounts[0] = 1;
        }
        accounts.sort_unstable();
        accounts.dedup();
        let turn = random.below(accounts.len() as u64);
        accounts.rotate_left(turn as usize);
        let keys: Vec<Bytes> = accounts.iter().map(|account| self.keys[*account].clone()).collect();
        // The first account pays `amount` to each of the remaining accounts.
        let amount = random.between(1, 99) as i64;
        let amount = |at: usize| if at == 0 { amount * (1 - keys.len() as i64) } else { amount };
        let changes = (0..keys.len()).map(|at| ledger::change(amount(at)));
        let add = |(key, delta): (&Bytes, i64)| Write::Add { key: key.clone(), delta };
        let atomic = |steps| Operation::Write(Write::Atomic { guards: Vec::new(), steps });
        let (operation, is_transfer) = match random.below(10) {
            0 => {
                let steps = keys.iter().zip(changes).map(add).collect();
                (Operation::Write(Write::Steps { requirements: Vec::new(), steps }), true)
            }
            1..3 => (atomic(keys.iter().zip(changes).map(add).map(Step::Write).collect()), true),
            3..5 => (program(&keys, changes), true),
            5 => (program(&keys, std::iter::repeat(0)), false),
            6 => (Operation::GetMany { keys }, false),
            7 => return self.page(&keys[0]),
            _ => return self.audit(),
        };
        (operation, BankOperation { accounts, is_transfer })
    }

    /// Chooses a transfer between three accounts by a call. The call mostly locks the third account
    /// only after it has run once.
    pub fn choose_program(&self, random: &mut Random) -> (Operation, BankOperation) {
        // Accounts with consecutive numbers begin in different shards.
        let first = random.below(ACCOUNTS as u64 - 2) as usize;
        let order = random.pick(&[[0, 2, 1], [0, 2, 1], [1, 2, 0], [0, 1, 2]]);
        let accounts: Vec<usize> = order.iter().map(|more| first + more).collect();
        let keys: Vec<Bytes> = accounts.iter().map(|account| self.keys[*account].clone()).collect();
        let changes = [-2, 1, 1].into_iter().map(ledger::change);
        (program(&keys, changes), BankOperation { accounts, is_transfer: true })
    }

    /// A scan of the accounts in the shard of `key`.
    fn page(&self, key: &Bytes) -> (Operation, BankOperation) {
        let range = KeyRange::prefix(key.slice(..key.len() - 1));
        let accounts =
            (0..ACCOUNTS).filter(|account| range.contains(&self.keys[*account])).collect();
        let (rows_max, bytes_max) = (ACCOUNTS as u32, 1 << 20);
        let page = Operation::Page { range, rows_max, bytes_max, reverse: false, keys_only: false };
        (page, BankOperation { accounts, is_transfer: false })
    }

    /// The accounts of `business` with the values that `answer` shows.
    pub fn seen(&self, business: &BankOperation, answer: &Answer) -> Vec<(usize, i64)> {
        let of_entry = |entry: Option<&Entry>| entry.map_or(0, |entry| number(&entry.value));
        let values: Vec<i64> = match answer {
            Answer::Values(entries) => entries.iter().map(|it| of_entry(it.as_ref())).collect(),
            Answer::Page { rows, .. } => {
                let row =
                    |account: &usize| rows.iter().find(|(key, _)| *key == self.keys[*account]);
                business.accounts.iter().map(|it| of_entry(row(it).map(|row| &row.1))).collect()
            }
            Answer::Written(WriteOutcome::Called { reply }) => {
                reply.split(|byte| *byte == b' ').map(number).collect()
            }
            Answer::Written(WriteOutcome::Atomic { outcomes: Some(outcomes), .. }) => {
                let sum = |outcome: &StepOutcome| match outcome {
                    StepOutcome::Written(WriteOutcome::Number(sum)) => *sum,
                    other => panic!("{other:?} is no sum"),
                };
                outcomes.iter().map(sum).collect()
            }
            other => panic!("{other:?} shows no accounts"),
        };
        business.accounts.iter().copied().zip(values).collect()
    }
}

/// A call that adds `deltas` to `keys`, and only reads a key whose delta is 0. If the first two
/// keys lie in different shards, it does not declare a third key, which its router then has to
/// discover.
fn program(keys: &[Bytes], deltas: impl Iterator<Item = i64>) -> Operation {
    let step = |(key, delta): (&Bytes, i64)| format!("{}={delta}", key.escape_ascii());
    let body = keys.iter().zip(deltas).map(step).collect::<Vec<_>>().join(" ").into();
    let is_spread = keys.len() > 2 && keys[0][..2] != keys[1][..2];
    let keys = keys[..if is_spread { 2 } else { keys.len() }].to_vec();
    Operation::Write(Write::Call(Box::new(Program { keys, guards: Vec::new(), body })))
}

/// Parses a value as a decimal number.
pub fn number(value: &[u8]) -> i64 {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("{} is no number", value.escape_ascii()))
}

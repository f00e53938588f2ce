//! The clients and the judge of the [transfer workload](crate::faults::transfers), at a steady pace.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, ensure};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::step::{Client, Problem, acknowledged};
use crate::clients::rotation::Servers;
use crate::faults::transfers::clients::{Bank, Client as BankClient, Record};
use crate::faults::transfers::judge;
use crate::judge::ledger::{self, Kind};
use crate::load::keys::shard_prefix;

const ACCOUNTS: u32 = 100;
/// One in so many steps reads all accounts.
const STEPS_PER_SUM: u64 = 100;

pub fn bank() -> Arc<Bank> {
    let key = |account| [&shard_prefix(account, ACCOUNTS)[..], b"account"].concat();
    Arc::new(Bank::new((0..ACCOUNTS).map(key).collect(), Duration::ZERO))
}

pub struct Transfers {
    bank: Arc<Bank>,
    client: BankClient,
    random: SmallRng,
    steps: u64,
}

impl Transfers {
    pub fn new(bank: &Arc<Bank>, slot: usize, servers: Servers) -> Transfers {
        let (client, random) =
            (BankClient::new(Arc::clone(bank), servers), SmallRng::seed_from_u64(slot as u64));
        Transfers { bank: Arc::clone(bank), client, random, steps: 0 }
    }
}

impl Client for Transfers {
    const LOAD: &'static str = "transfers";

    async fn step(&mut self) -> Result<(), Problem> {
        self.steps += 1;
        acknowledged(match self.steps % STEPS_PER_SUM {
            0 => self.client.read_all(Kind::Read).await,
            _ => self.client.transfer_once(None, &mut self.random).await,
        })
    }
}

/// Checks that all transfers and sums were strictly serializable, and that each transfer counts once.
pub async fn check_history(clients: Vec<Transfers>, servers: Servers) -> anyhow::Result<()> {
    let reader = BankClient::new(Arc::clone(&clients[0].bank), servers);
    let last = reader.read_at_the_end().await.map_err(Error::msg)?;
    let mut record = Record::default();
    record.extend(clients.into_iter().map(|transfers| transfers.client.record));
    let violations = judge(record, vec![last], ACCOUNTS as usize)?;
    ensure!(violations.is_empty(), "transfers: {}", violations.join("; "));
    Ok(())
}

/// Checks that no transfer is half done, and returns the number of transfers.
pub async fn count(servers: Servers) -> anyhow::Result<u64> {
    let read = BankClient::new(bank(), servers).read_at_the_end().await.map_err(Error::msg)?;
    let values = || read.seen.iter().map(|(_, value)| *value);
    let (sum, halves) =
        (values().map(ledger::balance).sum::<i64>(), values().map(ledger::count).sum::<u64>());
    ensure!(
        sum == 0 && halves.is_multiple_of(2),
        "the accounts have a sum of {sum} after {halves} changes"
    );
    Ok(halves / 2)
}

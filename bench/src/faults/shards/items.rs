//! Items of 1 KiB, stored as strings or as fields of hashes, and clients that check every read.
//!
//! Each item belongs to one client, which therefore knows what it must contain.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::load::connection::{Connection, WriteResult};
use crate::load::latency::Latencies;

pub(super) const ITEM_BYTES: u64 = 1024;

/// Items in one hash, and in one command while filling.
const BATCH_ITEMS: u64 = 256;

const CLIENTS: u64 = 16;
const FILLERS: u64 = 4;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// A number of items, which is a multiple of [`BATCH_ITEMS`].
#[derive(Clone, Copy)]
pub(super) struct Items {
    pub(super) count: u64,
    pub(super) are_hashes: bool,
}

impl Items {
    /// The words that name `item` in a command: a key, or a key and a field.
    fn name(self, item: u64) -> Vec<String> {
        match self.are_hashes {
            true => vec![format!("hash:{:09}", item / BATCH_ITEMS), format!("{item:012}")],
            false => vec![format!("key:{item:012}")],
        }
    }

    /// Writes all items, as of round 0.
    pub(super) async fn fill(self, servers: &[SocketAddr]) -> anyhow::Result<()> {
        let fill_share = async |filler: u64| {
            let mut connection = open(servers, filler).await?;
            for batch in (filler..self.count / BATCH_ITEMS).step_by(FILLERS as usize) {
                let items: Vec<u64> = (batch * BATCH_ITEMS..(batch + 1) * BATCH_ITEMS).collect();
                self.write(&mut connection, &items, 0).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..FILLERS).map(fill_share)).await.map(drop)
    }

    /// Reads and writes random items in turns, until `phase` is `None`. Returns the latencies of
    /// each phase, in which a request counts for the phase of its reply. Then reads everything that
    /// was written, and one item of every batch.
    ///
    /// # Errors
    ///
    /// At the first error reply or wrong value.
    pub(super) async fn load<const PHASES: usize>(
        self,
        servers: &[SocketAddr],
        phase: watch::Receiver<Option<usize>>,
    ) -> anyhow::Result<[Latencies; PHASES]> {
        let clients = (0..CLIENTS).map(|client| self.run_client::<PHASES>(servers, client, &phase));
        let clients = try_join_all(clients).await?;
        Ok(std::array::from_fn(|phase| {
            let mut all = Latencies::new();
            clients.iter().for_each(|client| all.merge(&client[phase]));
            all
        }))
    }

    async fn run_client<const PHASES: usize>(
        self,
        servers: &[SocketAddr],
        client: u64,
        phase: &watch::Receiver<Option<usize>>,
    ) -> anyhow::Result<[Latencies; PHASES]> {
        let mut connection = open(servers, client).await?;
        let mut random = SmallRng::seed_from_u64(client);
        let mut latencies = std::array::from_fn(|_| Latencies::new());
        let mut rounds = HashMap::new();
        for round in 1_u64.. {
            let item = random.random_range(0..self.count / CLIENTS) * CLIENTS + client;
            let sent = Instant::now();
            if round.is_multiple_of(2) {
                self.write(&mut connection, &[item], round).await?;
                rounds.insert(item, round);
            } else {
                self.check(&mut connection, item, &rounds).await?;
            }
            let Some(phase) = *phase.borrow() else { break };
            latencies[phase].record(sent.elapsed());
        }
        let batches = (client..self.count / BATCH_ITEMS).step_by(CLIENTS as usize);
        let samples = batches.map(|batch| batch * BATCH_ITEMS + client);
        for item in samples.chain(rounds.keys().copied()) {
            self.check(&mut connection, item, &rounds).await?;
        }
        Ok(latencies)
    }

    /// Writes `items`, which belong to one batch, with one command.
    async fn write(self, to: &mut Connection, items: &[u64], round: u64) -> anyhow::Result<()> {
        let mut words = vec![if self.are_hashes { "HSET" } else { "MSET" }.to_owned()];
        for (place, item) in items.iter().enumerate() {
            words.extend(
                self.name(*item).into_iter().skip(usize::from(self.are_hashes && place > 0)),
            );
            words.push(value(*item, round));
        }
        let command: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        match to.write(&command, |_| Some(())).await {
            (WriteResult::Acknowledged, _) => Ok(()),
            (failure, _) => bail!("{} {}: {failure:?}", words[0], words[1]),
        }
    }

    /// Reads `item`. `rounds` has the last write of each item since the filling.
    async fn check(
        self,
        from: &mut Connection,
        item: u64,
        rounds: &HashMap<u64, u64>,
    ) -> anyhow::Result<()> {
        let name = self.name(item);
        let mut command = vec![if self.are_hashes { &b"HGET"[..] } else { b"GET" }];
        command.extend(name.iter().map(String::as_bytes));
        let found = from.query(&command).await.map_err(|it| it.context(name.join(" ")))?;
        let round = rounds.get(&item).copied().unwrap_or(0);
        ensure!(found == value(item, round).as_bytes(), "{name:?} is not as last written");
        Ok(())
    }
}

fn value(item: u64, round: u64) -> String {
    format!("{item:015} {round:015} ").repeat(ITEM_BYTES as usize / 32)
}

async fn open(servers: &[SocketAddr], client: u64) -> std::io::Result<Connection> {
    Connection::open(servers[client as usize % servers.len()], REPLY_TIMEOUT).await
}

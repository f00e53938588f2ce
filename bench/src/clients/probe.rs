//! A small steady load that measures the effect of a larger load, or of a repair, on other clients.
//!
//! An open loop: operations are due at fixed times, and latencies count from these times, so that a
//! stall counts for all operations that were due during it. Half are writes, half reads, spread
//! over all shards and servers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use std::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::{RunningClients, Stop};
use crate::load::connection::{Connection, ReadResult, WriteResult};
use crate::load::keys::shard_prefix;
use crate::load::latency::{Latencies, Summary};

/// Number of connections of a probe; each has one operation in flight.
const CONNECTIONS: u32 = 32;
/// A reply that takes longer counts as failed.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const VALUE: [u8; 256] = [b'p'; 256];

/// The measurements of one phase.
#[derive(Clone, Debug, Default)]
pub struct ProbeResult {
    /// Latencies of successful operations.
    pub summary: Summary,
    /// Number of failed operations.
    pub failed: u64,
    /// Failed operations by reason.
    pub failures: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Phase {
    latencies: Latencies,
    failures: BTreeMap<String, u64>,
}

/// A running probe.
pub struct Probe {
    phase: Arc<Mutex<Phase>>,
    clients: RunningClients<()>,
}

impl Probe {
    /// Starts sending `per_second` operations in total to `servers`. The keys lie in `shards`; `of`
    /// is the cluster's total number of shards.
    pub fn start(servers: &[SocketAddr], per_second: u32, shards: &[u32], of: u32) -> Probe {
        let phase = Arc::new(Mutex::new(Phase::default()));
        let mut clients = RunningClients::default();
        let period = Duration::from_secs(1) * CONNECTIONS / per_second.max(1);
        let begin = Instant::now();
        for number in 0..CONNECTIONS {
            let shard = shards[number as usize % shards.len()];
            let client = ProbeClient {
                number,
                prefix: shard_prefix(shard, of),
                servers: Servers::new(servers),
                phase: Arc::clone(&phase),
            };
            clients.spawn(|stop| client.run(begin + period * number / CONNECTIONS, period, stop));
        }
        Probe { phase, clients }
    }

    /// Ends the current phase and returns its measurements. The next one starts.
    pub fn next_phase(&self) -> ProbeResult {
        let phase = std::mem::take(&mut *self.phase.lock().expect("no holder panics"));
        let failed = phase.failures.values().sum();
        ProbeResult { summary: phase.latencies.summary(), failed, failures: phase.failures }
    }

    /// Ends the probe.
    ///
    /// # Errors
    ///
    /// If one of its clients panicked.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.clients.stop().await.map(drop)
    }
}

struct ProbeClient {
    number: u32,
    prefix: [u8; 2],
    servers: Servers,
    phase: Arc<Mutex<Phase>>,
}

impl ProbeClient {
    async fn run(self, begin: Instant, period: Duration, stop: Stop) {
        let mut due = interval_at(begin, period);
        // Operations that were due while this client waited are late, and must count as such.
        due.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let first = self.number as usize;
        let mut connection = RotatingConnection::new(self.servers.clone(), first, REPLY_TIMEOUT);
        let mut operations = 0_u64;
        while !stop.is_requested() {
            let due_at = due.tick().await;
            operations += 1;
            let result = match connection.get().await {
                Ok(open) => self.operate(operations, open).await,
                Err(_) => Err("not connected".to_owned()),
            };
            let mut phase = self.phase.lock().expect("no holder panics");
            match result {
                Ok(()) => phase.latencies.record(due_at.elapsed()),
                Err(failure) => *phase.failures.entry(failure).or_default() += 1,
            }
        }
    }

    async fn operate(&self, operations: u64, connection: &mut Connection) -> Result<(), String> {
        let mut key = self.prefix.to_vec();
        key.extend_from_slice(
            format!("probe{:02}{:03}", self.number, operations / 2 % 100).as_bytes(),
        );
        match operations % 2 {
            0 => match connection.set(&key, &VALUE).await {
                WriteResult::Acknowledged => Ok(()),
                WriteResult::Refused(why) => Err(format!("write refused: {why}")),
                WriteResult::InDoubt(why) => Err(format!("write in doubt: {why}")),
            },
            _ => match connection.get(&key).await {
                ReadResult::Value(_) => Ok(()),
                ReadResult::Refused(why) => Err(format!("read refused: {why}")),
                ReadResult::Lost(why) => Err(format!("read lost: {why}")),
            },
        }
    }
}

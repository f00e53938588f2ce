//! The steady load. Each client repeats one step at a fixed pace, and checks every reply against a small model.
//!
//! * `step`: the pace, and the record of each step.
//! * `rows`, `expiry`, `queue` and `transfers` run at each server, and wait while it is down.
//! * `machine`: a replicated state machine in a program without data.
//! * `disk`: syncs a file of its own, to tell stalls of the disk from those of the servers.
//! * `leak`: the planted leak.
//!
//! What is absent: retries of writes. One with an unknown outcome may take effect at any later time, but only once.

mod disk;
mod expiry;
mod leak;
mod machine;
mod queue;
pub mod rows;
mod step;
pub mod transfers;

pub use disk::DISK_PROBE;

use std::time::Duration;

use super::args::SoakArgs;
use super::record::SharedRecord;
use super::testbed::{SLOTS, Testbed};
use crate::clients::running::RunningClients;
use rows::Rows;
use step::{Client, Pace};
use transfers::Transfers;

/// The number of clients that overwrite rows.
const WRITERS: u32 = 8 * SLOTS as u32;

/// All running clients.
pub struct Load {
    transfers: RunningClients<Transfers>,
    queues: RunningClients<queue::Queue>,
    others: RunningClients<()>,
}

impl Load {
    pub async fn start(
        args: &SoakArgs,
        testbed: &Testbed,
        rows: &Rows,
        record: &SharedRecord,
    ) -> anyhow::Result<Load> {
        let pace = |slot, period| Pace { slot, period, record: record.clone() };
        let every = |overwrites: u32| Duration::from_secs(overwrites.into()) / args.rate;
        let machine = machine::Machine::open(&testbed.cluster).await?;
        let mut load = Load {
            transfers: RunningClients::default(),
            queues: RunningClients::default(),
            others: RunningClients::default(),
        };
        load.add(machine, pace(None, every(50)));
        load.add(
            disk::DiskProbe::new(testbed.cluster.directory())?,
            pace(None, Duration::from_millis(200)),
        );
        for number in 0..WRITERS {
            let slot = number as usize % SLOTS;
            load.add(
                rows.writer(number, WRITERS, testbed.servers(slot)),
                pace(Some(slot), every(WRITERS)),
            );
        }
        let bank = transfers::bank();
        for slot in 0..SLOTS {
            let servers = || testbed.servers(slot);
            load.add(expiry::Expiry::new(slot, servers()), pace(Some(slot), every(50)));
            load.queues.spawn(|stop| {
                pace(Some(slot), every(50)).drive(queue::Queue::new(slot, servers()), stop)
            });
            load.transfers.spawn(|stop| {
                pace(Some(slot), every(100)).drive(Transfers::new(&bank, slot, servers()), stop)
            });
        }
        if args.plant_leak {
            load.add(
                leak::Leak::new(testbed.servers(0).get(0)),
                pace(None, args.duration / leak::STEPS),
            );
        }
        Ok(load)
    }

    fn add(&mut self, client: impl Client, pace: Pace) {
        self.others.spawn(|stop| async { drop(pace.drive(client, stop).await) });
    }

    pub fn request_stop(&self) {
        self.transfers.request_stop();
        self.queues.request_stop();
        self.others.request_stop();
    }

    /// Waits for the last steps, and checks what is left in the queues and accounts.
    pub async fn finish(self, testbed: &Testbed) -> anyhow::Result<()> {
        self.others.stop().await?;
        for queue in self.queues.stop().await? {
            queue.drain().await?;
        }
        transfers::check_history(self.transfers.stop().await?, testbed.servers(0)).await
    }
}

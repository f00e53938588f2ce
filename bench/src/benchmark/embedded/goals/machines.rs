//! Commands for replicated state machines, each of which has a shard of its own.
//!
//! A machine has as many copies as its shard has replicas, so that each command is applied as often
//! as in a Raft library. One of them submits the commands.

use std::io;

use anyhow::ensure;
use flotilla::{Replicated, StateMachine};

use super::drive::{Trial, start};

#[derive(Clone, Copy)]
pub(super) struct Load {
    /// True if each task also waits for its command's output.
    pub(super) executes: bool,
    pub(super) machines: usize,
    pub(super) replicas: u64,
    pub(super) tasks: u64,
    /// The size of a command.
    pub(super) bytes: usize,
}

/// Counts the bytes of all commands.
struct Tally(u64);

impl StateMachine for Tally {
    type Command = Vec<u8>;
    type Output = u64;

    fn apply(&mut self, _index: u64, command: Vec<u8>) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }

    fn snapshot(&self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0.to_le_bytes())
    }

    fn restore(&mut self, _index: u64, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

pub(super) async fn measure(trial: &Trial, load: Load) -> anyhow::Result<f64> {
    let names: Vec<String> =
        (0..load.machines).map(|number| format!("machine{number:03}")).collect();
    let db = start(trial.builder().replicas(load.replicas).split_at(names.iter().skip(1).cloned()))
        .await?;
    let mut copies = Vec::new();
    for _ in 0..load.replicas {
        for name in &names {
            copies.push(db.replicated(name, Tally(0)).await?);
        }
    }
    let submitting = copies[..load.machines].to_vec();
    // The first command waits until the shard has a leader.
    for machine in &submitting {
        machine.execute(&Vec::new()).await?;
    }
    let operation =
        move |task: u64, _: u64| submit(submitting[task as usize % load.machines].clone(), load);
    let done = trial.on_tasks(load.tasks, operation).await?;
    let sent = done.count * load.bytes as u64;
    for machines in copies.chunks(load.machines) {
        let mut applied = 0;
        for machine in machines {
            applied += machine.read(|tally| tally.0).await?;
        }
        ensure!(applied == sent, "the machines have applied {applied} of {sent} bytes");
    }
    db.shutdown().await?;
    Ok(done.per_second)
}

async fn submit(machine: Replicated<Tally>, load: Load) -> anyhow::Result<()> {
    let command = vec![7; load.bytes];
    match load.executes {
        true => machine.execute(&command).await?,
        false => machine.start(&command).await?,
    };
    Ok(())
}

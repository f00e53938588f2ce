//! A replicated state machine that counts its commands, in a program that is connected to all servers.
//!
//! One copy lives for the whole run. Now and then a new one is built from snapshot and log, and must agree with it.

use std::io::{self, Read, Write};

use flotilla::{Engine, Replicated, StateMachine};

use super::step::{Client, Problem};
use crate::cluster::Cluster;

const NAME: &str = "soak";
/// One in so many steps opens a new copy.
const STEPS_PER_COPY: u64 = 200;
/// The machine watches its log. With shorter commands, the shard's history of changes would still be filling up in the
/// second round, which looks like a leak.
const COMMAND_BYTES: usize = 8 << 10;

struct Counter(u64);

impl StateMachine for Counter {
    type Command = String;
    type Output = u64;
    const SNAPSHOT_AFTER_BYTES: u64 = 2 << 20;

    fn apply(&mut self, _index: u64, _command: String) -> u64 {
        self.0 += 1;
        self.0
    }

    fn snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }

    fn restore(&mut self, _index: u64, from: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(from)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}

pub struct Machine {
    engine: Engine,
    copy: Replicated<Counter>,
    steps: u64,
    /// The lowest count that the machine may have.
    certain: u64,
    /// The highest one, with all commands of unknown outcome.
    possible: u64,
}

impl Machine {
    pub async fn open(cluster: &Cluster) -> anyhow::Result<Machine> {
        let addresses = cluster.peer_addresses().into_iter().map(|address| address.to_string());
        let engine = Engine::client(addresses).cluster_name("bench").connect().await?;
        let copy = engine.replicated(NAME, Counter(0)).await?;
        Ok(Machine { engine, copy, steps: 0, certain: 0, possible: 0 })
    }

    async fn execute(&mut self) -> Result<u64, flotilla::Error> {
        let result = self.copy.execute(&"c".repeat(COMMAND_BYTES)).await;
        self.certain += u64::from(matches!(result, Ok(_) | Err(flotilla::Error::Skipped { .. })));
        self.possible +=
            u64::from(result.as_ref().err().is_none_or(flotilla::Error::maybe_committed));
        result
    }

    async fn read_new_copy(&self) -> Result<u64, flotilla::Error> {
        let copy = self.engine.replicated(NAME, Counter(0)).await?;
        copy.read(|counter| counter.0).await
    }
}

impl Client for Machine {
    const LOAD: &'static str = "the state machine";

    async fn step(&mut self) -> Result<(), Problem> {
        self.steps += 1;
        let result = match self.steps % STEPS_PER_COPY {
            0 => self.read_new_copy().await,
            _ => self.execute().await,
        };
        let due = self.certain..=self.possible;
        match result {
            Ok(count) if due.contains(&count) => {
                self.certain = count;
                Ok(())
            }
            Ok(count) => {
                Err(Problem::Violation(format!("it has {count} commands instead of {due:?}")))
            }
            Err(error) if error.is_retryable() || error.maybe_committed() => {
                Err(Problem::Failure(error.to_string()))
            }
            Err(error) => Err(Problem::Violation(error.to_string())),
        }
    }
}

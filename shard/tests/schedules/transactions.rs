//! A client of a schedule that watches an absent key, sometimes puts and deletes a value there, and
//! then tries a transaction. It sends one request at a time to the current leader, and starts over
//! after a refused or lost one.

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use tokio::sync::oneshot::error::TryRecvError;

use crate::common::{Group, Waiter, put};

const TIMEOUT: Duration = Duration::from_secs(2);
const KEY: &str = "absent";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Watch,
    Put,
    Delete,
    Try,
    /// Deletes the value that the transaction wrote.
    CleanUp,
}

pub struct Transactions {
    step: Step,
    waiter: Option<Waiter>,
    /// The version for the guard.
    version: u64,
    /// The key had a value since it was watched, and is absent again.
    was_written: bool,
    pub succeeded: u64,
    /// Number of transactions that failed as expected, because the key was written after the watch.
    pub failed: u64,
}

impl Default for Transactions {
    fn default() -> Self {
        Transactions {
            step: Step::CleanUp,
            waiter: None,
            version: 0,
            was_written: false,
            succeeded: 0,
            failed: 0,
        }
    }
}

impl Transactions {
    /// The next request, or `None` while a reply is pending.
    pub fn next(&mut self, group: &mut Group) -> Option<Event> {
        if self.waiter.is_some() {
            return None;
        }
        let key = || Bytes::from_static(KEY.as_bytes());
        let operation = match self.step {
            Step::Watch => Operation::Watch { keys: vec![key()] },
            Step::Put => Operation::Write(put(KEY, "theirs")),
            Step::Delete | Step::CleanUp => Operation::Write(Write::Delete { keys: vec![key()] }),
            Step::Try => {
                let guards = vec![Guard { key: key(), version: self.version }];
                let steps = vec![flotilla_shard::Step::Write(put(KEY, "mine"))];
                Operation::Write(Write::Atomic { guards, steps })
            }
        };
        let (request, waiter) =
            group.made(operation, TIMEOUT, Origin::default(), Consistency::Linearizable);
        self.waiter = Some(waiter);
        Some(Event::Request(request))
    }

    /// Checks the reply, if there is one. `writes`: a value is put before the next transaction.
    pub fn judge(&mut self, now_ms: u64, writes: bool) {
        let Some(waiter) = &mut self.waiter else { return };
        let answer = match waiter.try_recv() {
            Err(TryRecvError::Empty) => return,
            answer => answer,
        };
        self.waiter = None;
        self.step = match (self.step, answer) {
            (Step::Watch, Ok(Ok(Answer::Values(versions)))) => {
                let version = versions[0].as_ref().expect("a leader knows since when").version;
                let guard = Guard { key: Bytes::new(), version };
                self.version = version;
                self.was_written = false;
                match guard.absent_at() {
                    // The key exists: an earlier write whose reply was lost has taken effect late.
                    None => Step::CleanUp,
                    Some(_) if writes => Step::Put,
                    Some(_) => Step::Try,
                }
            }
            (Step::Put, Ok(Ok(_))) => Step::Delete,
            (Step::Delete, Ok(Ok(_))) => {
                self.was_written = true;
                Step::Try
            }
            (Step::Try, Ok(Ok(Answer::Written(WriteOutcome::Atomic { outcomes, .. })))) => {
                let took_effect = outcomes.is_some();
                assert!(
                    !(took_effect && self.was_written),
                    "at {now_ms} ms a transaction took effect although its absent key had been written"
                );
                self.succeeded += u64::from(took_effect);
                self.failed += u64::from(self.was_written);
                Step::CleanUp
            }
            (Step::CleanUp, Ok(Ok(_))) => Step::Watch,
            _ => Step::CleanUp,
        };
    }
}

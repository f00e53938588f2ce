//! Runs the programs that embed a node, and has their history judged. They start in bursts, so that
//! few of them meet often.
//!
//! What is absent: what they do (`clients::embedded`).

use futures_util::FutureExt;

use super::World;
use super::operator::{OperatorTask, Progress};
use crate::judge::ledger;
use crate::judge::serializable::{self, Rejection};
use crate::sim::clients::embedded::table::History;
use crate::sim::clients::embedded::{Program, workload};
use crate::sim::judges::expiry::ExpiringRead;
use crate::sim::judges::{Rule, Violation};
use crate::sim::state::{Phase, SimEvent};

/// The waker id of a program is this plus its slot.
pub const PROGRAMS: usize = usize::MAX / 4;

/// The number of programs that run at once.
pub const SLOTS: usize = 4;

/// When a read of bank accounts began, and their numbers and values.
type AccountsRead = (u64, Vec<(usize, i64)>);

/// The embedding programs.
#[derive(Default)]
pub struct Programs {
    /// The programs that are running.
    pub tasks: [Option<OperatorTask<Option<AccountsRead>>>; SLOTS],
    /// The history of their rows.
    pub history: History,
    /// The history up to a loss of acknowledged writes. Later operations are not judged.
    pub before_loss: Option<Vec<serializable::Transaction>>,
    /// What transactions have seen of expiring rows, likewise up to a loss.
    expiring: Vec<ExpiringRead>,
}

impl World {
    /// Starts a program in each free slot, on a random node.
    pub(super) fn start_programs(&mut self) {
        let pause = self.sim.delay(self.sim.options.embedding.interval_max);
        self.sim.after(pause, SimEvent::Programs);
        let has_load = matches!(self.phase, Phase::Faults | Phase::Healed | Phase::QuorumLoss);
        for slot in 0..SLOTS {
            if has_load && self.keys.keep_time && !self.runs_program(slot) {
                self.start_program(slot);
            }
        }
    }

    fn start_program(&mut self, slot: usize) {
        let (history, patience) = (self.programs.history.clone(), self.sim.options.patience);
        let (random, called) = (self.sim.random.fork(), self.history_clock.stamp(self.sim.now));
        let reads_accounts = slot == 0 && self.sim.options.transactions > 0;
        let accounts = self.keys.bank.keys().to_vec();
        self.programs.tasks[slot] = self.send(|router, now| {
            let program = Program { router, history, deadline: now.instant + patience };
            async move {
                match reads_accounts {
                    true => {
                        Some((called, workload::read_accounts(program, accounts, random).await?))
                    }
                    false => workload::use_rows(program, random).map(|_| None).await,
                }
            }
        });
        self.poll_program(slot);
    }

    /// True if `slot` has a program whose process is alive.
    pub(super) fn runs_program(&self, slot: usize) -> bool {
        self.programs.tasks[slot].as_ref().is_some_and(|task| {
            self.nodes[task.at].life.as_ref().is_some_and(|life| life.number == task.life)
        })
    }

    /// Polls the program in `slot`.
    pub(super) fn poll_program(&mut self, slot: usize) {
        let Some(task) = self.programs.tasks[slot].take() else { return };
        match self.poll_task(PROGRAMS + slot, task) {
            Progress::Waits(task) => self.programs.tasks[slot] = Some(task),
            Progress::Done(Some((called, seen))) => {
                let (returned, kind) = (self.history_clock.stamp(self.sim.now), ledger::Kind::Read);
                self.ledger.push(ledger::Transaction { called, returned, kind, seen });
            }
            Progress::Done(None) | Progress::Lost => {}
        }
        if self.programs.before_loss.is_none() {
            self.programs.expiring.extend(self.programs.history.take_expiring());
        }
        for (time, what) in self.programs.history.take_counts() {
            self.sim.count(what);
            self.sim.trace.note(&[self.sim.now, slot as u64, time]);
            self.sim.trace.describe(self.sim.now, format_args!("program {slot} at {time}: {what}"));
        }
    }

    /// Ends the programs of the node `at`, which went down.
    pub(super) fn cut_off_programs(&mut self, at: usize) {
        for task in &mut self.programs.tasks {
            task.take_if(|task| task.at == at);
        }
    }

    /// Checks that the history of the programs is strictly serializable.
    pub(super) fn judge_programs(&mut self) -> Result<(), Violation> {
        let Programs { history, before_loss, expiring, .. } = &mut self.programs;
        expiring.iter().try_for_each(ExpiringRead::judge)?;
        let history = before_loss.take().unwrap_or_else(|| history.transactions());
        match serializable::judge(&history) {
            Ok(()) => self.sim.add("transactions of programs judged", history.len() as u64),
            Err(Rejection::TooConcurrent) => {
                self.sim.count("histories too concurrent to be judged")
            }
            Err(Rejection::Anomaly(text)) => {
                return Err(Violation::new(Rule::Serializability, text));
            }
        }
        Ok(())
    }
}

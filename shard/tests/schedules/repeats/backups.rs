//! Point-in-time backups: they contain what was acknowledged before the backup point, and nothing
//! that came later.

use std::time::Duration;

use flotilla_shard::*;
use flotilla_storage::store::{row_of, rows_of};
use tokio::sync::oneshot::error::TryRecvError;

use super::clients::{Client, ObservedReplies, number};
use super::life::leader_of;
use crate::common::{Group, Random, Waiter};

/// A client that takes one backup after another.
#[derive(Default)]
pub struct Backups {
    id: u64,
    node: u64,
    step: Option<CutStep>,
    waiter: Option<Waiter>,
    /// The least and the greatest value of the counter `n` that the current backup may contain.
    bounds: (i64, i64),
}

impl Backups {
    fn ask(&mut self, group: &mut Group, step: CutStep) {
        let range = KeyRange::whole();
        let operation = Operation::Cut { cut: self.id, range, step: step.clone() };
        self.waiter = Some(group.request(self.node, operation, Duration::from_secs(1)));
        self.step = Some(step);
    }

    /// Occasionally starts a backup, or takes the next step of the current one.
    pub fn tend(
        &mut self,
        group: &mut Group,
        random: &mut Random,
        told: &ObservedReplies,
        clients: &[Client],
    ) {
        let Some(waiter) = &mut self.waiter else {
            if random.below(100) == 0
                && let Some(leader) = leader_of(group)
            {
                (self.id, self.node) = (self.id + 1, leader);
                self.ask(group, CutStep::Pin);
            }
            return;
        };
        let answer = match waiter.try_recv() {
            Err(TryRecvError::Empty) => return,
            answer => answer,
        };
        self.waiter = None;
        let Ok(Ok(Answer::Cut(answer))) = answer else { return };
        match (self.step.take(), answer) {
            (Some(CutStep::Pin), CutAnswer::Pinned(_)) => {
                let busy = clients.iter().filter(|client| client.is_busy()).count();
                let least = told.numbers.last().copied().unwrap_or(0);
                self.bounds = (least, (told.numbers.len() + busy) as i64);
                self.ask(group, CutStep::Confirm);
            }
            (Some(CutStep::Confirm), CutAnswer::Done) => {
                let chunk = CutStep::Chunk { after: None, since: 0, bytes_max: 1 << 20 };
                self.ask(group, chunk);
            }
            (Some(CutStep::Chunk { .. }), CutAnswer::Chunk(chunk)) => {
                let rows = rows_of(&chunk.rows).expect("whole rows");
                let row = rows.iter().find(|(key, _)| key == "n");
                let value = row.map(|(key, row)| row_of(key, row).expect("a row").value);
                let (found, (least, most)) = (value.map_or(0, |value| number(&value)), self.bounds);
                assert!((least..=most).contains(&found), "{found} is not in {least} to {most}");
            }
            _ => {}
        }
    }
}

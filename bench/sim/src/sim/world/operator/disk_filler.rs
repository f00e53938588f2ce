//! A client that fills the small disks of a combined run, deletes its data a while later, and
//! begins again.
//!
//! No disk grows when the faults end. The client deletes once more, and then all disks must regain
//! free space without further help, whatever was in progress when they filled. The one exception is
//! a handover below format 20 (`lent_space`).
//!
//! What is absent: when a disk counts as full (`disk`).

use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_router::{RouteError, Router};
use flotilla_shard::{BatchChange, KeyRange, Operation, Write};

use super::{FILLER, FillStage, Progress};
use crate::sim::clients::lists;
use crate::sim::clock::{Nanos, nanos};
use crate::sim::options::combined::Ballast;
use crate::sim::state::Phase;
use crate::sim::world::World;

/// The first key of the ballast, the data that fills the disks. It lies among the keys of the other
/// clients.
pub const BALLAST: &str = "01/q";

/// The size of a string or an element, and their number in one write.
const ITEM_BYTES: usize = 7000;
const ITEMS: u64 = 3;

/// How long the client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(3);

/// The longest time for which the client leaves the disks full, or empty.
const PAUSE_MAX: Duration = Duration::from_secs(8);

impl World {
    /// Begins the disk filler's next write or deletion, unless it is pausing or has a request in
    /// flight.
    pub(crate) fn fill(&mut self) {
        let Some(ballast) = self.sim.options.combined.and_then(|it| it.ballast) else { return };
        self.poll_disk_filler();
        let (filling, is_over) = (&mut self.filling, self.phase != Phase::Faults);
        if filling.task.is_some() || !self.keys.keep_time {
            return;
        }
        if is_over && filling.stage == FillStage::Fills && filling.written > 0 {
            filling.stage = FillStage::Deletes;
        }
        if self.sim.now < filling.pause_until && !is_over {
            return;
        }
        self.filling.task = match filling.stage {
            FillStage::Fills if is_over => None,
            FillStage::Fills => {
                let (write, first) = (filling.written, filling.written * ITEMS);
                filling.written = write + 1;
                let write = Operation::Write(more(ballast, first));
                self.send(|router, now| {
                    let written = router.start(write, now.instant + PATIENCE);
                    async move { written.await.map(drop) }
                })
            }
            FillStage::Deletes => {
                self.send(|router, now| delete(router, ballast, now.instant + PATIENCE))
            }
        };
        self.poll_disk_filler();
    }

    /// Polls the disk filler's request.
    pub(crate) fn poll_disk_filler(&mut self) {
        let Some(task) = self.filling.task.take() else { return };
        match (self.poll_task(FILLER, task), self.filling.stage) {
            (Progress::Waits(task), _) => self.filling.task = Some(task),
            (Progress::Done(Err(RouteError::DiskFull)), FillStage::Fills) if self.is_filled() => {
                self.sim.count("disks filled");
                (self.filling.stage, self.filling.pause_until) =
                    (FillStage::Deletes, self.end_of_pause());
            }
            (Progress::Done(Ok(())), FillStage::Deletes) => {
                self.sim.trace.describe(self.sim.now, format_args!("the ballast is deleted"));
                (self.filling.stage, self.filling.pause_until) =
                    (FillStage::Fills, self.end_of_pause());
                self.filling.written = 0;
            }
            _ => {}
        }
    }

    fn end_of_pause(&mut self) -> Nanos {
        self.sim.now + nanos(self.sim.random.duration(Duration::ZERO, PAUSE_MAX))
    }

    fn is_filled(&self) -> bool {
        self.nodes.iter().filter_map(|node| node.life.as_ref()).any(|life| life.room.is_full)
    }

    /// True if the client has deleted all that it wrote.
    pub(crate) fn is_ballast_deleted(&self) -> bool {
        self.filling.written == 0 && self.filling.stage != FillStage::Deletes
    }

    /// Describes a disk that still lacks free space; `None` if there is none.
    pub(crate) fn lack_of_room(&self) -> Option<String> {
        if !self.is_ballast_deleted() {
            return Some("the data that fill the disks cannot be deleted".to_owned());
        }
        let mut lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        let life = lives.find(|life| life.room.is_scarce)?;
        let state = if life.room.is_full { "full" } else { "nearly full" };
        let (node, bytes) = (life.at + 1, life.room.taken_bytes());
        let handover = self.unfinished_handover().unwrap_or("no handover is left".to_owned());
        Some(format!(
            "the disk of node {node} is {state} with {bytes} B although the data that filled it are deleted; {handover}"
        ))
    }
}

/// A write of further items, from the one with the number `first` on.
fn more(ballast: Ballast, first: u64) -> Write {
    if ballast.is_list {
        return lists::push(BALLAST.into(), ITEMS, ITEM_BYTES);
    }
    let put = |number| BatchChange::Put {
        key: format!("{BALLAST}{number:06}").into(),
        value: vec![b'.'; ITEM_BYTES].into(),
    };
    Write::Batch { changes: (first..first + ITEMS).map(put).collect(), if_all_absent: false }
}

async fn delete(router: Router, ballast: Ballast, deadline: Instant) -> Result<(), RouteError> {
    if !ballast.is_list {
        return router.delete_range(KeyRange::prefix(BALLAST), deadline).await;
    }
    let delete = Write::Delete { keys: vec![Bytes::from(BALLAST)] };
    router.start(Operation::Write(delete), deadline).await.map(drop)
}

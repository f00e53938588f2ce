//! Gives one replica on a stage a wrong value with right checksums, as faulty memory does, and follows that value.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_router::transport::PeerMessage;
use flotilla_shard::effects::Event;
use flotilla_shard::raft::Message;
use flotilla_shard::{Condition, Expiry, GroupId, Operation, Write};

use super::operator::loss_during_faults::SetAsideKeys;
use super::stage::{B, SHARDS, Stage};
use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Group, Violation};
use crate::sim::state::{SimEvent, name};

/// The shard with the wrong value.
pub const FORGED: GroupId = SHARDS[1];

const RIGHT: &[u8] = b"the right value";
const WRONG: &[u8] = b"the wrong value";

impl Stage {
    /// Writes a row whose entry reaches the follower on node `at` with another value. All checkpoints are older.
    pub fn forge(&mut self, at: usize) -> Result<(), Violation> {
        self.put(0, B + 1)?;
        self.wait(1000)?;
        for node in 0..self.world.nodes.len() {
            self.program(node).router.set_aside_with(Arc::new(SetAsideKeys::default()));
        }
        self.checkpoint_forged()?;
        self.world.sim.judges.forged(Group(FORGED.0));
        self.hold(move |_, to, _| to == at);
        let put = Operation::Write(Write::Put {
            key: key_of(B),
            value: RIGHT.into(),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        });
        self.run(0, |it| async move { it.router.start(put, it.deadline).await.ok() })?;
        self.await_held()?;
        self.held.iter_mut().for_each(falsify);
        self.release();
        self.until("the wrong value", |stage| !stage.wrong_copies(&[at]).is_empty())
    }

    /// From now on, no further replica on these nodes may get the wrong value.
    pub fn watch_forgery(&mut self, nodes: &[usize]) {
        self.watched = nodes.to_vec();
    }

    /// The intact replicas on `nodes` that have the wrong value, by group and node.
    pub fn wrong_copies(&self, nodes: &[usize]) -> BTreeSet<(Group, u64)> {
        let mut copies = BTreeSet::new();
        for life in nodes.iter().filter_map(|at| self.world.nodes[*at].life.as_ref()) {
            for (group, hosted) in life.replicas.iter().filter(|(_, it)| it.is_whole()) {
                let row = hosted.replica.view().get(&key_of(B));
                if matches!(row, Ok(Some(row)) if row.value == WRONG) {
                    copies.insert((Group(group.0), name(life.at).0));
                }
            }
        }
        copies
    }

    pub(super) fn judge_forgery(&mut self) -> Result<(), Violation> {
        if self.watched.is_empty() {
            return Ok(());
        }
        let copies = self.wrong_copies(&self.watched);
        self.world.sim.judges.wrong_copies(&copies);
        self.world.sim.judges.verdict()
    }

    /// Starts the node `at`, which was killed, and gives it time to catch up.
    pub fn bring_back(&mut self, at: usize) -> Result<(), Violation> {
        self.world.nodes[at].is_away = false;
        self.world.open(at);
        self.wait(2000)
    }

    /// Makes the replica of the forged shard on node `at` ask for a snapshot, which includes the forged row.
    pub fn request_snapshot(&mut self, at: usize) -> Result<(), Violation> {
        self.checkpoint_forged()?;
        self.tell_forged(at, Event::RowsLost { generation: u64::MAX });
        Ok(())
    }

    fn checkpoint_forged(&mut self) -> Result<(), Violation> {
        (0..self.world.nodes.len()).for_each(|at| self.tell_forged(at, Event::Freeze));
        self.wait(1000)
    }

    fn tell_forged(&mut self, at: usize, event: Event) {
        self.world.with_incarnation(at, None, |life, _, _| {
            life.mailbox.put(FORGED, event);
            true
        });
    }
}

/// Replaces the right value in the entries that `event` delivers.
fn falsify(event: &mut SimEvent) {
    let SimEvent::Message { message, .. } = event else { return };
    let PeerMessage::Raft(raft) = &mut **message else { return };
    let Message::Append { entries, .. } = &mut raft.message else { return };
    for entry in entries {
        if let Some(at) = entry.payload.windows(RIGHT.len()).position(|it| it == RIGHT) {
            let parts = [&entry.payload[..at], WRONG, &entry.payload[at + RIGHT.len()..]];
            entry.payload = parts.concat().into();
        }
    }
}

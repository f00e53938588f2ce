//! What the operator of shards with one replica does when damage lasts, and what that operator is told.

use flotilla_shard::GroupId;
use flotilla_shard::effects::Event;
use flotilla_shard::loss::{DiscardOrder, Loss};
use flotilla_storage::store::OlderRows;
use tokio::sync::oneshot;

use super::life::{Life, NODES};
use super::model::key;
use crate::sim::judges::{Rule, Violation};
use crate::sim::node::HostedReplica;

impl Life<'_> {
    fn replicas(&self) -> impl Iterator<Item = &HostedReplica> {
        let lives = self.stage.world.nodes.iter().filter_map(|node| node.life.as_ref());
        lives.flat_map(|life| life.replicas.values())
    }

    /// True if a replica of the key's shard reports an entry that waits for a row. During a split, or a transaction, the
    /// key may depend on any other shard.
    pub(super) fn has_waiting_entry(&self, number: u64) -> bool {
        let mut owners =
            self.replicas().filter(|it| it.replica.descriptor().range.contains(&key(number)));
        let waits = |it: &HostedReplica| it.status.damage().has_waiting_entry;
        let is_linked = |it: &HostedReplica| {
            it.replica.has_transactions()
                || *it.replica.handover_role() != flotilla_shard::HandoverRole::Idle
        };
        owners.any(waits) || self.replicas().any(is_linked) && self.replicas().any(waits)
    }

    /// Accepts the loss of all bad blocks. False if a shard has refused that.
    pub(super) fn give_up(&mut self) -> Result<bool, Violation> {
        if self.replicas().any(|it| it.status.damage().has_waiting_entry) {
            // The first start may end before its checkpoint.
            for ms in [self.random.below(8), 3000] {
                self.start_accepting_loss(ms)?;
            }
        }
        let mut is_complete = true;
        for at in 0..NODES {
            let life = self.stage.world.nodes[at].life.as_ref().expect("all nodes are up");
            for group in Vec::from_iter(life.replicas.keys().copied()) {
                is_complete &= self.discard(at, group)?;
            }
        }
        Ok(is_complete)
    }

    fn start_accepting_loss(&mut self, ms: u64) -> Result<(), Violation> {
        self.restart();
        for life in self.stage.world.nodes.iter_mut().filter_map(|node| node.life.as_mut()) {
            life.replicas.values_mut().for_each(|hosted| hosted.replica.accept_data_loss());
        }
        self.stage.wait(ms)?;
        for guess in Vec::from_iter(self.replicas().filter_map(|it| it.status.damage().guess)) {
            self.note("guesses", &guess);
            self.model.allow_absence(|key| guess.unknown.contains(key));
            self.model.allow_any(|key| guess.doubtful.contains(key));
        }
        Ok(())
    }

    /// False if the shard has refused, or the node has crashed meanwhile.
    fn discard(&mut self, at: usize, group: GroupId) -> Result<bool, Violation> {
        let (rows, mut held) = oneshot::channel();
        let mut has_damage = false;
        self.stage.world.with_incarnation(at, None, |life, _, _| {
            has_damage = life.lifecycle.store.check_table_files(group).is_err();
            if let Some(hosted) = life.replicas.get_mut(&group).filter(|_| has_damage) {
                hosted.replica.discard(DiscardOrder { is_copy: false, rows });
                life.mailbox.put(group, Event::Tick);
            }
            true
        });
        self.stage.wait(if has_damage { 300 } else { 0 })?;
        let Ok(Ok(held)) = held.try_recv() else { return Ok(!has_damage) };
        let failed =
            |why: String| Violation::new(Rule::Liveness, format!("a discard has failed: {why}"));
        let loss = Loss::of(&held.view, OlderRows::Deleted).map_err(|it| failed(it.to_string()))?;
        let Some(loss) = loss else { return Ok(true) };
        self.note("discards", (group, &loss.blocks, &loss.deleted));
        // Only a key that a harmed block hides may go, and only if it was named, or lies in a named range.
        let harmed = Vec::from_iter(self.harm.keys.iter().copied().map(key));
        self.model.allow_absence(|key| {
            harmed.contains(key) && loss.blocks.iter().any(|it| it.keys.encloses(key))
        });
        let mut done = held.discard(loss);
        if self.random.permille(300) {
            self.stage.wait(self.random.below(30))?;
            return self.crash().map(|()| false);
        }
        self.stage.wait(300)?;
        done.try_recv().map(|()| true).map_err(|it| failed(it.to_string()))
    }
}

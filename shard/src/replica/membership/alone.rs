//! A replica that describes itself when most voters are lost, and goes on without them.
//!
//! The members change by an ordinary entry of the log, whose only voter is this replica. Others that are left become
//! learners: their logs follow this one, and the planner has them vote again. Behind it comes a restore of nothing, by
//! which new rows get versions that the lost voters have never given: a client that knows one of these must not take
//! another row for the one that it has read. A restore of a backup that was under way stays as it is.
//!
//! A shard without any copy begins in the same way, with a replica that was just born. So all that distinguishes it from a new
//! shard is in its log, from which later replicas begin.
//!
//! What is absent: the choice of the replica, and whether the others are really lost (the router's `recovering`).

use crate::command::{Change, Command, MembersChange, Origin, RestoreStep, Write};
use crate::descriptor::NodeId;
use crate::format::{FORMAT_10, Format};
use crate::members::Members;
use crate::replica::Replica;
use crate::replica::effects::Now;
use crate::survivors::{Condition, GoOnAlone, PinnedCopy, Survivor, skipping_key};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Index;
use flotilla_storage::KeyRange;
use flotilla_storage::store::Row;

/// Restores count up from the latest in steps of 2³². This one is far above those that the lost voters may have seen.
const RESTORES_SKIPPED: u64 = 1 << 48;

impl Replica {
    /// What this replica has, on this `node`.
    pub(in crate::replica) fn describe(&self, now: &Now, node: NodeId) -> Survivor {
        let descriptor = self.descriptor().clone();
        let condition = if self.suspect {
            Condition::Suspect
        } else if self.raft.installing().is_some() {
            Condition::Installing
        } else if self.rows_lost {
            Condition::LacksRows
        } else {
            Condition::Whole
        };
        // The published status forgets no leader while the replica may not campaign, for example on a full disk.
        let apart_ms = now.time.since(self.raft.took_part_until()).as_millis() as u64;
        let had_leader = self.status.lag(now.time, &descriptor).had_leader;
        // Also a replica that lags behind hears from its leader.
        let had_all = self.raft.commit() >= self.lag.committed().max(self.raft.known_commit());
        let contact_ms =
            if had_leader && had_all { now.wall_ms.saturating_sub(apart_ms) } else { 0 };
        Survivor {
            node,
            replica: self.id,
            format: self.machine.format(),
            members: self.members_in_use().unwrap_or_else(|| self.members()),
            conf_version: self.membership.version.max(descriptor.epoch.conf_version),
            descriptor,
            before_giving: self.handover_role().before_giving().cloned(),
            term: self.raft.term(),
            base: self.raft.base(),
            runs: self.raft.term_starts().collect(),
            last: self.raft.last(),
            commit: self.raft.commit(),
            version: self.version(),
            condition,
            leads: self.leads(),
            leaderless_ms: if self.leads() { 0 } else { apart_ms },
            complete_until_ms: contact_ms.max(self.machine.stamp_ms()),
        }
    }

    /// The rows of `keys`, as far as this replica has applied its log.
    pub(in crate::replica) fn pin_copy(&self, keys: Vec<KeyRange>) -> PinnedCopy {
        let view = self.machine.shard().view().at(self.machine.stamp_ms());
        let pin = |range: KeyRange| (range.clone(), view.pin_rows().within(range));
        PinnedCopy {
            descriptor: self.descriptor().clone(),
            replica: self.id,
            format: self.machine.format(),
            version: self.version(),
            expiring_until_ms: self.machine.meta().expiring_until_ms,
            parts: keys.into_iter().map(pin).collect(),
        }
    }

    /// Becomes the only voter, unless the log has changed since the order was given.
    pub(in crate::replica) fn go_on_alone(&mut self, now: &Now, order: GoOnAlone) {
        let GoOnAlone { voter, last, format, learners, term, conf_version, .. } = order;
        if voter.replica != self.id || self.raft.last() != last || self.raft.installing().is_some()
        {
            return;
        }
        let members = {
            let next_replica = order.next_replica;
            Members { voters: vec![voter], outgoing: Vec::new(), learners, next_replica }
        };
        // The entry that raises the shard may be in the log, and not applied without a leader.
        let rise = Change::RaiseFormat { format };
        let (at, previous) = (last.index.next().next(), self.raft.configuration_index());
        let change = MembersChange { at, previous, conf_version, members };
        let changes = [rise, Change::Members(Box::new(change))];
        // It cannot know the writes of earlier sessions.
        let refuse_until_ms = (last.index == Index(0)).then_some(now.wall_ms);
        let changes = changes.into_iter().chain(self.skip(format, order.version, refuse_until_ms));
        let encode = |change| {
            let (origin, stamp_ms) = (Origin::default(), 0);
            let value_bytes_max = self.options.value_bytes_max;
            Command { origin, stamp_ms, value_bytes_max, change }.encode()
        };
        let payloads = changes.map(encode).collect();
        if self.raft.go_on_alone(now.time, term, payloads) {
            tracing::warn!(
                group = self.group.0,
                last = last.index.0,
                "most voters are lost for good: this replica goes on without them"
            );
        }
    }

    /// Restores a row with a high version, and deletes it again. Then a restore of nothing refuses sessions.
    fn skip(&self, format: Format, version: u64, refuse_until_ms: Option<u64>) -> Vec<Change> {
        if format < FORMAT_10 {
            return Vec::new();
        }
        let mut changes = Vec::new();
        let mut restore = self.machine.restores().latest.saturating_add(RESTORES_SKIPPED);
        let mut add = |range: KeyRange, steps: Vec<RestoreStep>| {
            let begin = RestoreStep::Begin { backup: !restore, range: range.clone() };
            for step in [begin].into_iter().chain(steps) {
                let (range, step) = (range.clone(), Box::new(step));
                changes.push(Change::Write(Write::Restore { restore, range, step }));
            }
            restore = restore.saturating_add(1);
        };
        let range = &self.descriptor().range;
        if let Some(key) = skipping_key(range).filter(|_| !planted(Mutation::ReuseVersions)) {
            let row = Row { version, flags: 0, expires_at_ms: None, value: Bytes::new() };
            let only = KeyRange::new(key.clone(), Some(KeyRange::successor(&key)));
            add(only, vec![RestoreStep::Rows(vec![(key, row)]), RestoreStep::Cancel]);
        }
        if let Some(refuse_until_ms) = refuse_until_ms {
            add(range.clone(), vec![RestoreStep::Open { refuse_until_ms }]);
        }
        changes
    }
}

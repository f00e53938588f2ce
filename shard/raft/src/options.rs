//! Configuration of a replica, its limits, and its state restored from disk.

use std::time::Duration;

use crate::{
    error::RecoveryError,
    hard_state::HardState,
    quorum::configuration::Configuration,
    types::{Index, Position, ReplicaId, Term},
};

/// Configuration. Equal on all replicas of a group, except for `id`, `seed`, `suspect` and
/// `may_lead`.
#[derive(Clone, Debug)]
pub struct Options {
    /// Id of this replica. Not 0.
    pub id: ReplicaId,
    /// The voters of the group's first configuration. [`Recovered::configurations`] has later ones.
    pub voters: Vec<ReplicaId>,
    /// Returns the configuration that a payload contains, if any. Called for each entry that is
    /// appended to the log. Must depend on the payload alone.
    pub configuration_in: fn(&[u8]) -> Option<Configuration>,
    /// Shortest time without a leader after which a follower campaigns. Each timeout is drawn at
    /// random from `[election_timeout, 2 * election_timeout)`.
    pub election_timeout: Duration,
    /// Interval between heartbeats of a leader. Well below `election_timeout`, so that a few lost
    /// heartbeats do not cause an election.
    pub heartbeat_interval: Duration,
    /// Seed of the election timeouts. Must differ between the replicas of a group.
    pub seed: u64,
    /// This replica may have lost content of its journal. It records who leads, but neither votes
    /// nor acknowledges nor campaigns.
    pub suspect: bool,
    /// The earliest term in which this replica campaigns, if its data is an old copy that may lack
    /// later terms. A second leader in a forgotten term could write conflicting entries that no
    /// replica would detect. Until it has caught up, the replica wins only if all voters agree, or
    /// if the others stay silent for long. 0: it has forgotten nothing.
    pub campaign_from: Term,
    /// Use pre-votes: find out whether an election could succeed before raising the term.
    pub pre_vote: bool,
    /// A leader that has received nothing from a quorum for an election timeout steps down, and a
    /// follower that has received a message from its leader within one ignores candidates.
    pub check_quorum: bool,
    /// A leader whose oldest write has been in flight for longer than this transfers leadership
    /// while there is an eligible follower with a working disk, and steps down if the transfer
    /// fails.
    pub disk_stall_max: Duration,
    /// If false, this replica votes and acknowledges, but campaigns only as a last resort, or if it
    /// is the only voter. Changed by [`Event::MayLead`](crate::Event::MayLead).
    pub may_lead: bool,
    /// Enables leases: replicas promise their leader not to vote for others for an election
    /// timeout, so that it may read without a round of heartbeats. `None`: no promises.
    pub leases: Option<Leases>,
    /// Bounds on memory and message sizes.
    pub limits: Limits,
}

/// Settings of leader leases. A voter's promise lasts an election timeout on its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leases {
    /// Whether this replica, as leader, serves reads by its lease. As a follower it makes lease
    /// promises either way.
    pub reads: bool,
    /// Bound on how much faster or slower than true time a clock may run, in millionths: 10,000 is
    /// one per cent. With a bound of a million there are no leases. The time of day does not
    /// matter.
    pub clock_drift_max_ppm: u32,
}

/// Bounds on memory and message sizes. Byte limits count [`Entry::bytes`](crate::Entry::bytes): the
/// payload plus 32 bytes. One entry always passes where a limit could otherwise stop all progress.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest payload that may be proposed. Longer ones are refused.
    pub entry_bytes_max: usize,
    /// Most bytes of entries in one append message.
    pub message_bytes_max: usize,
    /// Most entries in one append message.
    pub message_entries_max: usize,
    /// Most bytes of entries sent to one follower and not yet acknowledged.
    pub inflight_bytes_max: usize,
    /// Most append messages sent to one follower and not yet acknowledged.
    pub inflight_messages_max: usize,
    /// Most bytes of proposals that wait for a quorum or for the leader's own disk. Further
    /// proposals are refused as busy.
    pub uncommitted_bytes_max: usize,
    /// Bytes of the log's tail kept in memory. Entries that are not both durable here and committed
    /// are kept beyond it; the other limits bound them.
    pub cache_bytes_max: usize,
    /// Most bytes of entries to apply in one [`Ready`](crate::Ready).
    pub apply_bytes_max: usize,
    /// Most reads that wait to be confirmed. Further reads are refused as busy.
    pub reads_pending_max: usize,
}

impl Default for Limits {
    /// Limits for a few replicas and for rare entries of up to 32 MiB. A follower's window of 4 MiB
    /// covers a round trip of 10 ms at 400 MB/s; the cache covers a restart of a peer at moderate
    /// load.
    fn default() -> Self {
        Self {
            entry_bytes_max: 33 << 20,
            message_bytes_max: 256 << 10,
            message_entries_max: 4096,
            inflight_bytes_max: 4 << 20,
            inflight_messages_max: 256,
            uncommitted_bytes_max: 64 << 20,
            cache_bytes_max: 1 << 20,
            apply_bytes_max: 1 << 20,
            reads_pending_max: 16 << 10,
        }
    }
}

/// State of a replica restored from disk. The default is a replica that has never run; it has made
/// no promises, so it need not wait before it votes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Term, vote and a lower bound of the commit index.
    pub hard_state: HardState,
    /// The log is compacted up to this position; `(0, 0)` if nothing was compacted.
    pub base: Position,
    /// First position of each run of entries with equal terms above the base. Indexes and terms
    /// ascend; the first run begins at `base.index + 1`. Empty if the log is empty above the base.
    pub term_starts: Vec<Position>,
    /// Index of the last entry; `base.index` if there is none above the base.
    pub last_index: Index,
    /// Applied index of the state machine. Has no meaning if `needs_snapshot`.
    pub applied: Index,
    /// The state machine is lost or unreadable, but the log is intact. The replica votes and
    /// acknowledges, but until a snapshot is installed it applies nothing and campaigns only as a
    /// last resort.
    pub needs_snapshot: bool,
    /// Configurations with the indexes of their entries, ascending: the state machine's, unless it
    /// is the group's first, then all in log entries after `applied`, or in the whole log if
    /// `needs_snapshot`. They may be uncommitted.
    pub configurations: Vec<(Index, Configuration)>,
}

impl Recovered {
    /// Completes the installation of a snapshot that a restart interrupted. Call this after every
    /// restart, with the position at which the rows in the store end.
    ///
    /// Returns true if the rows were replaced just before the restart and the log does not continue
    /// from them. `self` then begins after `rows`, and the caller must empty the journal's log and
    /// restart it after `rows`, durably, before it creates the replica. If the rows were not
    /// replaced, or the log contains that entry, nothing needs to be done: the core removes the
    /// intent by itself.
    ///
    /// Rows that end below the log's base change nothing here: the log above the base may hold the
    /// only copy of entries that this replica has acknowledged, and there is no proof that a
    /// snapshot covers them. Such rows count as missing: see [`Recovered::needs_snapshot`].
    pub fn resume_after_swap(&mut self, rows: Position) -> bool {
        let lacks = self.hard_state.installing == Some(rows)
            && rows.index >= self.base.index
            && self.term_at(rows.index) != Some(rows.term);
        if lacks {
            *self = std::mem::take(self).restarted_at(rows);
        }
        lacks
    }

    /// The term of the entry at `index`, or of the base; `None` if the log has no entry there.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.base.index || index > self.last_index {
            return None;
        }
        let run = self.term_starts.iter().rev().find(|run| run.index <= index);
        Some(run.map_or(self.base.term, |run| run.term))
    }

    /// The same replica with an empty log that begins after `base`, the end of its rows.
    pub(crate) fn restarted_at(self, base: Position) -> Self {
        let (last_index, applied) = (base.index, base.index);
        let mut configurations = self.configurations;
        configurations.retain(|(index, _)| *index <= base.index);
        Self { base, term_starts: Vec::new(), last_index, applied, configurations, ..self }
    }

    /// Checks that this can be the state of a healthy replica.
    ///
    /// # Errors
    ///
    /// [`RecoveryError`] names the contradiction. Such a replica has lost content: open it as
    /// suspect.
    pub fn validate(&self) -> Result<(), RecoveryError> {
        let too_short =
            |what, index| RecoveryError::LogTooShort { what, index, last: self.last_index };
        if self.last_index < self.base.index {
            return Err(too_short("the compacted base", self.base.index));
        }
        if self.last_index < self.hard_state.commit {
            return Err(too_short("the commit index", self.hard_state.commit));
        }
        if !self.needs_snapshot && self.last_index < self.applied {
            return Err(too_short("the applied index", self.applied));
        }
        if !self.needs_snapshot && self.applied < self.base.index {
            return Err(RecoveryError::Gap { base: self.base.index, applied: self.applied });
        }
        let is_ascending = self.configurations.windows(2).all(|pair| pair[0].0 < pair[1].0);
        if !is_ascending || self.configurations.last().is_some_and(|it| it.0 > self.last_index) {
            return Err(RecoveryError::Terms { what: "configurations are not those of this log" });
        }
        if self.last_index > Index::MAX {
            return Err(RecoveryError::Terms { what: "the last index is out of range" });
        }
        let Some(first) = self.term_starts.first() else {
            return if self.last_index == self.base.index {
                Ok(())
            } else {
                Err(RecoveryError::Terms { what: "entries above the base have no term" })
            };
        };
        if first.index != self.base.index.next() {
            return Err(RecoveryError::Terms { what: "the first run does not follow the base" });
        }
        if first.term < self.base.term || first.term.0 == 0 {
            return Err(RecoveryError::Terms { what: "the first run is older than the base" });
        }
        for pair in self.term_starts.windows(2) {
            if pair[1].index <= pair[0].index || pair[1].term <= pair[0].term {
                return Err(RecoveryError::Terms { what: "runs are not in growing order" });
            }
        }
        let newest = self.term_starts[self.term_starts.len() - 1];
        if newest.index > self.last_index {
            return Err(RecoveryError::Terms { what: "a run begins after the last entry" });
        }
        if newest.term > self.hard_state.term {
            return Err(RecoveryError::Terms { what: "an entry is newer than the current term" });
        }
        Ok(())
    }
}

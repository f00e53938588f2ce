//! What a replica does about rows that it cannot read.
//!
//! | situation | reaction |
//! | --- | --- |
//! | another replica may have the rows | It hands over, and waits for a snapshot. If only a bad block was to blame and that heals, it goes on with its own rows. |
//! | it leads, has a bad block, and no follower has rows | It serves reads as a *last resort*. It takes no writes, because its followers could not compact their logs. |
//! | it is the only voter | It serves what it can read. An entry that needs an unreadable row waits, and the shard with it. |
//!
//! Invariants:
//!
//! * No entry is applied without its rows, unless it was in the log at a start that accepted the loss, and the shard has
//!   no other member. A learner would diverge, and has the better copy.
//! * Rows that were lost for any other reason than a bad block never return.
//!
//! What is absent: finding and probing bad blocks (`flotilla_storage`), and giving data up (`giving_up`).

use super::Replica;
use super::effects::{Effects, Now, Observed};
use crate::descriptor::META_GROUP;
use crate::request::Refusal;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{self as raft, Index, Term, Time};
use std::time::Duration;

/// The interval at which a replica asks the store about bad blocks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of checkpoints beside a bad block.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);

/// The damage that a replica knows of.
#[derive(Default)]
pub(super) struct Damage {
    /// A bad block, as of the last check.
    block: Option<String>,
    /// Other damage, found while no other replica voted.
    lasting: Option<String>,
    /// Why the next entry cannot be applied.
    waits_for: Option<String>,
    /// The term in which the rows were lost, if they may return.
    lost_in: Option<Term>,
    is_last_resort: bool,
    check_at: Time,
    flush_at: Time,
    /// Entries through this index may be applied without their rows.
    guess_through: Index,
    /// The published status has a problem.
    is_published: bool,
}

impl Damage {
    /// True if the rows are known to be damaged. A removed replica may then have the only intact copy.
    pub(super) fn is_any(&self) -> bool {
        self.block.is_some() || self.lasting.is_some()
    }

    pub(super) fn next_tick(&self) -> Time {
        if self.block.is_some() || self.lost_in.is_some() { self.check_at } else { Time::NEVER }
    }

    /// The rows that the next entry needs have arrived.
    pub(super) fn end_wait(&mut self) {
        self.waits_for = None;
    }

    /// The rows were replaced.
    pub(super) fn forget(&mut self) {
        *self = Damage { is_published: self.is_published, ..Damage::default() };
    }
}

impl Replica {
    /// Lets the entries that are in the log now be applied without rows that cannot be read.
    #[doc(hidden)]
    pub fn accept_data_loss(&mut self) {
        self.damage.guess_through = self.raft.last().index;
    }

    /// True if a request that has met damage here may succeed at another replica.
    pub(super) fn has_better_replica(&self) -> bool {
        self.has_other_voters() && !self.damage.is_last_resort
    }

    /// True if the shard has no other voter, and no learner.
    pub(super) fn is_only_member(&self) -> bool {
        self.raft.configuration().members().iter().all(|id| *id == self.id)
    }

    /// Rows of `generation` were found damaged. Reports about rows that a snapshot has replaced
    /// since are ignored.
    pub(super) fn rows_damaged(
        &mut self,
        now: &Now,
        generation: u64,
        reason: &str,
        effects: &mut Effects,
    ) {
        if generation < self.machine.shard().generation() {
            tracing::info!(group = self.group.0, reason, "damaged rows were replaced meanwhile");
        } else if self.machine.shard().may_blame_block() {
            self.damage.check_at = now.time;
            self.check_blocks(now, effects);
        } else {
            self.mark_rows_lost(now, reason, effects);
        }
    }

    /// The rows are damaged for good: waits for a snapshot. A sole voter goes on serving whatever it can read.
    pub(super) fn mark_rows_lost(&mut self, now: &Now, reason: &str, effects: &mut Effects) {
        if self.has_other_voters() {
            self.lose_rows(now, reason, effects);
        } else if self.damage.lasting.is_none() {
            tracing::error!(
                group = self.group.0,
                reason,
                "rows are damaged, and there is no other replica"
            );
            self.damage.lasting = Some(reason.to_owned());
            self.freeze();
        }
    }

    /// Stops using the rows for good, and waits for a snapshot, whether another replica has them or not.
    pub(super) fn lose_rows(&mut self, now: &Now, reason: &str, effects: &mut Effects) {
        (self.damage.lost_in, self.frozen) = (None, None);
        self.stop_using_rows(now, reason, effects);
    }

    /// As [`Replica::lose_rows`], but keeps the memtables: the log could not be replayed over the block.
    fn suspend_rows(&mut self, now: &Now, reason: &str, effects: &mut Effects) {
        if !self.rows_lost {
            self.damage.lost_in =
                Some(self.raft.term()).filter(|_| !planted(Mutation::KeepRowsLost));
            self.stop_using_rows(now, reason, effects);
        }
    }

    /// Refuses all waiting requests, so that they go to another replica.
    fn stop_using_rows(&mut self, now: &Now, reason: &str, effects: &mut Effects) {
        if self.rows_lost || self.suspect {
            return;
        }
        tracing::error!(group = self.group.0, reason, "rows are damaged: they will be replaced");
        (self.rows_lost, self.damage.is_last_resort) = (true, false);
        self.end_quiescence();
        effects.observed.push(Observed::RowsLost);
        self.events.rows_lost(reason, effects);
        self.answer_all(&Refusal::Damaged, effects);
        self.raft.step(now.time, raft::Event::RowsLost);
    }

    /// Suspends the rows or takes them back, as their bad blocks come and go.
    pub(super) fn check_blocks(&mut self, now: &Now, effects: &mut Effects) {
        if now.time < self.damage.check_at {
            return;
        }
        self.damage.check_at = now.time + CHECK_INTERVAL;
        let block = self.machine.shard().bad_block();
        self.damage.block.clone_from(&block);
        let is_shared = block.is_some() && self.has_other_voters();
        let is_last_resort = is_shared
            && self.raft.followers_lack_rows(now.time)
            && !planted(Mutation::NoReadsOfLastResort);
        match (self.damage.lost_in, block) {
            (_, Some(block)) if is_shared && !is_last_resort => {
                self.suspend_rows(now, &block, effects)
            }
            // A leader has dropped its waiting requests with the rows, and only a new term puts that in order.
            (Some(term), _) if self.leads() && self.raft.term() == term => {}
            (Some(_), _) if self.raft.installing().is_none() => {
                tracing::info!(group = self.group.0, is_last_resort, "the rows are used again");
                (self.rows_lost, self.damage.lost_in) = (false, None);
                self.raft.regain_rows(now.time);
            }
            // Writes may still read the block from the cache. A restart could not replay them.
            (None, Some(_)) if self.damage.flush_at <= now.time => {
                self.damage.flush_at = now.time + FLUSH_INTERVAL;
                self.freeze_unless_merging();
            }
            _ => {}
        }
        self.damage.is_last_resort = is_last_resort && !self.rows_lost;
    }

    /// The read `serial` for committed entries has met damage.
    pub(super) fn entry_met_damage(
        &mut self,
        now: &Now,
        serial: u64,
        error: String,
        effects: &mut Effects,
    ) {
        self.rows_damaged(now, self.machine.shard().generation(), &error, effects);
        let is_accepted = self.apply_queue.applied().index < self.damage.guess_through
            || planted(Mutation::GuessUnasked);
        if self.damage.is_last_resort {
            // Another replica may have its bad block elsewhere.
            self.suspend_rows(now, &error, effects);
        } else if !self.has_other_voters() && !self.apply_queue.depends_on(serial) {
            return self.apply_queue.met_damage(serial);
        } else if is_accepted && self.is_only_member() && !self.machine.shard().is_damaged() {
            tracing::error!(group = self.group.0, %error, "an entry is applied without a row that it needs");
            self.damage.end_wait();
            self.begin_guess(effects);
            return self.apply_queue.met_damage(serial);
        }
        self.apply_queue.fetched(serial, Err(error.clone()));
        self.damage.waits_for = Some(error);
        if let Some(refusal) = self.refusal_for_waiting_entry() {
            self.refuse_unproposed(&refusal, effects);
        }
    }

    /// The reply of a sole voter that cannot apply its log.
    pub(super) fn refusal_for_waiting_entry(&self) -> Option<Refusal> {
        self.waiting_entry().map(|text| Refusal::Corrupt(format!("shard {} {text}", self.group.0)))
    }

    /// The reply of a leader of last resort to writes.
    pub(super) fn refusal_of_last_resort(&self) -> Option<Refusal> {
        self.last_resort().map(|text| Refusal::Corrupt(format!("shard {} {text}", self.group.0)))
    }

    fn waiting_entry(&self) -> Option<String> {
        let error = self.damage.waits_for.as_ref().filter(|_| !self.has_other_voters())?;
        let remedy = match self.is_only_member() {
            true => "start once with --accept-data-loss (`Builder::accept_data_loss`)",
            false => "recover it from its other copy",
        };
        Some(format!(
            "serves nothing, because its log needs a row that cannot be read: {}. It goes on by itself if the disk \
             recovers. Otherwise restore a backup, or {remedy}: docs/operate/repair.md#a-shard-that-waits",
            self.damage.block.as_ref().unwrap_or(error)
        ))
    }

    fn last_resort(&self) -> Option<String> {
        let block = self.damage.block.as_ref().filter(|_| self.damage.is_last_resort)?;
        Some(format!(
            "serves only reads, because no sound replica is reachable: {block}. It goes on by itself if a disk recovers. \
             Otherwise restore a backup, or use `flotilla recover --partial`: docs/operate/repair.md#all-replicas-damaged"
        ))
    }

    /// Damage that no snapshot will repair, and its remedy. The text completes "shard 7 ".
    fn problem(&self) -> Option<String> {
        if self.has_other_voters() {
            return self.last_resort();
        }
        if self.group == META_GROUP && (self.rows_lost || self.suspect) {
            let text = "(the meta group) is lost, so users, shards and nodes cannot change. Take a backup, and restore \
                        it into an empty directory: docs/operate/repair.md#data-without-another-copy";
            return Some(text.to_owned());
        }
        self.waiting_entry().or_else(|| {
            Some(format!(
                "has met damage since the node started, and has no other voter: {}",
                self.damage.lasting.as_ref()?
            ))
        })
    }

    pub(super) fn publish_damage(&mut self) {
        let has_waiting_entry = self.damage.waits_for.is_some();
        let is_any = has_waiting_entry || self.damage.is_any() || self.rows_lost || self.suspect;
        if std::mem::replace(&mut self.damage.is_published, is_any) || is_any {
            let mut report = self.status.damage.lock();
            (report.problem, report.has_waiting_entry) = (self.problem(), has_waiting_entry);
            report.is_read_only = self.damage.is_last_resort;
        }
    }
}

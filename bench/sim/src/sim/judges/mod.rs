//! Judges of a simulated cluster: they receive observations and report violated rules.
//!
//! Observations are plain data: changes of logs, contents of disks, messages between replicas,
//! applied entries, results of clients. Judges share no code with the product and have no effect on
//! it; the same observations give the same verdict. Only the first violation counts, since later
//! ones may follow from it.
//!
//! **Order of observations.** For each replica, in each of its steps: its `term`, the entries that
//! its log gains and loses, its `wrote` ticket, what it `committed`, `applied` or `compacted`, and
//! whether it `leads`. Durable state (`synced`, `hard_state`) is reported when the disk has it, and
//! before the messages that waited for it (`voted`, `acknowledged`). After a restart: `reopened`,
//! then `restored`.
//!
//! Missing observations make the judges detect less, but cause no false violations. The exceptions
//! are `entry`, `committed`, `applied`, `reopened` and `restored` of a group: report all of them or
//! none.
//!
//! * [`violation`] names the rules.
//! * `group_record`, `replica_record` and `chain` store the state of a group, of a replica, and of
//!   the committed entries.
//! * `configuration` has the members of a group.
//! * `quorums` judges who must agree; `lifetimes` judges the creation and removal of replicas.
//! * `ownership`, `locks` and `collections` judge the state after each entry.
//! * `commits` judges leaders, commitment and application; `durability` durability;
//!   `permanent_keys`, `contents`, `counters`, `expiry`, `backups`, `restores` and `liveness` the other
//!   rules.
//!
//! What is absent: linearizability, which [`crate::judge::linearizable`] checks, and the time by
//! which something must have happened.

mod backups;
mod chain;
mod collections;
mod commits;
mod configuration;
mod contents;
mod counters;
mod disputes;
mod durability;
#[doc(hidden)]
pub mod expiry;
mod group_record;
mod ids;
mod lifetimes;
mod liveness;
mod locks;
mod ownership;
mod permanent_keys;
mod quorums;
mod replica_record;
mod restores;
mod violation;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub use collections::Collection;
pub use configuration::Configuration;
pub use durability::ReopenedState;
pub use ids::{Group, Position, Replica};
pub use ownership::Keys;
pub use permanent_keys::SurvivingCopy;
pub use restores::ShardDigest;
pub use violation::{Rule, Violation};

use backups::IncrementTimes;
use contents::Contents;
use counters::Counters;
use group_record::GroupRecord;
use liveness::OpenRequests;
use ownership::Ownership;
use permanent_keys::PermanentKeys;
use restores::Restores;

/// All judges of one simulated cluster.
#[derive(Debug, Default)]
pub struct Judges {
    cases: BTreeMap<Group, GroupRecord>,
    ownership: Ownership,
    contents: Contents,
    /// The sums of comparisons, by the ids of their entries.
    slices: Contents,
    counters: Counters,
    endings: OpenRequests,
    moments: IncrementTimes,
    restores: Restores,
    lasting: PermanentKeys,
    violation: Option<Violation>,
    observations: u64,
    /// True after quorum loss: see [`Judges::most_are_lost`].
    is_worst_day: bool,
    /// True once acknowledged writes may be lost: see [`Judges::history_is_lost`].
    has_lost_history: bool,
    /// True from the loss of history until [`Judges::ranges_are_mended`]. Meanwhile the ranges of
    /// shards may be stale.
    has_stale_ranges: bool,
    ended: BTreeSet<Group>,
    forgery: Option<disputes::Forgery>,
}

impl Judges {
    /// Judges without observations.
    pub fn new() -> Judges {
        Judges::default()
    }

    /// The first violation, if there is one.
    ///
    /// # Errors
    ///
    /// If a rule was violated.
    pub fn verdict(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Number of observations.
    pub fn observations(&self) -> u64 {
        self.observations
    }

    /// Sets the initial voters of `group`. Without them, rules that need a quorum are not checked.
    pub fn members(&mut self, group: Group, members: &[Replica]) {
        self.note(group, |case| {
            case.founders = Configuration::founding(members);
            Ok(())
        });
    }

    /// `replica` is in `term`, and begins a new step. Reported before its log changes, so that a
    /// legitimate truncation can be recognized.
    pub fn term(&mut self, group: Group, replica: Replica, term: u64) {
        self.note(group, |case| {
            case.begins_step(replica, term);
            Ok(())
        });
    }

    /// `replica` leads in `term`. May be reported repeatedly.
    pub fn leads(&mut self, group: Group, replica: Replica, term: u64) {
        self.note(group, |case| case.leads(replica, term));
    }

    /// Term and vote of `replica` are on its disk.
    pub fn hard_state(&mut self, group: Group, replica: Replica, term: u64, vote: Option<u64>) {
        self.note(group, |case| case.hard_state(replica, term, vote));
    }

    /// The log of `replica` gets an entry, in place of everything from `index` on.
    pub fn entry(&mut self, group: Group, replica: Replica, index: u64, term: u64, hash: u64) {
        self.note(group, |case| case.entry(replica, Position { index, term }, hash));
    }

    /// The entry `index`, which was just appended to the log of `replica`, changes the
    /// configuration to `members`.
    pub fn configured(
        &mut self,
        group: Group,
        replica: Replica,
        index: u64,
        members: Configuration,
    ) {
        self.note(group, |case| case.configured(replica, index, members));
    }

    /// The durable list of replicas on a node's disk contains `replica`. `is_dead` says that the
    /// list marks it as removed.
    pub fn listed(&mut self, group: Group, replica: Replica, is_dead: bool) {
        self.note(group, |case| case.listed(replica, is_dead));
    }

    /// `replica` is created on `node`, without any data.
    pub fn born(&mut self, group: Group, replica: Replica, node: u64) {
        self.note(group, |case| case.born(replica, node));
    }

    /// `replica` on `node` says that its group has removed it, and ends.
    pub fn dies(&mut self, group: Group, replica: Replica, node: u64) {
        self.note(group, |case| case.dies(replica, node));
    }

    /// The journal of `node` has recorded the removal of the group's replica.
    pub fn journal_is_free(&mut self, group: Group, node: u64) {
        self.note(group, |case| {
            case.journal_is_free(node);
            Ok(())
        });
    }

    /// The store of `node` has deleted the rows of the group's replica.
    pub fn store_is_free(&mut self, group: Group, node: u64) {
        self.note(group, |case| {
            case.store_is_free(node);
            Ok(())
        });
    }

    /// `node` starts and finds that it has no replica of the group any more. `damaged`: see
    /// [`ReopenedState::damaged`].
    pub fn is_vacant(&mut self, group: Group, node: u64, damaged: bool) {
        self.note(group, |case| case.is_vacant(node, damaged));
    }

    /// The disk of `replica` is permanently lost.
    pub fn lost(&mut self, group: Group, replica: Replica) {
        self.note(group, |case| {
            case.lost(replica);
            Ok(())
        });
    }

    /// The log of `replica` is truncated from `from` on. An entry in its place implies this.
    pub fn truncated(&mut self, group: Group, replica: Replica, from: u64) {
        self.note(group, |case| case.truncated(replica, from));
    }

    /// The log of `replica` is compacted up to entry `through` of `term`.
    pub fn compacted(&mut self, group: Group, replica: Replica, through: u64, term: u64) {
        self.note(group, |case| case.compacted(replica, Position::new(through, term)));
    }

    /// `replica` submitted its current log to its disk under `ticket`; tickets count up from each
    /// restart. Unless writes are reported here, the durability rules are not checked.
    pub fn wrote(&mut self, group: Group, replica: Replica, ticket: u64) {
        self.note(group, |case| {
            case.book(replica).wrote(ticket);
            Ok(())
        });
    }

    /// The disk of `replica` reports the write `ticket` and all before it as durable.
    pub fn synced(&mut self, group: Group, replica: Replica, ticket: u64) {
        self.note(group, |case| {
            case.book(replica).synced(ticket);
            Ok(())
        });
    }

    /// `replica` sends a granted vote (not a pre-vote) to `candidate`.
    pub fn voted(&mut self, group: Group, replica: Replica, term: u64, candidate: Replica) {
        self.note(group, |case| case.voted(replica, term, candidate));
    }

    /// `replica` acknowledges to the leader of `term` that it has its log durably up to `matched`.
    pub fn acknowledged(&mut self, group: Group, replica: Replica, term: u64, matched: u64) {
        self.note(group, |case| case.acknowledged(replica, term, matched));
    }

    /// `replica` reports to the leader of its term that its log differs from the leader's at
    /// `prev`, and that it has entry `hint` at or before `prev`.
    pub fn refused(&mut self, group: Group, replica: Replica, prev: u64, hint: u64) {
        self.note(group, |case| case.refused(replica, prev, hint));
    }

    /// `replica` has learned that everything up to entry `index`, of `term`, is committed.
    pub fn committed(&mut self, group: Group, replica: Replica, index: u64, term: u64) {
        self.note(group, |case| case.committed(replica, Position { index, term }));
    }

    /// `replica` applies an entry.
    pub fn applied(&mut self, group: Group, replica: Replica, index: u64, term: u64, hash: u64) {
        self.note(group, |case| case.applied(replica, Position { index, term }, hash));
    }

    /// A snapshot or a restart has set the rows of `replica` to their state after entry `index` of
    /// `term`. `(0, 0)` means no rows.
    pub fn restored(&mut self, group: Group, replica: Replica, index: u64, term: u64) {
        self.note(group, |case| case.restored(replica, Position { index, term }));
    }

    /// `replica` runs again with this state from its disk: after all repairs, and before it takes
    /// part.
    pub fn reopened(&mut self, group: Group, replica: Replica, found: &ReopenedState<'_>) {
        self.note(group, |case| case.reopened(replica, found));
    }

    /// `replica` found at run time that it may have lost data.
    pub fn suspects(&mut self, group: Group, replica: Replica) {
        self.note(group, |case| {
            case.book(replica).suspect = true;
            Ok(())
        });
    }

    /// Whether the rows of `replica` are lost, or being replaced.
    pub fn lacks_rows(&mut self, group: Group, replica: Replica, lacks_rows: bool) {
        self.note(group, |case| {
            case.book(replica).lacks_rows = lacks_rows;
            Ok(())
        });
    }

    /// On `node`, `group` owns `keys` at `version`.
    pub fn owns(&mut self, node: u64, group: Group, version: u64, keys: &Keys) {
        if !self.has_stale_ranges {
            let outcome = self.ownership.owns(node, group, version, keys);
            self.keep(outcome);
        }
    }

    /// After entry `index` a replica of `group` has this `range`, and these `locks`.
    pub fn locks(&mut self, group: Group, index: u64, range: &Keys, locks: &[Keys]) {
        self.keep(locks::must_lie_in(group, index, range, locks));
    }

    /// Entry `index` of `group` has committed a transaction with this `anchor`. The transaction
    /// held `locks` in that group.
    pub fn commit_took_effect(&mut self, group: Group, index: u64, anchor: &[u8], locks: &[Keys]) {
        self.keep(locks::must_include_anchor(group, index, anchor, locks));
    }

    /// After entry `index` a replica of `group` stores this collection, which is not deleted.
    pub fn collection(&mut self, group: Group, index: u64, collection: &Collection) {
        self.keep(collections::must_be_whole(group, index, collection));
    }

    /// The write of a key that no client deletes was acknowledged.
    pub fn lasting_key_written(&mut self, key: Bytes) {
        self.lasting.acknowledged(key);
    }

    /// A replica of `group` has survived the loss reported by [`Judges::history_is_lost`].
    pub fn copy_survives(&mut self, group: Group, copy: SurvivingCopy) {
        self.replica_survives(group, Replica(copy.node), copy);
    }

    /// Like [`Judges::copy_survives`], for a replica whose id may differ from its node's.
    #[doc(hidden)]
    pub fn replica_survives(&mut self, group: Group, replica: Replica, copy: SurvivingCopy) {
        self.lasting.survives(group, replica, copy);
    }

    /// `node` has only the replicas `left`, and no forced recovery has begun yet. A deleted replica
    /// is no survivor if its removal was committed before the loss: the confirmation may have been
    /// under way, and the node cannot know that its sender is lost.
    pub fn copies_are_left(&mut self, node: u64, left: &BTreeSet<(Group, Replica)>) {
        // The records of the groups do not change after the loss.
        self.lasting.forget(|group, replica, copy| {
            copy.node == node
                && !left.contains(&(group, replica))
                && self.cases.get(&group).is_some_and(|case| case.is_removed(replica))
        });
    }

    /// `keys` are all keys of the cluster at the end of the run, including those that a forced
    /// recovery has set aside.
    pub fn all_keys_read(&mut self, keys: &BTreeSet<Bytes>) {
        self.keep(self.lasting.must_be_among(keys));
    }

    /// A node has learned that `group` has ended, and deletes its replica. Rules about logs no
    /// longer apply to the group.
    pub fn group_ends(&mut self, group: Group) {
        let outcome = self.ownership.ends(group);
        self.ended.insert(group);
        self.keep(outcome);
    }

    /// True once a node has learned that `group` has ended.
    pub fn has_ended(&self, group: Group) -> bool {
        self.ended.contains(&group)
    }

    /// The checksum of the rows of `replica` after it has applied entries up to `applied`.
    pub fn contents(&mut self, group: Group, replica: Replica, applied: u64, checksum: u64) {
        if !self.has_stale_ranges && !self.is_forged(group) {
            let outcome = self.contents.contents(group, replica, applied, checksum);
            self.keep(outcome);
        }
    }

    /// The digest that `replica` has computed for the comparison `id`. Ids grow with time.
    pub fn slice_summed(&mut self, group: Group, replica: Replica, id: u64, digest: u64) {
        if self.has_stale_ranges || self.is_forged(group) {
            return;
        }
        let outcome = self.slices.contents(group, replica, id, digest).map_err(|violation| {
            Violation::new(violation.rule, format!("at a comparison, {}", violation.text))
        });
        self.keep(outcome);
    }

    /// A client requests an increment of the counter `key`.
    pub fn increment_asked(&mut self, key: &[u8]) {
        self.counters.asked(key);
        self.keep(Ok(()));
    }

    /// An increment of the counter `key` certainly had no effect.
    pub fn increment_refused(&mut self, key: &[u8]) {
        let outcome = self.counters.refused(key);
        self.keep_unless_history_is_lost(outcome);
    }

    /// An increment of the counter `key` returned the new `value`.
    pub fn increment_answered(&mut self, key: &[u8], value: u64) {
        let outcome = self.counters.answered(key, value);
        self.keep_unless_history_is_lost(outcome);
    }

    /// The watcher got this value of a counter.
    pub fn counter_watched(&mut self, key: &[u8], value: u64) {
        let outcome = self.counters.watched(key, value);
        self.keep_unless_history_is_lost(outcome);
    }

    /// A watch of keys has passed over a change of this counter.
    pub fn key_change_omitted(&mut self, key: &[u8]) {
        let text = "a watch of keys has omitted a change".to_owned();
        self.keep_unless_history_is_lost(Err(counters::broken(key, text)));
    }

    /// The watcher has learned that it has missed changes.
    pub fn watcher_fell_behind(&mut self) {
        self.counters.forget_watched();
    }

    /// Records the history times at which the increment of `key` that returned `value` was called
    /// and ended.
    pub fn increment_lasted(&mut self, key: &[u8], value: u64, called: u64, ended: u64) {
        self.moments.increment_lasted(key, value, called, ended);
    }

    /// Checks a backup that ran from the history time `began` to `ended`, and contains the counter
    /// values in `shown`.
    pub fn backed_up(&mut self, began: u64, ended: u64, shown: &BTreeMap<Vec<u8>, u64>) {
        let outcome = self.moments.backed_up(began, ended, shown);
        self.keep_unless_history_is_lost(outcome);
    }

    /// Records the start of a restore of the rows that `parts` summarize.
    pub fn restore_begins(&mut self, parts: impl Iterator<Item = ShardDigest>) {
        self.restores.begins(parts);
    }

    /// Checks `seen`, the digests of the rows that were read after the restore ended.
    pub fn restore_ended(&mut self, seen: &[ShardDigest]) {
        let outcome = self.restores.ended(seen);
        self.keep_unless_history_is_lost(outcome);
    }

    /// Checks `seen`, the digests of the rows that a reader found in the key range into which
    /// backups are restored.
    pub fn looked(&mut self, seen: &[ShardDigest]) {
        let outcome = self.restores.looked(seen);
        self.keep_unless_history_is_lost(outcome);
    }

    /// The final value of the counter `key`, read when no operation is in flight any more.
    pub fn counter_ended_at(&mut self, key: &[u8], value: u64) {
        let outcome = self.counters.ended_at(key, value);
        self.keep_unless_history_is_lost(outcome);
    }

    /// A client starts a request, which has a unique number.
    pub fn request_began(&mut self, request: u64, now_ms: u64) {
        self.endings.began(request, now_ms);
        self.keep(Ok(()));
    }

    /// The request ended, with a known or an unknown outcome.
    pub fn request_ended(&mut self, request: u64) {
        let outcome = self.endings.ended(request);
        self.keep(outcome);
    }

    /// The faults have ended and enough time has passed: no request may be in flight any more.
    pub fn must_have_ended(&mut self) {
        let outcome = self.endings.must_be_none();
        self.keep(outcome);
    }

    /// The faults have ended and enough time has passed: the replicas in `present`, which are
    /// neither suspect nor down, must have applied everything.
    pub fn must_be_caught_up(&mut self, group: Group, present: &[Replica]) {
        self.note(group, |case| case.must_be_caught_up(present));
    }

    /// Records a violation that another judge found, such as the linearizability checker.
    pub fn found(&mut self, violation: Violation) {
        self.keep(Err(violation));
    }

    /// Groups have lost most of their disks, and an operator forces their recovery. From now on
    /// rules about logs, quorums and replicas do not apply, and only what clients see is judged.
    pub fn most_are_lost(&mut self) {
        self.is_worst_day = true;
        self.contents = Contents::default();
        self.slices = Contents::default();
    }

    /// The lost nodes had entries that the surviving nodes lack. From now on clients may see what
    /// contradicts their history, and a group that has ended may be needed again.
    pub fn history_is_lost(&mut self) {
        (self.has_lost_history, self.has_stale_ranges) = (true, true);
        self.ownership = Ownership::default();
        self.ended.clear();
        self.lasting.lose_history();
    }

    /// The forced recovery after a loss of history is complete, and has left the groups with the
    /// versions and ranges in `owners`.
    pub fn ranges_are_mended(&mut self, owners: BTreeMap<Group, (u64, Keys)>) {
        self.has_stale_ranges = false;
        self.ended.retain(|group| owners.get(group).is_none_or(|(_, keys)| keys.is_empty()));
        let outcome = self.ownership.mended(owners);
        self.keep(outcome);
    }

    /// Records the outcome of a rule about the clients' history, unless acknowledged writes may be
    /// lost.
    fn keep_unless_history_is_lost(&mut self, outcome: Result<(), Violation>) {
        if !self.has_lost_history {
            self.keep(outcome);
        }
    }

    fn note(&mut self, group: Group, tell: impl FnOnce(&mut GroupRecord) -> Result<(), Violation>) {
        if self.is_worst_day || self.has_ended(group) || self.is_forged(group) {
            return;
        }
        let case = self.cases.entry(group).or_insert_with(|| GroupRecord::new(group));
        let outcome = tell(case);
        self.keep(outcome);
    }

    fn keep(&mut self, outcome: Result<(), Violation>) {
        self.observations += 1;
        if let (Err(violation), None) = (outcome, &self.violation) {
            self.violation = Some(violation);
        }
    }
}

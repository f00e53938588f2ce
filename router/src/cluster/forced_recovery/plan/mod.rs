//! What becomes of each shard without the lost nodes: a pure function of what the others have.
//!
//! **Which copy goes on.** One that lacks an entry which any other knows to be committed is out. Among the rest Raft's
//! order decides: the last term, then the length of the log. The newest log alone may lack a committed write (Raft
//! paper, figure 8). A copy that has lost its rows goes on if another one can take over its log. If only copies that cannot go on
//! have all that is committed, the best of the others goes on.
//!
//! **Where a shard begins empty** follows from its group and the nodes that are left alone: two operators choose the same
//! node, which obeys only one of them.
//!
//! What is absent: asking the nodes, and carrying it out.

use super::division::{Holding, beside, divide};
use super::error::RecoveringError;
use super::wire::Look;
use crate::nodes::META_GROUP;
use crate::route::map::RangeMap;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::Term;
use flotilla_shard::survivors::{Condition, GoOnAlone, SKIPPED, Survivor};
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_OLDEST, FORMAT_WITH_SPLITS, Format, GroupId, KeyRange, Members,
    NodeId, ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote, ShardReport,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Shards that begin empty count their versions from here, and from [`VERSIONS_PER_MS`] more for each millisecond since the
/// Unix epoch: above all that they have ever given, also if they have begun empty before.
const VERSIONS_ANEW: u64 = SKIPPED << 16;
const VERSIONS_PER_MS: u64 = 1 << 10;

/// The orders for each node.
pub(super) type Orders = BTreeMap<NodeId, Vec<(GroupId, GoOnAlone)>>;

/// What is left of all shards.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lost nodes.
    pub lost: BTreeSet<NodeId>,
    /// The nodes that are left.
    pub left: BTreeSet<NodeId>,
    /// The shards, and the meta group. A shard that has ended is among them if it has the newest rows of some keys.
    pub shards: BTreeMap<GroupId, LeftShard>,
    /// Keys of which no copy has rows, and no shard is known.
    pub unowned: Vec<KeyRange>,
    /// Groups that were founded for a split on a lost node, and have taken no key that the others know of. They are not
    /// among the shards: nothing is lost with them, or else `unowned` has it.
    pub stillborn: Vec<GroupId>,
    /// Shards without a usable copy, all of whose keys others have as they were earlier. They are not among the shards. They
    /// end, those with unusable copies only if shards are to begin empty.
    pub superseded: BTreeMap<GroupId, LeftShard>,
    /// No node that is left knows a group with this number, or a higher one.
    pub(super) next_group: u64,
    /// The highest version of a range that a node knows.
    pub(super) highest_version: u64,
    /// The format to which the cluster has risen. A shard without a leader may not have applied that yet.
    risen: Format,
    /// No node that is left has had a connection to a lost one for so long.
    silence: Duration,
}

/// What is left of a shard.
#[derive(Clone, Debug)]
pub struct LeftShard {
    /// Its keys from now on.
    pub range: KeyRange,
    /// Its newest known members.
    pub members: Members,
    /// The replicas on the nodes that are left.
    pub copies: Vec<Survivor>,
    /// What becomes of it.
    pub fate: Fate,
    /// Keys that had left it, and that it serves again as it last had them: no newer copy of them is left.
    pub returning: Vec<KeyRange>,
    /// Keys whose rows it has and gives up.
    pub set_aside: Vec<KeyRange>,
    pub(crate) epoch: Epoch,
}

/// What becomes of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has a majority.
    Serves,
    /// The copy on this node goes on.
    GoesOn {
        /// The node.
        node: NodeId,
        /// Nothing that was acknowledged can be missing. Else the lost nodes may have gone on without this copy.
        is_complete: bool,
    },
    /// The copies that are left lack their rows, or may have forgotten what they acknowledged.
    Unusable,
    /// No copy is left.
    Lost,
}

impl Fate {
    /// True if no copy can go on: the shard stays closed, or begins empty.
    pub fn has_no_copy(self) -> bool {
        matches!(self, Fate::Unusable | Fate::Lost)
    }
}

impl Plan {
    pub(super) fn of(
        lost: &BTreeSet<NodeId>,
        looks: BTreeMap<NodeId, Look>,
        has_ended: impl Fn(GroupId) -> bool,
    ) -> Plan {
        let formats = looks.values().flat_map(|look| &look.survivors).map(|copy| copy.format);
        let risen = looks.values().map(|look| look.risen).chain(formats).max();
        let silent_ms = looks.values().map(|look| look.silent_ms).min().unwrap_or(0);
        let mut plan = Plan {
            lost: lost.clone(),
            left: looks.keys().copied().collect(),
            shards: BTreeMap::new(),
            unowned: Vec::new(),
            stillborn: Vec::new(),
            superseded: BTreeMap::new(),
            risen: risen.unwrap_or(0).max(FORMAT_OLDEST),
            silence: Duration::from_millis(silent_ms),
            next_group: looks.values().filter_map(|look| look.next_group).max().unwrap_or(0),
            highest_version: 0,
        };
        let unreported = unreported_meta(&looks).filter(|_| !plan.is_older_format());
        let mut shards = left_shards(looks);
        let meta = shards.remove(&META_GROUP).or(unreported);
        plan.shards.extend(meta.map(|meta| (META_GROUP, meta)));
        shards.retain(|group, _| !(planted(Mutation::ForgetEndedCopies) && has_ended(*group)));
        plan.divide_keys(shards, has_ended);
        plan
    }

    /// Adds the `shards`, whose ranges are the newest that are known, with those that follow from the copies.
    fn divide_keys(
        &mut self,
        shards: BTreeMap<GroupId, LeftShard>,
        has_ended: impl Fn(GroupId) -> bool,
    ) {
        self.highest_version = shards.values().map(|it| it.epoch.version).max().unwrap_or(0);
        self.next_group = shards.keys().map(|group| group.0 + 1).fold(self.next_group, u64::max);
        let living = || shards.iter().filter(|(group, _)| !has_ended(**group));
        let known = RangeMap::new().learn(living().map(|(group, it)| it.descriptor(*group)));
        let without_copy = living().filter(|(_, shard)| shard.fate.has_no_copy());
        let holdings: Vec<Holding<'_>> = shards.values().filter_map(LeftShard::holding).collect();
        let mut ranges =
            divide(&holdings, without_copy.map(|(group, it)| it.descriptor(*group)).collect());
        if self.risen >= FORMAT_WITH_SPLITS {
            self.unowned = KeyRange::gaps_between(ranges.values());
        }
        let known = known.unwrap_or_default();
        for (group, mut shard) in shards {
            match ranges.remove(&group) {
                // Its unusable copies may be all that is left of their keys.
                None if has_ended(group) && shard.fate != Fate::Unusable => {}
                None if shard.fate.has_no_copy() && shard.range.is_empty() && !has_ended(group) => {
                    self.stillborn.push(group);
                }
                None if shard.fate.has_no_copy() => drop(self.superseded.insert(group, shard)),
                range => {
                    shard.assign(group, range.unwrap_or_else(KeyRange::empty), &known);
                    self.shards.insert(group, shard);
                }
            }
        }
    }

    /// The keys of which no usable copy has rows.
    pub fn missing(&self) -> Vec<KeyRange> {
        let closed =
            self.dead().filter(|(group, it)| *group != META_GROUP && it.fate.has_no_copy());
        closed.map(|(_, shard)| &shard.range).chain(&self.unowned).cloned().collect()
    }

    /// Checks that no key is missing that was not by the `earlier` plan.
    ///
    /// # Errors
    ///
    /// [`RecoveringError::MoreMissing`].
    pub fn check_gaps(&self, earlier: &Plan) -> Result<(), RecoveringError> {
        let kept = KeyRange::gaps_between(earlier.missing().iter());
        match self.missing().iter().any(|gap| kept.iter().any(|it| it.clip(gap).is_some())) {
            true => Err(RecoveringError::MoreMissing),
            false => Ok(()),
        }
    }

    /// This plan as it was carried out: logs may have had steps of handovers that no copy had applied when it was made. `mended`
    /// is what was left once the ranges fitted together.
    pub(super) fn corrected_by(mut self, mended: Plan) -> Plan {
        self.shards.retain(|group, shard| *group == META_GROUP || !shard.fate.has_no_copy());
        for (group, now) in mended.shards {
            match self.shards.get_mut(&group) {
                Some(shard) => {
                    shard.returning =
                        shard.returning.iter().filter_map(|it| it.clip(&now.range)).collect();
                    shard.range = now.range;
                }
                None => drop(self.shards.insert(group, now)),
            }
        }
        Plan { unowned: mended.unowned, superseded: mended.superseded, ..self }
    }

    /// True if the ranges of the shards may not fit together.
    pub(super) fn has_handovers(&self) -> bool {
        self.highest_version > Epoch::FIRST.version || !self.stillborn.is_empty()
    }

    /// For each shard that has a usable copy, the keys whose rows that has.
    pub(super) fn stored(&self) -> impl Iterator<Item = &Descriptor> {
        let shards = self.shards.iter().filter(|(group, _)| **group != META_GROUP);
        shards.filter_map(|(_, shard)| Some(shard.holding()?.stored))
    }

    /// A shard that would lose more than by the `earlier` plan.
    pub fn worse_than(&self, earlier: &Plan) -> Option<GroupId> {
        let is_worse = |(group, shard): &(GroupId, &LeftShard)| match earlier.shards.get(group) {
            Some(earlier) => shard.is_worse_than(earlier),
            // That of a young cluster may have been founded meanwhile.
            None => *group != META_GROUP,
        };
        self.dead().find(is_worse).map(|(group, _)| group)
    }

    /// True if all shards have a majority, and each key is in one of them.
    pub fn is_whole(&self) -> bool {
        let keeps_range = |shard: &LeftShard| {
            shard.returning.is_empty()
                && shard.holding().is_none_or(|it| shard.range.covers(it.served))
        };
        self.dead().next().is_none()
            && self.shards.values().all(keeps_range)
            && self.unowned.is_empty()
            && self.stillborn.is_empty()
            && self.superseded.is_empty()
    }

    /// The shards that cannot go on by themselves.
    pub fn dead(&self) -> impl Iterator<Item = (GroupId, &LeftShard)> {
        let all = self.shards.iter().map(|(group, shard)| (*group, shard));
        all.filter(|(_, shard)| shard.fate != Fate::Serves)
    }

    pub(super) fn is_older_format(&self) -> bool {
        self.risen == FORMAT_OLDEST
    }

    /// How long the lost nodes have been silent, and the shards that are to go on without a leader; the shortest time.
    /// `None`: all shards have a majority.
    pub(super) fn silence(&self) -> Option<Duration> {
        let of = |shard: &LeftShard| match shard.chosen() {
            Some(copy) => self.silence.min(Duration::from_millis(copy.leaderless_ms)),
            None => self.silence,
        };
        let of_nodes = (!self.is_whole()).then_some(self.silence);
        self.dead().map(|(_, shard)| of(shard)).chain(of_nodes).min()
    }

    /// The orders for those of `groups` that can go on.
    pub(super) fn orders(&self, random: u64, groups: impl Fn(GroupId) -> bool) -> Orders {
        let mut orders = Orders::new();
        for (group, shard) in self.dead().filter(|(group, _)| groups(*group)) {
            if let Some(copy) = shard.chosen() {
                let order = shard.order(copy, random, self.risen);
                orders.entry(copy.node).or_default().push((group, order));
            }
        }
        orders
    }

    /// The shards without a copy among `groups`, each with the node on which it begins empty, and its replica there.
    fn beginning<'a>(
        &'a self,
        groups: &'a BTreeSet<GroupId>,
    ) -> impl Iterator<Item = (GroupId, &'a LeftShard, NodeId, Option<&'a Survivor>)> {
        let shards =
            self.dead().filter(|(group, it)| it.fate.has_no_copy() && groups.contains(group));
        shards.filter_map(|(group, shard)| {
            let at = group.0.checked_rem(self.left.len() as u64)?;
            let node = *self.left.iter().nth(at as usize)?;
            Some((group, shard, node, shard.copies.iter().find(|copy| copy.node == node)))
        })
    }

    /// The notes for each node by which these `groups` get a newborn replica. An unusable one has to end first.
    pub(super) fn births(
        &self,
        now_ms: u64,
        groups: &BTreeSet<GroupId>,
    ) -> BTreeMap<NodeId, Vec<ReplicaNote>> {
        let mut notes: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (group, shard, node, there) in self.beginning(groups) {
            let (replica, news) = match there {
                Some(there) if there.is_newborn() => continue,
                Some(there) => (there.replica, ReplicaNews::Gone),
                // A birth that was interrupted has used up its id.
                None => (ReplicaId(shard.skipped().0 + now_ms), shard.birth(group)),
            };
            notes.entry(node).or_default().push(ReplicaNote { group, replica, news });
        }
        notes
    }

    /// The orders by which those of `groups` begin empty that have their newborn replica.
    pub(super) fn orders_anew(
        &self,
        random: u64,
        now_ms: u64,
        groups: &BTreeSet<GroupId>,
    ) -> Orders {
        let mut orders = Orders::new();
        for (group, shard, node, there) in self.beginning(groups) {
            let Some(newborn) = there.filter(|there| there.is_newborn()) else { continue };
            let order = shard.order(newborn, random, self.risen);
            let version = order.version.max(VERSIONS_ANEW + now_ms * VERSIONS_PER_MS);
            let order = GoOnAlone { version, learners: Vec::new(), ..order };
            orders.entry(node).or_default().push((group, order));
        }
        orders
    }
}

/// The meta group as it was founded, and without a copy. Nodes that host none of its replicas forget it when they restart,
/// and no leader may be left to report it.
fn unreported_meta(looks: &BTreeMap<NodeId, Look>) -> Option<LeftShard> {
    let list = looks.values().find_map(|look| look.nodes.as_ref())?;
    let founders = list.nodes.iter().filter(|(_, listed)| listed.is_founder);
    let replica =
        |(node, _): (&NodeId, _)| ReplicaDescriptor { node: *node, replica: ReplicaId(node.0) };
    Some(LeftShard {
        range: KeyRange::whole(),
        members: Members::of_voters(founders.map(replica).collect()),
        copies: Vec::new(),
        fate: Fate::Lost,
        returning: Vec::new(),
        set_aside: Vec::new(),
        epoch: Epoch::FIRST,
    })
}

/// All groups that a node knows of, with the newest range and members that any knows.
fn left_shards(looks: BTreeMap<NodeId, Look>) -> BTreeMap<GroupId, LeftShard> {
    let mut shards: BTreeMap<GroupId, LeftShard> = BTreeMap::new();
    let mut learn = |descriptor: &Descriptor, conf_version, members: &Members, copy| {
        let shard = shards.entry(descriptor.group).or_insert_with(|| LeftShard {
            range: descriptor.range.clone(),
            members: members.clone(),
            copies: Vec::new(),
            fate: Fate::Lost,
            returning: Vec::new(),
            set_aside: Vec::new(),
            epoch: Epoch { conf_version, ..descriptor.epoch },
        });
        if shard.epoch.version < descriptor.epoch.version {
            (shard.range, shard.epoch.version) =
                (descriptor.range.clone(), descriptor.epoch.version);
        }
        // Some know only the voters of an epoch.
        let rank = |conf_version: u64, it: &Members| (conf_version, it.is_joint(), it.next_replica);
        if rank(shard.epoch.conf_version, &shard.members) < rank(conf_version, members) {
            (shard.members, shard.epoch.conf_version) = (members.clone(), conf_version);
        }
        shard.copies.extend::<Option<Survivor>>(copy);
    };
    for look in looks.values() {
        for ShardReport { descriptor, members } in &look.reports {
            learn(descriptor, descriptor.epoch.conf_version, members, None);
        }
        for copy in &look.survivors {
            learn(&copy.descriptor, copy.conf_version, &copy.members, Some(copy.clone()));
        }
    }
    shards.values_mut().for_each(|shard| shard.fate = fate(&shard.members, &shard.copies));
    shards
}

impl LeftShard {
    /// The keys of the copy that has applied the most handovers; `None` if no copy can go on.
    fn holding(&self) -> Option<Holding<'_>> {
        let copies = self.copies.iter().filter(|_| !self.fate.has_no_copy());
        let newest = copies.max_by_key(|it| (is_whole(it), it.descriptor.epoch.version))?;
        Some(Holding { stored: newest.stored(), served: &newest.descriptor.range })
    }

    /// Gives it `range`. Of the shards that have not ended, `known` has the newest ranges that any node knows.
    fn assign(&mut self, group: GroupId, range: KeyRange, known: &RangeMap) {
        if let Some(Holding { stored, .. }) = self.holding() {
            self.set_aside = beside(&stored.range, &range);
            let has_left = |part: &KeyRange| {
                known.lookup(&part.start).is_none_or(|piece| piece.descriptor.group != group)
            };
            let parts: Vec<KeyRange> = known.split(&range).into_iter().filter(has_left).collect();
            self.returning = KeyRange::joined(&parts);
        }
        self.range = range;
    }

    fn descriptor(&self, group: GroupId) -> Descriptor {
        let mut replicas = self.members.voters.clone();
        replicas.sort_by_key(|replica| replica.node);
        Descriptor { group, range: self.range.clone(), epoch: self.epoch, replicas }
    }

    /// The copy that goes on.
    pub fn chosen(&self) -> Option<&Survivor> {
        let Fate::GoesOn { node, .. } = self.fate else { return None };
        self.copies.iter().find(|copy| copy.node == node)
    }

    fn is_worse_than(&self, earlier: &LeftShard) -> bool {
        let is_complete =
            |it: &LeftShard| matches!(it.fate, Fate::GoesOn { is_complete: true, .. });
        match (earlier.chosen(), self.chosen()) {
            (Some(then), Some(now)) => {
                !now.has(then.last) || (is_complete(earlier) && !is_complete(self))
            }
            (Some(_), None) => true,
            (None, _) => earlier.fate == Fate::Serves,
        }
    }

    fn order(&self, copy: &Survivor, random: u64, format: Format) -> GoOnAlone {
        let of = |copy: &Survivor| ReplicaDescriptor { node: copy.node, replica: copy.replica };
        // What another one knows to be committed, or gets by a snapshot, cannot be taken back.
        let is_learner = |other: &&Survivor| {
            other.node != copy.node
                && has_log(other)
                && copy.has(other.committed())
                && self.members.contains(other.replica)
        };
        let mut learners: Vec<_> = self.copies.iter().filter(is_learner).map(of).collect();
        learners.sort_by_key(|learner| learner.replica);
        let term = self.copies.iter().map(|copy| copy.term).max().unwrap_or(copy.term);
        GoOnAlone {
            voter: of(copy),
            last: copy.last,
            format,
            learners,
            // Drawn, because another recovery may not know of this one.
            term: Term(term.0 + SKIPPED + random % SKIPPED),
            conf_version: self.epoch.conf_version + SKIPPED,
            next_replica: self.skipped(),
            version: self.copies.iter().map(|copy| copy.version).max().unwrap_or(0) + SKIPPED,
        }
    }

    /// An id that no replica has had.
    fn skipped(&self) -> ReplicaId {
        let known = self.copies.iter().flat_map(|copy| [copy.members.next_replica, copy.replica]);
        ReplicaId(known.fold(self.members.next_replica, ReplicaId::max).0 + SKIPPED)
    }

    /// The birth of a replica that is no member, so that it serves nothing until it is ordered to go on.
    fn birth(&self, group: GroupId) -> ReplicaNews {
        ReplicaNews::Birth { meta: ShardMeta::new(self.descriptor(group)).encode() }
    }
}

/// True if its log has all that it has acknowledged.
fn has_log(copy: &Survivor) -> bool {
    matches!(copy.condition, Condition::Whole | Condition::LacksRows)
}

fn is_whole(copy: &Survivor) -> bool {
    copy.condition == Condition::Whole
}

/// What becomes of a shard with these newest `members`, of which these `copies` are left.
pub fn fate(members: &Members, copies: &[Survivor]) -> Fate {
    let sets = || [&members.voters, &members.outgoing].into_iter().filter(|set| !set.is_empty());
    let count = |set: &[ReplicaDescriptor], counts: fn(&Survivor) -> bool| {
        let is_voter = |copy: &&Survivor| {
            set.contains(&ReplicaDescriptor { node: copy.node, replica: copy.replica })
        };
        copies.iter().filter(is_voter).filter(|copy| counts(copy)).count()
    };
    let votes = |copy: &Survivor| copy.condition != Condition::Suspect;
    if sets().all(|set| count(set, votes) > set.len() / 2) {
        return Fate::Serves;
    }
    if copies.iter().all(Survivor::is_newborn) {
        return Fate::Lost;
    }
    // One without rows brings the log of another one up to date, which then gives it rows.
    let can_go_on = |copy: &Survivor| {
        let is_heir = |heir: &Survivor| {
            is_whole(heir)
                && members.contains(heir.replica)
                && heir.last.index >= copy.base.index
                && copy.has(heir.committed())
        };
        is_whole(copy) || copies.iter().any(is_heir)
    };
    let witnesses: [fn(&Survivor) -> bool; 3] = [|_| true, has_log, is_whole];
    let Some(able) = witnesses.into_iter().find_map(|it| best(copies, it, can_go_on)) else {
        return Fate::Unusable;
    };
    // Of both sets: the lost ones may not know of the joint members, or may have left them behind.
    let had_to_take_part = sets().all(|set| set.len() - count(set, has_log) <= set.len() / 2);
    let is_best = best(copies, |_| true, |_| true).is_some_and(|best| best.last == able.last);
    Fate::GoesOn { node: able.node, is_complete: had_to_take_part && is_best }
}

/// The best log of an `able` copy among those that have all that any `witness` knows to be committed.
fn best(
    copies: &[Survivor],
    witness: fn(&Survivor) -> bool,
    able: impl Fn(&Survivor) -> bool,
) -> Option<&Survivor> {
    let known = copies.iter().filter(|copy| witness(copy)).map(Survivor::committed);
    let committed = known.max_by_key(|at| (at.index, at.term));
    let is_candidate = |copy: &&Survivor| {
        has_log(copy)
            && !copy.is_newborn()
            && able(copy)
            && (committed.is_none_or(|at| copy.has(at)) || planted(Mutation::TrustLongestLog))
    };
    copies.iter().filter(is_candidate).max_by_key(|copy| {
        (copy.last.term, copy.last.index, is_whole(copy), copy.commit, std::cmp::Reverse(copy.node))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::{ListedNode, MemberState, NodeList};
    use crate::recovering::division::tests::{range, shard};
    use flotilla_shard::raft::{Index, Position};

    /// A replica of shard 1 on the node with its number. `runs`: where each term begins; the log ends at `last`.
    fn copy(node: u64, runs: &[(u64, u64)], last: u64, commit: u64, voters: &[u64]) -> Survivor {
        let members = members(voters, &[]);
        let term = runs.last().map_or(0, |run| run.1);
        Survivor {
            node: NodeId(node),
            before_giving: None,
            replica: ReplicaId(node),
            descriptor: descriptor(&members),
            format: 10,
            members,
            conf_version: 1,
            term: Term(term),
            base: Position::default(),
            runs: runs.iter().map(|(index, term)| Position::new(*index, *term)).collect(),
            last: Position::new(last, term),
            commit: Index(commit),
            version: 3,
            condition: Condition::Whole,
            leads: false,
            leaderless_ms: 20_000,
            complete_until_ms: 1,
        }
    }

    fn members(voters: &[u64], outgoing: &[u64]) -> Members {
        let at = |node: &u64| ReplicaDescriptor { node: NodeId(*node), replica: ReplicaId(*node) };
        let outgoing = outgoing.iter().map(at).collect();
        Members { outgoing, ..Members::of_voters(voters.iter().map(at).collect()) }
    }

    fn descriptor(members: &Members) -> Descriptor {
        let (group, range, epoch) = (GroupId(1), KeyRange::whole(), Epoch::FIRST);
        Descriptor { group, range, epoch, replicas: members.voters.clone() }
    }

    fn plan(lost: &[u64], copies: Vec<Survivor>) -> Plan {
        plan_knowing(lost, copies, &[], &[])
    }

    /// All nodes have these `reports`, and know that these groups have `ended`.
    fn plan_knowing(
        lost: &[u64],
        copies: Vec<Survivor>,
        reports: &[ShardReport],
        ended: &[u64],
    ) -> Plan {
        let lost: BTreeSet<NodeId> = lost.iter().copied().map(NodeId).collect();
        let look = |node: NodeId| Look {
            token: 1,
            nodes: None,
            stored: 0,
            risen: 19,
            connected: Vec::new(),
            silent_ms: 3000,
            reports: reports.to_vec(),
            next_group: Some(0),
            survivors: copies.iter().filter(|copy| copy.node == node).cloned().collect(),
        };
        let left = (1..=5).map(NodeId).filter(|node| !lost.contains(node));
        Plan::of(&lost, left.map(|node| (node, look(node))).collect(), |group| {
            ended.contains(&group.0)
        })
    }

    fn fate_of(lost: &[u64], copies: Vec<Survivor>) -> Fate {
        plan(lost, copies).shards[&GroupId(1)].fate
    }

    fn goes_on(node: u64, is_complete: bool) -> Fate {
        Fate::GoesOn { node: NodeId(node), is_complete }
    }

    /// 1 ends with an uncommitted entry of term 3 at index 5. There 2 has one of term 2, which a leader of term 4 has
    /// committed with the lost ones, and 2 knows that.
    #[test]
    fn the_newest_log_may_lack_what_is_committed() {
        let voters = [1, 2, 3, 4, 5];
        let one = copy(1, &[(1, 1), (5, 3)], 5, 4, &voters);
        let two = copy(2, &[(1, 1), (5, 2)], 5, 5, &voters);
        assert_eq!(fate_of(&[3, 4, 5], vec![one.clone(), two]), goes_on(2, false));
        let two = copy(2, &[(1, 1), (5, 2)], 5, 4, &voters);
        assert_eq!(fate_of(&[3, 4, 5], vec![one, two]), goes_on(1, false), "nobody knows better");
    }

    #[test]
    fn only_shards_without_a_majority_are_touched() {
        let three = |node| copy(node, &[(1, 1)], 9, 9, &[1, 2, 3]);
        assert_eq!(fate_of(&[3], vec![three(1), three(2)]), Fate::Serves);
        assert_eq!(fate_of(&[2, 3], vec![three(1)]), goes_on(1, false));
        // Each committed entry is on both of two, or on three of four.
        assert_eq!(fate_of(&[2], vec![copy(1, &[(1, 1)], 9, 9, &[1, 2])]), goes_on(1, true));
    }

    /// A majority of the new voters is left. The lost ones may never have heard of these, and are a majority of the others.
    #[test]
    fn the_outgoing_voters_may_have_gone_on() {
        let joint = |node| {
            let copy = copy(node, &[(1, 1)], 9, 9, &[1, 2, 4]);
            Survivor { members: members(&[1, 2, 4], &[1, 2, 3]), conf_version: 2, ..copy }
        };
        assert_eq!(fate_of(&[2, 3], vec![joint(1), joint(4)]), goes_on(1, false));
    }

    #[test]
    fn copies_that_lack_something_do_not_go_on() {
        let voters = [1, 2, 3, 4, 5];
        let whole = copy(1, &[(1, 1)], 7, 6, &voters);
        let longer = copy(2, &[(1, 1)], 9, 6, &voters);
        for condition in [Condition::Suspect, Condition::LacksRows, Condition::Installing] {
            let worse = Survivor { condition, ..longer.clone() };
            assert_eq!(fate_of(&[3, 4, 5], vec![worse.clone()]), Fate::Unusable);
            let goes_on_alone = if condition == Condition::LacksRows { 2 } else { 1 };
            let fate = fate_of(&[3, 4, 5], vec![worse.clone(), whole.clone()]);
            assert_eq!(fate, goes_on(goes_on_alone, false), "{condition:?}");
            // Its log no longer reaches back to the end of the other one.
            let compacted = Survivor { base: Position::new(8, 1), ..worse };
            assert_eq!(fate_of(&[3, 4, 5], vec![compacted, whole.clone()]), goes_on(1, false));
        }
        let newborn = copy(1, &[], 0, 0, &voters);
        assert_eq!(fate_of(&[3, 4, 5], vec![newborn]), Fate::Lost);
    }

    #[test]
    fn a_sound_copy_goes_on_if_only_unusable_ones_know_more() {
        let voters = [1, 2, 3, 4];
        let whole = copy(1, &[(1, 1)], 7, 6, &voters);
        let ahead = Survivor { base: Position::new(8, 1), ..copy(2, &[(9, 1)], 9, 9, &voters) };
        for condition in [Condition::Suspect, Condition::LacksRows, Condition::Installing] {
            let plan = plan(&[3, 4], vec![whole.clone(), Survivor { condition, ..ahead.clone() }]);
            assert_eq!(plan.shards[&GroupId(1)].fate, goes_on(1, false), "{condition:?}");
            let learners = &plan.orders(5, |_| true)[&NodeId(1)][0].1.learners;
            assert!(learners.is_empty(), "its committed entries would be replaced");
        }
    }

    #[test]
    fn a_shard_begins_empty_on_the_same_node_whatever_is_there() {
        let groups = BTreeSet::from([GroupId(1)]);
        let on = |node, condition| Survivor { condition, ..copy(node, &[], 0, 0, &[3, 4, 5]) };
        let told = |copies| {
            let births = plan(&[3, 4, 5], copies).births(70, &groups);
            assert!(births.keys().all(|node| *node == NodeId(2)), "{births:?}");
            births.into_values().flatten().next()
        };
        let birth = told(vec![on(1, Condition::Whole)]).unwrap();
        assert_eq!(birth.replica, ReplicaId(6 + SKIPPED + 70));
        let ReplicaNews::Birth { meta } = birth.news else { panic!("{birth:?}") };
        let meta = ShardMeta::decode(meta).unwrap();
        assert_eq!(meta, ShardMeta::new(descriptor(&members(&[3, 4, 5], &[]))), "as any learner");
        assert_eq!(told(vec![on(2, Condition::Suspect)]).unwrap().news, ReplicaNews::Gone);

        let newborn = Survivor { replica: birth.replica, ..on(2, Condition::Whole) };
        let plan = plan(&[3, 4, 5], vec![on(1, Condition::Whole), newborn]);
        assert!(plan.births(80, &groups).is_empty() && plan.orders(5, |_| true).is_empty());
        let orders = plan.orders_anew(5, 80, &groups);
        let (_, order) = &orders[&NodeId(2)][0];
        assert!(orders.len() == 1 && order.next_replica > birth.replica);
        assert!(order.version > VERSIONS_ANEW);
    }

    #[test]
    fn nodes_must_have_been_silent_also_if_no_copy_is_left() {
        let plan = plan(&[3, 4, 5], vec![copy(1, &[], 0, 0, &[3, 4, 5])]);
        assert_eq!(plan.silence(), Some(Duration::from_secs(3)));
    }

    #[test]
    fn a_shard_that_was_founded_on_a_lost_node_and_has_no_keys_is_no_loss() {
        let mut newborn = copy(1, &[], 0, 0, &[3]);
        newborn.descriptor.range = KeyRange::empty();
        let plan = plan(&[3], vec![newborn]);
        assert_eq!((plan.dead().count(), plan.stillborn), (0, vec![GroupId(1)]));
    }

    #[test]
    fn the_meta_group_is_lost_if_no_node_that_is_left_has_heard_of_it() {
        let (address, state) = (String::new(), MemberState::Member);
        let listed = ListedNode { incarnation: 1, address, state, is_founder: true };
        let nodes = (1..=4).map(|node| (NodeId(node), listed.clone())).collect();
        let look = Look {
            token: 1,
            nodes: Some(NodeList { version: 1, nodes, copies: Some(3) }),
            stored: 1,
            risen: 19,
            connected: Vec::new(),
            silent_ms: 3000,
            reports: Vec::new(),
            next_group: Some(0),
            survivors: vec![copy(1, &[(1, 1)], 9, 9, &[1, 3, 4])],
        };
        let plan = Plan::of(&[2, 3, 4].map(NodeId).into(), [(NodeId(1), look)].into(), |_| false);
        assert_eq!(plan.shards.get(&META_GROUP).map(|meta| meta.fate), Some(Fate::Lost));
    }

    /// The last copy of a shard, on node 1.
    fn last_copy(descriptor: Descriptor) -> Survivor {
        Survivor { descriptor, ..copy(1, &[(1, 1)], 9, 9, &[1, 4, 5]) }
    }

    fn report(descriptor: Descriptor, voters: &[u64]) -> ShardReport {
        ShardReport { descriptor, members: members(voters, &[]) }
    }

    #[test]
    fn an_ended_shard_goes_on_only_with_keys_that_no_newer_copy_has() {
        let merged = [report(shard(1, 9, range("", "")), &[1, 4, 5])];
        let with_taker = |taker| {
            let copies = vec![last_copy(taker), last_copy(shard(2, 1, range("m", "")))];
            plan_knowing(&[4, 5], copies, &merged, &[2])
        };
        let plan = with_taker(shard(1, 5, range("", "t")));
        let [taker, giver] = [1, 2].map(|group| &plan.shards[&GroupId(group)]);
        assert_eq!([&taker.range, &giver.range], [&range("", "t"), &range("t", "")]);
        assert_eq!([&giver.returning, &giver.set_aside], [&[range("t", "")], &[range("m", "t")]]);
        assert_eq!((taker.returning.len(), plan.missing().len()), (0, 0));
        assert_eq!(with_taker(shard(1, 9, range("", ""))).shards.len(), 1);
    }

    #[test]
    fn keys_that_the_taker_has_got_only_in_a_report_are_shown_as_missing() {
        let merged = [report(shard(1, 9, range("", "")), &[1, 4, 5])];
        let with_taker =
            |range| plan_knowing(&[4, 5], vec![last_copy(shard(1, 1, range))], &merged, &[2]);
        let (before, after) = (with_taker(range("", "m")), with_taker(range("", "")));
        assert_eq!(before.missing(), [range("m", "")]);
        assert_eq!(
            (before.check_gaps(&after), after.check_gaps(&before)),
            (Err(RecoveringError::MoreMissing), Ok(()))
        );
    }

    #[test]
    fn a_giver_serves_the_keys_of_a_lost_taker_again_while_it_has_their_rows() {
        let before_giving = Some(shard(1, 1, range("", "")));
        let giver = Survivor { before_giving, ..last_copy(shard(1, 3, range("", "m"))) };
        let taker = [report(shard(2, 4, range("t", "")), &[3, 4, 5])];
        let plan = plan_knowing(&[3, 4, 5], vec![giver], &taker, &[]);
        let giver = &plan.shards[&GroupId(1)];
        assert_eq!((&giver.range, &giver.returning[..]), (&range("", ""), &[range("m", "")][..]));
        assert!(plan.superseded.contains_key(&GroupId(2)) && plan.missing().is_empty());
    }

    #[test]
    fn a_plan_is_worse_if_it_keeps_less_of_a_log() {
        let with = |last, condition| {
            let copy = Survivor { condition, ..copy(1, &[(1, 1)], last, 6, &[1, 2, 3]) };
            plan(&[2, 3], vec![copy])
        };
        let serving = plan(&[2, 3], vec![copy(1, &[(1, 1)], 9, 9, &[1])]);
        let (long, short) = (with(9, Condition::Whole), with(7, Condition::Whole));
        let descending = [serving, long, short, with(9, Condition::Suspect)];
        for (at, plan) in descending.iter().enumerate() {
            for (other, earlier) in descending.iter().enumerate() {
                assert_eq!(plan.worse_than(earlier).is_some(), at > other, "{at} after {other}");
            }
        }
    }

    #[test]
    fn numbers_that_the_lost_may_have_used_are_skipped() {
        let plan = plan(&[2, 3], vec![copy(1, &[(1, 8)], 7, 6, &[1, 2, 3])]);
        let orders = plan.orders(5, |_| true);
        let (group, order) = &orders[&NodeId(1)][0];
        assert_eq!((*group, order.last), (GroupId(1), Position::new(7, 8)));
        assert_eq!(order.term, Term(8 + SKIPPED + 5));
        assert_eq!(order.conf_version, 1 + SKIPPED);
        assert_eq!(order.next_replica, ReplicaId(4 + SKIPPED));
        assert!(order.learners.is_empty() && plan.orders(5, |_| false).is_empty());
    }
}

//! The merge policy: decides which LSM levels are merged next.
//!
//! Three rules:
//!
//! * All levels are merged into the base once together they have half as many bytes as the
//!   base. Steps cycle through the key space from start to end. So each step finds the rows of a
//!   whole cycle, and about one row of the base is rewritten per new row.
//! * Levels above the base are *joined* (merged with each other) once there are too many. A join
//!   takes the newest levels that together have at least as many bytes as the next older level, and
//!   that level: so a row takes part in few joins. If there is no such level, it takes the one that comes closest.
//! * An extent of the base is merged once the newer levels hide a quarter of its bytes. This rule
//!   comes first on a disk that is nearly full, and last otherwise.
//!
//! Merging rows that another record shares frees nothing. So on a nearly full disk a shard with
//! such rows in its base is merged by the last two rules only, and a shared extent only once little
//! of it is left to copy.
//!
//! Levels with damaged rows are not merged. Only the newer levels are joined then, so that their
//! number stays bounded. A bad block has that effect only within its keys, where nothing makes a merge into the base due.
//!
//! What is absent: how levels are merged (`step`), and when there is time for it (`worker`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::GroupId;
use crate::range::KeyRange;
use crate::store::record::levels::position_of;
use crate::store::record::{Extent, ShardState};
use crate::store::table::TableId;
use crate::store::table::summary::HiddenBytes;

/// Levels are merged into the base once they have 1/`BASE_SHARE` of its bytes.
const BASE_SHARE: u64 = 2;

/// An extent of the base is merged once that would free 1/`HIDDEN_SHARE` of its bytes.
const HIDDEN_SHARE: u64 = 4;

/// On a nearly full disk, a shared extent is merged only if at most 1/`COPIED_SHARE` of its bytes
/// would be copied.
const COPIED_SHARE: u64 = 4;

/// A merge is urgent, and checkpoints wait for it, once the size or number of levels reaches this
/// multiple of its limit.
const URGENT: u64 = 2;

/// The levels of a shard that are merged, and where a step begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LevelMerge {
    pub(crate) group: GroupId,
    /// Indexes into the shard's list of levels, newest first. The last of these levels receives the
    /// result.
    pub(crate) levels: Range<usize>,
    /// The last of the merged levels is the base.
    pub(crate) into_base: bool,
    /// The first key that may be merged.
    pub(crate) from: Bytes,
    /// The merge step belongs to the cycle through the key space, and advances the cycle's
    /// position.
    in_round: bool,
}

impl LevelMerge {
    /// A step that copies the first extent of `table` in `state`, and merges nothing.
    pub(super) fn rewrite(state: &ShardState, table: TableId) -> Option<LevelMerge> {
        let position = state.extents.iter().position(|extent| extent.table == table)?;
        let (levels, from) = (state.levels(), state.extents[position].clip.start.clone());
        let end = levels.iter().position(|level| level.contains(&position))? + 1;
        Some(LevelMerge {
            group: state.group,
            levels: end - 1..end,
            into_base: end == levels.len(),
            from,
            in_round: false,
        })
    }

    pub(super) fn is_rewrite(&self) -> bool {
        self.levels.len() == 1
    }
}

/// A merge of levels above the base that is in progress. The levels are identified by tables,
/// because their indexes change when a checkpoint adds a level.
#[derive(Debug)]
struct Join {
    /// The last table of each of the newer levels. Steps consume its rows last, so it identifies
    /// the level to the end.
    newer: Vec<TableId>,
    /// A table of the level that gets the result.
    target: TableId,
}

/// Chooses the next merge step, and remembers where the previous one ended. Correctness does not
/// depend on this state: after a restart the plan begins where most is to be merged.
#[derive(Debug)]
pub(crate) struct MergePlan {
    /// Maximum number of levels above the base; more are merged with each other.
    above_max: usize,
    /// For each shard, the key at which the next merge step into the base begins.
    from: BTreeMap<GroupId, Bytes>,
    joins: BTreeMap<GroupId, Join>,
    /// Shards whose levels could not be merged.
    refused: BTreeMap<GroupId, Refusal>,
}

/// Records that merging a shard's levels has failed because a row is damaged.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// The generation of the shard's rows. The refusal does not apply to other generations.
    generation: u64,
    /// Number of failed merges among levels above the base. If it is 0, only merging into the base
    /// is refused.
    joins: u32,
}

/// A shard's levels are no longer merged at all after this many merges above the base have failed.
const FAILED_JOINS_MAX: u32 = 3;

/// On a nearly full disk, levels are merged once their size exceeds 1/`FREE_SHARE` of the free
/// space.
const FREE_SHARE: u64 = 4;

/// Inputs of the merge plan besides the shard records.
pub(crate) struct MergeConditions<'a> {
    /// Generation of a shard's rows.
    pub(crate) generation: &'a dyn Fn(GroupId) -> u64,
    /// True for a table above the base with a damaged row: it cannot be merged.
    pub(crate) is_damaged: &'a dyn Fn(TableId) -> bool,
    /// The keys of an extent that bad blocks hide.
    pub(crate) bad_keys: &'a dyn Fn(&Extent) -> Vec<KeyRange>,
    /// True if another record keeps rows of this extent of a shard, so that a merge cannot free them.
    pub(crate) is_shared: &'a dyn Fn(GroupId, &Extent) -> bool,
    /// Free bytes, if the disk is nearly full.
    pub(crate) scarce: Option<u64>,
    /// The estimate of older bytes that a table above the base hides, if there is one.
    pub(crate) hidden: &'a dyn Fn(TableId) -> Option<Arc<HiddenBytes>>,
    /// The target size of a table.
    pub(crate) piece_bytes: u64,
}

impl MergeConditions<'_> {
    /// The keys of a shard that cannot be merged into its base.
    fn blocked(&self, state: &ShardState) -> Vec<KeyRange> {
        KeyRange::joined(&Vec::from_iter(state.extents.iter().flat_map(self.bad_keys)))
    }

    /// True if the disk is nearly full, and merging `extent` would take space without freeing any.
    fn is_costly(&self, group: GroupId, extent: &Extent) -> bool {
        self.scarce.is_some() && (self.is_shared)(group, extent)
    }
}

/// How close a shard's levels are to their limits, in percent. At 100 a merge is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pressure {
    /// Pressure from the bytes above the base.
    share: u64,
    /// Pressure from the number of levels.
    count: u64,
    /// Levels are merged although they are few, because the disk is nearly full.
    is_eager: bool,
    /// No damage keeps the levels from being merged into the base.
    reaches_base: bool,
    /// Number of newest levels that have no damaged row, and so can be merged with each other.
    joined_max: usize,
}

impl Pressure {
    fn of(state: &ShardState, above_max: usize, conditions: &MergeConditions<'_>) -> Pressure {
        let levels = state.levels();
        let (base, above) = levels.split_last().expect("there is a base");
        let is_damaged = |extent: &Extent| (conditions.is_damaged)(extent.table);
        let is_sound = |level: &&Range<usize>| {
            let extents = &state.extents[Range::clone(level)];
            extents.iter().all(|it| !is_damaged(it) && (conditions.bad_keys)(it).is_empty())
        };
        let joined_max = above.iter().take_while(is_sound).count();
        let blocked = conditions.blocked(state);
        let is_open = |extent: &&Extent| !blocked.iter().any(|keys| keys.covers(&extent.clip));
        let sum = |of: fn(&Extent) -> u64, extents: &[Extent]| {
            extents.iter().filter(is_open).map(of).sum::<u64>()
        };
        let (above_base, base) = state.extents.split_at(base.start);
        let share = |of| 100 * BASE_SHARE * sum(of, above_base) / sum(of, base).max(1);
        let count = (100 * joined_max / (above_max + 1)) as u64;
        let above_bytes = sum(bytes, above_base);
        let is_eager = conditions.scarce.is_some_and(|free| above_bytes * FREE_SHARE > free);
        let is_costly = base.iter().any(|extent| conditions.is_costly(state.group, extent));
        // Without a summary, only the number of entries tells that tombstones may hide much.
        let lacks_summary = || above_base.iter().any(|it| (conditions.hidden)(it.table).is_none());
        let of_rows = Some(share(rows)).filter(|it| *it >= 100 && lacks_summary()).unwrap_or(0);
        let pressure = Pressure {
            share: if is_costly { 0 } else { share(bytes).max(of_rows) },
            count,
            is_eager: is_eager && !is_costly,
            reaches_base: true,
            joined_max,
        };
        // A step into the base learns of one bad block at a time, and a long run of them would leave no time for joins.
        let must_join = !blocked.is_empty() && pressure.has_far_too_many();
        if must_join || above_base.iter().any(is_damaged) {
            pressure.without_base()
        } else {
            pressure
        }
    }

    /// This pressure, adjusted for a shard whose levels cannot be merged into the base.
    fn without_base(self) -> Pressure {
        Pressure { share: 0, is_eager: false, reaches_base: false, ..self }
    }

    /// True if merging levels above the base is urgent. A full cycle of merging into the base takes
    /// too long to keep the number of levels low.
    fn has_far_too_many(self) -> bool {
        self.count >= 100 * URGENT
    }

    fn highest(self) -> u64 {
        self.share.max(self.count)
    }
}

fn rows(extent: &Extent) -> u64 {
    extent.totals.map_or(0, |totals| totals.rows)
}

fn bytes(extent: &Extent) -> u64 {
    extent.totals.map_or(0, |totals| totals.bytes)
}

impl MergePlan {
    /// Creates a plan without history. `above_max`: the maximum number of levels above the base.
    pub(crate) fn new(above_max: usize) -> MergePlan {
        MergePlan {
            above_max,
            from: BTreeMap::new(),
            joins: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    /// The next step among all shards, and whether checkpoints have to wait for it.
    pub(crate) fn next<'s>(
        &mut self,
        shards: impl Iterator<Item = &'s Arc<ShardState>>,
        conditions: &MergeConditions<'_>,
    ) -> Option<(LevelMerge, bool)> {
        let levelled: Vec<(Pressure, &Arc<ShardState>)> = shards
            .filter(|state| !state.extents_above().is_empty())
            .filter_map(|state| Some((self.pressure(state, conditions)?, state)))
            .collect();
        let due = self.due_by_size(&levelled, conditions.scarce.is_some());
        if due.as_ref().is_some_and(|(_, is_urgent)| *is_urgent || conditions.scarce.is_none()) {
            return due;
        }
        let sound = levelled.iter().filter(|(pressure, _)| pressure.reaches_base);
        let hiding = sound.filter_map(|(_, state)| most_hidden(state, conditions));
        let best = hiding.max_by_key(|(percent, merge)| (*percent, merge.group));
        best.map(|(_, merge)| (merge, false)).or(due)
    }

    /// The next step that the size or number of levels calls for, and whether it is urgent.
    fn due_by_size(
        &mut self,
        levelled: &[(Pressure, &Arc<ShardState>)],
        is_scarce: bool,
    ) -> Option<(LevelMerge, bool)> {
        let highest = |(pressure, state): &&(Pressure, &Arc<ShardState>)| {
            (pressure.has_far_too_many(), pressure.is_eager, pressure.highest(), state.group)
        };
        let (pressure, state) = *levelled.iter().max_by_key(highest)?;
        let is_urgent = pressure.highest() >= 100 * URGENT;
        if pressure.share >= 100 || pressure.is_eager && !pressure.has_far_too_many() {
            return Some((self.all_levels(state), is_urgent));
        }
        if pressure.count >= 100 {
            return self
                .join(state, pressure.joined_max, is_scarce)
                .map(|merge| (merge, is_urgent));
        }
        // Complete a merge above the base that has begun: until then its levels take their space
        // twice.
        levelled.iter().find_map(|(_, state)| self.continue_join(state)).map(|merge| (merge, false))
    }

    /// The merge pressure of a shard; `None` if none of its levels can be merged.
    fn pressure(&self, state: &ShardState, conditions: &MergeConditions<'_>) -> Option<Pressure> {
        let pressure = Pressure::of(state, self.above_max, conditions);
        let generation = (conditions.generation)(state.group);
        match self.refused.get(&state.group).filter(|refusal| refusal.generation == generation) {
            None => Some(pressure),
            Some(refusal) if refusal.joins < FAILED_JOINS_MAX => Some(pressure.without_base()),
            Some(_) => None,
        }
    }

    fn all_levels(&self, state: &ShardState) -> LevelMerge {
        let (group, levels) = (state.group, 0..state.levels().len());
        let from = self.from.get(&group).cloned().unwrap_or_else(|| densest(state));
        LevelMerge { group, levels, into_base: true, from, in_round: true }
    }

    /// The next step of merging the newest levels with each other, at most `joined_max` of them.
    fn join(
        &mut self,
        state: &ShardState,
        joined_max: usize,
        is_scarce: bool,
    ) -> Option<LevelMerge> {
        if let Some(merge) = self.continue_join(state) {
            return Some(merge);
        }
        let levels = state.levels();
        let above: Vec<&[Extent]> =
            levels[..joined_max].iter().map(|level| &state.extents[level.clone()]).collect();
        let last = |level: &&[Extent]| level.last().map(|extent| extent.table);
        let oldest = last_joined(&above, is_scarce);
        let newer = above[..oldest].iter().filter_map(last).collect();
        self.joins.insert(state.group, Join { newer, target: last(&above[oldest])? });
        self.continue_join(state)
    }

    /// The next step of this shard's merge above the base, if one is in progress.
    fn continue_join(&mut self, state: &ShardState) -> Option<LevelMerge> {
        let join = self.joins.get(&state.group)?;
        let levels = state.levels();
        let place = |table: &TableId| {
            let has_it = |level: &Range<usize>| {
                state.extents[level.clone()].iter().any(|extent| extent.table == *table)
            };
            levels.iter().position(has_it)
        };
        let newest = join.newer.iter().filter_map(place).min();
        let is_join =
            |(newest, target): &(usize, usize)| newest < target && target + 1 < levels.len();
        let Some((newest, target)) = newest.zip(place(&join.target)).filter(is_join) else {
            self.joins.remove(&state.group);
            return None;
        };
        let (group, levels) = (state.group, newest..target + 1);
        Some(LevelMerge { group, levels, into_base: false, from: Bytes::new(), in_round: false })
    }

    /// Records a completed step. It ended before the key `end` (`None`: at the end of the key
    /// space) and wrote `table`.
    pub(crate) fn merged(
        &mut self,
        merge: &LevelMerge,
        end: Option<Bytes>,
        table: Option<TableId>,
    ) {
        if merge.in_round {
            self.from.insert(merge.group, end.unwrap_or_default());
        } else if let (false, Some(join), Some(table)) =
            (merge.into_base || merge.is_rewrite(), self.joins.get_mut(&merge.group), table)
        {
            join.target = table;
        }
    }

    /// Records that the levels of `merge` cannot be merged, because a row is damaged.
    pub(crate) fn refuse(&mut self, merge: &LevelMerge, generation: u64) {
        let refusal = self.refused.entry(merge.group).or_insert(Refusal { generation, joins: 0 });
        if refusal.generation != generation {
            *refusal = Refusal { generation, joins: 0 };
        }
        if !merge.into_base {
            refusal.joins += 1;
            self.joins.remove(&merge.group);
        }
    }

    /// Ends a merge above the base that has met a bad block. The next one leaves that level out.
    pub(crate) fn end_join(&mut self, group: GroupId) {
        self.joins.remove(&group);
    }

    /// True if a step has met damage in this generation of `group`.
    pub(super) fn has_refused(&self, group: GroupId, generation: u64) -> bool {
        self.refused.get(&group).is_some_and(|refusal| refusal.generation == generation)
    }

    /// Forgets a shard that was removed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.from.remove(&group);
        self.joins.remove(&group);
        self.refused.remove(&group);
    }
}

/// The step that frees the most bytes per byte written, with that ratio in percent; `None` if no
/// step is worth it.
fn most_hidden(state: &ShardState, conditions: &MergeConditions<'_>) -> Option<(u64, LevelMerge)> {
    let levels = state.levels();
    let base = levels.last()?;
    // For each extent of the base (`None`: keys outside of all extents): the first key that hides
    // older rows, and the sum of hidden bytes.
    let mut parts: BTreeMap<Option<usize>, (Bytes, u64)> = BTreeMap::new();
    let blocked = conditions.blocked(state);
    for extent in &state.extents[..base.start] {
        let Some(hidden) = (conditions.hidden)(extent.table) else { continue };
        for (key, bytes) in hidden.within(&extent.clip) {
            if blocked.iter().any(|keys| keys.encloses(key)) {
                continue;
            }
            let part = parts.entry(position_of(&state.extents, base, key));
            let (first, sum) = part.or_insert_with(|| (key.clone(), 0));
            if *key < *first {
                first.clone_from(key);
            }
            *sum += bytes;
        }
    }
    let own = |at: usize| state.extents[at].totals.map_or(state.bytes, |totals| totals.bytes);
    parts.retain(|position, (_, sum)| {
        let costly = position.filter(|at| conditions.is_costly(state.group, &state.extents[*at]));
        costly.is_none_or(|at| own(at).saturating_sub(*sum) * COPIED_SHARE <= own(at))
    });
    // A step is not worth its commit for a few bytes, unless they are much of the shard.
    let step_bytes = conditions.piece_bytes.min(state.bytes).max(1);
    let percent = |(position, (first, sum)): (Option<usize>, (Bytes, u64))| {
        (100 * sum / position.map_or(0, own).max(step_bytes), first)
    };
    let (percent, from) = parts.into_iter().map(percent).max()?;
    let (group, levels) = (state.group, 0..levels.len());
    let merge = LevelMerge { group, levels, into_base: true, from, in_round: false };
    (percent * HIDDEN_SHARE >= 100).then_some((percent, merge))
}

/// The first key of the base extent with the highest ratio of newer bytes above it to its own.
/// The last merge cycle has not reached that extent yet.
fn densest(state: &ShardState) -> Bytes {
    let base = state.levels().last().map_or(0, |base| base.start);
    let (above, base) = state.extents.split_at(base);
    let density = |extent: &Extent| {
        let bytes_above: f64 = above.iter().map(|one| bytes(one) as f64 * share(one, extent)).sum();
        bytes_above / bytes(extent).max(1) as f64
    };
    let densest = base.iter().map(|extent| (density(extent), extent));
    let densest = densest.max_by(|(a, _), (b, _)| a.total_cmp(b));
    densest.map_or_else(Bytes::new, |(_, extent)| extent.clip.start.clone())
}

/// Estimates the fraction of the rows of `above` that lie in the key range of `below`, assuming
/// evenly spread keys.
fn share(above: &Extent, below: &Extent) -> f64 {
    let (Some(common), Some(end)) = (above.clip.clip(&below.clip), &above.clip.end) else {
        return 0.0;
    };
    let start = &above.clip.start;
    let same = start.iter().zip(end.iter()).take_while(|(a, b)| a == b).count();
    let number = |key: &[u8]| {
        let mut digits = [0; 8];
        key.iter().skip(same).zip(&mut digits).for_each(|(byte, digit)| *digit = *byte);
        u64::from_be_bytes(digits) as f64
    };
    let length = |clip: &KeyRange| number(clip.end.as_deref().unwrap_or(end)) - number(&clip.start);
    length(&common) / length(&above.clip).max(1.0)
}

/// Index of the oldest level that is merged together with all newer levels.
fn last_joined(above: &[&[Extent]], is_scarce: bool) -> usize {
    let sizes = Vec::from_iter(above.iter().map(|level| level.iter().map(bytes).sum::<u64>()));
    let ratio =
        |oldest: &usize| sizes[*oldest] as f64 / sizes[..*oldest].iter().sum::<u64>() as f64;
    // The closest level may be the largest, and a join takes its space twice.
    let closest =
        (1..above.len()).min_by(|a, b| ratio(a).total_cmp(&ratio(b))).filter(|_| !is_scarce);
    (1..above.len()).rfind(|it| ratio(it) <= 1.0).or(closest).unwrap_or(above.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::table::totals::Totals;

    const GROUP: GroupId = GroupId(1);
    const ABOVE_MAX: usize = 20;

    /// A shard with levels of these sizes, the newest first and the base last, each in one table.
    fn shard(bytes: &[u64]) -> Arc<ShardState> {
        let extent = |(place, bytes): (usize, &u64)| {
            let totals = Some(Totals { rows: bytes / 10, bytes: *bytes, checksum: None });
            let table = TableId(100 - place as u64);
            vec![Extent { totals, ..Extent::new(table, KeyRange::whole()) }]
        };
        let mut state = ShardState::empty(GROUP, Bytes::new());
        state.set_levels(bytes.iter().enumerate().map(extent).collect());
        Arc::new(state)
    }

    fn conditions(
        is_damaged: &dyn Fn(TableId) -> bool,
        scarce: Option<u64>,
    ) -> MergeConditions<'_> {
        MergeConditions {
            generation: &|_| 0,
            is_damaged,
            bad_keys: &|_| Vec::new(),
            is_shared: &|_, _| false,
            scarce,
            hidden: &|_| None,
            piece_bytes: 1,
        }
    }

    fn next(plan: &mut MergePlan, state: &Arc<ShardState>) -> Option<(Range<usize>, bool)> {
        let next = plan.next([state].into_iter(), &conditions(&|_| false, None));
        next.map(|(merge, is_urgent)| (merge.levels, is_urgent))
    }

    #[test]
    fn levels_are_merged_once_they_have_half_of_the_base() {
        let mut plan = MergePlan::new(ABOVE_MAX);
        assert_eq!(next(&mut plan, &shard(&[1000])), None, "there is nothing to merge");
        assert_eq!(next(&mut plan, &shard(&[200, 200, 1000])), None);
        assert_eq!(next(&mut plan, &shard(&[200, 300, 1000])), Some((0..3, false)));
        assert_eq!(next(&mut plan, &shard(&[700, 300, 1000])), Some((0..3, true)));
        for (free, merged) in [(100, Some(0..2)), (1000, None)] {
            let conditions = conditions(&|_| false, Some(free));
            let eager = plan.next([&shard(&[200, 1000])].into_iter(), &conditions);
            assert_eq!(eager.map(|(merge, _)| merge.levels), merged);
        }
    }

    #[test]
    fn a_nearly_full_disk_gets_no_copies_of_shared_rows() {
        let state = shard(&[600, 1000]);
        let merges = |scarce: Option<u64>, hidden_bytes: u64| {
            let mut hidden = HiddenBytes::new(1);
            hidden.add(&Bytes::from_static(b"key"), hidden_bytes);
            let hidden = Arc::new(hidden);
            let conditions = MergeConditions {
                is_shared: &|_, _| true,
                hidden: &|_| Some(hidden.clone()),
                ..conditions(&|_| false, scarce)
            };
            MergePlan::new(ABOVE_MAX).next([&state].into_iter(), &conditions).is_some()
        };
        assert!(merges(None, 500));
        assert!(!merges(Some(0), 500));
        assert!(merges(Some(0), 900), "deleting the rows in both shards frees their space");
    }

    #[test]
    fn a_new_plan_begins_where_most_is_to_be_merged() {
        let extent = |table, start: &'static str, end: &'static str, rows| {
            let totals = Some(Totals { rows, bytes: rows * 10, checksum: None });
            let clip = KeyRange::new(start, Some(end.into()));
            Extent { totals, ..Extent::new(TableId(table), clip) }
        };
        let mut state = ShardState::empty(GROUP, Bytes::new());
        let base = vec![
            extent(1, "key:0", "key:3", 100),
            extent(2, "key:3", "key:6", 100),
            extent(3, "key:6", "key:9", 100),
        ];
        let newest = vec![extent(5, "key:0", "key:9", 90)];
        state.set_levels(vec![newest.clone(), vec![extent(4, "key:3", "key:6", 20)], base.clone()]);
        assert_eq!(densest(&state), "key:3");
        state.set_levels(vec![newest, vec![extent(4, "key:7", "key:8", 20)], base]);
        assert_eq!(densest(&state), "key:6");
    }

    #[test]
    fn only_levels_above_a_damaged_row_are_joined() {
        let mut plan = MergePlan::new(2);
        let state = shard(&[500, 10, 10, 10, 10, 1000]);
        let next = |plan: &mut MergePlan, is_damaged: &dyn Fn(TableId) -> bool| {
            let next = plan.next([&state].into_iter(), &conditions(is_damaged, None));
            next.map(|(merge, _)| merge)
        };
        let into_base = next(&mut plan, &|_| false).expect("there is much above the base");
        assert_eq!(into_base.levels, 0..6);
        assert_eq!(next(&mut plan, &|table| table == TableId(98)), None, "two levels are few");
        let joined = next(&mut plan, &|table| table == TableId(97));
        assert_eq!(joined.map(|merge| merge.levels), Some(0..3));
        plan.joins.clear();
        plan.refuse(&into_base, 0);
        for _ in 0..FAILED_JOINS_MAX {
            let join = next(&mut plan, &|_| false).expect("the base alone is refused");
            assert_eq!((join.levels.clone(), join.into_base), (0..5, false));
            plan.refuse(&join, 0);
        }
        assert_eq!(next(&mut plan, &|_| false), None);
    }

    /// A merge above the base continues although new levels arrive, and ends when its newer levels
    /// are used up.
    #[test]
    fn too_many_levels_are_joined() {
        let mut plan = MergePlan::new(ABOVE_MAX);
        let mut levels = vec![10; ABOVE_MAX + 1];
        levels.extend([1000, 100_000]);
        let state = shard(&levels);
        assert_eq!(next(&mut plan, &state), Some((0..ABOVE_MAX + 1, false)));
        let (merge, _) =
            plan.next([&state].into_iter(), &conditions(&|_| false, None)).expect("it goes on");
        plan.merged(&merge, Some("k".into()), Some(TableId(200)));

        let mut later = state.to_levels();
        later[ABOVE_MAX][0].table = TableId(200);
        let new =
            Extent { totals: later[0][0].totals, ..Extent::new(TableId(201), KeyRange::whole()) };
        later.insert(0, vec![new]);
        later.drain(2..ABOVE_MAX);
        let mut state = ShardState::clone(&state);
        state.set_levels(later.clone());
        assert_eq!(next(&mut plan, &Arc::new(state.clone())), Some((1..4, false)));
        later.drain(1..3);
        state.set_levels(later);
        assert_eq!(next(&mut plan, &Arc::new(state)), None);
        assert!(plan.joins.is_empty());
    }

    #[test]
    fn a_row_takes_part_in_few_joins() {
        let joined = |bytes: &[u64]| {
            let state = shard(bytes);
            let levels = state.to_levels();
            let above: Vec<&[Extent]> =
                levels[..levels.len() - 1].iter().map(|one| &one[..]).collect();
            [false, true].map(|is_scarce| last_joined(&above, is_scarce))
        };
        assert_eq!(joined(&[10, 10, 10, 40, 900]), [2, 2]);
        assert_eq!(joined(&[10, 10, 20, 40, 900]), [3, 3]);
        assert_eq!(joined(&[10, 12, 400, 800, 9000]), [1, 2], "each is larger than all newer ones");
    }
}

//! Counters that are stored as sorted sets, so that litter, stale items and chores meet all faults.
//!
//! Each increment adds, removes and cuts members, and some first cut all. These edits follow from the count, so a call can
//! build a model of the set, which has no stale items, and compare both trees with it.
//!
//! What is absent: the calls, and moving a counter to another key (`lists`).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use flotilla_shard::Kind;
use flotilla_shard::collection::{Collection, Item, Tree, score_order};
use flotilla_shard::machine::{Overlay, OverlayError};

use super::lists::{Pages, count_in, item, open};
use crate::sim::random::Random;

const NAMES: Tree = Tree(0);
const SCORES: Tree = Tree(1);

/// With so few members, a single stale one makes the filter due.
const MEMBERS: u64 = 15;

/// Many members have equal scores. The keys between them are long, so the tree of scores gets three levels.
const SCORE_VALUES: u64 = 4;

/// The set is emptied once in this many increments.
const PERIOD: u64 = 6;

type SortedSet<'a> = Collection<Pages<'a>>;

/// The error `None` means that the set is broken.
type Checked<T = ()> = Result<T, Option<OverlayError>>;

enum Edit {
    /// Sets the score of a member, or removes it.
    Set { member: u64, score: Option<u64>, before: Option<u64> },
    /// Removes the members with these ranks.
    Cut(Range<u64>),
}

/// The score of each member.
#[derive(Default)]
struct Model(BTreeMap<u64, u64>);

impl Model {
    /// The set after `count` increments.
    fn after(count: u64) -> Model {
        let mut model = Model::default();
        for earlier in count.saturating_sub(1) / PERIOD * PERIOD..count {
            model.increment(earlier);
        }
        model
    }

    /// Makes the edits that follow `count` increments, and returns them. They leave at least one member.
    fn increment(&mut self, count: u64) -> Vec<Edit> {
        let (mut random, mut edits) = (Random::new(count), Vec::new());
        for _ in 0..MEMBERS {
            edits.push(self.set(&mut random, true));
        }
        for _ in 0..2 {
            let ordered = self.ordered();
            let mut ends = [0; 2].map(|_| random.below(ordered.len() as u64 + 1));
            ends.sort_unstable();
            for (_, member) in &ordered[ends[0] as usize..ends[1] as usize] {
                self.0.remove(member);
            }
            edits.push(Edit::Cut(ends[0]..ends[1]));
            edits.extend([false, true].map(|adds| self.set(&mut random, adds)));
        }
        edits
    }

    fn set(&mut self, random: &mut Random, adds: bool) -> Edit {
        let (member, score) = (random.below(MEMBERS), adds.then(|| random.below(SCORE_VALUES)));
        let before = self.0.remove(&member);
        self.0.extend(score.map(|score| (member, score)));
        Edit::Set { member, score, before }
    }

    /// The scores with their members, in ascending order.
    fn ordered(&self) -> Vec<(u64, u64)> {
        let mut ordered = Vec::from_iter(self.0.iter().map(|(member, score)| (*score, *member)));
        ordered.sort_unstable();
        ordered
    }

    fn compare(&self, set: &SortedSet<'_>) -> Checked {
        let read = |tree| set.items(tree, 0..u64::MAX, false).collect::<Checked<Vec<_>>>();
        let names = self.0.iter().map(|(member, score)| Item {
            key: name_key(&item(*member)).into(),
            value: score_value(*score),
        });
        let scores = self.ordered().into_iter().map(|(score, member)| score_key(score, member));
        require(names.eq(read(NAMES)?) && scores.eq(read(SCORES)?.into_iter().map(|it| it.key)))
    }
}

/// Increments the counter at `key`, and returns its new count.
pub(super) fn increment(overlay: &mut Overlay, key: Bytes) -> Checked<u64> {
    let mut set = open(overlay, key.clone(), Kind::SortedSet)?;
    let count = count_in(&set);
    let mut model = Model::after(count);
    model.compare(&set)?;
    if count > 0 && count.is_multiple_of(PERIOD) {
        apply(&mut set, Edit::Cut(0..model.0.len() as u64))?;
        let emptied = set.save().filter(|it| it.head.is_none()).ok_or(None)?;
        overlay.save(emptied, false)?;
        (set, model) = (open(overlay, key, Kind::SortedSet)?, Model::default());
    }
    model.increment(count).into_iter().try_for_each(|edit| apply(&mut set, edit))?;
    model.compare(&set)?;
    set.set_meta((count + 1).to_le_bytes().into());
    let saved = set.save().expect("the count has changed");
    overlay.save(saved, true)?;
    Ok(count + 1)
}

fn apply(set: &mut SortedSet<'_>, edit: Edit) -> Checked {
    let (member, score, before) = match edit {
        Edit::Set { member, score, before } => (member, score, before),
        Edit::Cut(ranks) => return set.remove_indexed(ranks, |key| name_key(&key[8..])),
    };
    let name = name_key(&item(member));
    let found = match score {
        Some(score) => set.put(NAMES, &name, &score_value(score))?,
        None => set.remove(NAMES, &name)?,
    };
    if let Some(before) = before {
        set.remove(SCORES, &score_key(before, member))?;
    }
    if let Some(score) = score {
        set.put(SCORES, &score_key(score, member), b"")?;
    }
    require(found == before.map(score_value))
}

fn require(holds: bool) -> Checked {
    if holds { Ok(()) } else { Err(None) }
}

/// The last digits of a member stand for its hash.
fn name_key(member: &[u8]) -> Vec<u8> {
    [&member[member.len() - 4..], member].concat()
}

fn score_value(score: u64) -> Bytes {
    Bytes::copy_from_slice(&(score as f64).to_be_bytes())
}

fn score_key(score: u64, member: u64) -> Bytes {
    [&score_order(score as f64).to_be_bytes()[..], &item(member)[..]].concat().into()
}

//! The storage layout of a sorted set: two trees.
//!
//! | tree | key | value |
//! | --- | --- | --- |
//! | `BY_NAME` | 4 bytes of the member's hash, the member | the bits of the score, big-endian |
//! | `BY_SCORE` | 8 bytes of the score that sort as bytes, the member | empty; `-` if the score is -0 |
//!
//! Invariant: both trees have the same members with the same scores, and no score is NaN. After a large removal `BY_NAME`
//! also has stale members, which its reads skip, but which its length and ranks count.

use super::STORED_BYTES_MIN;
use crate::call::{Collection, Run, RunError, RunResult};
use crate::commands::collections::joined::Joined;
use crate::commands::collections::scan::{BY_NAME, BY_SCORE, key_of_name, name_of};
use crate::commands::collections::sizes::check_stored;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind, score_order};
use std::ops::Range;

const SCORE_BYTES: usize = 8;
const SIGN: u64 = 1 << 63;
/// The value in `BY_SCORE` that marks a score of -0. The key cannot hold the sign, since -0 sorts
/// as 0.
const NEGATIVE_ZERO: &[u8] = b"-";

/// The encodings that `OBJECT ENCODING` shows, and Redis' default limits for the first.
const LISTPACK: u8 = 0;
const SKIPLIST: u8 = 1;
const LISTPACK_MEMBERS_MAX: u64 = 128;
const LISTPACK_MEMBER_BYTES_MAX: usize = 64;

/// A member with its score.
#[derive(Clone)]
pub struct ScoredMember {
    pub member: Bytes,
    pub score: f64,
}

impl ScoredMember {
    /// Reads an item of `BY_NAME`. Members of plain sets have the score 1.
    pub fn of_member_item(item: &Item) -> ScoredMember {
        let member = item.key.slice_ref(name_of(item));
        ScoredMember { member, score: score_of_value(&item.value) }
    }

    /// Reads an item of `BY_SCORE`.
    pub fn of_order_item(item: &Item) -> ScoredMember {
        let place = item.key.first_chunk().map_or(SIGN, |bytes| u64::from_be_bytes(*bytes));
        let score = match place & SIGN {
            0 => f64::from_bits(!place),
            _ if item.value == NEGATIVE_ZERO => -0.0,
            _ => f64::from_bits(place ^ SIGN),
        };
        ScoredMember { member: item.key.slice(SCORE_BYTES.min(item.key.len())..), score }
    }

    /// Compares in the order of a sorted set: by score, then by member.
    pub fn order(&self, other: &ScoredMember) -> std::cmp::Ordering {
        (score_order(self.score), &self.member).cmp(&(score_order(other.score), &other.member))
    }
}

/// The score in a value of `BY_NAME`; 1 for the empty value of a plain set.
pub fn score_of_value(value: &[u8]) -> f64 {
    value.first_chunk().map_or(1.0, |bytes| f64::from_be_bytes(*bytes))
}

fn order_key(place: u64, member: &[u8]) -> Joined {
    Joined::of(&[&place.to_be_bytes(), member])
}

/// A sorted set that a command has opened. Ranks count from the lowest score.
pub struct SortedSet<'a>(Collection<'a>);

impl<'a> SortedSet<'a> {
    /// The sorted set at `key`, which is empty if there is none.
    pub fn open(run: &Run<'a>, key: &Bytes) -> Result<SortedSet<'a>, RunError> {
        Ok(SortedSet(run.open(key, Kind::SortedSet)?))
    }

    /// Wraps a collection that is a sorted set.
    pub fn of(collection: Collection<'a>) -> SortedSet<'a> {
        SortedSet(collection)
    }

    /// The sorted set that the argument at `index` names.
    pub fn at_argument(run: &Run<'a>, index: usize) -> Result<SortedSet<'a>, RunError> {
        SortedSet::open(run, &run.key(index)?)
    }

    /// Writes the changes. An empty set deletes its key.
    pub fn save(self, run: &mut Run<'a>) -> RunResult {
        run.save(self.0)
    }

    /// Replaces any value at `key` by a sorted set of `count` distinct `members`, and replies with
    /// their number.
    pub fn store(
        run: &mut Run<'a>,
        key: &Bytes,
        count: u64,
        mut members: impl Iterator<Item = Result<ScoredMember, RunError>>,
        event: &'static str,
    ) -> RunResult {
        let mut set = SortedSet(run.create(key, Kind::SortedSet));
        check_stored(run, count * STORED_BYTES_MIN)?;
        set.note_size(count, 0);
        // The encoding decides how -0 is stored, so it is settled first.
        let mut first = Vec::new();
        while set.is_listpack()
            && let Some(scored) = members.next().transpose()?
        {
            set.note_size(count, scored.member.len());
            first.push(scored);
        }
        for scored in first.into_iter().map(Ok).chain(members) {
            run.check()?;
            let ScoredMember { member, score } = scored?;
            set.put(&member, score, None)?;
        }
        if count > 0 {
            run.notify(b'z', event, key);
        }
        run.replies().integer(count as i64);
        set.save(run)
    }

    pub fn len(&self) -> u64 {
        self.0.len(BY_SCORE)
    }

    /// The size of the items of `BY_SCORE`.
    pub fn ordered_bytes(&self) -> u64 {
        self.0.bytes_of(BY_SCORE)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// True while Redis would keep the set in its compact `listpack` encoding.
    pub fn is_listpack(&self) -> bool {
        self.0.encoding() == LISTPACK
    }

    pub fn score(&self, member: &[u8]) -> Result<Option<f64>, RunError> {
        Ok(self.0.get(BY_NAME, &key_of_name(member))?.map(|value| score_of_value(&value)))
    }

    /// The number of members that sort before `member` with `score`. That member need not exist.
    pub fn rank(&self, score: f64, member: &[u8]) -> Result<u64, RunError> {
        self.0.rank(BY_SCORE, &order_key(score_order(score), member))
    }

    /// The number of members with this score or a lower one.
    pub fn rank_behind(&self, score: f64) -> Result<u64, RunError> {
        self.0.rank(BY_SCORE, &order_key(score_order(score) + 1, b""))
    }

    pub fn at(&self, rank: u64) -> Result<Option<ScoredMember>, RunError> {
        Ok(self.0.at(BY_SCORE, rank)?.as_ref().map(ScoredMember::of_order_item))
    }

    /// The members with these ranks, read as they are needed.
    pub fn range(
        &self,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<ScoredMember, RunError>> {
        self.0.items(BY_SCORE, ranks, reverse).map(|item| Ok(ScoredMember::of_order_item(&item?)))
    }

    /// Sets the score of `member`. `before` is its current score, or `None` if it is new.
    pub fn put(&mut self, member: &[u8], score: f64, before: Option<f64>) -> RunResult {
        match before {
            Some(before) => drop(self.0.remove(BY_SCORE, &order_key(score_order(before), member))?),
            None if self.is_listpack() => self.note_size(self.len() + 1, member.len()),
            None => {}
        }
        // A listpack holds whole scores as integers, so that Redis loses the sign of -0 there.
        let score = if score == 0.0 && self.is_listpack() { 0.0 } else { score };
        let sign = if score == 0.0 && score.is_sign_negative() { NEGATIVE_ZERO } else { b"" };
        self.0.put(BY_NAME, &key_of_name(member), &score.to_be_bytes())?;
        self.0.put(BY_SCORE, &order_key(score_order(score), member), sign)?;
        Ok(())
    }

    /// Removes `member`; returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> Result<bool, RunError> {
        let Some(value) = self.0.remove(BY_NAME, &key_of_name(member))? else { return Ok(false) };
        self.0.remove(BY_SCORE, &order_key(score_order(score_of_value(&value)), member))?;
        Ok(true)
    }

    /// Removes the members with these ranks, which exist.
    pub fn remove_range(&mut self, run: &Run<'_>, ranks: Range<u64>) -> RunResult {
        let count = ranks.end - ranks.start;
        let rest = self.len() - count;
        if rest >= count
            || self.0.exceeds_removal(BY_SCORE, 0..ranks.start)?
            || self.0.exceeds_removal(BY_SCORE, ranks.end..rest + count)?
        {
            let name =
                |key: &[u8]| key_of_name(key.get(SCORE_BYTES..).unwrap_or_default()).to_vec();
            return self.0.remove_indexed(ranks, name);
        }
        // It is cheaper to name the few remaining members anew.
        self.0.remove_range(BY_SCORE, ranks)?;
        self.0.remove_range(BY_NAME, 0..u64::MAX)?;
        for rank in 0..rest {
            run.check()?;
            if let Some(ScoredMember { member, score }) = self.at(rank)? {
                self.0.put(BY_NAME, &key_of_name(&member), &score.to_be_bytes())?;
            }
        }
        Ok(())
    }

    fn note_size(&mut self, members: u64, member_bytes: usize) {
        let fits = members <= LISTPACK_MEMBERS_MAX && member_bytes <= LISTPACK_MEMBER_BYTES_MAX;
        if !fits && self.is_listpack() {
            self.0.set_encoding(SKIPLIST);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_sort_as_their_keys_and_are_read_back() {
        let tiny = f64::from_bits(1);
        let scores =
            [f64::NEG_INFINITY, f64::MIN, -1.5, -tiny, 0.0, tiny, 1.0, f64::MAX, f64::INFINITY];
        let keys = scores.map(|score| order_key(score_order(score), b"m").to_vec());
        assert!(keys.is_sorted_by(|one, other| one < other));
        for (score, key) in scores.into_iter().zip(keys) {
            let read = ScoredMember::of_order_item(&Item { key: key.into(), value: Bytes::new() });
            assert_eq!((read.score.to_bits(), &read.member[..]), (score.to_bits(), &b"m"[..]));
        }
        assert_eq!(score_order(-0.0), score_order(0.0));
    }
}

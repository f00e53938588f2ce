//! Ranges of a sorted set by rank, by score and by name: parsing them, and converting them to
//! ranks.

use super::layout::SortedSet;
use crate::call::{Run, RunError};
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use std::ops::Range;

const NOT_A_SCORE: CommandError = CommandError::fixed("ERR min or max is not a float");
const NOT_A_NAME: CommandError = CommandError::fixed("ERR min or max not valid string range item");

/// Whether the bounds of a sorted set range are ranks, scores or member names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Name,
}

/// The ends of a range.
pub enum Bounds {
    /// The first and the last rank, both inclusive. Negative ranks count from the end.
    Ranks(i64, i64),
    Boundaries(Boundary, Boundary),
}

/// A position between two members of a sorted set.
pub enum Boundary {
    Start,
    End,
    BeforeScore(f64),
    BehindScore(f64),
    BeforeName(Vec<u8>),
}

impl Bounds {
    /// Reads the arguments at `low` and `high`.
    pub fn read(run: &Run<'_>, by: By, low: usize, high: usize) -> Result<Bounds, RunError> {
        let (cut, error): (fn(&[u8], bool) -> Option<Boundary>, _) = match by {
            By::Rank => return Ok(Bounds::Ranks(run.integer(low)?, run.integer(high)?)),
            By::Score => (Boundary::of_score, NOT_A_SCORE),
            By::Name => (Boundary::of_name, NOT_A_NAME),
        };
        let cuts = cut(run.arguments.get(low), false).zip(cut(run.arguments.get(high), true));
        let (low, high) = cuts.ok_or(error)?;
        Ok(Bounds::Boundaries(low, high))
    }

    /// The ranks of the members within the bounds. The end is never below the start.
    pub fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<u64>, RunError> {
        let (start, end) = match self {
            Bounds::Boundaries(low, high) => (low.rank(set)?, high.rank(set)?),
            Bounds::Ranks(first, last) => {
                let length = i128::from(set.len());
                let absolute = |rank: i64| i128::from(rank) + if rank < 0 { length } else { 0 };
                let clip = |rank: i128| rank.clamp(0, length) as u64;
                (clip(absolute(*first)), clip(absolute(*last) + 1))
            }
        };
        Ok(start..end.max(start))
    }
}

impl Boundary {
    fn of_score(text: &[u8], is_upper: bool) -> Option<Boundary> {
        let excluded = text.strip_prefix(b"(");
        let score = lenient_score(excluded.unwrap_or(text))?;
        let is_behind = is_upper != excluded.is_some();
        Some(if is_behind { Boundary::BehindScore(score) } else { Boundary::BeforeScore(score) })
    }

    fn of_name(text: &[u8], is_upper: bool) -> Option<Boundary> {
        match (text, is_upper) {
            ([b'-'] | [b'-', 0, ..], _) => Some(Boundary::Start),
            ([b'+'] | [b'+', 0, ..], _) => Some(Boundary::End),
            ([b'[', name @ ..], false) | ([b'(', name @ ..], true) => {
                Some(Boundary::BeforeName(name.to_vec()))
            }
            // The immediate successor of a name is that name followed by a zero byte.
            ([b'[' | b'(', name @ ..], _) => Some(Boundary::BeforeName([name, b"\0"].concat())),
            _ => None,
        }
    }

    /// The number of members before this boundary.
    fn rank(&self, set: &SortedSet<'_>) -> Result<u64, RunError> {
        match self {
            Boundary::Start => Ok(0),
            Boundary::End => Ok(set.len()),
            Boundary::BeforeScore(score) => set.rank(*score, b""),
            Boundary::BehindScore(score) => set.rank_behind(*score),
            Boundary::BeforeName(name) => rank_of_name(set, name),
        }
    }
}

/// Parses a score that bounds a range. Redis accepts more here than for a member's score: an empty
/// string, leading spaces, anything after a zero byte, and numbers that overflow.
fn lenient_score(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Some(0.0);
    }
    let text = text.trim_ascii_start();
    let rounded = || std::str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan());
    parse_double(text).or_else(rounded)
}

/// The number of members below `name`, provided that their names ascend with their ranks.
fn rank_of_name(set: &SortedSet<'_>, name: &[u8]) -> Result<u64, RunError> {
    let Some(first) = set.at(0)? else { return Ok(0) };
    if set.rank_behind(first.score)? == set.len() {
        return set.rank(first.score, name);
    }
    // Redis defines lexicographic ranges only for members with equal scores, but also finds names
    // that ascend with their scores.
    let (mut low, mut high) = (0, set.len());
    while low < high {
        let middle = low.midpoint(high);
        match set.at(middle)? {
            Some(found) if *found.member < *name => low = middle + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

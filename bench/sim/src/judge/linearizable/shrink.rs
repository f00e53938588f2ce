//! Reduces a violation to a few operations that contradict each other.
//!
//! Removing operations must not turn a correct history into a violation. The following may be
//! removed:
//!
//! * operations called after some moment, if those in flight at that moment become uncertain: a
//!   prefix of a linearizable history is linearizable;
//! * operations that returned before some moment, if those in flight become uncertain, and the rest
//!   has no valid order for any content of the key at that moment;
//! * operations without effect: fewer results are easier to explain;
//! * a change, if no remaining operation requires the new content and none is sensitive to
//!   intermediate contents: the order that explained the others remains valid.
//!
//! The remaining operations are therefore a contradiction within the whole history too.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::model::{Call, Content, KeyHistory, NEVER, NOTHING, Transition, UNNAMED};
use super::search::{Limits, SearchResult, search};

/// Time limit of the reduction.
const TIME_MAX: Duration = Duration::from_secs(5);

/// Limits of each search; an excerpt that cannot be decided within them is not reduced further.
const LIMITS: Limits = Limits { memory_bytes: 64 << 20, steps: 20_000_000 };

/// A few operations that contradict each other.
#[derive(Debug)]
pub struct Contradiction {
    /// The key's history, reduced to the contradicting operations.
    pub history: KeyHistory,
    /// True if the operations contradict each other whatever the key contained before them.
    pub is_cut: bool,
    /// The line of the operation whose result completes the contradiction.
    pub last: usize,
    /// Number of operations on the key that are not part of the contradiction.
    pub left_out: usize,
}

/// Reduces `history`, which is not linearizable, to a contradiction.
pub fn shrink(history: &KeyHistory) -> Contradiction {
    let deadline = Instant::now() + TIME_MAX;
    let beginning = shortest_beginning(history);
    let last = beginning.calls.iter().filter(|call| call.is_certain()).max_by_key(|call| call.ret);
    let last = last.expect("a violation has an operation of known outcome").line;
    let mut excerpt = match shortest_end(&beginning) {
        Some((begin, end)) => Excerpt { history: end, cut_at: Some(begin), last },
        None => Excerpt { history: beginning.clone(), cut_at: None, last },
    };
    let mut piece = excerpt.history.calls.len().div_ceil(2);
    while Instant::now() < deadline {
        let before = excerpt.history.calls.len();
        excerpt.leave_out(piece, deadline);
        match (piece, excerpt.history.calls.len() < before) {
            (1, false) => break,
            (1, true) => {}
            _ => piece = piece.div_ceil(2),
        }
    }
    excerpt.restore_writes(&beginning);
    excerpt.restore_returns(history);
    let left_out = history.calls.len() - excerpt.history.calls.len();
    Contradiction { history: excerpt.history, is_cut: excerpt.cut_at.is_some(), last, left_out }
}

/// An excerpt of a history that is not linearizable.
struct Excerpt {
    history: KeyHistory,
    /// Operations that had returned at this time were removed; the content at that time is unknown.
    cut_at: Option<u64>,
    /// The line that must remain.
    last: usize,
}

impl Excerpt {
    fn is_contradiction(&self, history: &KeyHistory) -> bool {
        match self.cut_at {
            Some(_) => contradicts_itself(history),
            None => search(history, LIMITS) == SearchResult::NotLinearizable,
        }
    }

    /// Tries to remove each run of `piece` consecutive calls, or the removable ones among them.
    fn leave_out(&mut self, piece: usize, deadline: Instant) {
        let mut end = self.history.calls.len();
        while end > 0 && Instant::now() < deadline {
            let begin = end.saturating_sub(piece);
            let fewer = without(&self.history, begin..end, self.last);
            if fewer.calls.len() < self.history.calls.len() && self.is_contradiction(&fewer) {
                self.history = fewer;
            }
            end = begin.min(self.history.calls.len());
        }
    }

    /// Adds back the write of each content that the excerpt requires but never sets, provided that
    /// the excerpt remains a contradiction.
    fn restore_writes(&mut self, whole: &KeyHistory) {
        let needed: BTreeSet<Content> =
            self.history.calls.iter().filter_map(|call| call.transition.needs()).collect();
        for content in needed {
            let leaves = |call: &&Call| call.transition.leaves() == Some(content);
            if content == NOTHING || self.history.calls.iter().any(|call| leaves(&call)) {
                continue;
            }
            let Some(origin) = whole.calls.iter().find(leaves) else { continue };
            let mut calls = self.history.calls.clone();
            calls.push(*origin);
            calls.sort_by_key(|call| (call.call, call.ret, call.line));
            let more = self.history.with(calls);
            if self.is_contradiction(&more) {
                self.history = more;
            }
        }
    }

    /// Restores the returns of operations that were in flight at the end of the excerpt. This adds
    /// constraints only, and makes the diagram accurate.
    fn restore_returns(&mut self, whole: &KeyHistory) {
        for call in &mut self.history.calls {
            let recorded = whole.calls.iter().find(|recorded| recorded.line == call.line);
            let was_in_flight = self.cut_at.is_some_and(|cut_at| call.call < cut_at);
            if let Some(recorded) = recorded.filter(|_| !was_in_flight) {
                call.ret = recorded.ret;
            }
        }
    }
}

/// The shortest prefix that is not linearizable.
fn shortest_beginning(history: &KeyHistory) -> KeyHistory {
    let mut ends: Vec<u64> = history.calls.iter().map(|call| call.ret).collect();
    ends.retain(|end| *end != NEVER);
    ends.sort_unstable();
    ends.dedup();
    let is_wrong = |end: u64| search(&until(history, end), LIMITS) == SearchResult::NotLinearizable;
    // An undecided prefix counts as too short: the result is still a violation, if not the
    // shortest.
    let wrong_from = ends.partition_point(|end| !is_wrong(*end));
    match ends.get(wrong_from) {
        Some(end) => until(history, *end),
        None => history.clone(),
    }
}

/// The history as known at the time `end`.
fn until(history: &KeyHistory, end: u64) -> KeyHistory {
    let called = history.calls.iter().filter(|call| call.call <= end);
    let known = called.filter(|call| call.ret <= end || !call.transition.changes_nothing());
    let calls = known.map(|call| match call.ret <= end {
        true => *call,
        false => Call { ret: NEVER, ..*call },
    });
    history.with(calls.collect())
}

/// The operations that had not returned at the time `begin`, with an unknown initial content.
fn since(history: &KeyHistory, begin: u64) -> KeyHistory {
    let left = history.calls.iter().filter(|call| call.ret >= begin);
    let known = left.filter(|call| call.call >= begin || !call.transition.changes_nothing());
    let calls = known.map(|call| match call.call >= begin {
        true => *call,
        false => Call { ret: NEVER, ..*call },
    });
    KeyHistory { initial: UNNAMED, ..history.with(calls.collect()) }
}

/// A short suffix that has no valid order for any initial content, and its start; `None` if only
/// the whole history is a violation.
fn shortest_end(history: &KeyHistory) -> Option<(u64, KeyHistory)> {
    let mut begins: Vec<u64> = history.calls.iter().map(|call| call.call).collect();
    begins.dedup();
    // From the end in growing steps, because a long suffix has many possible initial contents.
    let mut enough = 1;
    while enough < begins.len() {
        let end = since(history, begins[begins.len() - enough]);
        if contradicts_itself(&end) {
            let shorter = enough / 2 + 1..enough;
            let lengths: Vec<usize> = shorter.collect();
            let at = lengths.partition_point(|length| {
                !contradicts_itself(&since(history, begins[begins.len() - length]))
            });
            let length = lengths.get(at).copied().unwrap_or(enough);
            let begin = begins[begins.len() - length];
            return Some((begin, since(history, begin)));
        }
        enough *= 2;
    }
    None
}

/// True if `history` has no valid order for any initial content.
fn contradicts_itself(history: &KeyHistory) -> bool {
    let starts = starts(history);
    let cannot = |initial: &Content| {
        let history = KeyHistory { initial: *initial, ..history.clone() };
        search(&history, LIMITS) == SearchResult::NotLinearizable
    };
    starts.is_some_and(|starts| starts.iter().all(cannot))
}

/// All initial contents that need to be tried; `None` if there are too many.
fn starts(history: &KeyHistory) -> Option<BTreeSet<Content>> {
    let mut starts = BTreeSet::from([NOTHING, UNNAMED]);
    for call in &history.calls {
        match call.transition {
            Transition::Find(needed) | Transition::Replace(needed, _) => starts.insert(needed),
            Transition::Add(by, Some(sum)) => starts.insert(sum.checked_sub(by)?),
            Transition::Add(_, None) => return None,
            Transition::Miss(_) | Transition::Leave(_) | Transition::Remove => continue,
        };
    }
    Some(starts)
}

/// `history` without the removable calls in `range`.
fn without(history: &KeyHistory, range: Range<usize>, last: usize) -> KeyHistory {
    let may_go: Vec<bool> = (0..)
        .zip(&history.calls)
        .map(|(at, call)| range.contains(&at) && call.line != last)
        .collect();
    let calls = || history.calls.iter().zip(&may_go);
    // If a remaining call is sensitive to all contents, only calls without effect may be removed.
    let is_sensitive = history.is_counter
        || calls().any(|(call, may_go)| {
            call.transition.is_sensitive() && !(*may_go && call.transition.changes_nothing())
        });
    let mut stays: Vec<bool> = calls()
        .map(|(call, may_go)| !may_go || (is_sensitive && !call.transition.changes_nothing()))
        .collect();
    // Remaining calls may require contents that others set; those remain too and may require more.
    loop {
        let staying = history.calls.iter().zip(&stays).filter(|(_, stays)| **stays);
        let needed: HashSet<Content> =
            staying.filter_map(|(call, _)| call.transition.needs()).collect();
        let mut has_grown = false;
        for (call, stays) in history.calls.iter().zip(&mut stays) {
            let is_needed = call.transition.leaves().is_some_and(|left| needed.contains(&left));
            if !*stays && is_needed {
                (*stays, has_grown) = (true, true);
            }
        }
        if !has_grown {
            break;
        }
    }
    let calls = history.calls.iter().zip(stays).filter(|(_, stays)| *stays);
    history.with(calls.map(|(call, _)| *call).collect())
}

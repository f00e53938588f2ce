//! Searches for an order of the operations on one key that explains all results.
//!
//! The algorithm is that of Wing and Gong with Lowe's improvements: operations are taken one by one
//! from a list of calls and returns in order of time. Every operation that was called before the
//! first remaining return can be next. States that failed are remembered: the set of taken
//! operations and the content of the key.
//!
//! Most keys need no branching:
//!
//! * An operation without effect is taken as soon as its result matches; delaying it cannot help.
//! * While some operation still requires the current content, and no remaining operation can
//!   restore that content, only operations that require it can be next.
//! * A change is final (needs no backtracking) if all operations that require the new content can
//!   follow immediately, no remaining operation requires the old content, and none is sensitive to
//!   the intermediate content: in every valid order the change could be moved here together with
//!   those operations.
//!
//! A key with unique written values is therefore checked without any branching, whatever the number
//! of clients. Only removals, refused swaps, counters and repeated values multiply the
//! possibilities; then the search is bounded.
//!
//! Invariants:
//!
//! * `Linearizable` and `NotLinearizable` are certain, except for collisions of 128-bit hashes
//!   among the remembered states.
//! * The remembered states use at most [`Limits::memory_bytes`].

use std::collections::{HashMap, HashSet};

use super::model::{Call, Content, KeyHistory, Transition};

/// Limits of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Memory for the remembered states of one key.
    pub memory_bytes: usize,
    /// Maximum number of examined operations for one key.
    pub steps: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { memory_bytes: 512 << 20, steps: 2_000_000_000 }
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchResult {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists.
    NotLinearizable,
    /// Undecided: the search exceeded its limits.
    GaveUp,
}

/// Searches for a valid order for `history`.
pub fn search(history: &KeyHistory, limits: Limits) -> SearchResult {
    Search::new(history, limits).run()
}

/// Bytes per remembered state, including free slots of the hash table.
const STATE_BYTES: usize = 40;

/// The end of the list.
const END: u32 = u32::MAX;

struct Search<'a> {
    calls: &'a [Call],
    limits: Limits,
    timeline: Timeline,
    content: Content,
    /// Remaining calls that must take effect.
    certain_left: usize,
    /// For each content, the number of remaining calls that require or set it.
    counts: HashMap<Content, Counts>,
    /// Remaining calls for which [`Transition::is_sensitive`].
    sensitive_left: usize,
    has_sums: bool,
    /// An order-independent hash of the taken calls.
    taken: u128,
    /// The calls linearized so far, each with the key's content before the call.
    trail: Vec<(u32, Content)>,
    forks: Vec<Fork>,
    forks_bytes: usize,
    tried: HashSet<u128>,
    steps: u64,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    /// Number of remaining calls, certain or uncertain, that require the content.
    needed: usize,
    /// Number of remaining certain calls that require the content.
    needed_certainly: usize,
    /// Number of remaining calls that set the content.
    left: usize,
}

/// A state in which several calls may be next.
struct Fork {
    trail: usize,
    choices: Vec<u32>,
    next: usize,
}

impl<'a> Search<'a> {
    fn new(history: &'a KeyHistory, limits: Limits) -> Search<'a> {
        let mut search = Search {
            calls: &history.calls,
            limits,
            timeline: Timeline::new(&history.calls),
            content: history.initial,
            certain_left: 0,
            counts: HashMap::new(),
            sensitive_left: 0,
            has_sums: history.is_counter,
            taken: 0,
            trail: Vec::with_capacity(history.calls.len()),
            forks: Vec::new(),
            forks_bytes: 0,
            tried: HashSet::new(),
            steps: 0,
        };
        for call in &history.calls {
            search.count(call, 1);
        }
        search
    }

    fn run(mut self) -> SearchResult {
        loop {
            self.settle();
            if self.certain_left == 0 {
                return SearchResult::Linearizable;
            }
            let choices = self.choices();
            let next = match self.take_final(&choices) {
                true => true,
                false => self.fork(choices),
            };
            if self.steps > self.limits.steps || self.memory_bytes() > self.limits.memory_bytes {
                return SearchResult::GaveUp;
            }
            if !next && !self.back() {
                return SearchResult::NotLinearizable;
            }
        }
    }

    /// Linearizes all calls that match the key's current content without changing it.
    fn settle(&mut self) {
        let mut entry = self.timeline.first();
        while let Some(at) = self.timeline.call_at(entry) {
            self.steps += 1;
            let after = self.timeline.next(entry);
            let call = &self.calls[at as usize];
            if call.transition.changes_nothing() && call.transition.step(self.content).is_some() {
                // Taking the call also unlinks its return, which may be the next entry.
                let is_own = self.timeline.is_return_of(after, at);
                entry = if is_own { self.timeline.next(after) } else { after };
                self.take(at);
            } else {
                entry = after;
            }
        }
    }

    /// The possible next calls that change the content, ordered by return.
    fn choices(&mut self) -> Vec<u32> {
        let here = self.counts_of(self.content);
        let only_finders = !self.has_sums && here.left == 0 && here.needed_certainly > 0;
        let mut choices = Vec::new();
        let mut entry = self.timeline.first();
        while let Some(at) = self.timeline.call_at(entry) {
            self.steps += 1;
            entry = self.timeline.next(entry);
            let call = &self.calls[at as usize];
            let Some(after) = call.transition.step(self.content) else { continue };
            // The last remaining call that requires the current content may change that content.
            let is_last_finder = call.is_certain()
                && call.transition.needs() == Some(self.content)
                && here.needed_certainly == 1;
            let waits = only_finders && !is_last_finder;
            let helps =
                call.is_certain() || (after != self.content && self.is_useful(call.transition));
            if !call.transition.changes_nothing() && !waits && helps {
                choices.push(at);
            }
        }
        choices.sort_by_key(|at| (self.calls[*at as usize].ret, *at));
        choices
    }

    /// True if taking an uncertain call may help to explain others.
    fn is_useful(&self, transition: Transition) -> bool {
        let is_needed = |content| self.counts_of(content).needed > 0;
        self.sensitive_left > 0 || self.has_sums || transition.leaves().is_none_or(is_needed)
    }

    /// Takes the first of `choices` that needs no backtracking. Returns false if there is none.
    fn take_final(&mut self, choices: &[u32]) -> bool {
        if let [only] = choices {
            self.take(*only);
            return true;
        }
        let is_sensitive = self.sensitive_left > 0 || self.has_sums;
        if is_sensitive || self.counts_of(self.content).needed > 0 {
            return false;
        }
        for at in choices {
            let mark = self.trail.len();
            self.take(*at);
            self.settle();
            if self.counts_of(self.content).needed == 0 {
                return true;
            }
            self.undo(mark);
        }
        false
    }

    /// Takes the first of several choices, unless this state has failed before.
    fn fork(&mut self, choices: Vec<u32>) -> bool {
        let Some(first) = choices.first().copied() else { return false };
        if !self.tried.insert(self.taken ^ spread(self.content as u64 ^ CONTENT_SALT)) {
            return false;
        }
        self.forks_bytes += choices.capacity() * size_of::<u32>() + size_of::<Fork>();
        self.forks.push(Fork { trail: self.trail.len(), choices, next: 1 });
        self.take(first);
        true
    }

    /// Backtracks to the last fork with a remaining choice and takes it; false if there is none.
    fn back(&mut self) -> bool {
        while let Some(fork) = self.forks.last_mut() {
            let (mark, choice) = (fork.trail, fork.choices.get(fork.next).copied());
            fork.next += 1;
            self.undo(mark);
            if let Some(choice) = choice {
                self.take(choice);
                return true;
            }
            if let Some(fork) = self.forks.pop() {
                self.forks_bytes -= fork.choices.capacity() * size_of::<u32>() + size_of::<Fork>();
            }
        }
        false
    }

    fn take(&mut self, at: u32) {
        let call = &self.calls[at as usize];
        let after = call.transition.step(self.content).expect("only possible calls are taken");
        self.trail.push((at, self.content));
        self.content = after;
        self.taken ^= spread(u64::from(at));
        self.timeline.remove(at);
        self.count(call, -1);
    }

    fn undo(&mut self, mark: usize) {
        while self.trail.len() > mark {
            let (at, before) = self.trail.pop().expect("the trail is longer than the mark");
            self.content = before;
            self.taken ^= spread(u64::from(at));
            self.timeline.put_back(at);
            self.count(&self.calls[at as usize], 1);
        }
    }

    /// Adds or removes `call` from the counts of remaining calls.
    fn count(&mut self, call: &Call, change: isize) {
        let certain = if call.is_certain() { change } else { 0 };
        let apply = |count: &mut usize, change| *count = count.wrapping_add_signed(change);
        apply(&mut self.certain_left, certain);
        if call.transition.is_sensitive() {
            apply(&mut self.sensitive_left, change);
        }
        if let Some(needed) = call.transition.needs() {
            let counts = self.counts.entry(needed).or_default();
            apply(&mut counts.needed, change);
            apply(&mut counts.needed_certainly, certain);
        }
        if let Some(left) = call.transition.leaves() {
            apply(&mut self.counts.entry(left).or_default().left, change);
        }
    }

    fn counts_of(&self, content: Content) -> Counts {
        self.counts.get(&content).copied().unwrap_or_default()
    }

    fn memory_bytes(&self) -> usize {
        self.tried.len() * STATE_BYTES + self.forks_bytes
    }
}

/// Separates contents from calls in the hashes.
const CONTENT_SALT: u64 = 0x5bd1_e995_97f4_a7c1;

/// A well-distributed 128-bit hash of a number.
fn spread(number: u64) -> u128 {
    let mix = |mut mixed: u64| {
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    };
    let one = mix(number.wrapping_add(0x9e37_79b9_7f4a_7c15));
    let other = mix(one ^ number.rotate_left(32) ^ 0xd6e8_feb8_6659_fd93);
    u128::from(one) << 64 | u128::from(other)
}

/// Calls and returns in order of time, as a linked list from which operations are removed and
/// restored.
///
/// Entry `2 i` is the call of operation `i`, entry `2 i + 1` its return; uncertain operations have
/// no return.
struct Timeline {
    next: Vec<u32>,
    previous: Vec<u32>,
    first: u32,
    has_return: Vec<bool>,
}

impl Timeline {
    fn new(calls: &[Call]) -> Timeline {
        // Calls precede returns of the same time, because the clock's resolution does not prove an
        // order.
        let mut entries: Vec<(u64, bool, u32)> = Vec::with_capacity(calls.len() * 2);
        for (at, call) in (0_u32..).zip(calls) {
            entries.push((call.call, false, 2 * at));
            if call.is_certain() {
                entries.push((call.ret, true, 2 * at + 1));
            }
        }
        entries.sort_unstable();
        let mut timeline = Timeline {
            next: vec![END; calls.len() * 2],
            previous: vec![END; calls.len() * 2],
            first: entries.first().map_or(END, |(_, _, entry)| *entry),
            has_return: calls.iter().map(Call::is_certain).collect(),
        };
        for pair in entries.windows(2) {
            let (one, other) = (pair[0].2, pair[1].2);
            timeline.next[one as usize] = other;
            timeline.previous[other as usize] = one;
        }
        timeline
    }

    fn first(&self) -> u32 {
        self.first
    }

    fn next(&self, entry: u32) -> u32 {
        self.next[entry as usize]
    }

    /// The operation whose call is `entry`; `None` for a return, and at the end.
    fn call_at(&self, entry: u32) -> Option<u32> {
        (entry != END && entry.is_multiple_of(2)).then_some(entry / 2)
    }

    fn is_return_of(&self, entry: u32, at: u32) -> bool {
        entry == 2 * at + 1
    }

    fn remove(&mut self, at: u32) {
        self.unlink(2 * at);
        if self.has_return[at as usize] {
            self.unlink(2 * at + 1);
        }
    }

    /// Undoes the latest removal that is not undone yet.
    fn put_back(&mut self, at: u32) {
        if self.has_return[at as usize] {
            self.link(2 * at + 1);
        }
        self.link(2 * at);
    }

    fn unlink(&mut self, entry: u32) {
        let (previous, next) = (self.previous[entry as usize], self.next[entry as usize]);
        match previous {
            END => self.first = next,
            _ => self.next[previous as usize] = next,
        }
        if next != END {
            self.previous[next as usize] = previous;
        }
    }

    fn link(&mut self, entry: u32) {
        let (previous, next) = (self.previous[entry as usize], self.next[entry as usize]);
        match previous {
            END => self.first = entry,
            _ => self.next[previous as usize] = entry,
        }
        if next != END {
            self.previous[next as usize] = entry;
        }
    }
}

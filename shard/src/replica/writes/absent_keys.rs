//! Tracking of watched keys that hold no value, for optimistic transactions.
//!
//! A transaction must fail if a watched key was written since. For a key with a value, its version
//! shows that. A key that was absent, then written and deleted, is absent again, and no row shows
//! it: replicas drop tombstones at different times. So the leader remembers for which watched keys
//! it has proposed a value, and decides about a transaction before it proposes it. The log carries
//! the decision, and replicas apply it like any other guard ([`Guard::NEVER`]).
//!
//! One index is kept for each watched key: no later entry gives the key a value. It starts with the
//! last entry in the log when the key was first watched, and moves with each proposal of a value.
//! An absence that was observed at that index or later still holds.
//!
//! Invariants:
//!
//! * An absence that is not known to hold counts as ended: a transaction may fail needlessly, for
//!   example after a change of leader, but never take effect wrongly.
//! * Nothing is kept or looked up if no absent key was watched recently.
//!
//! What is absent: the rows. Every replica checks for itself that the key is absent when the
//! transaction is applied.

use crate::command::{Guard, Write};
use crate::machine::hash;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// At least this many of the most recently watched keys are tracked.
const KEYS_MIN: usize = 16 * 1024;

/// A key is tracked for at least this long, unless many others are watched.
const KEPT_MIN: Duration = Duration::from_secs(300);

/// The absent keys that clients watch on this leader. Reset when the leadership changes.
#[derive(Debug, Default)]
pub struct AbsentKeys {
    /// By the hash of the key: the index after which no entry gives the key a value. Keys with the
    /// same hash fail each other's transactions.
    recent: BTreeMap<u64, Index>,
    /// Keys that were watched earlier; dropped when `recent` replaces them.
    older: BTreeMap<u64, Index>,
    /// When `recent` was started.
    begun_at: Time,
}

impl AbsentKeys {
    /// Starts tracking `key`, or continues, when the log ends at `last`. An absence must be
    /// observed at the returned index or later to count.
    pub fn watch(&mut self, now: Time, key: &[u8], last: Index) -> Index {
        self.age(now);
        let hash = hash(key);
        let known = self.recent.get(&hash).or_else(|| self.older.get(&hash));
        let index = known.copied().unwrap_or(last);
        self.recent.insert(hash, index);
        debug_assert!(self.recent.len() <= KEYS_MIN, "the number of tracked keys is bounded");
        index
    }

    /// True if proposals must be recorded.
    pub fn is_watching(&self) -> bool {
        !self.recent.is_empty() || !self.older.is_empty()
    }

    /// Records that `write` was proposed at `index`.
    pub fn proposed(&mut self, now: Time, write: &Write, index: Index) {
        if !self.is_watching() {
            return;
        }
        self.age(now);
        write.for_each_filled(&mut |key| {
            let hash = hash(key);
            for keys in [&mut self.recent, &mut self.older] {
                if let Some(known) = keys.get_mut(&hash) {
                    *known = index;
                }
            }
        });
    }

    /// Replaces guards for an absence at some index by guards that every replica can check: the key
    /// must be absent, or the guard never holds.
    pub fn decide(&self, guards: &mut [Guard]) {
        for guard in guards {
            let Some(seen_at) = guard.absent_at() else { continue };
            let hash = hash(&guard.key);
            let last = self.recent.get(&hash).or_else(|| self.older.get(&hash));
            let has_lasted = last.is_some_and(|last| *last <= seen_at);
            let has_lasted = has_lasted || planted(Mutation::TrustAbsence);
            guard.version = if has_lasted { 0 } else { Guard::NEVER };
        }
    }

    fn age(&mut self, now: Time) {
        if self.recent.is_empty() && self.older.is_empty() {
            self.begun_at = now;
        } else if self.recent.len() >= KEYS_MIN || now.since(self.begun_at) >= KEPT_MIN {
            self.older = std::mem::take(&mut self.recent);
            self.begun_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Condition, Expiry};
    use bytes::Bytes;

    fn put(key: &str) -> Write {
        Write::Put {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::new(),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        }
    }

    /// True if a transaction may rely on the absence of `key` as observed at `index`.
    fn holds(absences: &AbsentKeys, key: &str, index: u64) -> bool {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let mut guards = [Guard { key, version: Guard::absence(Index(index)) }];
        absences.decide(&mut guards);
        assert!([0, Guard::NEVER].contains(&guards[0].version));
        guards[0].version == 0
    }

    #[test]
    fn an_absence_lasts_until_a_value_is_proposed() {
        let mut absences = AbsentKeys::default();
        let now = Time(0);
        assert!(!holds(&absences, "a", 7), "it is not tracked");
        assert_eq!(absences.watch(now, b"a", Index(7)), Index(7));
        assert!(!holds(&absences, "a", 6), "earlier writes are not known");
        absences.proposed(now, &put("b"), Index(8));
        absences.proposed(now, &Write::Take { key: "a".into() }, Index(9));
        assert!(holds(&absences, "a", 7));
        absences.proposed(now, &put("a"), Index(10));
        assert!(!holds(&absences, "a", 9));
        assert_eq!(absences.watch(now, b"a", Index(12)), Index(10), "tracked without a gap");
        assert!(holds(&absences, "a", 10));
    }

    #[test]
    fn keys_are_forgotten_after_a_while_and_only_then() {
        let mut absences = AbsentKeys::default();
        let minutes = |count: u64| Time(0) + Duration::from_secs(60 * count);
        absences.watch(minutes(0), b"a", Index(1));
        absences.proposed(minutes(6), &put("b"), Index(2));
        assert!(holds(&absences, "a", 1));
        absences.watch(minutes(7), b"c", Index(2));
        absences.proposed(minutes(8), &put("a"), Index(3));
        assert!(!holds(&absences, "a", 2) && holds(&absences, "a", 3));
        absences.proposed(minutes(13), &put("b"), Index(4));
        assert!(!holds(&absences, "a", 4) && holds(&absences, "c", 4));
        absences.proposed(minutes(19), &put("b"), Index(5));
        absences.proposed(minutes(25), &put("b"), Index(6));
        assert!(absences.recent.is_empty() && absences.older.is_empty());
    }

    #[test]
    fn what_is_kept_is_limited() {
        let mut absences = AbsentKeys::default();
        for n in 0..3 * KEYS_MIN {
            absences.watch(Time(0), n.to_string().as_bytes(), Index(1));
            let first = (n + 1).saturating_sub(KEYS_MIN);
            assert!(holds(&absences, &first.to_string(), 1), "{first} of {n}");
        }
        assert!(absences.recent.len() + absences.older.len() <= 2 * KEYS_MIN);
    }
}

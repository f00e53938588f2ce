//! Memory accounting for responses: a value counts against the budget until its last clone is
//! dropped.
//!
//! A request pays for its own bytes at admission, when the size of its response is unknown. A value
//! that was read from the store takes memory of its own until its last user drops it: a channel, or
//! a connection whose client does not read. So each such value carries its own accounting.
//!
//! Invariants:
//!
//! * Bytes are removed from the account exactly once, when the last clone or slice of the value is
//!   dropped, wherever that happens.
//! * Values that callers in this process keep hold a small part of the budget at most: an
//!   application may collect as many as it likes without stopping admission.
//! * While many bytes of responses are held, no further large one is built, wherever its rows lie:
//!   a row in a memtable shares its memory with the response only until it is overwritten, and a
//!   response to another node is copied. Small responses are always built.
//!
//! What is absent: deferring reads until there is room (`lanes`).

use crate::admission::{Account, Budget, Part};
use crate::command::Entry;
use crate::request::{Answer, CutAnswer};
use bytes::Bytes;
use std::time::Duration;

/// Smaller values are not charged individually; a page of them is bounded by its size.
pub(super) const COUNTED_BYTES_MIN: usize = 4 << 10;

/// Values that callers keep may hold the budget divided by this. That is below the threshold at
/// which reads are deferred.
const KEPT_PART: u64 = 8;

/// Large responses are deferred once built but unconsumed responses hold the budget divided by
/// this. A row's size is known only once it has been read.
const ANSWERS_PART: u64 = 4;

/// The higher threshold for reads that were already deferred, which are retried in order of
/// arrival. Clients consume responses in that order, so those of later reads must not block an
/// earlier one.
const DEFERRED_PART: u64 = 2;

/// How long a read may be deferred because of its large response before it is refused.
const DEFERRED_MAX: Duration = Duration::from_secs(2);

/// Whether a large response may be built now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LargeResponse {
    Allowed,
    /// The response must wait until fewer are in flight.
    Deferred,
    /// The read was deferred for too long.
    Refused,
}

impl LargeResponse {
    /// Decides for a read that entered the node `waited` ago, and may have been deferred before.
    pub(crate) fn decide(budget: &Budget, waited: Duration, was_deferred: bool) -> LargeResponse {
        let part = if was_deferred { DEFERRED_PART } else { ANSWERS_PART };
        if budget.part_bytes(Part::Reads) < budget.bytes_max() / part {
            LargeResponse::Allowed
        } else if waited < DEFERRED_MAX {
            LargeResponse::Deferred
        } else {
            LargeResponse::Refused
        }
    }
}

/// True if some value of `answer` is large enough for [`charge_response`] to count it.
pub(crate) fn is_large(answer: &Answer) -> bool {
    let counts = |entry: &Entry| is_counted(&entry.value);
    match answer {
        Answer::Value(entry) => entry.as_ref().is_some_and(counts),
        Answer::Values(entries) | Answer::Marked { values: entries, .. } => {
            entries.iter().flatten().any(counts)
        }
        Answer::Page { rows, .. } => rows.iter().any(|(_, entry)| counts(entry)),
        Answer::Cut(CutAnswer::Chunk(chunk)) => is_counted(&chunk.rows),
        Answer::Written(_)
        | Answer::Count(_)
        | Answer::Cut(_)
        | Answer::HasKeys(_)
        | Answer::Handover(_)
        | Answer::Changes(_)
        | Answer::Standing(_)
        | Answer::Restoring { .. } => false,
    }
}

/// True if [`charge_response`] counts a value of this size.
pub fn is_counted(value: &Bytes) -> bool {
    value.len() >= COUNTED_BYTES_MIN
}

/// Bytes that are charged to an account until they are dropped.
struct ChargedBytes {
    bytes: Bytes,
    account: Account,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChargedBytes {
    fn drop(&mut self) {
        self.account.sub(self.bytes.len() as u64);
    }
}

/// Charges `value`, if it is large, to `account` until it is dropped.
pub fn charge_value(value: &mut Bytes, account: &Account) {
    if is_counted(value) {
        account.add(value.len() as u64);
        let held = ChargedBytes { bytes: std::mem::take(value), account: account.clone() };
        *value = Bytes::from_owner(held);
    }
}

/// Charges the large values of `answer` to `account` until they are dropped.
pub fn charge_response(mut answer: Answer, account: &Account) -> Answer {
    let charge = |value: &mut Bytes| charge_value(value, account);
    match &mut answer {
        Answer::Value(entry) => entry.iter_mut().for_each(|entry| charge(&mut entry.value)),
        Answer::Values(entries) | Answer::Marked { values: entries, .. } => {
            entries.iter_mut().flatten().for_each(|entry| charge(&mut entry.value));
        }
        Answer::Page { rows, .. } => {
            rows.iter_mut().for_each(|(_, entry)| charge(&mut entry.value))
        }
        Answer::Cut(CutAnswer::Chunk(chunk)) => charge(&mut chunk.rows),
        Answer::Written(_)
        | Answer::Count(_)
        | Answer::Cut(_)
        | Answer::HasKeys(_)
        | Answer::Handover(_)
        | Answer::Changes(_)
        | Answer::Standing(_)
        | Answer::Restoring { .. } => {}
    }
    answer
}

/// Prepares a value for a caller in this process, which may keep it forever.
///
/// Once charged values take a noticeable part of `budget`, the value is copied: the copy is the
/// caller's own memory and is not counted.
pub fn detach_value(value: Bytes, budget: &Budget) -> Bytes {
    let are_many = budget.part_bytes(Part::Reads) >= budget.bytes_max() / KEPT_PART;
    match are_many && is_counted(&value) {
        true => Bytes::copy_from_slice(&value),
        false => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_responses_are_built_while_few_are_in_flight() {
        let budget = Budget::new(400);
        let answers = budget.account(Part::Reads);
        let (soon, late) = (Duration::ZERO, DEFERRED_MAX);
        assert_eq!(LargeResponse::decide(&budget, late, false), LargeResponse::Allowed);
        answers.add(99);
        assert_eq!(LargeResponse::decide(&budget, soon, false), LargeResponse::Allowed);
        answers.add(1);
        assert_eq!(LargeResponse::decide(&budget, soon, false), LargeResponse::Deferred);
        assert_eq!(LargeResponse::decide(&budget, late, false), LargeResponse::Refused);
        answers.add(99);
        assert_eq!(
            LargeResponse::decide(&budget, soon, true),
            LargeResponse::Allowed,
            "a deferred read has priority"
        );
        answers.add(1);
        assert_eq!(LargeResponse::decide(&budget, soon, true), LargeResponse::Deferred);
        answers.sub(200);
        assert_eq!(LargeResponse::decide(&budget, soon, false), LargeResponse::Allowed);
    }

    #[test]
    fn a_value_counts_until_its_last_clone_is_dropped() {
        let budget = Budget::new(1 << 30);
        let account = budget.account(Part::Reads);
        let entry = |bytes| {
            Some(Entry {
                value: Bytes::from(vec![7; bytes]),
                version: 1,
                expires_at_ms: None,
                left_ms: None,
                kind: crate::Kind::String,
            })
        };
        let answer = Answer::Values(vec![entry(10_000), None, entry(10), entry(20_000)]);
        let held = charge_response(answer.clone(), &account);
        assert_eq!(held, answer);
        assert_eq!(account.used_bytes(), 30_000);
        let Answer::Values(values) = held else { unreachable!("constructed above") };
        let slice = values[3].as_ref().map(|entry| entry.value.slice(5..7)).unwrap();
        drop(values);
        assert_eq!((account.used_bytes(), &slice[..]), (20_000, &[7, 7][..]));
        drop(slice);
        assert_eq!(account.used_bytes(), 0);
    }

    /// An application may collect more than all of the node's budget.
    #[test]
    fn values_kept_by_a_caller_hold_little_of_the_budget() {
        let budget = Budget::new(800_000);
        let account = budget.account(Part::Reads);
        let kept: Vec<Bytes> = (0..100)
            .map(|_| {
                let value = Bytes::from(vec![7; 10_000]);
                let entry = Some(Entry {
                    value,
                    version: 1,
                    expires_at_ms: None,
                    left_ms: None,
                    kind: crate::Kind::String,
                });
                let Answer::Value(Some(held)) = charge_response(Answer::Value(entry), &account)
                else {
                    unreachable!("constructed above")
                };
                detach_value(held.value, &budget)
            })
            .collect();
        assert!(kept.iter().all(|value| value == &[7; 10_000][..]));
        assert!(account.used_bytes() <= 100_000, "{} are held", account.used_bytes());
        assert!(account.used_bytes() > 0, "a few cost no copy");
        drop(kept);
        assert_eq!(account.used_bytes(), 0);
    }
}

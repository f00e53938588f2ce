//! The values that each key may have. A write without a reply leaves both outcomes possible.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flotilla_shard::{Call, Condition, Expiry, KeyRange, Write};

use crate::sim::judges::{Rule, Violation};

/// The keys of each of the two shards with which a life begins.
pub(super) const KEYS: u64 = 150;

/// A counter, or `None` for an absent key.
type Value = Option<i64>;

/// Keys are long, so that few of them fill several table files.
pub(super) fn key(number: u64) -> Bytes {
    let filler = format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(6);
    format!("{:02}/d{number:03}-{filler}", number / KEYS).into()
}

/// A write, on the keys of these numbers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Put(u64, i64),
    PutIfAbsent(u64, i64),
    Add(u64),
    /// An increment that the leader executes, so that its entry depends on a version.
    Call(u64),
    Delete(u64),
    Rename(u64, u64),
    DeleteRange(u64, u64),
}

impl Step {
    pub(super) fn write(self) -> Write {
        let put = |number, value: i64, condition| Write::Put {
            key: key(number),
            value: value.to_string().into(),
            condition,
            return_previous: false,
            expiry: Expiry::Never,
        };
        match self {
            Step::Put(number, value) => put(number, value, Condition::Always),
            Step::PutIfAbsent(number, value) => put(number, value, Condition::IfAbsent),
            Step::Add(number) => Write::Add { key: key(number), delta: 1 },
            Step::Call(number) => {
                let body = [&key(number)[..], b"=1"].concat().into();
                Write::Call(Box::new(Call { keys: vec![key(number)], guards: Vec::new(), body }))
            }
            Step::Delete(number) => Write::Delete { keys: vec![key(number)] },
            Step::Rename(from, to) => {
                Write::Rename { from: key(from), to: key(to), only_if_absent: false }
            }
            Step::DeleteRange(from, to) => {
                Write::DeleteRange { range: KeyRange::new(key(from), Some(key(to))) }
            }
        }
    }
}

/// The possible values by the number of their key. A key without an entry may have any.
pub(super) struct Model(BTreeMap<u64, BTreeSet<Value>>);

impl Model {
    pub(super) fn new() -> Model {
        Model((0..2 * KEYS).map(|number| (number, [None].into())).collect())
    }

    /// Notes a write, which may have had no effect unless `is_acknowledged`.
    pub(super) fn apply(&mut self, step: Step, is_acknowledged: bool) {
        let sources = match step {
            Step::Rename(from, _) => self.0[&from].clone(),
            _ => BTreeSet::new(),
        };
        let mut change = |number, results: &dyn Fn(Value) -> Vec<Value>| {
            let before = self.0.remove(&number).expect("keys are read after a loss");
            let unchanged = before.iter().copied().filter(|_| !is_acknowledged);
            self.0.insert(
                number,
                before.iter().flat_map(|it| results(*it)).chain(unchanged).collect(),
            );
        };
        match step {
            Step::Put(number, value) => change(number, &|_| vec![Some(value)]),
            Step::PutIfAbsent(number, value) => change(number, &|old| vec![old.or(Some(value))]),
            Step::Add(number) | Step::Call(number) => {
                change(number, &|old| vec![Some(old.unwrap_or(0) + 1)]);
            }
            Step::Delete(number) => change(number, &|_| vec![None]),
            Step::Rename(from, to) => {
                change(to, &|old| sources.iter().map(|source| source.or(old)).collect());
                change(from, &|_| vec![None]);
            }
            Step::DeleteRange(from, to) => (from..to).for_each(|it| change(it, &|_| vec![None])),
        }
    }

    /// The operator was told that these keys may be gone.
    pub(super) fn allow_absence(&mut self, is_named: impl Fn(&Bytes) -> bool) {
        for (_, values) in self.0.iter_mut().filter(|(number, _)| is_named(&key(**number))) {
            values.insert(None);
        }
    }

    /// The operator was told that these keys may have wrong values.
    pub(super) fn allow_any(&mut self, is_named: impl Fn(&Bytes) -> bool) {
        self.0.retain(|number, _| !is_named(&key(*number)));
    }

    /// Judges a value that was read. Later reads must agree with it.
    pub(super) fn read(&mut self, number: u64, value: Value) -> Result<(), Violation> {
        match self.0.insert(number, [value].into()) {
            Some(possible) if !possible.contains(&value) => {
                let text = format!(
                    "key {number} has {value:?} instead of {possible:?}, and no loss was reported"
                );
                Err(Violation::new(Rule::CommittedIsKept, text))
            }
            _ => Ok(()),
        }
    }
}

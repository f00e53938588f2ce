//! The collection workload of the simulated clients: calls that increment a counter, which is
//! stored as a list of its latest values.
//!
//! The list lies at one of two keys, in one shard or two. A call may first rename or copy it to the
//! other key. Then it reads all items, appends the next number, and drops the oldest. The counter
//! judges check the result: a list with a missing or stale page gives [`BROKEN`], a value that no
//! counter may have. In some runs the counters are sorted sets instead (`sorted_sets`).
//!
//! Another kind of call only pushes items, for lists that are large or never change.

use bytes::Bytes;
use flotilla_shard::collection::{Collection, CollectionWrite, Source, Tree};
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Call, Kind, Step, Write};

use super::bank::number;
use super::sorted_sets;

/// The reply for a list whose content differs from the written items.
const BROKEN: i64 = -1;

/// The prefix of the body of a call that only pushes items.
const PUSH: &str = "push ";

/// The bit in the body of a call whose counter is a sorted set.
const SORTED: u8 = 4;

const ITEMS: Tree = Tree(0);
const ITEMS_MAX: u64 = 12;

/// Whether and how a call first moves the list to its other key.
#[derive(Clone, Copy)]
pub enum ListStep {
    Not,
    ByRenaming,
    ByCopying,
}

/// The call for the list or sorted set at one of `keys`.
pub fn call(keys: [Bytes; 2], moves: ListStep, is_sorted: bool) -> Call {
    let body = moves as u8 | if is_sorted { SORTED } else { 0 };
    Call { keys: keys.into(), guards: Vec::new(), body: vec![body].into() }
}

/// A call that pushes `count` items of `bytes` each to the list at `key`.
pub fn push(key: Bytes, count: u64, bytes: usize) -> Write {
    let body = format!("{PUSH}{count} {bytes}").into();
    Write::Call(Box::new(Call { keys: vec![key], guards: Vec::new(), body }))
}

/// True for the calls of this module.
pub fn is_call(call: &Call) -> bool {
    call.body.len() == 1 || call.body.starts_with(PUSH.as_bytes())
}

/// Runs a call of this module, and returns the list's new count.
///
/// # Errors
///
/// Those of the overlay.
pub fn run(call: &Call, overlay: &mut Overlay) -> Result<i64, OverlayError> {
    if !overlay.has_collections() {
        return Err(OverlayError::Unread("the shard has not risen".to_owned()));
    }
    if let Some(arguments) = call.body.strip_prefix(PUSH.as_bytes()) {
        let pushed = pushed(overlay, call.keys[0].clone(), arguments);
        return save(pushed.map(|(count, list)| (count, list.save())), overlay);
    }
    let (mut key, mut other) = (call.keys[0].clone(), call.keys[1].clone());
    match (overlay.value(&key)?, overlay.value(&other)?) {
        (Some(_), Some(_)) => return Ok(BROKEN),
        (None, Some(_)) => std::mem::swap(&mut key, &mut other),
        _ => {}
    }
    let moves = call.body[0] & !SORTED;
    if moves != ListStep::Not as u8 {
        let (from, to) = (key.clone(), other.clone());
        overlay.execute(Step::Write(match moves == ListStep::ByCopying as u8 {
            true => Write::Copy { from, to, replace: false },
            false => Write::Rename { from, to, only_if_absent: false },
        }))?;
        let had_list = overlay.value(&key)?.is_some();
        if had_list && overlay.value(&other)?.is_none() {
            return Ok(BROKEN);
        }
        overlay.execute(Step::Write(Write::Delete { keys: vec![key] }))?;
        key = other;
    }
    if call.body[0] & SORTED != 0 {
        let count = sorted_sets::increment(overlay, key).map(|count| count as i64);
        return count.or_else(|error| error.map_or(Ok(BROKEN), Err));
    }
    save(append(overlay, key).map(|(count, list)| (count, list.save())), overlay)
}

/// Stores a list to which an item was added, and returns its count.
fn save(
    changed: Result<(u64, Option<CollectionWrite>), Option<OverlayError>>,
    overlay: &mut Overlay,
) -> Result<i64, OverlayError> {
    match changed {
        Ok((count, saved)) => {
            overlay.save(saved.expect("an item was added"), true).map(|()| count as i64)
        }
        Err(None) => Ok(BROKEN),
        Err(Some(error)) => Err(error),
    }
}

/// The count in the head of a counter.
pub(super) fn count_in(counter: &Collection<Pages<'_>>) -> u64 {
    counter.meta().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

pub(super) fn open(
    overlay: &Overlay,
    key: Bytes,
    kind: Kind,
) -> Result<Collection<Pages<'_>>, Option<OverlayError>> {
    match overlay.value(&key)? {
        Some((kind, head)) => Collection::open(Pages(overlay), key, kind, &head),
        None => Ok(Collection::new(Pages(overlay), key, kind)),
    }
}

fn pushed<'a>(
    overlay: &'a Overlay,
    key: Bytes,
    arguments: &[u8],
) -> Result<(u64, Collection<Pages<'a>>), Option<OverlayError>> {
    let mut numbers = arguments.split(|byte| *byte == b' ').map(number);
    let (count, bytes) = numbers.next().zip(numbers.next()).expect("clients write it so");
    let mut list = open(overlay, key, Kind::List)?;
    for _ in 0..count {
        list.insert_at(ITEMS, u64::MAX, &vec![b'.'; bytes as usize])?;
    }
    Ok((list.len(ITEMS), list))
}

fn append(
    overlay: &Overlay,
    key: Bytes,
) -> Result<(u64, Collection<Pages<'_>>), Option<OverlayError>> {
    let mut list = open(overlay, key, Kind::List)?;
    let count = count_in(&list);
    let items: Vec<_> = list.items(ITEMS, 0..u64::MAX, false).collect::<Result<_, _>>()?;
    let expected = (count.saturating_sub(ITEMS_MAX) + 1..=count).map(item);
    if !items.into_iter().map(|item| item.value).eq(expected) {
        return Err(None);
    }
    list.insert_at(ITEMS, u64::MAX, &item(count + 1))?;
    list.remove_range(ITEMS, 0..u64::from(count >= ITEMS_MAX))?;
    list.set_meta((count + 1).to_le_bytes().into());
    Ok((count + 1, list))
}

/// The list item for `number`. It is so long that a page holds only two or three.
pub(super) fn item(number: u64) -> Bytes {
    format!("{number:0330}").into()
}

pub(super) struct Pages<'a>(&'a Overlay);

impl Source for Pages<'_> {
    /// `None`: the list is broken.
    type Error = Option<OverlayError>;

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, Self::Error> {
        Ok(self.0.page(name)?)
    }

    fn draw(&self, key: &[u8]) -> u128 {
        self.0.draw(key)
    }

    /// Removing two items already leaves chores.
    fn removal_pages_max(&self) -> Option<u64> {
        self.0.removal_pages_max().map(|_| 1)
    }

    fn broken(&self, _: &[u8]) -> Self::Error {
        None
    }
}

//! Checks the locks of transactions. No lock lies outside its shard's range, where nothing would
//! release it. A commit takes effect only under the lock of its anchor key: without that lock the
//! transaction was aborted, and its other keys may be unlocked.

use super::{Group, Keys, Rule, Violation};

pub(super) fn must_lie_in(
    group: Group,
    index: u64,
    range: &Keys,
    locks: &[Keys],
) -> Result<(), Violation> {
    let Some(outside) = locks.iter().find(|lock| !range.covers(lock)) else { return Ok(()) };
    let key = outside.start.escape_ascii();
    let text = format!("after entry {index}, {group} has a lock at {key}, outside of {range}");
    Err(Violation::new(Rule::LocksInRange, text))
}

pub(super) fn must_include_anchor(
    group: Group,
    index: u64,
    anchor: &[u8],
    locks: &[Keys],
) -> Result<(), Violation> {
    if locks.iter().any(|lock| lock.covers(&Keys::only(anchor))) {
        return Ok(());
    }
    let text = format!(
        "entry {index} of {group} commits a transaction that has {} locks there, but not that of its anchor {}",
        locks.len(),
        anchor.escape_ascii()
    );
    Err(Violation::new(Rule::AnchorLock, text))
}

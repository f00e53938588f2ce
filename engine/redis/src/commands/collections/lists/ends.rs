//! The two ends of a list, and reading its elements from either.

use crate::call::{Collection, Done, Run};
use crate::error::CommandError;
use flotilla_shard::collection::Tree;
use std::ops::Range;

/// The tree of a list.
pub const ELEMENTS: Tree = Tree(0);

/// An end of a list. The left one has index 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Left,
    Right,
}

impl End {
    pub fn parse(run: &Run<'_>, index: usize) -> Result<End, CommandError> {
        match (run.is(index, "left"), run.is(index, "right")) {
            (true, _) => Ok(End::Left),
            (_, true) => Ok(End::Right),
            _ => Err(CommandError::SYNTAX),
        }
    }

    /// The ranks of up to `count` elements at this end of `list`.
    pub fn ranks(self, list: &Collection<'_>, count: u64) -> Range<u64> {
        let length = list.len(ELEMENTS);
        match self {
            End::Left => 0..count.min(length),
            End::Right => length.saturating_sub(count)..length,
        }
    }

    pub fn push(self, list: &mut Collection<'_>, element: &[u8]) -> Done {
        let rank = self.ranks(list, 0).start;
        list.insert_at(ELEMENTS, rank, element)
    }

    pub fn push_event(self) -> &'static str {
        if self == End::Left { "lpush" } else { "rpush" }
    }

    pub fn pop_event(self) -> &'static str {
        if self == End::Left { "lpop" } else { "rpop" }
    }
}

/// Writes the elements with these ranks, beginning at the end `from`.
pub fn write_elements(
    run: &mut Run<'_>,
    list: &Collection<'_>,
    ranks: Range<u64>,
    from: End,
) -> Done {
    for item in list.items(ELEMENTS, ranks, from == End::Right) {
        run.replies().bulk(&item?.value);
        run.check()?;
    }
    Ok(())
}

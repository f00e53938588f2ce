//! Collections: values with many items, of which a command reads and writes only a few.
//!
//! A collection is the row of its key, the *head*, with the roots of up to eight counted B+ trees. What does not fit into
//! a root lies in [pages](flotilla_storage::pages). A tree is sorted by its keys, or a sequence whose keys are empty.
//! Inner nodes count the items below them, so an item is found by its rank as fast as by its key.
//!
//! | file | subject |
//! | --- | --- |
//! | `head` | the bytes of a head, and the kinds of values |
//! | `node` | the bytes of a node |
//! | `tree` | a collection that is open: reading it |
//! | `open_pages` | the pages that it has changed or lately read |
//! | `edit` | changing its trees |
//! | `litter` | subtrees that were cut off, and whose pages are deleted later |
//! | `stale` | items that were removed only from their index |
//! | `chores` | the steps that remove litter and stale items |
//!
//! Invariants:
//!
//! * Pages are read one by one, never as a range: a queue that has lost its first million items does not scan them.
//! * Every change writes the head, whose version therefore guards all pages.
//! * Every page belongs to a tree or to the litter, and no page number is used twice.
//!
//! What is absent: what the items mean (the Redis protocol's), and where rows come from ([`Source`]).

mod chores;
mod edit;
mod head;
mod litter;
mod node;
mod open_pages;
mod stale;
#[cfg(test)]
mod tests;
mod tree;

pub use chores::{Chore, has_due_chores};
pub(crate) use head::Head;
pub use head::{Kind, has_chores};
pub(crate) use node::{Child, Node};
pub use stale::score_order;
pub use tree::{Collection, CollectionWrite, Item, Source, Tree};

#[doc(hidden)]
pub use crate::compat::in_collection::*;

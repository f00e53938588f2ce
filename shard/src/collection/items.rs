//! Reading the items of a range of ranks, page by page as they are asked for.

use super::node::{Link, Node};
use super::tree::{Collection, Item, Source, Tree};
use std::ops::Range;

/// What is left to do; the last comes first.
enum Work {
    Item(Item),
    /// A child of this node, and the rank of its first item.
    Child(Node, Link, u64),
}

impl<S: Source> Collection<S> {
    /// The items with these ranks, as far as there are any.
    pub fn items(
        &self,
        tree: Tree,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<Item, S::Error>> {
        let mut work = Vec::new();
        unfold((self.root(tree), 0), &ranks, reverse, &mut work);
        std::iter::from_fn(move || {
            loop {
                match work.pop()? {
                    Work::Item(item) => return Some(Ok(item)),
                    Work::Child(parent, link, first) => match self.child(&parent, link) {
                        Ok(node) => unfold((&node, first), &ranks, reverse, &mut work),
                        Err(error) => {
                            work.clear();
                            return Some(Err(error));
                        }
                    },
                }
            }
        })
    }
}

/// Adds the slots of `node`, whose first item has the rank `first`, that have some of `ranks`.
fn unfold(
    (node, mut first): (&Node, u64),
    ranks: &Range<u64>,
    reverse: bool,
    work: &mut Vec<Work>,
) {
    let start = work.len();
    for slot in node.slots() {
        if first >= ranks.end || ranks.is_empty() {
            break;
        }
        let link = (node.level() > 0).then(|| slot.link());
        let behind = first + link.map_or(1, |link| link.count);
        if behind > ranks.start {
            let part = |part| node.bytes().slice_ref(part);
            work.push(match link {
                Some(link) => Work::Child(node.clone(), link, first),
                None => Work::Item(Item { key: part(slot.key), value: part(slot.value) }),
            });
        }
        first = behind;
    }
    if !reverse {
        work[start..].reverse();
    }
}

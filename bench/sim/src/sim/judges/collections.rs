//! Checks that the head of every existing collection has its pages: page 0 with its key, and all
//! pages that its trees refer to. Any other page must belong to its litter.
//!
//! The bytes are read as `docs/internals/collections.md` describes them, without the product's code.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Group, Rule, Violation};

/// The bytes of a head before its highest page number: the flags, and the number of the collection.
const HEAD_PREFIX_BYTES: usize = 17;

/// A collection with pages, as a replica stores it.
#[derive(Clone, Debug)]
pub struct Collection {
    /// The key of the collection's head row.
    pub key: Bytes,
    /// The value of the collection's head row.
    pub head: Bytes,
    /// The pages that are stored under the collection's number, by page number.
    pub pages: BTreeMap<u64, Bytes>,
}

pub(super) fn must_be_whole(
    group: Group,
    index: u64,
    collection: &Collection,
) -> Result<(), Violation> {
    let Err(fault) = walk(collection) else { return Ok(()) };
    let key = collection.key.escape_ascii();
    let text = format!("after entry {index} of {group}, the collection at {key} {fault}");
    Err(Violation::new(Rule::WholeCollections, text))
}

/// What a node belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Tree,
    /// The sequence that lists the subtrees of the litter.
    LitterList,
    /// One of these subtrees, whose pages may be missing.
    Litter,
}

fn walk(Collection { key, head, pages }: &Collection) -> Result<(), String> {
    if pages.get(&0) != Some(key) {
        return Err("lacks a page 0 with its key".to_owned());
    }
    let mut nodes = roots(head).ok_or("has an invalid head")?;
    let mut reached = BTreeSet::from([0]);
    while let Some((node, part)) = nodes.pop() {
        for (child, part) in children(node, part).ok_or("has an invalid page")? {
            if !reached.insert(child) {
                return Err(format!("refers to page {child} twice"));
            }
            match pages.get(&child) {
                Some(page) => nodes.push((&page[..], part)),
                None if part == Part::Litter => {}
                None => return Err(format!("lacks page {child}")),
            }
        }
    }
    let stray = pages.keys().find(|page| !reached.contains(*page));
    stray.map_or(Ok(()), |page| Err(format!("does not refer to its page {page}")))
}

fn roots(head: &[u8]) -> Option<Vec<(&[u8], Part)>> {
    let (mut rest, mut roots) = (head.get(HEAD_PREFIX_BYTES..)?, Vec::new());
    let (_last_page, _of_its_type) = (take_number(&mut rest)?, take_bytes(&mut rest)?);
    while !rest.is_empty() {
        let root = take_bytes(&mut rest)?;
        if root.is_empty() {
            roots.push((take_bytes(&mut rest)?, Part::LitterList));
            break;
        }
        roots.push((root, Part::Tree));
    }
    Some(roots)
}

fn children(node: &[u8], part: Part) -> Option<Vec<(u64, Part)>> {
    let ((level, mut rest), mut children) = (node.split_first()?, Vec::new());
    while (*level > 0 || part == Part::LitterList) && !rest.is_empty() {
        let (_key, value) = (take_bytes(&mut rest)?, take_bytes(&mut rest)?);
        let (mut link, part) =
            if *level > 0 { (value, part) } else { (value.get(1..)?, Part::Litter) };
        children.push((take_number(&mut link)?, part));
    }
    Some(children)
}

fn take_number(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().position(|byte| *byte < 0x80)?;
    let bytes = input.split_off(..=last)?;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(input)?).ok()?;
    input.split_off(..length)
}

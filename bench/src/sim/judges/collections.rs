//! Checks that the head of every existing collection has its pages: page 0 with its key, and all
//! pages that its trees refer to.
//!
//! The bytes are read as `docs/internals/collections.md` describes them, without the product's code.

use std::collections::BTreeMap;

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

fn walk(Collection { key, head, pages }: &Collection) -> Result<(), String> {
    if pages.get(&0) != Some(key) {
        return Err("lacks a page 0 with its key".to_owned());
    }
    let mut nodes = roots(head).ok_or("has an invalid head")?;
    let mut links_left = pages.len();
    while let Some(node) = nodes.pop() {
        for child in children(node).ok_or("has an invalid page")? {
            nodes.push(pages.get(&child).ok_or_else(|| format!("lacks page {child}"))?);
            links_left = links_left.checked_sub(1).ok_or("refers to a page twice")?;
        }
    }
    Ok(())
}

fn roots(head: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut roots) = (head.get(HEAD_PREFIX_BYTES..)?, Vec::new());
    let (_last_page, _of_its_type) = (take_number(&mut rest)?, take_bytes(&mut rest)?);
    while !rest.is_empty() {
        roots.push(take_bytes(&mut rest)?);
    }
    Some(roots)
}

fn children(node: &[u8]) -> Option<Vec<u64>> {
    let ((level, mut rest), mut children) = (node.split_first()?, Vec::new());
    while *level > 0 && !rest.is_empty() {
        let (_key, mut link) = (take_bytes(&mut rest)?, take_bytes(&mut rest)?);
        children.push(take_number(&mut link)?);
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

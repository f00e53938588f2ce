//! Tests that compare collection trees with a vector as the model, over in-memory rows.

mod chores;

use super::head::{LITTER, head_has_chores};
use super::litter::Subtree;
use super::node::NODE_BYTES_MAX;
use super::*;
use bytes::Bytes;
use flotilla_storage::pages::{self, OWNER};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

const TREE: Tree = Tree(1);

#[derive(Default)]
struct Rows {
    rows: RefCell<BTreeMap<Bytes, Bytes>>,
    reads: Cell<usize>,
    numbers: Cell<u128>,
    removal_pages_max: Option<u64>,
}

impl Source for &Rows {
    type Error = &'static str;

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, &'static str> {
        self.reads.set(self.reads.get() + 1);
        Ok(self.rows.borrow().get(name).cloned())
    }

    fn draw(&self, _: &[u8]) -> u128 {
        self.numbers.replace(self.numbers.get() + 1)
    }

    fn broken(&self, _: &[u8]) -> &'static str {
        "broken"
    }

    fn removal_pages_max(&self) -> Option<u64> {
        self.removal_pages_max
    }
}

impl Rows {
    fn open(&self) -> Collection<&Rows> {
        match self.rows.borrow().get(&b"k"[..]) {
            Some(head) => Collection::open(self, "k".into(), Kind::SortedSet, head).unwrap(),
            None => Collection::new(self, "k".into(), Kind::SortedSet),
        }
    }

    /// Saves the collection and returns the number of bytes written.
    fn save(&self, collection: Collection<&Rows>) -> usize {
        let Some(CollectionWrite { key, head, pages, .. }) = collection.save() else { return 0 };
        let (mut rows, mut bytes) = (self.rows.borrow_mut(), 0);
        for (key, value) in pages.into_iter().chain([(key, head)]) {
            bytes += value.as_ref().map_or(0, Bytes::len);
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        bytes
    }

    /// Asserts that no page is missing or orphaned, and that all links have the right totals.
    fn check_pages(&self) {
        let (rows, mut reached) = (self.rows.borrow(), BTreeSet::new());
        if let Some(head) = rows.get(&b"k"[..]).map(|head| Head::read(head).unwrap()) {
            reached.insert(Bytes::from("k"));
            let name = |page| pages::name(b"k", head.number.unwrap(), page);
            reached.extend(head.number.map(|_| name(OWNER)));
            let links = |node: &Node| Vec::from_iter(node.links(0..node.children().count()));
            let litter = |item: Result<Item, _>| Subtree::read(&item.unwrap().value).unwrap().link;
            let mut left =
                Vec::from_iter(self.open().items(LITTER, 0..u64::MAX, false).map(litter));
            assert_eq!(head.litter_bytes, left.iter().map(|link| link.bytes).sum::<u64>());
            left.extend(head.roots.iter().flat_map(links));
            while let Some(link) = left.pop() {
                assert!(reached.insert(name(link.page)), "{link:?} has two parents");
                let node = Node::read(rows[&name(link.page)].clone()).unwrap();
                assert_eq!(node.link(link.page), link);
                left.extend(links(&node));
            }
        }
        assert!(rows.keys().eq(&reached), "{} rows, {} are reached", rows.len(), reached.len());
    }
}

/// A seeded generator of pseudo-random numbers below a given bound.
fn dice(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut count = 0_u64;
    move |bound| {
        count += 1;
        (pages::draw(&[&seed.to_le_bytes(), &count.to_le_bytes()]) % u128::from(bound)) as u64
    }
}

/// A random text, usually short. With some seeds all texts share a prefix that is longer than a
/// node.
fn text(seed: u64, roll: &mut impl FnMut(u64) -> u64) -> Bytes {
    let common = [0, 0, 90, 1500][seed as usize % 4];
    let tail = if roll(40) == 0 { roll(3000) } else { roll(60) };
    format!(
        "{}{}{}",
        "-".repeat(common),
        roll(3000),
        "x".repeat(tail as usize % 7 * tail as usize / 6)
    )
    .into()
}

fn check_reads(collection: &Collection<&Rows>, model: &[Item], roll: &mut impl FnMut(u64) -> u64) {
    assert_eq!(collection.len(TREE), model.len() as u64);
    let (start, reverse) = (roll(model.len() as u64 + 2), roll(2) == 0);
    let ranks = start..start + roll(60);
    let mut expected: Vec<_> =
        model.iter().take(ranks.end as usize).skip(start as usize).cloned().collect();
    assert_eq!(collection.at(TREE, start).unwrap().as_ref(), model.get(start as usize));
    if reverse {
        expected.reverse();
    }
    assert_eq!(collection.items(TREE, ranks, reverse).collect::<Result<Vec<_>, _>>(), Ok(expected));
}

#[test]
fn trees_grow_and_shrink_like_a_vector() {
    for seed in 0..8 {
        let (rows, mut roll, mut model) = (Rows::default(), dice(seed), Vec::<Item>::new());
        let is_sorted = seed < 6;
        for step in 0..700 {
            let mut collection = rows.open();
            for _ in 0..=roll(12) {
                let (key, value) = (text(seed, &mut roll), text(0, &mut roll));
                let (rank, adds) =
                    (roll(model.len() as u64 + 1), roll(10) < if step < 450 { 8 } else { 1 });
                let key = model
                    .get(rank as usize)
                    .filter(|_| roll(3) < if adds { 1 } else { 2 })
                    .map_or(key, |it| it.key.clone());
                let found = model.binary_search_by(|item| item.key.cmp(&key));
                let before = found.ok().map(|at| model[at].value.clone());
                if roll(if step < 450 { 200 } else { 30 }) == 0 {
                    let end = rank + roll(150);
                    collection.remove_range(TREE, rank..end).unwrap();
                    model.drain(rank as usize..model.len().min(end as usize));
                } else if !is_sorted && adds && roll(8) == 0 {
                    let values = Vec::from_iter((0..roll(30)).map(|_| text(0, &mut roll)));
                    let at_front = roll(2) == 0;
                    collection.push(TREE, at_front, values.iter().map(|it| &it[..])).unwrap();
                    for value in values {
                        let at = if at_front { 0 } else { model.len() };
                        model.insert(at, Item { key: Bytes::new(), value });
                    }
                } else if !is_sorted && adds {
                    collection.insert_at(TREE, rank, &value).unwrap();
                    model.insert(rank as usize, Item { key: Bytes::new(), value });
                } else if !is_sorted {
                    collection.set_at(TREE, rank, &value).unwrap();
                    model
                        .get_mut(rank as usize)
                        .into_iter()
                        .for_each(|item| item.value = value.clone());
                } else {
                    let at = found.unwrap_or_else(|at| at);
                    assert_eq!(collection.rank(TREE, &key), Ok(at as u64));
                    assert_eq!(collection.get(TREE, &key), Ok(before.clone()));
                    let old = if adds {
                        collection.put(TREE, &key, &value)
                    } else {
                        collection.remove(TREE, &key)
                    };
                    assert_eq!(old, Ok(before));
                    model.splice(
                        at..at + usize::from(found.is_ok()),
                        adds.then_some(Item { key, value }),
                    );
                }
            }
            rows.save(collection);
            check_reads(&rows.open(), &model, &mut roll);
            if step % 50 == 0 {
                rows.check_pages();
            }
        }
        let mut collection = rows.open();
        collection.remove_range(TREE, 0..u64::MAX).unwrap();
        rows.save(collection);
        assert!(rows.rows.borrow().is_empty(), "seed {seed}");
    }
}

#[test]
fn a_change_of_a_large_tree_reads_and_writes_a_few_pages() {
    let rows = Rows::default();
    let mut collection = rows.open();
    (0..30_000_u32).for_each(|key| _ = collection.put(TREE, &key.to_be_bytes(), &[0; 40]).unwrap());
    rows.save(collection);
    assert!((1350..1400).contains(&rows.rows.borrow().len()), "appends fill their pages");
    for key in (0..30_000_u32).step_by(997) {
        let mut collection = rows.open();
        rows.reads.set(0);
        assert!(collection.remove(TREE, &key.to_be_bytes()).unwrap().is_some());
        assert!(rows.reads.get() <= 4, "{} pages were read", rows.reads.get());
        assert!(rows.save(collection) <= 4 * NODE_BYTES_MAX);
    }
    let mut collection = rows.open();
    rows.reads.set(0);
    collection.remove_range(TREE, 3..29_960).unwrap();
    assert!(rows.reads.get() < 200, "{} pages were read", rows.reads.get());
    rows.save(collection);
    rows.check_pages();
    assert!(rows.rows.borrow().len() <= 4, "short nodes are joined");
}

#[test]
fn a_missing_or_invalid_page_is_an_error() {
    let rows = Rows::default();
    let mut collection = rows.open();
    collection.put(TREE, b"a", &[0; 2000]).unwrap();
    rows.save(collection);
    let name = pages::name(b"k", 0, 1);
    let page = rows.rows.borrow_mut().remove(&name).unwrap();
    assert_eq!(rows.open().get(TREE, b"a"), Err("broken"));
    for invalid in [Bytes::new(), page.slice(..100), Bytes::from_static(&[1])] {
        rows.rows.borrow_mut().insert(name.clone(), invalid);
        assert_eq!(rows.open().at(TREE, 0), Err("broken"));
    }
}

/// Compares with `docs/internals/collections.md`, so that every change of the layout fails a test.
#[test]
fn the_bytes_are_those_of_the_document() {
    let rows = Rows::default();
    let mut collection = rows.open();
    collection.set_meta(vec![9]);
    collection.put(Tree(0), b"a", b"bc").unwrap();
    rows.save(collection);
    assert_eq!(rows.rows.borrow()[&b"k"[..]], b"\0\x01\x09\x06\0\x01a\x02bc"[..]);
    let mut collection = rows.open();
    collection.put(Tree(0), b"a", &[0; 2000]).unwrap();
    rows.save(collection);
    let head = [&[0x80][..], &[0; 16], b"\x01\x01\x09\x07\x01\0\x04\x01\x01\xd4\x0f"].concat();
    assert_eq!(rows.rows.borrow()[&b"k"[..]], head);
}

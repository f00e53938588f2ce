//! The golden bytes of collections: heads, pages, and the names of pages.
//!
//! The Redis server's tests pin what each Redis type stores in its items.

use super::check;
use bytes::Bytes;
use flotilla_shard::collection::{Collection, Item, Kind, Source, Tree};
use flotilla_shard::{Row, pages};
use flotilla_testkit::golden::Golden;
use std::collections::BTreeMap;

const KEY: Bytes = Bytes::from_static(b"key");
const NUMBER: u128 = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
/// The tree that holds the items. Tree 0 stays empty.
const TREE: Tree = Tree(1);

#[derive(Default)]
struct Pages(BTreeMap<Bytes, Bytes>);

impl Source for Pages {
    type Error = &'static str;

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, &'static str> {
        Ok(self.0.get(name).cloned())
    }

    fn draw(&self, _: &[u8]) -> u128 {
        NUMBER
    }

    fn broken(&self, _: &[u8]) -> &'static str {
        "broken"
    }
}

/// Pins the rows of a collection with these items, and reads the items from the golden bytes.
fn pin(file: &mut Golden, name: &str, items: &[Item]) -> Bytes {
    let mut collection = Collection::new(Pages::default(), KEY, Kind::Hash);
    collection.set_encoding(3);
    collection.set_meta(b"meta".to_vec());
    // With the last item first, none is appended, and nodes split in the middle.
    for item in items.last().into_iter().chain(items) {
        collection.put(TREE, &item.key, &item.value).unwrap();
    }
    let saved = collection.save().unwrap();
    let head = Bytes::from(file.bytes(&format!("{name}.head"), saved.head.unwrap()));
    let mut pages = Pages::default();
    for (at, (key, page)) in saved.pages.into_iter().enumerate() {
        let key = file.bytes(&format!("{name}.page{at}.name"), key);
        let page = file.bytes(&format!("{name}.page{at}"), page.unwrap());
        pages.0.insert(key.into(), page.into());
    }
    let read = Collection::open(pages, KEY, Kind::Hash, &head).unwrap();
    let found: Result<Vec<Item>, _> = read.items(TREE, 0..read.len(TREE), false).collect();
    assert_eq!((read.encoding(), read.meta(), &found.unwrap()[..]), (3, &b"meta"[..], items));
    head
}

/// Items whose keys differ only in their last byte, so that the keys in inner pages are as long.
fn items(count: u8, key_bytes: usize) -> Vec<Item> {
    let item = |at: u8| Item {
        key: [vec![b'k'; key_bytes - 1], vec![at]].concat().into(),
        value: vec![b'v', at].into(),
    };
    (0..count).map(item).collect()
}

#[test]
fn heads_and_pages_keep_their_bytes() {
    check("collections", |file| {
        pin(file, "inline", &items(2, 3));
        let head = pin(file, "one_level", &items(6, 200));
        pin(file, "two_levels", &items(6, 400));

        // All replicas of a handover's destination must compute the same new number for a
        // collection.
        let mut row = Row { version: 1, flags: Kind::Hash as u8, expires_at_ms: None, value: head };
        pages::renumber(&mut Bytes::from_static(b"key"), &mut row, 7);
        file.bytes("renumbered.head", &row.value);
        let mut name = pages::name(&KEY, NUMBER, 2);
        file.bytes("stored_name", pages::stored(&name));
        pages::renumber(&mut name, &mut row, 7);
        file.bytes("renumbered.name", name);
    });
}

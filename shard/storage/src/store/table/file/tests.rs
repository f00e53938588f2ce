//! One table file against a sorted map, against damage, and against the bytes that this format has released.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::folder::TableFolder;
use super::reader::{ReadError, TableFile};
use super::writer::FileWriter;
use crate::range::KeyRange;
use crate::sim::SimFs;
use crate::store::table::summary::{HiddenBytes, Summary};
use crate::store::table::totals::Totals;
use crate::store::table::{TableId, bloom};
use crate::store::{StoreMetrics, TablePlace};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Scanned = Vec<(Vec<u8>, Vec<u8>)>;

fn folder(fs: &SimFs) -> Arc<TableFolder> {
    let place = TablePlace::simulated(Arc::new(fs.clone()), Path::new("/store"));
    TableFolder::new(Some(place), Some(1), 1 << 20, &StoreMetrics::new()).unwrap()
}

fn write(fs: &SimFs, rows: &Rows) -> Arc<TableFile> {
    let mut writer = FileWriter::new(&folder(fs), 2048);
    rows.iter().for_each(|(key, value)| writer.push(key, value).unwrap());
    let mut hidden = HiddenBytes::default();
    hidden.add(b"key", 99);
    writer.finish(&Summary { hidden: hidden.into(), key_entries: 7, added_keys: -3 }).unwrap()
}

fn get(file: &TableFile, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
    Ok(file.get(key, bloom::hash(key))?.map(|entry| entry.stored().to_vec()))
}

fn scan(file: &Arc<TableFile>, range: &KeyRange, reverse: bool) -> Result<Scanned, ReadError> {
    let (mut walk, mut rows) = (file.walk(range.clone(), reverse)?, Vec::new());
    while let Some(entry) = walk.next()? {
        rows.push((entry.key().to_vec(), entry.stored().to_vec()));
    }
    Ok(rows)
}

/// Keys of all lengths around the hash's word size, and values that compress or do not.
fn sample() -> Rows {
    let value = |n: u8| if n < 12 { vec![n; 60] } else { (n..n + 90).collect() };
    (0..20).map(|n| (b"a key of some length"[..n as usize].to_vec(), value(n))).collect()
}

proptest! {
    #[test]
    fn a_file_answers_like_a_sorted_map(
        rows in btree_map(vec(0..3_u8, 0..6), vec(0..2_u8, 0..200), 1..120),
        start in vec(0..3_u8, 0..6),
        end in proptest::option::of(vec(0..3_u8, 0..6)),
    ) {
        let file = write(&SimFs::new(1), &rows);
        for key in rows.keys().chain([&start]) {
            prop_assert_eq!(get(&file, key).unwrap(), rows.get(key).cloned());
        }
        let end = end.filter(|end| *end >= start).map(Bytes::from);
        let range = KeyRange::new(start, end);
        let mut within: Scanned = rows.into_iter().filter(|(key, _)| range.encloses(key)).collect();
        let mut totals = Totals::default();
        within.iter().for_each(|(key, value)| totals.add(key, value));
        prop_assert_eq!(file.totals_in(&range).unwrap(), totals);
        prop_assert_eq!(&scan(&file, &range, false).unwrap(), &within);
        within.reverse();
        prop_assert_eq!(scan(&file, &range, true).unwrap(), within);
    }
}

#[test]
fn every_flipped_byte_and_every_cut_is_found_and_gives_no_wrong_row() {
    let (fs, rows) = (SimFs::new(1), sample());
    let TableFile { id, seal, .. } = *write(&fs, &rows);
    let path = folder(&fs).path_of(id);
    let sound = fs.content(&path).unwrap();
    let mut served = 0;
    for at in 0..sound.len() {
        let mut flipped = sound.clone();
        flipped[at] ^= 1 << (at % 8);
        for content in [&flipped, &sound[..at]] {
            fs.put(&path, content);
            let file = folder(&fs).hold(id, seal);
            assert!(
                matches!(file.check(&KeyRange::whole()), Err(ReadError::Damage(_))),
                "byte {at}"
            );
            for (key, value) in &rows {
                let Ok(found) = get(&file, key) else { continue };
                assert_eq!(found.as_ref(), Some(value), "byte {at}");
                served += 1;
            }
            if let Ok(all) = scan(&file, &KeyRange::whole(), at % 2 == 0) {
                assert_eq!(Rows::from_iter(all), rows, "byte {at}");
            }
        }
    }
    assert!(served > sound.len() * rows.len() / 2, "a bad block fails its own keys only");
}

/// A changed hash would make the filters deny these rows.
#[test]
fn a_file_of_format_21_is_read_whole() {
    let (fs, id) = (SimFs::new(1), TableId::FIRST_FILE);
    let bytes = include_bytes!("format_21.table");
    let checksum = crc32c::crc32c(&bytes[bytes.len() - 72..]);
    let seal = super::layout::Seal { file_bytes: bytes.len() as u64, row_bytes: 0, checksum };
    fs.put(&folder(&fs).path_of(id), bytes);
    let file = folder(&fs).hold(id, seal);
    for (key, value) in sample() {
        assert_eq!(get(&file, &key).unwrap(), Some(value));
    }
    let Summary { hidden, key_entries, added_keys } = file.summary().unwrap();
    assert_eq!(
        (hidden.samples(), *key_entries, *added_keys),
        (&[(Bytes::from("key"), 99)][..], 7, -3)
    );
    let (range, new) = (KeyRange::prefix("a key"), write(&SimFs::new(1), &sample()));
    assert_eq!(file.totals_in(&range).unwrap(), new.totals_in(&range).unwrap());
}

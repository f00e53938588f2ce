//! Fuzzes the reader of table files with any bytes, and writer and reader together with any entries.
//!
//! The first byte selects one of the two, and a key range follows. In a fuzzer's build the reader ignores checksums.

use std::collections::BTreeMap;

use flotilla_storage::KeyRange;
use flotilla_storage::store::LoneTable;

use crate::choices::Choices;
use crate::memory;

/// A forged index may lead to the same block many times.
const SCANNED_KEYS_MAX: usize = 200;
/// The cache, and what an empty file takes.
const MEMORY_BYTES_MIN: usize = 2 << 20;
/// A few blocks are held at a time, with their offsets, and LZ4 may expand each 255 times.
const MEMORY_PER_BYTE: usize = 4096;

/// Runs one input.
pub fn run(input: &[u8]) {
    let mut choices = Choices::new(input);
    let is_file = choices.byte().is_multiple_of(2);
    let (start, end) = (key(&mut choices), key(&mut choices));
    let end = (end > start).then(|| end.into());
    let range = KeyRange::new(start, end);
    if is_file {
        let bytes_max = MEMORY_BYTES_MIN + MEMORY_PER_BYTE * input.len();
        memory::bounded(bytes_max, || read(choices.rest(), &range));
    } else {
        write_and_read(choices, &range);
    }
}

fn key(choices: &mut Choices<'_>) -> Vec<u8> {
    let len = choices.byte() % 20;
    choices.bytes(len.into()).to_vec()
}

fn read(content: &[u8], range: &KeyRange) {
    let table = LoneTable::new(content);
    table.get(&range.start);
    table.count(range);
    for reverse in [false, true] {
        for key in table.keys(range, reverse).take(SCANNED_KEYS_MAX) {
            table.get(&key);
        }
    }
    table.check();
}

/// The entries that `choices` describe, and their file.
fn write(mut choices: Choices<'_>) -> (BTreeMap<Vec<u8>, Vec<u8>>, Vec<u8>) {
    let (table_bytes, mut entries) = (u64::from(choices.byte()) * 64, BTreeMap::new());
    while entries.is_empty() || !choices.is_over() {
        entries.insert(key(&mut choices), key(&mut choices).repeat(choices.byte().into()));
    }
    let file = LoneTable::encode(&Vec::from_iter(entries.clone()), table_bytes);
    (entries, file.expect("the disk does not fail"))
}

fn write_and_read(choices: Choices<'_>, range: &KeyRange) {
    let (entries, file) = write(choices);
    let table = LoneTable::new(&file);
    assert_eq!(table.check(), Some(()));
    for key in entries.keys().chain([&range.start.to_vec()]) {
        assert_eq!(table.get(key), Some(entries.get(key).cloned()));
    }
    let within = entries.keys().filter(|key| range.encloses(key)).cloned();
    assert_eq!(table.count(range), Some(within.clone().count() as u64));
    assert!(table.keys(range, false).eq(within.clone()));
    assert!(table.keys(range, true).eq(within.rev()));
}

/// Some lists of entries and their files, by name.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut seeds = Vec::new();
    for (name, size, rows, repeats) in
        [("one", 255, 1, 1), ("blocks", 8, 6, 1), ("sections", 0, 3, 1), ("compressed", 64, 6, 40)]
    {
        let mut entries = vec![size];
        entries.extend((0..rows).flat_map(|row| [2, b'k', b'a' + row, 2, b'v', row, repeats]));
        let (range, (_, file)) = (&b"\x02ka\x02ke"[..], write(Choices::new(&entries)));
        seeds.push((format!("file-{name}"), [&[0], range, &file].concat()));
        seeds.push((format!("entries-{name}"), [&[1], range, &entries].concat()));
    }
    seeds
}

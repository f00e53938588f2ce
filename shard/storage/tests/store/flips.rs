//! Damages every byte of a small store file, one at a time: each row is either correct or an error,
//! and none is missing without an error. The same holds after the next checkpoint.

use bytes::Bytes;
use flotilla_storage::store::{PageOptions, Store, StoreError, StoreMetrics, StoreOptions};
use flotilla_storage::{GroupId, KeyRange};

use crate::store::disk::Disk;
use crate::store::support::{delete, metric, open, open_known, put};

pub const GROUPS: u64 = 2;
pub const KEYS: u32 = 60;

pub fn key(row: u32) -> String {
    format!("key-{row:04}")
}

/// Values of several sizes that fill several leaves of redb's trees.
pub fn value(group: u64, row: u32) -> String {
    format!("value {row:04} of {group} ").repeat(1 + row as usize % 9)
}

/// A few shards that were checkpointed, updated in place and rewritten, so that the file also
/// contains old pages.
pub fn filled() -> Disk {
    // Without preloading: other tests depend on the layout of this file.
    filled_with(StoreOptions::default(), false)
}

/// The shards of `filled`, but with three levels above the base, and tables of a few rows.
pub fn filled_with_levels() -> Disk {
    let disk = filled_with(StoreOptions { piece_bytes: 1 << 10, ..StoreOptions::default() }, true);
    let (store, _) = open(&disk).unwrap();
    assert_eq!(metric(&store, "flotilla_store_levels_max"), 3.0);
    drop(store);
    disk
}

fn filled_with(options: StoreOptions, uses_levels: bool) -> Disk {
    let disk = Disk::default();
    let options = StoreOptions { cache_bytes: 4 << 20, ..options };
    let (store, _) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
    for group in 1..=GROUPS {
        let mut shard = store.create_shard(GroupId(group), KeyRange::whole(), Bytes::new());
        let rows = |value: &str| {
            let value = value.to_owned();
            (0..KEYS).map(move |row| put(key(row), value.clone())).collect()
        };
        let mut checkpoint = |changes, index| {
            shard.apply(changes);
            if uses_levels {
                shard.use_levels();
            }
            let meta = format!("meta of {group}").into();
            store.checkpoint(&[shard.freeze((index, 1), meta, 0)]).unwrap();
        };
        checkpoint(rows("an old value"), 1);
        checkpoint((0..KEYS).map(|row| put(key(row), value(group, row))).collect(), 2);
        checkpoint(vec![put(key(7), "an old value"), put("key-extra", "gone soon")], 3);
        checkpoint(vec![put(key(7), value(group, 7)), delete("key-extra")], 4);
    }
    disk
}

/// Reads all rows of a shard in every way. `Ok`: true if there was an error. `Err`: wrong data
/// without an error.
fn read(store: &Store, group: u64) -> Result<bool, String> {
    let Some(state) = store.state(GroupId(group)) else {
        // The damage must have been reported on opening. If the record's key is damaged, its group
        // is unknown.
        let is_told = !store.damaged().is_empty();
        return if is_told { Ok(true) } else { Err(format!("{group} is not there")) };
    };
    if state.meta != format!("meta of {group}") || state.applied != (4, 1) {
        return Err(format!("{group} is {state:?}"));
    }
    let view = store.open_shard(&state, KeyRange::whole()).view();
    let mut has_error = false;
    for row in 0..KEYS {
        match view.get(key(row).as_bytes()) {
            Ok(Some(found)) if found.value == value(group, row) => {}
            Ok(found) => return Err(format!("row {row} of {group} is {found:?}")),
            Err(_) => has_error = true,
        }
    }
    for reverse in [false, true] {
        let (rows_max, bytes_max) = (usize::MAX, usize::MAX);
        let options = PageOptions { rows_max, bytes_max, reverse, ..PageOptions::default() };
        let Ok(page) = view.page(&KeyRange::whole(), options) else {
            has_error = true;
            continue;
        };
        let mut rows: Vec<(Bytes, Bytes)> =
            page.rows.into_iter().map(|(key, row)| (key, row.value)).collect();
        if reverse {
            rows.reverse();
        }
        let all = (0..KEYS).map(|row| (key(row).into(), value(group, row).into()));
        if rows != all.collect::<Vec<_>>() {
            return Err(format!("{group} has {} rows, or others", rows.len()));
        }
    }
    Ok(has_error)
}

/// Selects the bytes to flip: of each page the whole header, which describes its layout, and a
/// sample of the rest; of empty pages almost nothing. `FLIPS=all` selects all bytes, which takes
/// minutes.
pub fn is_flipped(disk: &Disk, at: usize) -> bool {
    if std::env::var_os("FLIPS").is_some_and(|flips| flips == "all") {
        return true;
    }
    let page = disk.bytes(at / 4096 * 4096, 4096.min(disk.len() - at / 4096 * 4096));
    match page.iter().any(|byte| *byte != 0) {
        true => at % 4096 < 96 || at.is_multiple_of(53),
        false => at.is_multiple_of(30_011),
    }
}

#[test]
#[ignore = "slow"]
fn whatever_byte_is_damaged_no_row_is_wrong_and_none_is_missing_without_a_word() {
    judge_flips(&filled(), StoreOptions::default());
    judge_flips(&filled_with_levels(), StoreOptions::default());
}

/// A file that is too large to be verified on opening: damage is noticed when it is read.
#[test]
#[ignore = "slow"]
fn whatever_byte_of_a_large_file_is_damaged_no_row_is_missing_without_a_word() {
    let options = StoreOptions { scrub_file_bytes_max: 0, ..StoreOptions::default() };
    judge_flips(&filled(), options);
    judge_flips(&filled_with_levels(), options);
}

fn judge_flips(pristine: &Disk, options: StoreOptions) {
    let options = StoreOptions { cache_bytes: 4 << 20, must_exist: true, ..options };
    let (mut harmless, mut errors, mut unreadable) = (0, 0, 0);
    let mut wrong = Vec::new();
    for at in (0..pristine.len()).filter(|at| is_flipped(pristine, *at)) {
        let disk = pristine.fork();
        // Cycles through all bits.
        disk.flip(at, 1 << (at % 8));
        let store = match Store::open_file(disk.file(), options, StoreMetrics::new()) {
            Ok((store, _)) => store,
            Err(StoreError::Unreadable { .. } | StoreError::Format { .. }) => {
                unreadable += 1;
                continue;
            }
            Err(error) => {
                wrong.push(format!("byte {at}: {error}"));
                continue;
            }
        };
        let hurt: Result<Vec<bool>, String> =
            (1..=GROUPS).map(|group| read(&store, group)).collect();
        match hurt {
            Ok(hurt) if hurt.contains(&true) => errors += 1,
            Ok(_) => harmless += 1,
            Err(what) => wrong.push(format!("byte {at}: {what}")),
        }
    }
    let counts = format!("{harmless} harmless, {errors} errors, {unreadable} unreadable");
    println!("{counts}");
    assert!(wrong.is_empty(), "{} of {counts}: {:#?}", wrong.len(), &wrong[..wrong.len().min(30)]);
    assert!(harmless > 100 && errors > 100 && unreadable > 10, "{counts}");
}

/// The search for the start or end of a range may stop beside a damaged key, and so include or miss
/// rows by mistake.
#[test]
fn a_scan_that_ends_beside_a_damaged_key_is_right_or_an_error() {
    let options =
        StoreOptions { cache_bytes: 4 << 20, scrub_file_bytes_max: 0, ..StoreOptions::default() };
    let (first, behind) = (20, 40);
    let range = KeyRange::new(key(first), Some(key(behind).into()));
    let expected: Vec<Bytes> = (first..behind).map(|row| key(row).into()).collect();
    let (mut right, mut errors) = (0, 0);
    for pristine in [filled(), filled_with_levels()] {
        for row in 1..KEYS - 1 {
            let beside = [key(row - 1), key(row), key(row + 1)].concat();
            for at in pristine.find(beside.as_bytes()) {
                let disk = pristine.fork();
                // Damage the first byte of the middle key, or one of its digits.
                disk.flip(at + 8 + if row % 2 == 0 { 0 } else { 6 }, 1 << (row % 4));
                let (store, states) =
                    Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
                for (state, reverse) in states.iter().zip([false, true]) {
                    let view = store.open_shard(state, KeyRange::whole()).view();
                    let page = PageOptions { reverse, ..PageOptions::default() };
                    let Ok(page) = view.page(&range, page) else {
                        errors += 1;
                        continue;
                    };
                    let mut keys: Vec<Bytes> = page.rows.into_iter().map(|(key, _)| key).collect();
                    keys.sort();
                    assert_eq!(keys, expected, "row {row} at {at}, {:?}", state.group);
                    right += 1;
                }
            }
        }
    }
    assert!(right > 50 && errors > 50, "{right} right, {errors} errors");
}

/// One flipped bit in redb's header can hide all tables, which makes the file look new.
#[test]
fn no_damaged_store_is_taken_for_a_new_one() {
    let pristine = filled();
    // Damage the entry count of each page.
    for at in (2..pristine.len()).step_by(4096) {
        let disk = pristine.fork();
        disk.flip(at, 1 << (at % 8));
        let opened = open(&disk);
        let is_new =
            opened.is_ok_and(|(store, states)| states.is_empty() && store.damaged().is_empty());
        assert!(!is_new, "byte {at}");
    }
    let missing = open_known(&Disk::default()).map(drop);
    assert!(matches!(missing, Err(StoreError::Unreadable { .. })), "it is gone");
}

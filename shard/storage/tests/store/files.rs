//! Real files: created, locked, and refused if they have another format.

use std::fs::OpenOptions;

use bytes::Bytes;
use flotilla_storage::store::{Pages, Store, StoreError, StoreMetrics, StoreOptions};
use flotilla_storage::{GroupId, KeyRange};
use redb::backends::FileBackend;
use redb::{Database, TableDefinition};

use crate::store::support::put;

fn open(dir: &std::path::Path) -> Result<Store, StoreError> {
    let (store, _) = Store::open(dir, StoreOptions::default(), StoreMetrics::new())?;
    Ok(store)
}

/// The database in the file, opened by redb alone.
fn raw(path: &std::path::Path) -> Database {
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create(true).truncate(false).open(path).unwrap();
    let pages = Pages::of_file(Box::new(FileBackend::new(file).unwrap()));
    Database::builder().create_with_backend(pages).unwrap()
}

#[test]
fn a_store_is_created_and_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("not/yet/there");
    let store = open(&path).unwrap();
    let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
    shard.apply(vec![put("key", "value")]);
    store.checkpoint(&[shard.freeze((3, 2), "meta".into(), 0)]).unwrap();
    drop((store, shard));

    let (store, states) = Store::open(&path, StoreOptions::default(), StoreMetrics::new()).unwrap();
    assert_eq!(states[0].applied, (3, 2));
    assert_eq!(states[0].meta, "meta");
    let shard = store.open_shard(&states[0], KeyRange::whole());
    assert_eq!(shard.view().get(b"key").unwrap().unwrap().value, "value");
    store.reopen().unwrap();
    assert_eq!(shard.view().get(b"key").unwrap().unwrap().value, "value");
}

#[test]
fn a_store_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    assert!(matches!(open(dir.path()), Err(StoreError::InUse)));
    drop(first);
    open(dir.path()).unwrap();
}

/// A file of another format is refused until the matching release runs; a damaged file is rebuilt.
#[test]
fn a_store_that_lacks_a_fact_is_damaged_and_not_of_another_format() {
    let facts: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("store");
    for missing in ["table_next", "format"] {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let database = raw(&dir.path().join("store.redb"));
        let transaction = database.begin_write().unwrap();
        transaction.open_table(facts).unwrap().remove(missing).unwrap().expect("it was there");
        transaction.commit().unwrap();
        drop(database);
        let error = open(dir.path()).err().unwrap();
        assert!(matches!(error, StoreError::Unreadable { .. }), "without {missing}: {error}");
    }
}

#[test]
fn files_of_others_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("store.redb");
    let foreign: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("foreign");
    let write = |database: Database, definition: TableDefinition<'_, &str, &[u8]>, value: &[u8]| {
        let transaction = database.begin_write().unwrap();
        transaction.open_table(definition).unwrap().insert("format", value).unwrap();
        transaction.commit().unwrap();
    };
    // The error is about the format even if a store must exist: the file may be from an earlier
    // release.
    write(Database::create(&file).unwrap(), foreign, b"value");
    for must_exist in [false, true] {
        let options = StoreOptions { must_exist, ..StoreOptions::default() };
        let error = Store::open(dir.path(), options, StoreMetrics::new()).err().unwrap();
        let message = "store format is 1, or a redb file of another program, this program reads 4";
        assert!(error.to_string().starts_with(message), "{error}");
    }
    std::fs::remove_file(&file).unwrap();

    write(raw(&file), foreign, b"value");
    match open(dir.path()).err().unwrap() {
        StoreError::Format { found, .. } => assert_eq!(found, "a redb file of another program"),
        other => panic!("{other}"),
    }
    let known = StoreOptions { must_exist: true, ..StoreOptions::default() };
    let error = Store::open(dir.path(), known, StoreMetrics::new()).err().unwrap();
    assert!(matches!(error, StoreError::Unreadable { .. }), "it took a store's place: {error}");
    write(raw(&file), TableDefinition::new("store"), &5u32.to_le_bytes());
    let error = open(dir.path()).err().unwrap();
    assert!(error.to_string().starts_with("store format is 5, this program reads 4"), "{error}");

    std::fs::write(&file, vec![7; 100_000]).unwrap();
    assert!(open(dir.path()).is_err(), "not a redb file at all");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    assert!(open(dir.path()).is_err(), "a directory in its place");
}

#[test]
fn a_store_keeps_its_rows_when_another_file_takes_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let (store, path) = (open(dir.path()).unwrap(), dir.path().join("store.redb"));
    let mut shard = store.create_shard(GroupId(1), KeyRange::whole(), Bytes::new());
    shard.apply(vec![put("key", "kept")]);
    store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
    store.release_merged_memtables();
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, "foreign").unwrap();
    store.reopen().unwrap();
    assert_eq!(shard.view().get(b"key").unwrap().unwrap().value, "kept");
    assert_eq!(std::fs::read(&path).unwrap(), b"foreign");
    assert_eq!(store.lost_file(), Some(path));
}

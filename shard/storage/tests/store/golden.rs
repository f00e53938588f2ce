//! Golden bytes of rows in transfer between nodes: the chunks of snapshots and backups, and the
//! digest that verifies them.

use bytes::Bytes;
use flotilla_storage::store::{
    Row, RowChange, RowsCheck, changes_of, push_row, row_of, rows_of, stored_form,
};
use flotilla_storage::{KeyRange, pages};
use flotilla_testkit::golden;

use crate::store::disk::Disk;
use crate::store::support::{GROUP, open};

/// A string with an expiry, the head of a collection with one page, and an empty string.
fn rows() -> Vec<(Bytes, Row)> {
    const NUMBER: u128 = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
    let row = |version, flags, expires_at_ms, value: &[u8]| Row {
        version,
        flags,
        expires_at_ms,
        value: Bytes::copy_from_slice(value),
    };
    let head = [&[pages::HAS_PAGES][..], &NUMBER.to_be_bytes(), b"head"].concat();
    vec![
        ("a".into(), row(3, 0, Some(1 << 50), b"one")),
        ("b".into(), row(4, 2, None, &head)),
        (pages::name(b"b", NUMBER, 1), row(5, 0, None, b"page")),
        ("c".into(), row(6, 0, None, b"")),
    ]
}

#[test]
fn chunks_keep_their_bytes() {
    let (store, _) = open(&Disk::default()).unwrap();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    shard.apply(rows().into_iter().map(|(key, row)| RowChange::Restore { key, row }).collect());
    store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
    let mut export = store.export(GROUP).unwrap().unwrap();
    let chunk = export.next(1 << 20).unwrap().unwrap();

    golden::check(env!("CARGO_MANIFEST_DIR"), "tests/store/golden.txt", |file| {
        let stored = rows_of(&file.bytes("snapshot.chunk", chunk).into()).unwrap();
        let read = stored.iter().map(|(key, stored)| (key.clone(), row_of(key, stored).unwrap()));
        // A snapshot has a collection page under its stored key, after all other rows.
        let mut expected = rows();
        let (name, page) = expected.remove(2);
        expected.push((name.slice_ref(pages::stored(&name)), page));
        assert_eq!(read.collect::<Vec<_>>(), expected);
        let mut check = RowsCheck::default();
        stored.iter().for_each(|(key, stored)| check.add_row(key, stored));
        let digest = file.bytes("snapshot.digest", export.digest().to_le_bytes());
        assert_eq!(digest, check.digest().to_le_bytes());

        // A backup gets the rows from version 5 on, and a digest of the older ones.
        let pinned = shard.view().pin_rows().chunk(None, 5, 1 << 20).unwrap();
        file.bytes("backup.chunk", pinned.rows);
        file.bytes("backup.digest", pinned.digest.to_le_bytes());

        let (key, row) = &rows()[0];
        let changes = vec![(key.clone(), stored_form(key, row)), ("deleted".into(), Bytes::new())];
        let mut chunk = Vec::new();
        changes.iter().for_each(|(key, stored)| push_row(&mut chunk, key, stored));
        assert_eq!(changes_of(&file.bytes("changes.chunk", chunk).into()), Ok(changes));
    });
}

//! The estimated number of keys leaves out the pages of collections.

use std::ops::Range;

use bytes::Bytes;
use flotilla_storage::store::{Shard, Store};
use flotilla_storage::{KeyRange, pages};

use crate::store::disk::Disk;
use crate::store::import::{checkpointer, transfer};
use crate::store::support::{GROUP, delete, merge_levels, open, put};

/// Some keys, on both sides of the stored pages, and some pages.
fn rows(keys: Range<u8>, numbers: Range<u64>) -> impl Iterator<Item = Bytes> {
    let keys = keys.map(|it| Bytes::from(vec![0xff, 0xff, it.wrapping_mul(7)]));
    keys.chain(numbers.map(|page| pages::name(b"k", 7, page)))
}

fn checkpoint(store: &Store, shard: &mut Shard) {
    store.checkpoint(&[shard.freeze((shard.version(), 1), Bytes::new(), 0)]).unwrap();
}

#[test]
fn pages_are_not_keys_in_memory_on_disk_after_a_restart_or_after_an_import() {
    for (uses_levels, uses_files) in [(false, false), (true, false), (true, true)] {
        let (disk, other) = (Disk::default(), Disk::default());
        if uses_files {
            disk.allow_table_files();
            other.allow_table_files();
        }
        let (store, _) = open(&disk).unwrap();
        let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
        if uses_levels {
            shard.use_levels();
        }
        shard.apply(rows(0..100, 0..1000).map(|key| put(key, "v")).collect());
        assert_eq!((shard.keys_estimate(), shard.rows_estimate()), (100, 1100));
        checkpoint(&store, &mut shard);
        assert_eq!((shard.keys_estimate(), shard.rows_estimate()), (100, 1100));

        // Growing collections rewrite their heads. New pages do not make those count as new.
        shard.apply(rows(0..100, 1000..1500).map(|key| put(key, "v")).collect());
        checkpoint(&store, &mut shard);
        shard.apply(rows(0..100, 1500..2000).map(|key| put(key, "v")).collect());
        assert_eq!(shard.keys_estimate(), 100);

        shard.apply(rows(100..150, 0..0).map(|key| put(key, "v")).collect());
        shard.apply(rows(0..30, 0..300).map(delete).collect());
        checkpoint(&store, &mut shard);
        // A file takes the share of new keys among its puts from a sample.
        let keys = shard.keys_estimate();
        assert!(keys.abs_diff(120) <= if uses_files { 12 } else { 0 }, "{keys} keys");

        drop((shard, store));
        let (store, states) = open(&disk).unwrap();
        let mut shard = store.open_shard(&states[0], KeyRange::whole());
        let gauge = shard.keys_gauge();
        merge_levels(&store, 1);
        assert_eq!(gauge.get(), keys);

        let (other, _) = open(&other).unwrap();
        let (thread, _told) = checkpointer(&other);
        let imported = transfer(&store, &thread.handle(), GROUP, 5000).unwrap();
        assert_eq!(imported.keys_estimate(), 120);

        shard.clear();
        assert_eq!(gauge.get(), 0);
        checkpoint(&store, &mut shard);
        assert_eq!(gauge.get(), 0);
    }
}

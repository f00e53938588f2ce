//! The leader's search for dead pages, when it meets a damaged row.

use crate::common::GROUP;
use crate::replica::ready;
use bytes::Bytes;
use flotilla_shard::effects::{Event, PageScan};
use flotilla_shard::*;
use flotilla_storage::store::{RowChange, Store, StoreMetrics, StoreOptions};
use std::time::Duration;

/// The result of a search in a store whose only page is damaged.
fn search_damaged_store() -> Event {
    let directory = tempfile::tempdir().unwrap();
    let open =
        || Store::open(directory.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
    let (store, value) = (open().0, Bytes::from("the key of the head"));
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    let key = pages::name(&value, 7, pages::OWNER);
    shard.apply(vec![RowChange::Put { key, value: value.clone(), flags: 0, expires_at_ms: None }]);
    store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
    drop((shard, store));

    let file = directory.path().join("store.redb");
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(value.len()).position(|it| it == value).expect("the row");
    bytes[at] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let (store, states) = open();
    let view = store.open_shard(&states[0], KeyRange::whole()).view();
    PageScan {
        group: GROUP,
        view,
        locks: Default::default(),
        in_transit: Vec::new(),
        reserved: Vec::new(),
        range: KeyRange::whole(),
        format: FORMAT_NEWEST,
        first: 0,
        suspects: None,
    }
    .perform()
}

/// No client reads dead pages. If the leader stayed, each of its searches would end at this row.
#[test]
fn a_leader_whose_search_meets_a_damaged_row_hands_over() {
    let (mut group, old) = ready();
    group.orders_held = true;
    group.event(old, search_damaged_store());
    group.pass(Duration::from_secs(1));
    let new = (1..=3).find(|n| group.member(*n).replica.status().role() == Role::Leader);
    assert!(new.is_some_and(|new| new != old), "{new:?} leads");
}

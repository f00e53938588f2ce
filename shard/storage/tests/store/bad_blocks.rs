//! Bad blocks that pass, the work that goes around lasting ones, and what giving them up costs.

use std::collections::BTreeMap;

use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{BlockProber, OlderRows, Row};

use crate::store::import::everything;
use crate::store::support::{GROUP, delete};
use crate::store::table_faults::{Node, ROWS};
use crate::store::table_files::{cut, freeze, key, puts};

impl Node {
    /// The rows whose lookup succeeds, and the number of the others.
    fn readable(&self) -> (BTreeMap<Bytes, Option<Row>>, usize) {
        let view = self.shard.view();
        let rows = BTreeMap::from_iter(
            (0..ROWS).filter_map(|it| Some((key(it), view.get(&key(it)).ok()?))),
        );
        let unreadable = ROWS as usize - rows.len();
        (rows, unreadable)
    }

    fn give_up(&mut self, older: OlderRows) {
        self.store.check_table_files(GROUP).unwrap_err();
        let loss = self.shard.view().block_loss(older).unwrap().unwrap();
        let mut frozen = freeze(&mut self.shard, loss.outdated.into_iter().map(delete).collect());
        frozen.give_up(loss.blocks);
        self.store.checkpoint(&[frozen]).unwrap();
        self.store.check_table_files(GROUP).unwrap();
    }
}

#[test]
fn a_bad_sector_costs_its_block_until_a_probe_reads_it() {
    let node = Node::filled(true).restart();
    let mut prober = BlockProber::new(node.store.clone());
    node.disk.tables().begin_read_errors(&node.files()[1], 500_000..500_001);
    for _ in 0..5 {
        assert!((1..=8).contains(&node.readable().1));
        prober.tick();
    }
    assert!(node.shard.bad_block().unwrap().contains("000000000001.table cannot be read"));
    node.disk.tables().end_read_errors();
    assert!(node.readable().1 > 0, "reads leave a confirmed block to the probes");
    (0..10).for_each(|_| prober.tick());
    assert_eq!((node.shard.bad_block(), node.readable().1), (None, 0));
}

#[test]
fn a_sum_finds_the_damage_of_a_cached_block() {
    let node = Node::filled(true);
    node.damage(700);
    assert_eq!(node.readable().1, 0);
    assert!(node.shard.view().pin_rows().sum(None, u64::MAX).unwrap_err().is_bad_block());
}

#[test]
fn a_range_that_ends_in_an_unreadable_block_is_deleted_exactly() {
    for bytes in [0..u64::MAX, 500_000..530_000] {
        let node = Node::filled(true);
        let mut rows = everything(&node.shard.view());
        let mut node = node.restart();
        node.disk.tables().begin_read_errors(&node.files()[0], bytes);
        node.shard.view().get(&key(497)).unwrap_err();
        for deleted in [400..497, 499..500, 502..600] {
            node.flush(cut(deleted.clone()));
            deleted.for_each(|row| _ = rows.remove(&key(row)));
        }
        assert!(!node.shard.is_damaged());
        node.disk.tables().end_read_errors();
        let node = node.restart();
        node.settle();
        assert!(everything(&node.shard.view()) == rows);
    }
}

#[test]
fn merges_and_searches_go_around_bad_blocks() {
    for is_full in [false, true] {
        let mut node = Node::filled(true);
        node.damage(500);
        node.flush(puts(2000..2100, 1000));
        node.damage(2050);
        let mut node = node.restart();
        for _ in 0..10 {
            node.leave_free(1 << 30);
            node.flush(puts(0..ROWS, 200));
            let before = node.readable();
            node.leave_free(if is_full { 6 << 20 } else { 1 << 30 });
            node.settle();
            assert!(node.readable() == before);
        }
        let state = node.store.state(GROUP).unwrap();
        assert!(state.bytes < 1_500_000 && state.extents.len() < 30, "{state:?}");
        let (mut rest, mut rows) = (Some(KeyRange::whole()), 0);
        // Each turn of this search passes one row.
        while let Some(range) = rest {
            (rest, rows) =
                (node.shard.view().find_expired(&range, 0, 1, |_| 0).unwrap().1, rows + 1);
        }
        assert!((2980..3000).contains(&rows), "{rows}");
    }
}

/// The bytes lie in rows, filters, indexes, the root and the footer.
#[test]
fn giving_up_any_part_of_a_file_costs_exactly_the_keys_that_could_not_be_read() {
    for (file, from_end) in
        [3, 0].into_iter().flat_map(|file| [9, 90, 300, 900, 4000, 20_000].map(|at| (file, at)))
    {
        let mut node = Node::filled(true);
        let deletes = (105..2900).step_by(50).map(|row| delete(key(row)));
        node.flush(puts((100..2900).step_by(10), 100).into_iter().chain(deletes).collect());
        node.flush(puts((0..ROWS).step_by(70), 100));
        let file = &node.files()[file];
        let length = node.disk.tables().content(file).unwrap().len() as u64;
        node.disk.tables().flip(file, length - from_end, 1).unwrap();
        let mut node = node.restart();
        node.shard.apply(puts((0..ROWS).step_by(30), 10));
        let (before, unreadable) = node.readable();
        if unreadable > 0 {
            node.give_up(OlderRows::Deleted);
            let node = node.restart();
            node.settle();
            let (after, unreadable) = node.readable();
            assert_eq!(unreadable, 0);
            assert!(
                after.iter().all(|(key, row)| row == before.get(key).unwrap_or(&None)),
                "{file:?} {from_end}"
            );
        }
    }
}

#[test]
fn the_rows_below_a_lost_file_can_be_kept() {
    let mut node = Node::filled(true);
    let older = node.readable();
    node.flush(puts((0..ROWS).step_by(10), 100));
    node.disk.tables().put(&node.files()[3], b"cut");
    let store = node.restart();
    assert!(store.store.pad_missing_files(|_| true).unwrap());
    let mut node = store.restart();
    node.give_up(OlderRows::Kept);
    assert!(node.readable() == older);
}

#[test]
fn a_file_whose_footer_rots_while_it_is_open_is_rewritten() {
    let node = Node::filled(true);
    let (before, file) = (node.readable(), &node.files()[1]);
    let length = node.disk.tables().content(file).unwrap().len() as u64;
    node.disk.tables().flip(file, length - 9, 1).unwrap();
    node.shard.view().pin_rows().sum(None, u64::MAX).unwrap();
    node.settle();
    assert!(node.restart().readable() == before);
}

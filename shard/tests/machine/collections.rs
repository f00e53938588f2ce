//! Collections with pages: the writes that treat all values alike, the sweep, and handovers.

use crate::common::steps::{DONE, granted, keys, lock, lock_reading, release, row};
use crate::machine::handovers::{Pair, apply, range, shard};
use crate::machine::support::*;
use bytes::Bytes;
use flotilla_shard::collection::{Collection, CollectionWrite, Source, Tree};
use flotilla_shard::effects::{Event, PageScan};
use flotilla_shard::pages::PageId;
use flotilla_shard::*;
use flotilla_storage::store::{PageOptions, View};

const ITEMS: Tree = Tree(0);
const WRONG_TYPE: WriteOutcome = WriteOutcome::Failed(CommandFailure::WrongType);

/// A page source over a view of a shard, with the number to give a new collection.
struct Rows(View, u128);

impl Source for Rows {
    type Error = ();

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, ()> {
        Ok(self.0.get(name).unwrap().map(|row| row.value))
    }

    fn draw(&self, _: &[u8]) -> u128 {
        self.1
    }

    fn broken(&self, _: &[u8]) {}
}

impl Fixture {
    fn open(&self, key: &str) -> Collection<Rows> {
        let rows = Rows(self.machine.shard().view(), self.machine.shard().version().into());
        match self.get(key) {
            Some(entry) => Collection::open(rows, bytes(key), entry.kind, &entry.value).unwrap(),
            None => Collection::new(rows, bytes(key), Kind::List),
        }
    }

    /// Appends items of 200 bytes, as a call would.
    pub(super) fn push(&mut self, key: &str, count: u64) {
        let mut list = self.open(key);
        for _ in 0..count {
            list.insert_at(ITEMS, u64::MAX, format!("{:0200}", list.len(ITEMS)).as_bytes())
                .unwrap();
        }
        let CollectionWrite { key, head, pages, kind, .. } = list.save().unwrap();
        let row = |value: Option<Bytes>, kind| {
            value.map_or(CalledRow::Deleted, |value| CalledRow::Put {
                value,
                expires_at_ms: None,
                kind,
            })
        };
        let pages = pages.into_iter().map(|(name, page)| (name, row(page, Kind::String)));
        let rows = pages.chain([(key, row(head, kind))]).collect();
        let outcome = self.write(Write::Called(Box::new(Called { rows, ..Called::default() })));
        assert!(matches!(outcome, WriteOutcome::Batch { written: true, .. }), "{outcome:?}");
    }

    /// Counts the items of a list, and checks that they are as `push` wrote them.
    pub(super) fn length(&self, key: &str) -> usize {
        let list = self.open(key);
        let items =
            list.items(ITEMS, 0..u64::MAX, false).map(|item| item.expect("all pages are there"));
        items.enumerate().inspect(|(at, item)| assert_eq!(item.value, format!("{at:0200}"))).count()
    }

    pub(super) fn pages(&self, first: PageId, goes_on: bool) -> Vec<(PageId, Row)> {
        let all =
            PageOptions { rows_max: usize::MAX, bytes_max: usize::MAX, ..PageOptions::default() };
        self.machine.shard().view().collection_pages((first, goes_on), all).unwrap()
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages(PageId::default(), true).len()
    }

    fn scan(&self) -> PageScan {
        let view = self.machine.shard().view().fixed().at(self.machine.stamp_ms());
        let locks = self.machine.transactions().locks().clone();
        let in_transit = self.machine.keys_in_transit();
        let reserved = self.machine.reservations().map(|(number, _)| number).collect();
        let (range, format) = (self.machine.descriptor().range.clone(), self.machine.format());
        PageScan {
            group: GroupId(1),
            view,
            locks,
            in_transit,
            reserved,
            range,
            format,
            first: 0,
            suspects: None,
        }
    }

    fn dead(&self) -> Write {
        removal(self.scan())
    }

    /// Sweeps dead pages, and returns the number of pages that are left.
    pub(super) fn sweep(&mut self) -> usize {
        self.write(self.dead());
        self.page_count()
    }
}

/// Runs the scan for dead pages, and returns the sweep that a leader would propose.
fn removal(scan: PageScan) -> Write {
    let Event::Swept(Ok(dead)) = scan.perform() else { panic!("the store is healthy") };
    Write::Sweep { pages: dead.pages }
}

fn whole() -> Fixture {
    shard(1, KeyRange::whole())
}

fn rename(from: &str, to: &str) -> Write {
    Write::Rename { from: bytes(from), to: bytes(to), only_if_absent: false }
}

fn copy(from: &str, to: &str) -> Write {
    Write::Copy { from: bytes(from), to: bytes(to), replace: true }
}

#[test]
fn however_a_collection_ends_its_pages_are_swept_and_no_others() {
    let ends = [
        Write::Delete { keys: vec![bytes("k")] },
        put("k", "string", Expiry::Never),
        expire("k", Expiry::After(5), ExpireCondition::Always),
        Write::DeleteRange { range: range("k", "") },
        rename("string", "k"),
    ];
    for (end, is_cold) in ends.iter().flat_map(|end| [(end, false), (end, true)]) {
        let mut shard = whole();
        shard.set("string", "v", Expiry::Never);
        shard.push("a", 50);
        let of_other = shard.page_count();
        shard.push("k", 500);
        let all = shard.page_count();
        assert_eq!(shard.sweep(), all);
        if is_cold {
            shard.checkpoint();
        }
        shard.write(end.clone());
        assert_eq!(shard.page_count(), all, "{end:?} touches only the head");
        shard.now_ms += 5;
        shard.ceiling(shard.now_ms);
        assert_eq!((shard.sweep(), shard.length("a")), (of_other, 50), "{end:?}");
    }
}

#[test]
fn a_late_sweep_leaves_the_next_collection_of_the_key_alone() {
    let mut shard = whole();
    shard.push("k", 100);
    shard.write(Write::Delete { keys: vec![bytes("k")] });
    let late = shard.dead();
    shard.push("k", 20);
    shard.write(late);
    assert_eq!(shard.length("k"), 20);
}

#[test]
fn a_search_is_not_misled_by_what_is_applied_while_it_waits_for_its_thread() {
    let mut shard = whole();
    shard.push("a", 100);
    let scan = shard.scan();
    shard.write(rename("a", "b"));
    assert_eq!(removal(scan), Write::Sweep { pages: Vec::new() });
}

#[test]
fn a_lock_asks_for_all_its_cold_rows_at_once() {
    let mut shard = whole();
    shard.checkpoint();
    let change = command::Change::Write(lock_reading(1, &["a", "b", "c"]));
    let command =
        Command { origin: Origin::default(), stamp_ms: shard.now_ms, value_bytes_max: 9, change };
    let applied = shard.machine.apply(&command, &machine::Fetched::new());
    assert_eq!(applied, machine::Applied::Missing(keys(&["a", "b", "c"])));
}

#[test]
fn the_pages_of_a_locked_key_stay_although_it_expires() {
    let mut shard = whole();
    shard.push("k", 100);
    shard.write(expire("k", Expiry::After(5), ExpireCondition::Always));
    assert_eq!((shard.get("k").unwrap().kind, shard.length("k")), (Kind::List, 100));
    shard.write(lock(1, &["k"]));
    shard.now_ms += 10;
    shard.ceiling(shard.now_ms);
    assert_eq!(shard.dead(), Write::Sweep { pages: Vec::new() });
}

#[test]
fn scans_and_counts_see_no_pages() {
    let mut shard = whole();
    let above = Bytes::from_static(b"\xff\xffz");
    shard.push("k", 100);
    shard.write(Write::Append { key: above.clone(), value: bytes("v") });
    for _ in 0..2 {
        let view = shard.machine.shard().view();
        assert_eq!(view.count(&KeyRange::whole()).unwrap(), 2);
        for (reverse, expected) in [(false, [&bytes("k"), &above]), (true, [&above, &bytes("k")])] {
            let page = view
                .page(&KeyRange::whole(), PageOptions { reverse, ..PageOptions::default() })
                .unwrap();
            assert!(page.rows.iter().map(|(key, _)| key).eq(expected));
        }
        shard.checkpoint();
    }
    shard.write(Write::DeleteRange { range: KeyRange::whole() });
    assert_eq!(shard.page_count(), 0);
}

#[test]
fn renaming_reads_no_page_and_the_sweep_follows_it() {
    let mut shard = whole();
    shard.push("a", 5000);
    let pages = shard.page_count();
    shard.checkpoint();
    shard.write(rename("a", "b"));
    assert!(shard.machine.shard().active_bytes() < 16 << 10);
    assert_eq!((shard.sweep(), shard.length("b"), shard.get("a")), (pages, 5000, None));
}

#[test]
fn copies_share_no_page_also_within_one_write_and_from_the_disk() {
    let mut shard = whole();
    shard.push("a", 3000);
    shard.push("x", 1000);
    shard.checkpoint();
    let steps = [copy("a", "b"), rename("b", "c"), copy("c", "d"), copy("x", "y"), copy("x", "z")];
    shard.write(Write::Atomic { guards: Vec::new(), steps: steps.map(Step::Write).into() });
    ["c", "y"].into_iter().for_each(|key| shard.push(key, 7));
    shard.write(Write::Delete { keys: vec![bytes("a")] });
    shard.sweep();
    assert_eq!(
        ["c", "d", "x", "y", "z"].map(|key| shard.length(key)),
        [3007, 3000, 1000, 1007, 1000]
    );
}

#[test]
fn writes_of_strings_refuse_a_collection() {
    let mut shard = whole();
    shard.push("k", 1);
    let (key, value, expiry) = (bytes("k"), bytes("1"), Expiry::Never);
    let head = shard.get("k").unwrap().value;
    for write in [
        Write::Add { key: key.clone(), delta: 1 },
        Write::AddFloat { key: key.clone(), delta: value.clone() },
        Write::Append { key: key.clone(), value: value.clone() },
        Write::SetRange { key: key.clone(), offset: 0, value: value.clone() },
        Write::Take { key: key.clone() },
        Write::Expire {
            key: key.clone(),
            expiry,
            condition: ExpireCondition::Always,
            return_value: true,
        },
        Write::CompareAndSwap { key: key.clone(), expect: Expect::Value(head), new: None, expiry },
        Write::Put { key, value, condition: Condition::Always, return_previous: true, expiry },
    ] {
        assert_eq!((shard.write(write), shard.length("k")), (WRONG_TYPE, 1));
    }
}

impl Pair {
    /// The handover step that transfers the pages of the collection `key` before its head row.
    fn pages_of(&self, key: &str) -> HandoverStep {
        let collection = pages::number_in_head(&self.giver.get(key).unwrap().value).unwrap();
        let found = self.giver.pages(PageId { collection, page: pages::OWNER }, false).into_iter();
        let rows = found
            .map(|(id, row)| (pages::name(key.as_bytes(), collection, id.page), row))
            .collect();
        let HandoverStep::Take(handover, piece) = self.piece(KeyRange::empty()) else {
            unreachable!()
        };
        HandoverStep::Take(handover, HandedPiece { rows, ..piece })
    }
}

#[test]
fn pages_go_ahead_of_their_head_and_never_behind_it() {
    let mut pair = Pair::new();
    pair.giver.push("n", 100);
    assert_eq!(
        (pair.give("t"), pair.take(range("t", ""))),
        (HandoverOutcome::Done, HandoverOutcome::Done)
    );
    pair.give("m");
    let pages = pair.pages_of("n");
    assert_eq!(apply(&mut pair.taker, pages.clone()), HandoverOutcome::Done);
    // Delete all keys that the destination serves so far.
    pair.taker.write(Write::DeleteRange { range: range("t", "") });
    pair.take(range("m", "t"));
    pair.taker.push("n", 1);
    assert_eq!(apply(&mut pair.taker, pages), HandoverOutcome::Refused);
    pair.finish();
    assert_eq!(pair.giver.sweep(), 0);
    assert_eq!((pair.taker.page_count(), pair.taker.length("n")), (pair.taker.sweep(), 101));
}

#[test]
fn a_collection_that_arrives_escapes_the_sweep_of_its_old_pages() {
    let mut pair = Pair::new();
    pair.giver.push("n", 100);
    pair.give("m");
    // Sweep the pages under their old names, as if the collection had been in the destination
    // before.
    let old = pair.giver.pages(PageId::default(), true).iter().map(|(id, _)| id.stored()).collect();
    let pages = pair.pages_of("n");
    apply(&mut pair.taker, pages);
    pair.take(range("m", ""));
    pair.taker.write(Write::Sweep { pages: old });
    assert_eq!(pair.taker.length("n"), 100);
}

/// A transaction locks a collection's pages in later rounds than its head. After a forced recovery,
/// the surviving replica may lack the page locks.
#[test]
fn pages_are_released_with_their_head_although_their_own_locks_are_lost() {
    let mut pair = Pair::new();
    pair.give("m");
    pair.take(range("m", ""));
    granted(pair.taker.write(lock(1, &["n"])));
    let page = NewRow { key: pages::name(b"n", 7, 1), ..row("", "page") };
    assert_eq!(pair.taker.write(release(1, &[row("n", "head"), page])), DONE);
    assert_eq!((pair.taker.text("n").as_deref(), pair.taker.page_count()), (Some("head"), 1));
}

/// Pages that arrive in a handover have the source's versions, which may be lower than the
/// destination's version at its format upgrade.
#[test]
fn pages_that_arrive_are_not_taken_for_keys_of_an_earlier_release() {
    let mut pair = Pair::new();
    pair.giver.push("n", 100);
    pair.taker = Fixture::of_group(GroupId(2), KeyRange::empty());
    pair.taker.machine.shard_mut().apply_above(1000, Vec::new());
    pair.taker.log(command::Change::RaiseFormat { format: FORMAT_NEWEST });
    apply(&mut pair.taker, HandoverStep::Expect(pair.handover.clone()));
    pair.give("m");
    let pages = pair.pages_of("n");
    apply(&mut pair.taker, pages);
    pair.take(range("m", ""));
    let Event::Swept(Ok(found)) = pair.taker.scan().perform() else { panic!("it is healthy") };
    assert_eq!((found.keys, found.pages, found.has_met_pages), (vec![], vec![], true));
}

/// After an upgrade by 0.2.1, or after a restart, only their bytes distinguish old user keys from
/// pages.
#[test]
fn keys_of_an_earlier_release_among_the_pages_are_found_and_not_swept() {
    let mut shard = Fixture::new();
    let stored = PageId { collection: 1 << 120, page: pages::OWNER }.stored();
    let no_page = PageId { collection: 1 << 120, page: u64::MAX }.stored();
    let twice = [&stored[..], &stored].concat().into();
    let keys = [stored.slice(..8), stored.slice(..9), twice, no_page];
    let changes = keys.iter().map(|key| BatchChange::Put { key: key.clone(), value: bytes("v") });
    shard.write(Write::Batch { changes: changes.collect(), if_all_absent: false });
    shard.log(command::Change::RaiseFormat { format: FORMAT_NEWEST });
    shard.machine.shard_mut().set_pages_since(Some(0));
    shard.push("k", 100);
    let Event::Swept(Ok(found)) = shard.scan().perform() else { panic!("it is healthy") };
    assert_eq!((found.keys, found.pages), (keys.to_vec(), vec![]));
}

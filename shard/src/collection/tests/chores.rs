//! Tests of large removals and their chores, with a map as the model of a sorted set.

use super::*;

const NAMES: Tree = Tree(0);
const SCORES: Tree = Tree(1);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn name(member: &[u8]) -> Vec<u8> {
    [&pages::draw(&[member]).to_be_bytes()[..4], member].concat()
}

fn ordered(score: u64, member: &[u8]) -> Vec<u8> {
    [&score_order(score as f64).to_be_bytes(), member].concat()
}

fn score_in(value: Bytes) -> u64 {
    f64::from_be_bytes(*value.first_chunk().unwrap()) as u64
}

/// Sets or removes the score of a member, and returns the one before.
fn set(set: &mut Collection<&Rows>, member: &[u8], score: Option<u64>) -> Option<u64> {
    let before = match score {
        Some(score) => set.put(NAMES, &name(member), &(score as f64).to_be_bytes()),
        None => set.remove(NAMES, &name(member)),
    };
    let before = before.unwrap().map(score_in);
    if let Some(before) = before {
        assert!(set.remove(SCORES, &ordered(before, member)).unwrap().is_some());
    }
    if let Some(score) = score {
        set.put(SCORES, &ordered(score, member), b"").unwrap();
    }
    before
}

impl Rows {
    fn with_members(count: u64, removal_pages_max: Option<u64>) -> Rows {
        let rows = Rows { removal_pages_max, ..Rows::default() };
        let mut all = rows.open();
        (0..count).for_each(|n| _ = set(&mut all, format!("member:{n:020}").as_bytes(), Some(n)));
        rows.save(all);
        rows
    }

    fn cut(&self, ranks: std::ops::Range<u64>) {
        let mut set = self.open();
        set.remove_indexed(ranks, |key| name(&key[8..])).unwrap();
        self.save(set);
    }

    /// Takes a small step; false if none was due.
    fn do_chore(&self, now_ms: u64) -> bool {
        let mut set = self.open();
        let chore = set.do_chore(now_ms, 2000).unwrap();
        self.save(set);
        chore.is_some()
    }

    fn finish_chores(&self, now_ms: u64) {
        assert!((0..10_000).any(|_| !self.do_chore(now_ms)), "the chores do not end");
        self.check_pages();
    }

    fn head(&self) -> Bytes {
        self.rows.borrow()[&b"k"[..]].clone()
    }
}

#[test]
#[ignore = "slow"]
fn no_member_revives_amid_cuts_returns_and_chores() {
    for seed in 0..8 {
        let (rows, mut roll) = (Rows::with_members(0, Some(seed % 3)), dice(seed));
        let mut model = BTreeMap::<Vec<u8>, u64>::new();
        let width = [4, 40, 300, 1500][seed as usize % 4];
        for _ in 0..150 {
            let mut open = rows.open();
            for _ in 0..40 {
                let number = roll(800);
                let member = format!("{number:0width$}").into_bytes();
                let score = (roll(8) > 0).then(|| number / 4 + roll(2) * 50);
                let found = open.get(NAMES, &name(&member)).unwrap().map(score_in);
                assert_eq!(set(&mut open, &member, score), found, "seed {seed}");
                assert_eq!(model.remove(&member), found, "seed {seed}");
                model.extend(score.map(|score| (member, score)));
            }
            rows.save(open);
            if roll(5) == 0 {
                let mut order =
                    Vec::from_iter(model.iter().map(|(it, score)| (*score, it.clone())));
                order.sort();
                let start = roll(order.len() as u64);
                let end = start + roll(order.len() as u64 - start);
                rows.cut(start..end);
                order[start as usize..end as usize].iter().for_each(|it| _ = model.remove(&it.1));
                rows.check_pages();
            }
            (0..roll(6)).for_each(|_| _ = rows.do_chore(1));
            let read = |item: Item| (item.key[4..].to_vec(), score_in(item.value));
            let open = rows.open();
            let names = open.items(NAMES, 0..u64::MAX, false).map(Result::unwrap).map(read);
            assert_eq!(BTreeMap::from_iter(names), model, "seed {seed}");
        }
        (1..4).for_each(|days| rows.finish_chores(days * DAY_MS));
        assert!(!head_has_chores(&rows.head()), "seed {seed}");
        assert_eq!(rows.open().len(NAMES), model.len() as u64);
    }
}

#[test]
fn a_large_removal_touches_a_few_pages_and_chores_free_the_rest() {
    let rows = Rows::with_members(20_000, Some(64));
    let before = rows.rows.borrow().len();
    let mut set = rows.open();
    set.remove_indexed(500..18_500, |_| unreachable!()).unwrap();
    assert!(rows.reads.get() < 10 && set.written_bytes() < 8 * NODE_BYTES_MAX);
    rows.save(set);
    assert_eq!(Head::read(&rows.head()).unwrap().elements(Kind::SortedSet), 2000);
    rows.finish_chores(1);
    assert!(!head_has_chores(&rows.head()));
    assert!(rows.rows.borrow().len() < before / 5);
}

#[test]
fn a_few_stale_members_go_after_a_day() {
    let rows = Rows::with_members(2000, Some(64));
    rows.cut(0..100);
    for (now_ms, names) in [(5, 2000), (DAY_MS, 2000), (DAY_MS + 5, 1900)] {
        rows.finish_chores(now_ms);
        assert_eq!(rows.open().len(NAMES), names);
    }
}

#[test]
fn an_older_format_gets_no_chores() {
    let rows = Rows::with_members(2000, None);
    rows.cut(0..1900);
    assert!(!head_has_chores(&rows.head()));
    assert_eq!(rows.open().len(NAMES), 100);
    rows.check_pages();
}

#[test]
fn the_owner_page_outlasts_the_last_member_if_other_pages_do() {
    let rows = Rows::with_members(2000, Some(4));
    rows.cut(1..2000);
    rows.cut(0..1);
    assert!(!rows.open().exists());
    assert!(rows.rows.borrow().contains_key(&pages::name(b"k", 0, OWNER)));
}

#[test]
fn the_chores_of_a_copy_end_without_the_pages_of_the_litter() {
    let rows = Rows::with_members(10_000, Some(4));
    rows.cut(10..9990);
    let (mut copy, name) = (BTreeMap::new(), |page| pages::name(b"k", 0, page));
    let mut left = Vec::from_iter(Head::read(&rows.head()).unwrap().children());
    while let Some(page) = left.pop() {
        let bytes = rows.rows.borrow()[&name(page)].clone();
        left.extend(Node::read(bytes.clone()).unwrap().children());
        copy.insert(name(page), bytes);
    }
    copy.extend([(name(OWNER), "k".into()), ("k".into(), rows.head())]);
    rows.rows.replace(copy);
    rows.finish_chores(1);
    assert_eq!(rows.open().len(NAMES), 20);
}

/// Compares with `docs/internals/collections.md`.
#[test]
fn the_bytes_of_chores_are_those_of_the_document() {
    let rows = Rows::with_members(30, Some(0));
    rows.cut(0..29);
    let litter = b"\0\x08\0\0\x05\0\x03\x1b\xe7\x07\xe7\x07";
    let end = [&litter[..], &ordered(0, b"member:0"), &ordered(28, b"member:0"), b"\0"].concat();
    assert!(rows.head().ends_with(&end), "{:?}", rows.head());
}

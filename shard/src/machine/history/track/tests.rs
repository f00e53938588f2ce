//! Two shards pass keys to and fro, drop changes and restart, while a watcher reads in small portions.

use super::*;
use crate::codec::{Reader, Writer};
use bytes::BytesMut;
use proptest::prelude::*;
use std::collections::BTreeMap;

const KEYS: u8 = 6;

fn range(start: u8, end: u8) -> KeyRange {
    KeyRange::new(vec![start], Some(vec![end].into()))
}

#[derive(Clone, Debug)]
enum Action {
    /// One command in each shard.
    Write(Vec<(u8, bool)>),
    Clear(u8, u8),
    /// Moves the boundary between the two shards to this key.
    Move(u8),
    Restart(usize),
    Trim(usize, usize),
    Read(usize, usize),
}

fn action(trims: bool) -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => prop::collection::vec((0..KEYS, any::<bool>()), 1..5).prop_map(Action::Write),
        1 => (0..KEYS, 0..=KEYS).prop_map(|(start, end)| Action::Clear(start, end)),
        2 => (1..KEYS).prop_map(Action::Move),
        1 => (0..2_usize).prop_map(Action::Restart),
        1 => (0..2_usize, 0..1000_usize).prop_map(move |(at, bytes)| Action::Trim(at, if trims { bytes } else { usize::MAX })),
        4 => (0..2_usize, 1..400_usize).prop_map(|(at, bytes)| Action::Read(at, bytes)),
    ]
}

/// For each key, the numbers of the commands that have put the key, with 0 for each command that
/// deleted it.
type Lives = BTreeMap<u8, Vec<u64>>;

struct World {
    shards: [(Track, u64); 2],
    border: u8,
    commands: u64,
    seen: Seen,
    written: Lives,
    watched: Lives,
}

impl World {
    fn new() -> World {
        let mut world = World {
            shards: [(Track::default(), 0), (Track::default(), 50)],
            border: 3,
            commands: 0,
            seen: Seen::new(range(1, KEYS), 0),
            written: Lives::new(),
            watched: Lives::new(),
        };
        for at in 0..2 {
            let (own, version) = (world.range_of(at), world.shards[at].1);
            world.shards[at].0.watch(
                FORMAT_21,
                &own.clip(world.seen.range()).unwrap(),
                &own,
                version,
                0,
            );
            world.seen.raise(&own, version);
        }
        world
    }

    fn range_of(&self, at: usize) -> KeyRange {
        [range(0, self.border), range(self.border, KEYS)][at].clone()
    }

    fn apply(&mut self, at: usize, changes: &[RowChange]) {
        let (history, version) = &mut self.shards[at];
        *version += 1;
        changes.iter().for_each(|change| history.stage(WatchKind::Values, change));
        history.commit(*version);
    }

    fn write(&mut self, rows: &[(u8, bool)]) {
        self.commands += 1;
        let last: BTreeMap<u8, bool> = rows.iter().copied().collect();
        for (key, is_put) in last.into_iter().filter(|(key, _)| *key > 0) {
            self.written.entry(key).or_default().push(if is_put { self.commands } else { 0 });
        }
        for at in 0..2 {
            let value = Bytes::from(self.commands.to_string());
            let change = |(key, is_put): &(u8, bool)| match (Bytes::from(vec![*key]), is_put) {
                (key, true) => {
                    RowChange::Put { key, value: value.clone(), flags: 0, expires_at_ms: None }
                }
                (key, false) => RowChange::Delete { key },
            };
            let own = rows.iter().filter(|(key, _)| self.range_of(at).contains(&[*key]));
            self.apply(at, &own.map(change).collect::<Vec<_>>());
        }
    }

    fn move_border(&mut self, border: u8) {
        let (giver, taker) = if border < self.border { (0, 1) } else { (1, 0) };
        let piece = range(border.min(self.border), border.max(self.border));
        let passed = stored(&self.shards[giver].0.newest_of(&piece));
        self.shards[taker].0.absorb(passed, &piece);
        self.shards[taker].1 = self.shards[0].1.max(self.shards[1].1) + 1;
        self.border = border;
        let left = self.range_of(giver);
        self.shards[giver].0.keep(&[left]);
    }

    /// Lets the watcher read from shard `at`. False if it has fallen behind the kept history.
    fn read(&mut self, at: usize, bytes_max: usize) -> bool {
        let Some(part) = self.range_of(at).clip(self.seen.range()) else { return true };
        let (history, version) = &self.shards[at];
        let Changes::Next { changes, through } =
            history.next(&self.seen.clip(&part), *version, bytes_max)
        else {
            return false;
        };
        for change in &changes {
            let number = match &change.what {
                Happened::Put(_, entry) => String::from_utf8_lossy(&entry.value).parse().unwrap(),
                _ => 0,
            };
            let keys = KeyRange::new(change.start().clone(), change.end());
            for key in (0..KEYS).filter(|key| keys.contains(&[*key])) {
                self.watched.entry(key).or_default().push(number);
            }
        }
        self.seen.pass(&part, changes.last(), through);
        true
    }

    fn act(&mut self, action: Action) -> bool {
        match action {
            Action::Write(rows) => self.write(&rows),
            Action::Clear(start, end) => {
                (start.max(1)..end).for_each(|key| self.written.entry(key).or_default().push(0));
                for at in 0..2 {
                    let part = range(start, end).clip(&self.range_of(at));
                    self.apply(at, part.map(RowChange::DeleteRange).as_slice());
                }
            }
            Action::Move(border) => self.move_border(border),
            Action::Restart(at) => {
                self.shards[at].0 = stored(&self.shards[at].0.newest_of(&KeyRange::whole()))
            }
            Action::Trim(at, bytes_max) => self.shards[at].0.trim(bytes_max),
            Action::Read(at, bytes_max) => return self.read(at, bytes_max),
        }
        true
    }

    /// Runs `actions`, then reads to the end. True if the watcher never fell behind.
    fn live(&mut self, actions: Vec<Action>) -> bool {
        let last = [0, 1].map(|at| Action::Read(at, usize::MAX));
        actions.into_iter().chain(last).all(|action| self.act(action))
    }
}

fn stored(history: &Track) -> Track {
    let mut bytes = BytesMut::new();
    history.encode(&mut Writer::new(&mut bytes));
    Track::decode(&mut Reader::new(bytes.freeze())).unwrap()
}

proptest! {
    #[test]
    fn a_watcher_gets_each_change_once_and_in_order(actions in prop::collection::vec(action(false), 0..40)) {
        let mut world = World::new();
        prop_assert!(world.live(actions));
        prop_assert_eq!(world.watched, world.written);
    }

    #[test]
    fn a_watcher_learns_of_every_gap(actions in prop::collection::vec(action(true), 0..40)) {
        let mut world = World::new();
        if world.live(actions) {
            prop_assert_eq!(&world.watched, &world.written);
        }
        prop_assert!(world.watched.iter().all(|(key, watched)| world.written[key].starts_with(watched)));
    }
}

fn put(history: &mut Track, key: u8, version: u64, bytes: usize) {
    let (key, value) = (vec![key].into(), vec![0; bytes].into());
    history.stage(WatchKind::Values, &RowChange::Put { key, value, flags: 0, expires_at_ms: None });
    history.commit(version);
}

#[test]
fn a_checkpoint_has_the_newest_changes_and_quiet_keys_lose_nothing() {
    let mut history = Track::default();
    [range(0, 1), range(2, 3)]
        .iter()
        .for_each(|it| history.watch(FORMAT_21, it, &range(0, 9), 0, 0));
    (1..=3).for_each(|version| put(&mut history, 0, version, PASSED_BYTES_MAX / 2 - 500));
    let kept = history.newest_of(&KeyRange::whole());
    let next = |range, seen| kept.next(&Seen::new(range, seen), 3, usize::MAX);
    assert_eq!(next(range(0, 1), 0), Changes::Gone);
    assert_eq!(next(range(0, 1), 1).list().len(), 2);
    assert_eq!(next(range(2, 3), 0), Changes::Next { changes: Vec::new(), through: Some(3) });
    assert_eq!(next(range(0, 3), 1), Changes::Gone, "the keys between were not watched");
    assert_eq!(next(range(2, 3), 4), Changes::Gone, "the position is not of this shard");
}

#[test]
fn keys_are_watched_for_an_hour_after_the_last_watcher() {
    let mut history = Track::default();
    history.watch(FORMAT_21, &range(0, 1), &range(0, 9), 0, 0);
    history.watch(FORMAT_21, &range(0, 1), &range(0, 9), 7, 120_000);
    put(&mut history, 0, 8, 10);
    history.advance(0, WATCHED_FOR_MS + 60_000);
    assert_eq!(history.next(&Seen::new(range(0, 1), 0), 8, 1).list().len(), 1);
    history.advance(WATCHED_FOR_MS + 60_000, WATCHED_FOR_MS + 120_000);
    assert_eq!(history, Track::default());
}

#[test]
fn many_watchers_of_single_keys_take_bounded_room_and_lose_nothing() {
    let mut history = Track::default();
    let only = |number: u32| KeyRange::only(&number.to_be_bytes().to_vec().into());
    (0..5_000).for_each(|it| {
        history.watch(FORMAT_21, &only(it), &KeyRange::whole(), it.into(), it.into())
    });
    assert!(history.spans.len() <= 4 * SPANS_MAX);
    assert!((0..5_000).all(|it| history.has_all(&only(it), it.into())));
}

fn watch_key(track: &mut Track, format: Format, key: String, at: u64) {
    let range = KeyRange::only(&key.into());
    track.watch(format, &range, &KeyRange::whole(), at, at);
    assert!(track.has_all(&range, at) && track.spans.len() <= 4 * SPANS_MAX);
}

#[test]
fn many_watches_do_not_spread_to_other_prefixes() {
    let names: [fn(u64) -> String; 3] = [
        |it| format!("shop/job/{it}"),
        |it| format!("shop/job/{it:08}/state"),
        |it| format!("shop/job/{:016x}", it.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
    ];
    for name in names {
        let mut track = Track::default();
        (0..2_000).for_each(|it| watch_key(&mut track, FORMAT_21, name(it), it));
        watch_key(&mut track, FORMAT_21, "shop/config".to_owned(), 2_000);
        assert!(!track.is_watched(b"shop/counter") && !track.is_watched(b"shop/stock"));
    }
}

#[test]
fn a_watch_that_goes_on_keeps_nothing_alive_that_an_earlier_format_has_left() {
    let mut track = Track::default();
    (0..300).for_each(|it| watch_key(&mut track, crate::FORMAT_20, format!("locks/{it}"), it));
    put(&mut track, 0, 300, 10);
    assert!(track.is_watched(b"counter") && track.bytes() > 0);
    watch_key(&mut track, FORMAT_21, "config".to_owned(), WATCHED_FOR_MS);
    track.advance(0, WATCHED_FOR_MS + 60_000);
    assert!(track.has_all(&KeyRange::only(&"config".into()), 300));
    assert_eq!((track.is_watched(b"counter"), track.spans.len(), track.bytes()), (false, 1, 0));
}

#[test]
fn trimming_returns_the_memory_of_small_changes() {
    let (mut track, all) = (Track::default(), KeyRange::whole());
    track.watch(FORMAT_21, &all, &all, 0, 0);
    for version in 1..=10_000 {
        track.stage(WatchKind::Values, &RowChange::Delete { key: "key".into() });
        track.commit(version);
    }
    track.trim(track.bytes() / 10);
    assert_eq!(track.changes.len(), 1000);
    assert!(track.changes.capacity() < 1600, "room for {} changes", track.changes.capacity());
}

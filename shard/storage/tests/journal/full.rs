//! A full disk: nothing is lost, the journal does not stop, and it continues when there is space.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use flotilla_storage::GroupId;
use flotilla_storage::fs::FileSystem;
use flotilla_storage::journal::{
    Change, Completion, Journal, JournalError, JournalMetrics, JournalOptions, JournalThread,
    Recovery, make_room,
};
use flotilla_storage::sim::SimFs;
use flotilla_testkit::eventually;
use parking_lot::Mutex;

use super::support::*;

fn open_with_reserve(fs: &SimFs) -> (Journal, Recovery) {
    let options = JournalOptions { reserve_segments: 1, ..options() };
    Journal::open(Arc::new(fs.clone()), dir(), options).expect("the journal opens")
}

fn is_full(result: &Result<(), JournalError>) -> bool {
    matches!(result, Err(JournalError::Full { .. }))
}

/// Rounds that fill several segments: mostly small ones, some with several batches.
fn rounds() -> Vec<Vec<flotilla_storage::journal::Write>> {
    let mut rounds = vec![vec![birth(1), birth(2), state(1, "a")]];
    let mut next = 1;
    for round in 0..24 {
        let large = Change::Append {
            state: None,
            entries: (next..next + 6).map(|index| entry(index, 1, &[round; 7000])).collect(),
        };
        let writes = match round % 6 {
            5 => {
                next += 6;
                vec![write(1, 0, large), state(2, "large")]
            }
            3 => vec![compact(1, next - 1, 1), state(2, "b")],
            _ => {
                next += 3;
                vec![append(1, 1, next - 3, next - 1), state(1, "c")]
            }
        };
        rounds.push(writes);
    }
    rounds
}

#[test]
fn space_that_ends_at_any_step_and_returns_loses_and_doubles_nothing() {
    let mut held = 0;
    for step in 0..160 {
        for crash in [false, true] {
            let fs = SimFs::new(step);
            let (mut journal, _) = open(&fs);
            fs.fail_space_after(Some(step));
            let mut model = Model::new();
            // The state at the last successful sync, which was acknowledged.
            let mut durable = model.clone();
            let mut tries = 0;
            for round in rounds() {
                round.iter().for_each(|write| apply(&mut model, write));
                let mut result = journal.write(&round);
                assert!(result.is_ok() || is_full(&result), "{result:?}");
                result = result.and_then(|()| journal.sync());
                while is_full(&result) {
                    assert!(journal.stats().full);
                    held += 1;
                    tries += 1;
                    if tries == 3 {
                        if crash {
                            break;
                        }
                        fs.fail_space_after(None);
                    }
                    assert!(!journal.maintain().unwrap(), "no rewriting without space");
                    journal.prove().unwrap();
                    result = journal.sync();
                }
                if is_full(&result) {
                    break;
                }
                result.unwrap();
                durable = model.clone();
                journal.maintain().unwrap();
                if !journal.is_held() {
                    journal.sync().unwrap();
                }
            }
            if !crash {
                let reader = journal.reader();
                for (group, expected) in &durable {
                    if !expected.entries.is_empty() {
                        let (first, last) = (expected.base.0 + 1, expected.last());
                        let read = reader.read(*group, first, last, usize::MAX as u64).unwrap();
                        assert_eq!(read.len() as u64, last - first + 1, "step {step}");
                    }
                }
            }
            fs.fail_space_after(None);
            fs.crash();
            let (journal, recovery) = open(&fs);
            assert_eq!(recovery.corrupt, [], "step {step}, crash {crash}");
            let found = observed(&journal, &recovery);
            // The round that waited for space survives as a whole, or not at all.
            assert!(found == durable || crash && found == model, "step {step}: {found:?}");
        }
    }
    assert!(held > 200, "{held}");
}

#[test]
fn the_reserve_takes_what_the_disk_has_no_space_for() {
    let fs = SimFs::new(1);
    let (mut journal, _) = open_with_reserve(&fs);
    commit(&mut journal, &[birth(1)]);
    journal.tend_reserve().unwrap();
    assert!(!journal.is_reserve_amiss());
    assert_eq!(fs.used_bytes(), journal.stats().disk_bytes);
    assert_eq!(fs.used_bytes(), 2 * (64 << 10), "a segment and the reserve");
    fs.set_capacity_bytes(Some(fs.used_bytes()));
    let (mut index, mut warned_at) = (0, None);
    let error = loop {
        index += 1;
        if let Err(error) = journal.write(&[append(1, 1, index, index)]) {
            break error;
        }
        journal.sync().unwrap();
        journal.maintain().unwrap();
        if journal.stats().full {
            warned_at.get_or_insert(index);
        }
    };
    assert!(matches!(&error, JournalError::Full { dir: full, .. } if *full == dir()), "{error}");
    assert!(warned_at.unwrap() + 18 < index, "warned at {warned_at:?}, full at {index}");
    // The reserve had space for a log compaction; now it is used up.
    assert!(is_full(&journal.sync()));
    fs.set_capacity_bytes(None);
    journal.sync().unwrap();
    journal.tend_reserve().unwrap();
    journal.maintain().unwrap();
    assert!(!journal.stats().full);
    fs.crash();
    let (journal, recovery) = open_with_reserve(&fs);
    assert!(!journal.is_reserve_amiss(), "the reserve is found again");
    assert_eq!(recovery.groups[&GroupId(1)].last_index, index);
    assert_eq!(recovery.corrupt, []);
}

#[test]
fn a_journal_on_its_reserve_that_is_compacted_goes_on_for_ever() {
    let fs = SimFs::new(1);
    let (mut journal, _) = open_with_reserve(&fs);
    commit(&mut journal, &[birth(1)]);
    journal.tend_reserve().unwrap();
    fs.set_capacity_bytes(Some(fs.used_bytes()));
    for index in 1..=500 {
        commit(&mut journal, &[append(1, 1, index, index), compact(1, index - 1, 1)]);
        journal.maintain().unwrap();
        journal.tend_reserve().unwrap();
    }
    assert!(journal.stats().full, "it reuses freed segments");
    fs.set_capacity_bytes(None);
    journal.tend_reserve().unwrap();
    assert!(!journal.stats().full && !journal.is_reserve_amiss());
}

#[test]
fn freed_segments_are_usable_on_a_full_disk() {
    let fs = SimFs::new(1);
    let (mut journal, _) = open(&fs);
    commit(&mut journal, &[birth(1)]);
    fs.set_capacity_bytes(Some(fs.used_bytes() + (64 << 10)));
    // Fill two segments up to their last block for records. Announcing that the first is free then
    // needs another batch.
    let mut index = 0;
    while journal.stats().bytes_written < 29 * 4096 {
        index += 1;
        commit(&mut journal, &[append(1, 1, index, index)]);
        journal.maintain().unwrap();
    }
    commit(
        &mut journal,
        &[state(1, "on"), birth(2), compact(1, index, 1), write(1, 0, Change::Death)],
    );
    for index in 1..=100 {
        commit(&mut journal, &[append(2, 1, index, index), compact(2, index - 1, 1)]);
        journal.maintain().unwrap();
    }
    fs.crash();
    fs.set_capacity_bytes(None);
    let (_, recovery) = open(&fs);
    assert_eq!(recovery.groups[&GroupId(2)].last_index, 100);
}

#[test]
fn a_reserve_can_be_deleted_and_recreated() {
    let fs = SimFs::new(1);
    let (mut journal, _) = open_with_reserve(&fs);
    commit(&mut journal, &[birth(1)]);
    for index in 1..=100 {
        commit(&mut journal, &[append(1, 1, index, index), compact(1, index - 1, 1)]);
        journal.maintain().unwrap();
    }
    journal.tend_reserve().unwrap();
    let before = fs.used_bytes();
    journal.want_reserve(false);
    journal.tend_reserve().unwrap();
    assert!(fs.used_bytes() + 2 * (64 << 10) <= before, "the reserve, and at least a spare");
    assert_eq!(fs.used_bytes(), journal.stats().disk_bytes);
    assert!(!journal.stats().full, "a deleted reserve does not count as full");
    journal.want_reserve(true);
    journal.tend_reserve().unwrap();
    assert!(!journal.is_reserve_amiss());
    assert!(fs.list(&dir()).unwrap().contains(&"reserve".to_string()));
}

/// The first start uses the reserve; later starts use the unused space that the previous start had
/// allocated.
#[test]
fn a_journal_opens_on_a_full_disk_again_and_again() {
    for copies_on_write in [false, true] {
        let fs = SimFs::new(1);
        let (mut journal, _) = open_with_reserve(&fs);
        commit(&mut journal, &[birth(1), append(1, 1, 1, 5)]);
        journal.tend_reserve().unwrap();
        fs.set_capacity_bytes(Some(fs.used_bytes()));
        fs.set_copies_on_write(copies_on_write);
        for last in 5..15 {
            fs.crash();
            let (mut journal, recovery) = open_with_reserve(&fs);
            assert_eq!(recovery.groups[&GroupId(1)].last_index, last);
            assert_eq!((recovery.corrupt, recovery.groups[&GroupId(1)].suspect), (vec![], false));
            assert!(journal.stats().full || last > 5, "the first start takes the reserve");
            commit(&mut journal, &[append(1, 1, last + 1, last + 1)]);
        }
        fs.set_capacity_bytes(None);
        let (mut journal, recovery) = open_with_reserve(&fs);
        assert_eq!(recovery.groups[&GroupId(1)].last_index, 15);
        journal.tend_reserve().unwrap();
        assert!(!journal.stats().full);
    }
}

/// Space after the end of the log is released, but a torn batch that proves earlier syncs is kept.
#[test]
fn releasing_space_keeps_proofs_of_syncs() {
    for step in 0..60 {
        let fs = SimFs::new(step);
        let (mut journal, _) = open(&fs);
        commit(&mut journal, &[birth(1), append(1, 1, 1, 5)]);
        commit(&mut journal, &[append(1, 1, 6, 6)]);
        journal.write(&[append(1, 1, 7, 40)]).unwrap();
        fs.crash();
        let segment = segment_paths(&fs)[0].clone();
        let acknowledged = batches(&fs, &segment)[2].1;
        fs.flip(&segment, acknowledged + 200, 1).unwrap();
        let plain = SimFs::new(step);
        plain.put(&segment, &fs.content(&segment).unwrap());
        make_room(&fs, &dir()).unwrap();
        assert!(fs.used_bytes() < plain.used_bytes());
        let (found, expected) = (open(&fs).1, open(&plain).1);
        assert_eq!(found.groups, expected.groups);
        assert_eq!(found.corrupt, expected.corrupt);
    }
}

/// On a copy-on-write file system the journal cannot write even to allocated space: it must release
/// the space that a checkpoint, or its own writes, need.
#[test]
fn a_journal_that_waits_deletes_its_reserve() {
    let fs = SimFs::new(1);
    let (mut journal, _) = open_with_reserve(&fs);
    journal.tend_reserve().unwrap();
    fs.set_capacity_bytes(Some(fs.used_bytes()));
    fs.set_copies_on_write(true);
    assert!(is_full(&journal.write(&[birth(1)])));
    journal.yield_reserve().unwrap();
    journal.sync().unwrap();
    assert!(journal.stats().full, "until there is a reserve again");

    let fs = SimFs::new(1);
    let (mut journal, _) = open_with_reserve(&fs);
    journal.tend_reserve().unwrap();
    let (sender, told) = channel();
    let lane: Arc<dyn Completion> = Arc::new(Lane { sender: Mutex::new(sender) });
    let (handle, thread) = JournalThread::start(journal, vec![lane], JournalMetrics::new());
    let has_reserve = || fs.list(&dir()).unwrap().contains(&"reserve".to_string());
    assert!(has_reserve());
    fs.fail_space_after(Some(0));
    handle.submit(0, vec![birth(1)]);
    handle.health().want_reserve(false);
    eventually("the reserve is deleted", || !has_reserve());
    fs.fail_space_after(None);
    assert_eq!(told.recv().unwrap(), Ok(1));
    thread.shutdown().unwrap();
}

struct Lane {
    sender: Mutex<Sender<Result<usize, String>>>,
}

impl Completion for Lane {
    fn durable(&self, done: &[(GroupId, u64)]) {
        let _ = self.sender.lock().send(Ok(done.len()));
    }

    fn failed(&self, error: &JournalError) {
        let _ = self.sender.lock().send(Err(error.to_string()));
    }
}

#[test]
fn the_thread_holds_writes_and_reports_them_when_there_is_space() {
    let fs = SimFs::new(1);
    let (journal, _) = open(&fs);
    let (sender, told) = channel();
    let lane: Arc<dyn Completion> = Arc::new(Lane { sender: Mutex::new(sender) });
    let (handle, thread) = JournalThread::start(journal, vec![lane], JournalMetrics::new());
    let health = handle.health();
    handle.submit(0, vec![birth(1)]);
    assert_eq!(told.recv().unwrap(), Ok(1));
    assert!(!health.is_full());
    fs.fail_space_after(Some(0));
    handle.submit(0, vec![append(1, 1, 1, 1)]);
    eventually("the write waits for space", || health.is_full() && health.oldest_wait_ms() > 0);
    handle.submit(0, vec![append(1, 1, 2, 2)]);
    assert!(told.try_recv().is_err(), "nothing is durable");
    fs.fail_space_after(None);
    assert_eq!(told.recv().unwrap(), Ok(1));
    assert_eq!(told.recv().unwrap(), Ok(1));
    eventually("the journal has space again", || !health.is_full());
    assert_eq!(health.oldest_wait_ms(), 0);
    thread.shutdown().unwrap();
    fs.crash();
    let (_, recovery) = open(&fs);
    assert_eq!(recovery.groups[&GroupId(1)].last_index, 2);
}

#[test]
fn a_thread_without_space_can_be_shut_down() {
    let fs = SimFs::new(1);
    let (journal, _) = open(&fs);
    let (sender, told) = channel();
    let lane: Arc<dyn Completion> = Arc::new(Lane { sender: Mutex::new(sender) });
    let (handle, thread) = JournalThread::start(journal, vec![lane], JournalMetrics::new());
    fs.fail_space_after(Some(0));
    handle.submit(0, vec![birth(1)]);
    eventually("the journal is full", || handle.health().is_full());
    assert!(is_full(&thread.shutdown()));
    assert!(told.recv().unwrap().unwrap_err().contains("no space"));
    assert!(told.try_recv().is_err(), "one failure report, and no writes reported");
}

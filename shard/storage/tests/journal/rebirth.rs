//! Groups that are removed and created again under the same id.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::GroupId;
use flotilla_storage::journal::{
    Change, Completion, JournalError, JournalMetrics, JournalThread, Write,
};
use flotilla_storage::sim::SimFs;
use parking_lot::Mutex;

use super::support::*;

/// Group 1 is repeatedly removed and created again; group 2 rarely writes, so that its records are
/// copied forward.
const RESTLESS: u64 = 1;
const QUIET: u64 = 2;

/// Entries whose payloads show which incarnation (`life`) of the group wrote them.
fn append_in(life: u64, from: u64, to: u64, bytes: usize) -> Change {
    let payload = |index: u64| format!("life {life}, index {index}").repeat(1 + bytes / 16);
    let entries = (from..=to).map(|index| entry(index, life, payload(index).as_bytes())).collect();
    Change::Append { state: Some(Bytes::from(format!("state {life}/{to}"))), entries }
}

/// Rounds in which group 1 is created and removed `lives` times. Some incarnations end with a long
/// log, some after a compaction, some at once.
fn rounds(lives: u64) -> Vec<Vec<Write>> {
    let born = |life: u64| Change::Birth { meta: Bytes::from(format!("born {life}")) };
    let mut rounds = vec![vec![birth(QUIET), append(QUIET, 1, 1, 3), state(QUIET, "quiet")]];
    for life in 1..=lives {
        let mut changes = vec![vec![born(life)]];
        for index in 1..=life % 5 * 2 {
            changes.push(vec![append_in(life, index, index, 4000)]);
        }
        if life % 3 == 0 {
            changes.push(vec![Change::Compact { index: 1 + life % 5, term: life }]);
        }
        changes.push(vec![Change::Death]);
        if life % 4 == 0 {
            // Creation and removal in one round.
            changes.push(vec![born(life + 1000), Change::Death]);
        }
        let ticketed = |changes: Vec<Change>| -> Vec<Write> {
            changes.into_iter().map(|change| write(RESTLESS, 0, change)).collect()
        };
        rounds.extend(changes.into_iter().map(ticketed));
    }
    for (ticket, write) in (1..).zip(rounds.iter_mut().flatten()) {
        write.ticket = ticket;
    }
    rounds
}

/// The expected content after 0, 1, 2, … rounds.
fn versions(rounds: &[Vec<Write>]) -> Vec<Model> {
    let mut versions = vec![Model::new()];
    for round in rounds {
        let mut model = versions.last().unwrap().clone();
        round.iter().for_each(|write| apply(&mut model, write));
        versions.push(model);
    }
    versions
}

/// The power fails at every disk operation in turn. The recovered state is the state after the last
/// durable round or after a round that was being written, never a mixture of two incarnations of
/// the group.
#[test]
fn after_a_crash_a_group_has_the_state_of_one_life() {
    let rounds = rounds(24);
    let versions = versions(&rounds);
    let mut found_dead = 0;
    for operations in 0.. {
        let fs = SimFs::new(operations);
        let (mut journal, _) = open(&fs);
        fs.fail_after(operations);
        let mut durable = 0;
        for (number, round) in (1..).zip(&rounds) {
            if journal.write(round).and_then(|()| journal.sync()).is_err() {
                break;
            }
            durable = number;
            if journal.maintain().is_err() {
                break;
            }
        }
        let has_ended = !fs.is_down();
        if has_ended {
            let stats = journal.stats();
            assert_eq!(durable, rounds.len());
            assert!(stats.rewritten_bytes > 0, "{stats:?}");
            assert!(stats.bytes_written > 2 * stats.disk_bytes, "segments are reused: {stats:?}");
        }
        drop(journal);
        fs.crash();
        let (journal, recovery) = open(&fs);
        let found = observed(&journal, &recovery);
        let possible = &versions[durable..versions.len().min(durable + 2)];
        assert!(possible.contains(&found), "crash after {operations}: {found:?}");
        found_dead += u32::from(!found.contains_key(&GroupId(RESTLESS)));
        if has_ended {
            break;
        }
    }
    assert!(found_dead > 20, "{found_dead}");
}

type Reports = BTreeMap<GroupId, Vec<u64>>;

#[derive(Default)]
struct Lane(Mutex<Reports>);

impl Completion for Lane {
    fn durable(&self, done: &[(GroupId, u64)]) {
        let mut reports = self.0.lock();
        for (group, ticket) in done {
            reports.entry(*group).or_default().push(*ticket);
        }
    }

    fn failed(&self, _: &JournalError) {}
}

/// Large writes get rounds of their own, which small writes of other groups overtake. A group's
/// removal waits for all writes that the group submitted before.
#[test]
fn the_report_of_a_death_proves_that_all_earlier_ones_were_sent() {
    let versions_and_rounds = |rounds: Vec<Vec<Write>>| (versions(&rounds), rounds);
    let (versions, mut rounds) = versions_and_rounds(rounds(12));
    for operations in (0..).step_by(7) {
        let fs = SimFs::new(operations);
        let (journal, _) = open(&fs);
        fs.fail_after(operations);
        let lane = Arc::new(Lane::default());
        let completion: Arc<dyn Completion> = lane.clone();
        let (handle, thread) =
            JournalThread::start(journal, vec![completion], JournalMetrics::new());
        rounds.iter().for_each(|round| handle.submit(0, round.clone()));
        let result = thread.shutdown();
        let reports = std::mem::take(&mut *lane.0.lock());
        for (group, reported) in &reports {
            let writes = rounds.iter().flatten().filter(|write| write.group == *group);
            let submitted: Vec<u64> = writes.map(|write| write.ticket).collect();
            assert!(submitted.starts_with(reported), "{group}: {reported:?}");
        }
        // A submission becomes durable as a whole.
        let last = reports.values().flatten().max().copied().unwrap_or(0);
        let durable = rounds.iter().filter(|round| round[0].ticket <= last).count();
        fs.crash();
        let (journal, recovery) = open(&fs);
        let found = observed(&journal, &recovery);
        assert!(versions[durable..].contains(&found), "crash after {operations}: {found:?}");
        if result.is_ok() {
            assert_eq!(durable, rounds.len());
            break;
        }
    }

    // Repeat the test with a large write before the removal. That write waits in the separate queue
    // for large writes.
    rounds = vec![
        vec![birth(1), birth(2)],
        vec![write(1, 1, append_in(1, 1, 20, 30_000))],
        vec![write(1, 2, Change::Death), write(2, 1, append_in(1, 1, 1, 0))],
        vec![write(1, 3, Change::Birth { meta: Bytes::from("again") })],
        vec![write(1, 4, append_in(2, 1, 1, 0))],
    ];
    let fs = SimFs::new(1);
    let lane = Arc::new(Lane::default());
    let completion: Arc<dyn Completion> = lane.clone();
    let (handle, thread) =
        JournalThread::start(open(&fs).0, vec![completion], JournalMetrics::new());
    rounds.iter().for_each(|round| handle.submit(0, round.clone()));
    thread.shutdown().unwrap();
    assert_eq!(lane.0.lock()[&GroupId(1)], [0, 1, 2, 3, 4]);
    fs.crash();
    let (journal, recovery) = open(&fs);
    assert_eq!(Some(&observed(&journal, &recovery)), self::versions(&rounds).last());
}

/// A journal in which group 1 is created twice, with one batch per round, and its expected content.
fn two_lives(ends_dead: bool) -> (SimFs, Model) {
    let fs = SimFs::new(1);
    let (mut journal, _) = open(&fs);
    let mut rounds = vec![
        vec![birth(1), birth(2)],
        vec![write(1, 0, append_in(1, 1, 5, 0))],
        vec![write(1, 0, Change::Death)],
        vec![write(1, 0, Change::Birth { meta: Bytes::from("second") })],
        vec![write(1, 0, append_in(2, 1, 2, 0))],
        vec![write(1, 0, append_in(2, 3, 3, 0)), append(2, 1, 1, 1)],
    ];
    if ends_dead {
        rounds.push(vec![write(1, 0, Change::Death)]);
    }
    rounds.iter().for_each(|round| commit(&mut journal, round));
    journal.prove().unwrap();
    (fs, versions(&rounds).pop().unwrap())
}

/// Each batch is lost in turn. The group has its own content, or is suspect: the loss of its second
/// `Birth` record must not make it look removed, or it would forget its vote.
#[test]
fn damage_turns_no_life_into_another() {
    for ends_dead in [false, true] {
        let (fs, expected) = two_lives(ends_dead);
        let path = segment_paths(&fs)[0].clone();
        let content = fs.content(&path).unwrap();
        let mut suspects = Vec::new();
        for (number, (_, offset, length)) in (0..).zip(batches(&fs, &path)) {
            let fs = SimFs::new(1);
            fs.put(&path, &content);
            fs.flip(&path, offset, 0xff).unwrap();
            fs.flip(&path, offset + length - 1, 0xff).unwrap();
            // Open the journal twice: the second recovery reads the records that the first has
            // written.
            for _ in 0..2 {
                let (journal, recovery) = open(&fs);
                let found = observed(&journal, &recovery);
                match found.get(&GroupId(1)) {
                    Some(group) if group.suspect => {
                        assert_ne!(group.state, Some(Bytes::from("state 1/5")), "batch {number}");
                        suspects.push(number);
                    }
                    group => assert_eq!(group, expected.get(&GroupId(1)), "batch {number}"),
                }
                drop(journal);
                fs.crash();
            }
        }
        // Batch 0 is written on opening. Losses before the group's second creation do not matter.
        let harmful: &[i32] = if ends_dead { &[7, 7] } else { &[4, 4, 5, 5, 6, 6] };
        assert_eq!(suspects, harmful, "ends dead: {ends_dead}");
    }
}

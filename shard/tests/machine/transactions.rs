//! The two-phase commit steps of multi-shard writes. Each step may be delayed, duplicated, or race
//! with another one.

use crate::common::steps::*;
use crate::machine::support::*;
use flotilla_shard::machine::sessions::SESSION_IDLE_MS;
use flotilla_shard::machine::{LockedRows, Overlay, UnlockedReads};
use flotilla_shard::*;
use std::sync::Arc;

/// The request id of a client's write.
fn client() -> Origin {
    origin(5, 1, 1)
}

/// A shard in which transaction 1 has locked `texts`.
fn holding(texts: &[&str]) -> Fixture {
    let mut shard = Fixture::new();
    granted(shard.write(lock(1, texts)));
    shard
}

fn is_finished(shard: &Fixture) -> bool {
    shard.machine.transactions().is_empty()
}

/// Executes `write` over locked rows as a coordinator does, at the anchor's time `now_ms`. Returns
/// the new rows and the reads of unlocked keys.
fn run(
    write: Write,
    found: &[(&str, &Option<Entry>)],
    now_ms: u64,
) -> (Vec<NewRow>, UnlockedReads) {
    let rows = found.iter().map(|(key, entry)| (bytes(key), (*entry).clone())).collect();
    let (version, value_bytes_max) = (VERSION, VALUE_BYTES_MAX);
    let locked = LockedRows { rows, ranges: Vec::new(), version, now_ms, value_bytes_max };
    let mut overlay = Overlay::over_locked(Arc::new(locked), 1 << 20);
    overlay.execute(Step::Write(write)).unwrap();
    overlay.keep();
    overlay.into_rows()
}

fn rename(from: &str, to: &str) -> Write {
    Write::Rename { from: bytes(from), to: bytes(to), only_if_absent: false }
}

/// Rows large enough to fill the anchor's table of rows that are owed to other participants.
fn large_rows() -> Vec<NewRow> {
    ["w", "x", "y", "z"].map(|key| row(key, &"v".repeat(1 << 20))).to_vec()
}

#[test]
fn a_value_moves_to_another_shard_with_the_rows_that_locks_return() {
    let (mut anchor, mut other) = (Fixture::new(), Fixture::new());
    other.set("b", "moved", Expiry::Never);
    let a = granted(anchor.write(lock_reading(1, &["a"])));
    let b = granted(other.write(lock_reading(1, &["b"])));
    let (rows, _) = run(rename("b", "a"), &[("a", &a.rows[0]), ("b", &b.rows[0])], a.now_ms);
    assert_eq!(rows, [row("a", "moved"), deleted("b")]);
    assert_eq!(anchor.write_as(client(), commit(1, &rows[..1], &rows[1..])), COMMITTED);
    assert_eq!(other.write(release(1, &rows[1..])), DONE);
    assert_eq!(anchor.write(forget(1)), DONE);
    assert_eq!((anchor.text("a").as_deref(), other.text("b")), (Some("moved"), None));
    assert!(is_finished(&anchor) && is_finished(&other));
}

#[test]
fn a_run_names_the_keys_that_it_has_read_without_a_lock() {
    let (_, unlocked) = run(rename("b", "a"), &[("a", &None)], START_MS);
    assert_eq!(Vec::from_iter(unlocked.keys), keys(&["b"]));
}

#[test]
fn a_lock_says_whether_its_guards_hold_and_locks_their_keys() {
    let mut shard = Fixture::new();
    shard.set("a", "1", Expiry::Never);
    let version = shard.get("a").unwrap().version;
    for (n, version, holds) in [(1, version, true), (2, version + 1, false), (3, 0, false)] {
        let guards = vec![Guard { key: bytes("a"), version }];
        let locked = granted(shard.write(take(Lock { guards, ..lock_of(n, &[]) })));
        assert_eq!(locked.guards_hold, holds);
        assert_eq!(shard.write(put("a", "2", Expiry::Never)), KEY_IS_LOCKED);
        shard.write(release(n, &[]));
    }
}

#[test]
fn the_rows_that_a_lock_returns_are_not_kept_as_a_reply() {
    let mut shard = Fixture::new();
    let texts = ["a", "b", "c", "d", "e"];
    texts.iter().for_each(|key| shard.set(key, &"v".repeat(1 << 20), Expiry::Never));
    shard.checkpoint();
    let first = shard.write(lock_reading(1, &texts));
    assert_eq!(first.payload_bytes(), 5 << 20);
    assert!(shard.machine.meta().sessions.answers_bytes() < 1000);
    assert!(shard.write(lock_reading(1, &texts)) == first, "a repetition reads them again");
}

#[test]
fn a_lock_takes_all_its_keys_or_none() {
    let mut shard = holding(&["b"]);
    granted(shard.write(lock_range(2, KeyRange::prefix("r/"))));
    assert_eq!(shard.write(lock(3, &["a", "b"])), CONFLICT);
    assert_eq!(shard.write(lock(3, &["a", "r/absent"])), CONFLICT);
    assert_eq!(shard.write(lock_range(3, KeyRange::prefix("b"))), CONFLICT);
    assert_eq!(shard.write(lock_range(3, KeyRange::prefix("r/inner/"))), CONFLICT);
    shard.set("a", "free", Expiry::Never);
    assert_eq!(shard.write(release(1, &[])), DONE);
    granted(shard.write(lock(4, &["a", "b"])));
}

#[test]
fn a_write_that_meets_a_lock_changes_nothing_and_may_be_repeated() {
    let changes = ["free", "b"].map(|key| BatchChange::Put { key: bytes(key), value: bytes("1") });
    let required = vec![Requirement { key: bytes("b"), expect: None }];
    for write in [
        put("b", "1", Expiry::Never),
        put("r/absent", "1", Expiry::Never),
        rename("free", "b"),
        expire("b", Expiry::After(5), ExpireCondition::Always),
        Write::Batch { changes: changes.to_vec(), if_all_absent: false },
        Write::Atomic { guards: Vec::new(), steps: vec![Step::Get { key: bytes("b") }] },
        Write::Conditional { requirements: required, rows: vec![row("free", "1")] },
        Write::DeleteRange { range: KeyRange::whole() },
    ] {
        let mut shard = Fixture::new();
        ["free", "b"].iter().for_each(|key| shard.set(key, "0", Expiry::Never));
        let ranges = vec![KeyRange::prefix("r/")];
        granted(shard.write(take(Lock { ranges, ..lock_of(1, &["b"]) })));
        let before = (shard.rows(), shard.machine.meta());
        assert_eq!(shard.write_as(client(), write.clone()), KEY_IS_LOCKED, "{write:?}");
        assert_eq!((shard.rows(), shard.machine.meta()), before, "{write:?}");
        shard.write(release(1, &[]));
        let repeated = shard.write_as(client(), write);
        assert!(!matches!(repeated, WriteOutcome::Failed(_)), "{repeated:?}");
    }
}

#[test]
fn steps_for_keys_outside_the_shard_change_nothing() {
    let mut shard = Fixture::with_range(KeyRange::prefix("a"));
    let outside = WriteOutcome::Failed(CommandFailure::OutOfRange);
    assert_eq!(shard.write(lock(1, &["a", "z"])), outside);
    assert!(is_finished(&shard));
    granted(shard.write(lock(1, &["a"])));
    assert_eq!(shard.write(release(1, &[row("a", "1"), row("z", "1")])), outside);
    assert_eq!(shard.write(release(1, &[row("a", "2")])), DONE);
    assert_eq!(shard.text("a").as_deref(), Some("2"));
}

#[test]
fn no_time_in_the_log_ends_a_lock() {
    let mut shard = holding(&["a"]);
    shard.now_ms += 60_000;
    assert_eq!(shard.write(put("a", "other", Expiry::Never)), KEY_IS_LOCKED);
    granted(shard.write(lock(1, &["b"])));
    assert_eq!(shard.write_as(client(), commit(1, &[row("a", "1")], &[])), COMMITTED);
    assert!(is_finished(&shard), "all its locks end, and it owes nothing");
}

#[test]
fn a_lock_that_arrives_after_the_end_of_its_transaction_locks_nothing() {
    for end in [resolve(1), release(1, &[])] {
        let mut shard = Fixture::new();
        assert_eq!(shard.write(end), DONE);
        assert_eq!(shard.write(lock(1, &["a"])), CONFLICT);
        assert!(is_finished(&shard));
    }
    let mut shard = holding(&["a"]);
    assert_eq!(shard.write_as(client(), commit(1, &[row("a", "1")], &[])), COMMITTED);
    assert_eq!(shard.write(lock(1, &["a"])), CONFLICT);
}

/// Otherwise a read-only transaction could return values from two different points in time.
#[test]
fn a_transaction_that_has_lost_a_lock_gets_no_other_and_never_commits() {
    let mut anchor = holding(&["a"]);
    assert_eq!(anchor.write(resolve(1)), DONE);
    anchor.set("a", "other", Expiry::Never);
    assert_eq!(anchor.write(lock_reading(1, &["b"])), CONFLICT);
    assert_eq!(anchor.write_as(client(), commit(1, &[], &[])), ABORTED);
}

#[test]
fn a_decision_behind_a_resolution_writes_nothing_and_leaves_the_name_of_the_write_unused() {
    let mut anchor = holding(&["a"]);
    let decide = |n| commit(n, &[row("a", "1")], &[row("z", "1")]);
    assert_eq!(anchor.write(resolve(1)), DONE);
    assert_eq!(anchor.write_as(client(), decide(1)), ABORTED);
    assert!(anchor.rows().is_empty() && is_finished(&anchor));
    granted(anchor.write(lock(2, &["a"])));
    assert_eq!(anchor.write_as(client(), decide(2)), COMMITTED);
}

#[test]
fn a_resolution_behind_a_decision_gets_the_rows_until_they_are_forgotten() {
    let mut anchor = holding(&["a"]);
    let others = [deleted("y"), row("z", "1")];
    assert_eq!(anchor.write_as(client(), commit(1, &[row("a", "1")], &others)), COMMITTED);
    for _ in 0..2 {
        assert_eq!(anchor.write(resolve(1)), owed(&others));
    }
    assert_eq!(anchor.text("a").as_deref(), Some("1"));
    for _ in 0..2 {
        assert_eq!(anchor.write(forget(1)), DONE);
    }
    assert_eq!(anchor.write(resolve(1)), DONE);
    assert!(is_finished(&anchor));
}

#[test]
fn of_two_transactions_for_one_named_write_only_the_first_counts() {
    let mut anchor = holding(&["a"]);
    assert_eq!(anchor.write(lock(2, &["a"])), CONFLICT);
    let first = [row("z", "first")];
    assert_eq!(anchor.write_as(client(), commit(1, &[row("a", "first")], &first)), COMMITTED);
    granted(anchor.write(lock(3, &["a"])));
    let second = commit(3, &[row("a", "second")], &[row("z", "second")]);
    assert_eq!(anchor.write_as(client(), second), REPLY);
    assert_eq!(anchor.text("a").as_deref(), Some("first"));
    assert!(anchor.machine.transactions().locks().is_empty());
    assert_eq!([1, 3].map(|n| anchor.write(resolve(n))), [owed(&first), DONE]);
}

/// A retried write that requires absent keys finds the keys of its first attempt, and so writes
/// nothing.
#[test]
fn a_repeated_write_gets_the_first_reply_although_its_condition_fails_now() {
    let mut anchor = holding(&["a"]);
    assert_eq!(anchor.write_as(client(), commit(1, &[row("a", "1")], &[])), COMMITTED);
    assert!(granted(anchor.write(lock_reading(2, &["a"]))).rows[0].is_some());
    let (id, reply) = (transaction(2).id(), WriteOutcome::Batch { version: 0, written: false });
    let unmet = TransactionStep::Commit { id, rows: Vec::new(), owed: decision(&[]), reply };
    assert_eq!(anchor.write_as(client(), step(unmet)), REPLY);
}

#[test]
fn an_end_that_arrives_again_does_not_undo_later_writes() {
    let rows = [row("a", "1")];
    for (end, again) in [(release(1, &rows), DONE), (commit(1, &rows, &[]), REPLY)] {
        let mut shard = holding(&["a"]);
        shard.write_as(client(), end.clone());
        assert_eq!(shard.text("a").as_deref(), Some("1"));
        shard.set("a", "later", Expiry::Never);
        granted(shard.write(lock(2, &["a"])));
        assert_eq!(shard.write_as(client(), end), again);
        assert_eq!(shard.text("a").as_deref(), Some("later"));
        assert!(shard.machine.transactions().locks().has(transaction(2).id()));
    }
}

#[test]
fn decided_rows_are_written_without_reading_those_before() {
    let rows = [row("a", "new"), deleted("b")];
    for end in [release(1, &rows), commit(1, &rows, &[])] {
        let mut shard = Fixture::new();
        ["a", "b"].iter().for_each(|key| shard.set(key, "old", Expiry::Never));
        shard.checkpoint();
        granted(shard.write(lock(1, &["a", "b"])));
        shard.write_as(client(), end);
        assert_eq!(shard.parked, 0);
        assert_eq!((shard.text("a").as_deref(), shard.text("b")), (Some("new"), None));
    }
}

#[test]
fn rows_have_the_version_of_the_decision_and_later_writes_a_higher_one() {
    for other_writes in [0, 20] {
        let mut shard = holding(&["a"]);
        (0..other_writes).for_each(|_| shard.set("other", "1", Expiry::Never));
        shard.write(release_at(1, 10, &[row("a", "1")]));
        shard.checkpoint();
        let (key, new, expiry) = (bytes("a"), Some(bytes("2")), Expiry::Never);
        let swap = Write::CompareAndSwap { key, expect: Expect::Version(10), new, expiry };
        let outcome = shard.write(swap);
        let WriteOutcome::Swap { swapped: true, version, .. } = outcome else {
            panic!("{outcome:?}")
        };
        assert!(version > other_writes.max(10), "{version}");
    }
}

#[test]
fn a_locked_row_that_expires_stays_for_its_transaction() {
    let mut shard = Fixture::new();
    shard.set("b", "old", Expiry::After(100));
    let found = granted(shard.write(lock_reading(1, &["b"]))).rows.remove(0);
    shard.now_ms += 200;
    assert_eq!(shard.write(Write::Reap { keys: keys(&["b"]) }), WriteOutcome::Reaped { count: 1 });
    let append = Write::Append { key: bytes("b"), value: bytes("+new") };
    let (rows, _) = run(append, &[("b", &found)], shard.now_ms);
    assert_eq!(rows[0].value, Some(bytes("old+new")));
    shard.now_ms += 10;
    assert_eq!(shard.write(release(1, &rows)), DONE);
    assert_eq!(shard.get("b"), None, "it has kept its expiry");
}

#[test]
fn a_time_to_live_is_the_same_in_a_shard_whose_clock_is_ahead() {
    let (rows, _) = run(put("b", "1", Expiry::After(5000)), &[("b", &None)], START_MS);
    let mut other = holding(&["b"]);
    other.now_ms += 60_000;
    other.write(release(1, &rows));
    assert_eq!(other.ttl_ms("b"), Some(5000));
}

#[test]
fn the_time_to_live_of_an_owed_row_runs_while_it_is_owed() {
    let living = |ms| [NewRow { expiry: Expiry::After(ms), ..row("z", "new") }];
    let mut anchor = holding(&["a"]);
    assert_eq!(anchor.write_as(client(), commit(1, &[], &living(60_000))), COMMITTED);
    anchor.now_ms += 45_000;
    assert_eq!(anchor.write(resolve(1)), owed(&living(15_000)));
    anchor.now_ms += 7_200_000;
    assert_eq!(anchor.write(resolve(1)), owed(&living(0)));

    let mut other = Fixture::new();
    other.set("z", "old", Expiry::Never);
    granted(other.write(lock(1, &["z"])));
    other.write(release(1, &living(0)));
    assert_eq!(other.get("z"), None);
}

fn forget_sessions(shard: &mut Fixture) {
    shard.now_ms += 2 * SESSION_IDLE_MS;
    shard.ceiling(shard.now_ms);
    assert!(shard.machine.meta().sessions.is_empty());
}

fn is_expired(outcome: WriteOutcome) -> bool {
    matches!(outcome, WriteOutcome::Failed(CommandFailure::SessionExpired { .. }))
}

#[test]
fn a_forgotten_session_gets_no_locks_but_a_new_one_does() {
    let mut shard = holding(&["a"]);
    shard.write(release(1, &[]));
    forget_sessions(&mut shard);
    assert_eq!(shard.write(resolve(2)), DONE);
    for n in 1..=3 {
        assert!(is_expired(shard.write(lock(n, &["a"]))), "{n}");
    }
    let mut anew = lock_of(1, &["a"]);
    anew.transaction.name = Origin { session: 78, session_born_ms: shard.now_ms, ..name(1) };
    granted(shard.write(take(anew)));
}

#[test]
fn a_decided_transaction_is_completed_after_its_sessions_were_forgotten() {
    let (mut anchor, mut other) = (holding(&["a"]), holding(&["z"]));
    let rows = [row("z", "1")];
    assert_eq!(anchor.write_as(client(), commit(1, &[], &rows)), COMMITTED);
    forget_sessions(&mut anchor);
    forget_sessions(&mut other);
    assert!(is_expired(anchor.write_as(client(), commit(1, &[], &rows))));
    assert_eq!(anchor.write(resolve(1)), owed(&rows));
    assert_eq!(other.write(release(1, &rows)), DONE);
    assert_eq!(other.text("z").as_deref(), Some("1"));
    assert!(is_finished(&other));
}

#[test]
fn a_restore_and_a_lock_exclude_each_other() {
    let begin = RestoreStep::Begin { backup: 9, range: KeyRange::prefix("r/") };
    let begin = Write::Restore { restore: 1, range: KeyRange::whole(), step: Box::new(begin) };
    let mut shard = holding(&["r/a"]);
    granted(shard.write(lock(2, &["other"])));
    assert_eq!(shard.write(begin.clone()), KEY_IS_LOCKED);
    assert!(shard.machine.restoring().is_none());
    shard.write(release(1, &[]));
    assert_eq!(shard.write(begin), WriteOutcome::Restored);
    let closed = WriteOutcome::Failed(CommandFailure::Restoring);
    assert_eq!(shard.write(lock(3, &["r/a"])), closed);
    assert_eq!(shard.write(lock_range(3, KeyRange::prefix("r"))), closed);
    shard.write(release(2, &[row("other", "1")]));
    assert_eq!(shard.text("other").as_deref(), Some("1"));
}

#[test]
fn a_full_table_of_locks_refuses_only_new_transactions() {
    let mut shard = holding(&["a"]);
    let many = (0..5000).map(|n| bytes(&format!("{n:01000}"))).collect();
    granted(shard.write(take(Lock { keys: many, ..lock_of(2, &[]) })));
    assert_eq!(shard.write(lock(3, &["c"])), CONFLICT);
    shard.set("c", "plain", Expiry::Never);
    granted(shard.write(lock(1, &["b"])));
    assert_eq!(shard.write_as(client(), commit(1, &[], &[row("z", "1")])), COMMITTED);
    shard.write(release(2, &[]));
    granted(shard.write(lock(4, &["c"])));
}

#[test]
fn an_anchor_that_owes_too_much_aborts_before_it_writes() {
    let mut anchor = holding(&["a"]);
    for (n, key) in [(2, "b"), (3, "c"), (4, "d")] {
        granted(anchor.write(lock(n, &[key])));
    }
    assert_eq!(anchor.write(commit(1, &[], &large_rows())), COMMITTED, "an empty table takes all");
    assert_eq!(anchor.write(lock(5, &["e"])), CONFLICT);
    assert_eq!(anchor.write(commit(2, &[row("b", "1")], &[row("z", "1")])), ABORTED);
    assert_eq!(anchor.write(commit(3, &[row("c", "1")], &[])), COMMITTED, "it needs no room");
    assert_eq!(anchor.write(release(4, &[row("d", "1")])), DONE);
    assert_eq!(["b", "c", "d"].map(|key| anchor.get(key).is_some()), [false, true, true]);
    anchor.write(forget(1));
    assert!(is_finished(&anchor));
    granted(anchor.write(lock(6, &["e"])));
}

#[test]
fn locks_and_rows_do_not_keep_their_log_entries_alive() {
    let mut anchor = Fixture::new();
    let (own, owed) = ([row("a", &"v".repeat(20_000))], [row("b", "owed")]);
    for write in [lock(1, &["a"]), commit(1, &own, &owed)] {
        let entry = codec::to_bytes(&write);
        anchor.write(codec::from_bytes(entry.clone()).unwrap());
        assert!(entry.is_unique() && !is_finished(&anchor));
    }
}

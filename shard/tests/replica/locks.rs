//! Transaction locks in a group: which requests wait for them, what a leader reports, and how they
//! survive a change of leader.

use crate::common::steps::*;
use crate::common::{Group, HELD_CALLS, HOLD_CALLS, Waiter, put};
use crate::replica::snapshots::{FIRST, checkpoint_all, local_text};
use crate::replica::{key, last_index, ready};
use flotilla_shard::effects::{Event, RowsUnread};
use flotilla_shard::*;
use flotilla_storage::store::rows_of;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const CUT_DONE: Answer = Answer::Cut(CutAnswer::Done);
const CUT_OVER: Answer = Answer::Cut(CutAnswer::Over);

/// A group whose leader gets all requests.
struct Shard {
    group: Group,
    leader: u64,
}

impl Shard {
    /// Creates a shard in which these keys have the value "old".
    fn with(texts: &[&str]) -> Shard {
        let (group, leader) = ready();
        let mut shard = Shard { group, leader };
        texts.iter().for_each(|text| drop(shard.write(put(text, "old"))));
        shard
    }

    /// Creates a shard with the keys a, b and c, in which transaction 1 has locked b.
    fn holding_b() -> Shard {
        let mut shard = Shard::with(&["a", "b", "c"]);
        granted(shard.write(lock(1, &["b"])));
        shard
    }

    /// Advances the time by a millisecond, sends a request to the leader, and settles.
    fn send(&mut self, operation: Operation) -> Waiter {
        self.group.let_pass(MS);
        let waiter = self.group.ask(self.leader, operation);
        self.group.settle();
        waiter
    }

    #[track_caller]
    fn answer(&mut self, operation: Operation) -> Answer {
        answered(self.send(operation))
    }

    #[track_caller]
    fn write(&mut self, write: Write) -> WriteOutcome {
        written(self.send(Operation::Write(write)))
    }

    /// Sends a request that has to wait.
    #[track_caller]
    fn waiting(&mut self, operation: Operation) -> Waiter {
        let mut waiter = self.send(operation);
        assert_waits(&mut waiter);
        waiter
    }

    #[track_caller]
    fn waiting_write(&mut self, write: Write) -> Waiter {
        self.waiting(Operation::Write(write))
    }

    #[track_caller]
    fn value(&mut self, text: &str) -> String {
        values(self.answer(get(text)))
    }

    fn follower(&self) -> u64 {
        self.leader % 3 + 1
    }

    fn hand_over(&mut self, to: u64) {
        self.group.event(self.leader, Event::Transfer(Some(NodeId(to))));
        self.group.pass(100 * MS);
        self.leader = self.group.elect();
        assert_eq!(self.leader, to);
    }

    /// Sets all wall clocks back by a minute, so that the shard's clock is ahead, and returns their
    /// time.
    fn set_wall_clocks_back(&mut self) -> u64 {
        (1..=3).for_each(|n| self.group.member(n).behind_ms = 60_000);
        self.group.now_on(self.leader).wall_ms
    }

    #[track_caller]
    fn left_ms(&mut self, text: &str) -> u64 {
        match self.answer(get(text)) {
            Answer::Value(Some(Entry { left_ms: Some(ms), .. })) => ms,
            other => panic!("no value that expires: {other:?}"),
        }
    }

    /// Watches a key, and returns the guard for a transaction on it.
    fn watch(&mut self, text: &str) -> Vec<Guard> {
        let Answer::Values(found) = self.answer(Operation::Watch { keys: keys(&[text]) }) else {
            panic!("no versions")
        };
        vec![Guard { key: key(text), version: found[0].as_ref().unwrap().version }]
    }

    fn marks(&mut self, text: &str) -> Marks {
        match self.answer(marked(&[text])) {
            Answer::Marked { marks, .. } => marks,
            other => panic!("no marks: {other:?}"),
        }
    }

    /// Runs the calls that were held.
    fn run_calls(&mut self) {
        HELD_CALLS.take().into_iter().for_each(|(n, batch)| self.group.run_calls(n, batch));
        self.group.settle();
    }

    /// Pins the rows for a backup, and returns the shard's version.
    #[track_caller]
    fn pin(&mut self) -> u64 {
        match self.answer(cut(CutStep::Pin)) {
            Answer::Cut(CutAnswer::Pinned(pinned)) => pinned.version,
            other => panic!("not pinned: {other:?}"),
        }
    }
}

#[track_caller]
fn assert_waits(waiter: &mut Waiter) {
    assert_eq!(waiter.try_recv(), Err(tokio::sync::oneshot::error::TryRecvError::Empty));
}

#[track_caller]
fn answered(mut waiter: Waiter) -> Answer {
    waiter.try_recv().expect("it does not wait").expect("it is not refused")
}

#[track_caller]
fn refused(mut waiter: Waiter) -> Refusal {
    waiter.try_recv().expect("it does not wait").expect_err("it is refused")
}

#[track_caller]
fn written(waiter: Waiter) -> WriteOutcome {
    match answered(waiter) {
        Answer::Written(outcome) => outcome,
        other => panic!("not of a write: {other:?}"),
    }
}

/// The values in an answer, separated by spaces.
fn values(mut answer: Answer) -> String {
    let mut texts = Vec::new();
    answer
        .for_each_entry(&mut |entry| texts.push(String::from_utf8_lossy(&entry.value).to_string()));
    texts.join(" ")
}

fn get(text: &str) -> Operation {
    Operation::Get { key: key(text) }
}

fn marked(texts: &[&str]) -> Operation {
    Operation::GetMarked { keys: keys(texts), bytes_max: 1 << 20, keys_only: false }
}

fn page(rows_max: u32, reverse: bool) -> Operation {
    let range = KeyRange::whole();
    Operation::Page { range, rows_max, bytes_max: 1 << 20, reverse, keys_only: false }
}

fn count() -> Operation {
    Operation::Count { range: KeyRange::whole() }
}

fn call(text: &str) -> Write {
    Write::Call(Box::new(Call { keys: keys(&[text]), guards: Vec::new(), body: key("") }))
}

fn cut(step: CutStep) -> Operation {
    Operation::Cut { cut: 7, range: KeyRange::whole(), step }
}

fn drain() -> Operation {
    cut(CutStep::Drain { lost: Vec::new() })
}

#[test]
fn reads_of_a_locked_key_wait_and_see_what_the_transaction_writes() {
    let mut shard = Shard::holding_b();
    let many = Operation::GetMany { keys: keys(&["a", "b"]) };
    let reads = [get("b"), many, marked(&["b", "c"]), page(9, false)].map(|it| shard.waiting(it));
    assert_eq!(shard.value("a"), "old");
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(reads.map(|it| values(answered(it))), ["new", "old new", "new old", "old new old"]);
}

#[test]
fn writes_of_a_locked_key_wait_outside_the_log_and_keep_their_order() {
    let mut shard = Shard::holding_b();
    let before = last_index(&mut shard.group, shard.leader);
    let append = |text| Write::Append { key: key("b"), value: key(text) };
    let _appends = ["1", "2", "3"].map(|text| shard.waiting_write(append(text)));
    assert_eq!(last_index(&mut shard.group, shard.leader), before);
    shard.write(put("a", "free"));
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(shard.value("b"), "new123");
}

#[test]
fn a_write_waits_for_a_lock_that_is_not_applied_yet() {
    let mut shard = Shard::with(&[]);
    shard.group.network_held = true;
    let locking = shard.waiting_write(lock(1, &["b"]));
    let mut write = shard.waiting_write(put("b", "later"));
    shard.group.network_held = false;
    shard.group.settle();
    granted(written(locking));
    assert_waits(&mut write);
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(shard.value("b"), "later");
}

#[test]
fn a_read_is_served_between_two_transactions_on_its_key() {
    let mut shard = Shard::holding_b();
    let next = shard.waiting_write(lock_waiting(2, &["b"]));
    let read = shard.waiting(get("b"));
    shard.write(release(1, &[row("b", "new")]));
    granted(written(next));
    assert_eq!(values(answered(read)), "new");
}

#[test]
fn a_waiting_lock_whose_transaction_was_given_up_locks_nothing() {
    let mut shard = Shard::holding_b();
    let late = shard.waiting_write(lock_waiting(2, &["b"]));
    let _write = shard.waiting_write(put("b", "later"));
    assert_eq!(shard.write(release(2, &[])), DONE);
    shard.write(release(1, &[]));
    assert_eq!(written(late), CONFLICT);
    assert_eq!(shard.value("b"), "later");
}

#[test]
fn a_request_for_a_range_goes_before_later_locks() {
    let delete = Operation::Write(Write::DeleteRange { range: KeyRange::whole() });
    for operation in [count(), page(9, false), delete] {
        let mut shard = Shard::holding_b();
        granted(shard.write(lock(2, &["c"])));
        let mut whole = shard.waiting(operation);
        assert_eq!(shard.write(lock(3, &["a"])), CONFLICT);
        let mut later = shard.waiting_write(lock_waiting(4, &["a"]));
        shard.write(release(1, &[]));
        assert_waits(&mut whole);
        assert_waits(&mut later);
        shard.write(release(2, &[]));
        assert_ne!(answered(whole), Answer::Written(KEY_IS_LOCKED));
        granted(written(later));
    }
}

/// A count waits for the transaction's first lock. If further locks queued behind the count, the
/// transaction would deadlock.
#[test]
fn a_transaction_gets_further_locks_while_a_count_waits_for_its_first() {
    let mut shard = Shard::holding_b();
    granted(shard.write(lock(2, &["c"])));
    let counting = shard.waiting(count());
    let second = shard.waiting_write(lock_waiting(1, &["c"]));
    shard.write(release(2, &[]));
    granted(written(second));
    shard.write(release(1, &[deleted("b"), deleted("c")]));
    assert_eq!(answered(counting), Answer::Count(1));
}

#[test]
fn a_page_waits_only_if_it_reaches_a_lock() {
    let mut shard = Shard::with(&["a", "b", "d", "e"]);
    granted(shard.write(lock(1, &["c"])));
    for reverse in [false, true] {
        assert_eq!(values(shard.answer(page(1, reverse))), "old");
    }
    let pages = [false, true].map(|reverse| shard.waiting(page(3, reverse)));
    shard.write(release(1, &[row("c", "new")]));
    assert_eq!(pages.map(|it| values(answered(it))), ["old old new"; 2]);
}

#[test]
fn a_transaction_reads_the_range_that_it_has_locked() {
    let mut shard = Shard::with(&["a", "b"]);
    granted(shard.write(lock_range(1, KeyRange::whole())));
    let _phantom = shard.waiting_write(put("c", "new"));
    let _other = shard.waiting(page(1, false));
    let range = KeyRange::whole();
    let own = Operation::LockedPage { range, rows_max: 9, bytes_max: 1 << 20, keys_only: false };
    assert_eq!(values(shard.answer(own)), "old old");
}

#[test]
fn a_transaction_gets_its_times_on_one_scale_although_the_wall_clocks_are_set() {
    let mut shard = Shard::with(&[]);
    let rows = ["a", "b"].map(|key| NewRow { expiry: Expiry::After(60_000), ..row(key, "") });
    shard.write(Write::Conditional { requirements: Vec::new(), rows: rows.into() });
    let read = |shard: &mut Shard, key| {
        let locked = granted(shard.write(lock_reading(1, &[key])));
        (locked.now_ms, locked.rows[0].as_ref().unwrap().expires_at_ms)
    };
    let first = read(&mut shard, "a");
    shard.group.members.iter_mut().for_each(|member| member.behind_ms = 500_000);
    let second = read(&mut shard, "b");
    assert!(second.0 >= first.0 && second.1 == first.1, "{first:?}, {second:?}");

    granted(shard.write(lock_range(1, KeyRange::whole())));
    let page = shard.answer(Operation::locked_page(KeyRange::whole(), 1, 1 << 20, false, true));
    let Answer::Page { rows, .. } = page else { panic!("{page:?}") };
    assert_eq!(rows[0].1.expires_at_ms, first.1);
}

#[test]
fn a_cold_read_of_many_keys_sees_no_write_that_came_after_it() {
    let many = Operation::GetMany { keys: keys(&["a", "b", "c"]) };
    for operation in [many, marked(&["a", "b", "c"]), page(9, false)] {
        let mut shard = Shard::with(&["a", "b"]);
        shard.group.checkpoint(shard.leader);
        shard.write(put("c", "old"));
        shard.group.held_cold_reads = Some(Vec::new());
        let read = shard.waiting(operation);
        granted(shard.write(lock(1, &["a", "c"])));
        shard.write(release(1, &[row("a", "new"), deleted("c")]));
        shard.write(put("b", "new"));
        shard.group.run_held_cold_reads();
        assert_eq!(values(answered(read)), "old old old");
    }
}

#[test]
fn marks_show_that_a_transaction_has_written_a_key_even_if_it_is_absent_again() {
    let mut shard = Shard::with(&["other"]);
    let before = shard.marks("a").version;
    granted(shard.write(lock(1, &["a"])));
    shard.write(release(1, &[]));
    shard.write(put("a", "plain"));
    assert!(shard.marks("a").written_at <= before, "no transaction has written");
    granted(shard.write(lock(2, &["a"])));
    shard.write(release(2, &[deleted("a")]));
    let after = shard.marks("a");
    assert!(before < after.written_at && after.written_at <= after.version, "{after:?}");
    assert!(shard.marks("other").written_at <= before, "readers of other keys need not repeat");
    checkpoint_all(&mut shard.group);
    (1..=3).for_each(|n| shard.group.restart(n));
    shard.leader = shard.group.elect();
    assert_eq!(shard.marks("a"), after);
}

#[test]
fn at_a_follower_a_read_of_bounded_age_is_sent_to_the_leader_and_a_local_one_passes() {
    let mut shard = Shard::holding_b();
    let follower = shard.follower();
    let read = |shard: &mut Shard, text| {
        shard.group.pass(200 * MS);
        let bounded = Consistency::Stale { max_lag: 1000 * MS };
        let (request, waiter) = shard.group.made_read(text, bounded);
        shard.group.event(follower, Event::Request(request));
        waiter
    };
    assert_eq!(values(answered(read(&mut shard, "a"))), "old");
    let leader = Some(NodeId(shard.leader));
    assert_eq!(refused(read(&mut shard, "b")), Refusal::NotLeader { leader });
    assert_eq!(local_text(&mut shard.group, follower, "b"), "old");
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(values(answered(read(&mut shard, "b"))), "new");
}

#[test]
fn a_follower_sends_writes_of_a_locked_key_to_the_leader() {
    let mut shard = Shard::holding_b();
    shard.group.pass(200 * MS);
    let (follower, leader) = (shard.follower(), Some(NodeId(shard.leader)));
    for write in [put("b", "new"), lock_waiting(2, &["b"]), lock(3, &["b"]), call("b")] {
        let waiter = shard.group.request(follower, Operation::Write(write), 5000 * MS);
        shard.group.pass(50 * MS);
        assert_eq!(refused(waiter), Refusal::NotLeader { leader });
    }
}

#[test]
fn a_script_neither_reads_nor_writes_a_locked_key() {
    let mut shard = Shard::holding_b();
    let waiting = ["b", "search"].map(|text| shard.waiting_write(call(text)));
    assert!(matches!(shard.write(call("free")), WriteOutcome::Called { .. }));
    shard.write(release(1, &[row("b", "1")]));
    for script in waiting {
        assert!(matches!(written(script), WriteOutcome::Called { .. }));
    }
}

#[test]
fn a_script_that_meets_one_lock_after_the_other_goes_back_to_its_router() {
    let mut shard = Shard::holding_b();
    granted(shard.write(lock(2, &["c"])));
    let script = shard.waiting_write(call("search"));
    shard.group.pass(300 * MS);
    shard.write(release(1, &[]));
    assert_eq!(written(script), KEY_IS_LOCKED);
}

#[test]
fn few_requests_wait_for_an_overdue_transaction() {
    let mut shard = Shard::holding_b();
    shard.group.pass(1300 * MS);
    let _waiting = Vec::from_iter((0..64).map(|_| shard.waiting(get("b"))));
    assert_eq!(refused(shard.send(get("b"))), Refusal::Locked);
    assert_eq!(shard.value("a"), "old");
}

#[test]
fn a_script_whose_key_is_locked_while_it_runs_runs_again_afterwards() {
    let mut shard = Shard::with(&[]);
    HOLD_CALLS.set(true);
    let mut script = shard.waiting_write(call("n"));
    granted(shard.write(lock(1, &["n"])));
    HOLD_CALLS.set(false);
    shard.run_calls();
    shard.group.settle();
    assert_waits(&mut script);
    shard.write(release(1, &[row("n", "5")]));
    assert!(matches!(written(script), WriteOutcome::Called { .. }));
    assert_eq!(shard.value("n"), "6");
}

/// Asserts that the steps that end transactions 1 to 3 succeed while `hold_writes` holds other
/// writes back.
fn assert_ends_pass(hold_writes: impl FnOnce(&mut Shard)) {
    let mut shard = Shard::holding_b();
    granted(shard.write(lock(2, &["a"])));
    granted(shard.write(lock(3, &["c"])));
    hold_writes(&mut shard);
    let mut other = shard.send(Operation::Write(put("free", "1")));
    assert_eq!(shard.write(release(1, &[row("b", "new")])), DONE);
    assert_eq!(shard.write(commit(2, &[row("a", "new")], &[row("z", "new")])), COMMITTED);
    assert_eq!([resolve(3), forget(2)].map(|end| shard.write(end)), [DONE, DONE]);
    assert_eq!(values(shard.answer(page(3, false))), "new new old");
    assert!(!matches!(other.try_recv(), Ok(Ok(_))), "other writes were not held back");
}

#[test]
fn locks_end_while_writes_are_held_back_for_a_script() {
    assert_ends_pass(|shard| {
        HOLD_CALLS.set(true);
        let _script = shard.waiting_write(call("n"));
        for value in ["1", "2"] {
            shard.write(put("n", value));
            shard.run_calls();
        }
        HOLD_CALLS.set(false);
        HELD_CALLS.take();
    });
}

#[test]
fn locks_end_while_writes_are_held_back_for_a_backup() {
    assert_ends_pass(|shard| drop(shard.answer(cut(CutStep::Pin))));
}

#[test]
fn locks_end_while_memory_is_full() {
    assert_ends_pass(|shard| shard.group.conditions.is_memory_full = true);
    assert!(Operation::Write(release(1, &[])).passes_admission());
    assert!(!Operation::Write(lock(1, &["a"])).passes_admission());
}

#[test]
fn a_full_disk_refuses_only_locks_for_storing() {
    assert_ends_pass(|shard| {
        shard.group.conditions.is_disk_full = true;
        assert_eq!(refused(shard.send(Operation::Write(lock(4, &["x"])))), Refusal::DiskFull);
        granted(shard.write(take(Lock { stores: false, ..lock_of(5, &["x"]) })));
        assert_eq!(shard.write(release(5, &[deleted("x")])), DONE);
    });
}

#[test]
fn a_damaged_row_of_a_single_replica_fails_a_lock_but_not_a_decided_row() {
    let mut shard = Shard { group: Group::new(1), leader: 1 };
    shard.group.elect();
    shard.group.event(1, Event::RaiseFormat(FORMAT_NEWEST));
    shard.write(put("b", "old"));
    shard.group.checkpoint(1);
    shard.group.member(1).reads_held = true;
    let reading = shard.waiting_write(lock_reading(1, &["b"]));
    let serial = shard.group.member(1).held_reads.pop().expect("the row lies below").serial;
    let rows = Err(RowsUnread::Damaged("checksum".into()));
    shard.group.event(1, Event::RowsRead { serial, generation: FIRST, rows });
    assert_eq!(written(reading), WriteOutcome::Failed(CommandFailure::RowDamaged));
    granted(shard.write(lock(2, &["b"])));
    assert_eq!(shard.write(release(2, &[row("b", "new")])), DONE);
    assert_eq!(shard.value("b"), "new");
}

#[test]
fn a_watched_absence_is_judged_after_the_wait_for_a_lock() {
    for is_touched in [false, true] {
        let mut shard = Shard::holding_b();
        let (guards, steps) = (shard.watch("k"), vec![Step::Write(put("b", "guarded"))]);
        let _guarded = shard.waiting_write(Write::Atomic { guards, steps });
        if is_touched {
            shard.write(put("k", "1"));
            shard.write(Write::Delete { keys: keys(&["k"]) });
        }
        shard.write(release(1, &[]));
        assert_eq!(shard.value("b"), if is_touched { "old" } else { "guarded" });
    }
}

#[test]
fn a_watched_absence_ends_when_a_transaction_stores_the_key() {
    let rows = [row("k", "1")];
    for (end, holds) in
        [(resolve(1), true), (release(1, &rows), false), (commit(1, &rows, &[]), false)]
    {
        let mut shard = Shard::with(&[]);
        let guards = shard.watch("k");
        granted(shard.write(lock(1, &["k"])));
        shard.write(end);
        shard.write(Write::Delete { keys: keys(&["k"]) });
        let locked = granted(shard.write(take(Lock { guards, ..lock_of(2, &[]) })));
        assert_eq!(locked.guards_hold, holds);
    }
}

#[test]
fn an_absolute_expiry_that_has_waited_for_a_lock_is_converted_once() {
    let mut shard = Shard::holding_b();
    let (expiry, condition) =
        (Expiry::At(shard.set_wall_clocks_back() + 5000), ExpireCondition::Always);
    let expire = Write::Expire { key: key("b"), expiry, condition, return_value: false };
    let _expire = shard.waiting_write(expire);
    shard.write(release(1, &[]));
    assert!((4900..=5000).contains(&shard.left_ms("b")));
}

#[test]
fn expiries_enter_and_leave_a_shard_whose_clock_is_ahead_as_clients_see_them() {
    let mut shard = Shard::holding_b();
    let at_ms = shard.set_wall_clocks_back() + 5000;
    let expiring = |text| [NewRow { expiry: Expiry::At(at_ms), ..row(text, "new") }];
    shard.write(release(1, &expiring("b")));
    let found = granted(shard.write(lock_reading(2, &["a", "b"]))).rows.remove(1).unwrap();
    assert_eq!(found.expires_at_ms, Some(at_ms));
    assert_eq!(shard.write(commit(2, &expiring("a"), &expiring("z"))), COMMITTED);
    assert_eq!(shard.write(resolve(2)), owed(&expiring("z")));
    for text in ["a", "b"] {
        assert!((4900..=5000).contains(&shard.left_ms(text)), "{text}");
    }
}

#[test]
fn a_shard_that_has_not_risen_logs_no_step() {
    let mut group = Group::new(3);
    let leader = group.elect();
    let before = last_index(&mut group, leader);
    for write in [lock(1, &["a"]), resolve(1), release(1, &[])] {
        let answer = group.answer(leader, Operation::Write(write));
        assert!(matches!(answer, Err(Refusal::Busy { .. })), "{answer:?}");
    }
    assert_eq!(last_index(&mut group, leader), before);
}

#[test]
fn the_leader_reports_locks_and_owed_rows_after_their_lifetime_whatever_wall_clocks_say() {
    let mut shard = Shard::holding_b();
    shard.group.attach_liveness();
    granted(shard.write(lock(2, &["a"])));
    shard.write(commit(2, &[], &[row("z", "1")]));
    shard.set_wall_clocks_back();
    shard.group.pass(900 * MS);
    assert_eq!(shard.group.overdue, []);
    let both = [1, 2].map(|n| Overdue { shard: KeyRange::whole(), transaction: transaction(n) });
    for wait in [400 * MS, 500 * MS] {
        shard.group.pass(wait);
        assert_eq!(std::mem::take(&mut shard.group.overdue), both);
    }
    assert_eq!([release(1, &[]), forget(2)].map(|end| shard.write(end)), [DONE, DONE]);
    shard.group.pass(2000 * MS);
    assert_eq!(shard.group.overdue, []);
}

#[test]
fn further_lock_requests_renew_the_lifetime_for_at_most_eight_seconds() {
    let mut shard = Shard::holding_b();
    shard.group.attach_liveness();
    let renew = |shard: &mut Shard, lifetime_ms| {
        let transaction = Transaction { lifetime_ms, ..transaction(1) };
        granted(shard.write(take(Lock { transaction, ..lock_of(1, &[]) })));
    };
    for (lifetime_ms, wait) in [(1000, 700), (1000, 700), (1000, 700), (3000, 2700), (8000, 3000)] {
        renew(&mut shard, lifetime_ms);
        shard.group.pass(wait * MS);
        assert_eq!(shard.group.overdue, [], "after {wait} of {lifetime_ms} ms");
    }
    renew(&mut shard, 8000);
    shard.group.pass(500 * MS);
    assert_eq!(shard.group.overdue.len(), 1);

    // A renewal that arrives after the end locks nothing.
    assert_eq!(shard.write(release(1, &[])), DONE);
    assert_eq!(shard.write(lock(1, &[])), CONFLICT);
    // Nor does one for a transaction that the shard does not know.
    assert_eq!(shard.write(lock(2, &[])), CONFLICT);
}

#[test]
fn a_long_command_renews_its_locks_for_a_minute_more() {
    let mut shard = Shard::holding_b();
    shard.group.attach_liveness();
    for _ in 0..8 {
        assert_eq!(shard.group.overdue, []);
        let transaction = Transaction { lifetime_ms: 10_000, ..transaction(1) };
        granted(shard.write(take(Lock { transaction, ..lock_of(1, &[]) })));
        shard.group.pass(9000 * MS);
    }
    assert_ne!(shard.group.overdue, []);
}

#[test]
fn requests_that_wait_for_a_long_command_are_deferred() {
    let mut shard = Shard::holding_b();
    shard.group.attach_liveness();
    let mut read = shard.waiting(get("b"));
    for _ in 0..4 {
        granted(shard.write(lock(1, &[])));
        shard.group.pass(500 * MS);
    }
    assert_eq!(read.try_recv(), Ok(Err(flotilla_shard::calls::DEFERRED)));
}

#[test]
fn an_overdue_transaction_keeps_no_other_from_its_locks() {
    let mut shard = Shard::holding_b();
    let _count = shard.waiting(count());
    shard.group.pass(1300 * MS);
    assert_eq!(shard.write(lock_waiting(2, &["b"])), CONFLICT, "it would keep its other keys");
    granted(shard.write(lock(3, &["a"])));
}

#[test]
fn requests_that_wait_for_a_lock_end_at_their_deadline_without_effect() {
    let mut shard = Shard::holding_b();
    let operations = [get("b"), Operation::Write(put("b", "late"))];
    let waiters = operations.map(|it| shard.group.request(shard.leader, it, 300 * MS));
    shard.group.pass(450 * MS);
    assert_eq!(waiters.map(refused).to_vec(), vec![Refusal::Timeout { maybe_committed: false }; 2]);
    shard.write(release(1, &[]));
    assert_eq!(shard.value("b"), "old");
}

#[test]
fn a_change_of_leader_refuses_what_waits_and_keeps_the_locks() {
    let mut shard = Shard::holding_b();
    let writes = [put("b", "lost"), lock_waiting(2, &["b"])].map(|it| shard.waiting_write(it));
    let reads = [get("b"), count(), drain()].map(|it| shard.waiting(it));
    shard.hand_over(shard.follower());
    for waiter in writes.into_iter().chain(reads) {
        assert!(matches!(refused(waiter), Refusal::NotLeader { .. }));
    }
    let read = shard.waiting(get("b"));
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(values(answered(read)), "new");
    assert_eq!(shard.value("b"), "new");
}

/// Leaves three transactions unfinished: 1 has locked a key and a range, 2 has committed and owes
/// rows to other shards, and 3 was aborted.
fn leave_unfinished(shard: &mut Shard) {
    granted(shard.write(take(Lock { ranges: vec![KeyRange::prefix("r/")], ..lock_of(1, &["b"]) })));
    granted(shard.write(lock(2, &["a"])));
    assert_eq!(shard.write(commit(2, &[row("a", "new")], &[row("z", "new")])), COMMITTED);
    assert_eq!(shard.write(resolve(3)), DONE);
}

fn assert_can_be_finished(shard: &mut Shard) {
    shard.group.overdue.clear();
    shard.group.pass(1300 * MS);
    let reported = Vec::from_iter(shard.group.overdue.iter().map(|it| it.transaction.clone()));
    assert_eq!(reported, [1, 2].map(transaction));
    for late in [lock(3, &["free"]), lock(4, &["b"]), lock(4, &["r/absent"])] {
        assert_eq!(shard.write(late), CONFLICT);
    }
    assert_eq!(shard.write(resolve(2)), owed(&[row("z", "new")]));
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(values(shard.answer(page(9, false))), "new new");
}

#[test]
fn locks_and_owed_rows_outlast_a_restart_from_the_log_or_a_checkpoint() {
    for has_checkpoint in [false, true] {
        let mut shard = Shard::with(&[]);
        leave_unfinished(&mut shard);
        if has_checkpoint {
            checkpoint_all(&mut shard.group);
        }
        (1..=3).for_each(|n| shard.group.restart(n));
        shard.leader = shard.group.elect();
        assert_can_be_finished(&mut shard);
    }
}

#[test]
fn locks_and_owed_rows_reach_a_follower_in_a_snapshot() {
    let mut shard = Shard::with(&[]);
    let absent = shard.follower();
    shard.group.cut = vec![NodeId(absent)];
    leave_unfinished(&mut shard);
    shard.group.checkpoint(shard.leader);
    shard.group.conditions.log_keep_bytes = 0;
    shard.group.event(shard.leader, Event::Trim);
    shard.group.cut.clear();
    shard.group.pass(2000 * MS);
    assert_eq!(shard.group.snapshots_sent, 1);
    shard.hand_over(absent);
    assert!(shard.marks("a").written_at > 0);
    assert_can_be_finished(&mut shard);
}

#[test]
fn a_backup_waits_for_locks_and_refuses_new_ones_until_it_is_confirmed() {
    let mut shard = Shard::holding_b();
    let draining = shard.waiting(drain());
    assert_eq!(shard.write(lock(2, &["a"])), CONFLICT);
    granted(shard.write(lock(1, &["c"])));
    shard.write(release(1, &[row("b", "new")]));
    assert_eq!(answered(draining), CUT_DONE);
    assert_eq!(shard.write(lock_waiting(3, &["a"])), CONFLICT);
    assert!(shard.pin() >= VERSION, "it has the rows");
    assert_eq!(shard.answer(cut(CutStep::Confirm)), CUT_DONE);
    granted(shard.write(lock(4, &["a"])));
}

#[test]
fn a_backup_that_waits_for_a_long_lock_holds_no_write_back_and_new_locks_for_two_seconds() {
    let mut shard = Shard::holding_b();
    let _draining = shard.waiting(drain());
    shard.group.pass(1900 * MS);
    assert!(matches!(shard.write(put("a", "1")), WriteOutcome::Put { written: true, .. }));
    assert_eq!(shard.write(lock(2, &["a"])), CONFLICT);
    shard.group.pass(200 * MS);
    granted(shard.write(lock(3, &["a"])));
}

#[test]
fn a_backup_does_not_wait_for_a_lock_that_was_only_waiting() {
    let mut shard = Shard::holding_b();
    let next = shard.waiting_write(lock_waiting(2, &["b"]));
    let draining = shard.waiting(drain());
    shard.write(release(1, &[]));
    assert_eq!((written(next), answered(draining)), (CONFLICT, CUT_DONE));
}

#[test]
fn a_new_leader_renews_and_commits_a_transaction_but_tells_it_no_further_times() {
    let mut shard = Shard::with(&["a", "b", "c"]);
    let first_ms = granted(shard.write(lock(1, &["a"]))).now_ms;
    shard.set_wall_clocks_back();
    assert!(granted(shard.write(lock(1, &["b"]))).now_ms >= first_ms);
    shard.hand_over(shard.follower());
    granted(shard.write(lock(1, &[])));
    for text in ["b", "c"] {
        assert_eq!(shard.write(lock(1, &[text])), CONFLICT);
    }
    shard.write(commit(1, &[row("b", "new")], &[]));
    assert_eq!(shard.value("b"), "new");
}

#[test]
fn a_new_leader_keeps_no_rows_beside_a_lock() {
    let mut shard = Shard::with(&[]);
    assert_eq!(shard.answer(drain()), CUT_DONE);
    shard.hand_over(shard.follower());
    granted(shard.write(lock(1, &["b"])));
    assert_eq!(shard.answer(cut(CutStep::Pin)), CUT_OVER);
}

#[test]
fn a_backup_passes_only_locks_whose_anchor_is_lost() {
    let mut shard = Shard::holding_b();
    let mut other = lock_of(2, &["c"]);
    other.transaction.anchor = key("c");
    granted(shard.write(take(other)));
    let draining = shard.waiting(cut(CutStep::Drain { lost: vec![KeyRange::prefix("a")] }));
    shard.write(release(2, &[]));
    assert_eq!(answered(draining), CUT_DONE);
    shard.pin();
}

/// A transaction's rows can have a lower version than other writes that were applied while it held
/// its lock.
#[test]
fn an_incremental_backup_has_the_rows_of_a_transaction() {
    let mut shard = Shard::with(&["a", "b"]);
    let since = shard.pin() + 1;
    shard.answer(cut(CutStep::Release));
    let version = granted(shard.write(lock(1, &["b"]))).version + 1;
    (0..3).for_each(|_| drop(shard.write(put("c", "new"))));
    shard.write(release_at(1, version, &[row("b", "new")]));
    shard.group.checkpoint(shard.leader);
    shard.pin();
    let chunk = shard.answer(cut(CutStep::Chunk { after: None, since, bytes_max: 1 << 20 }));
    let Answer::Cut(CutAnswer::Chunk(chunk)) = chunk else { panic!("{chunk:?}") };
    let found = rows_of(&chunk.rows).unwrap().into_iter().map(|(key, _)| key);
    assert_eq!(Vec::from_iter(found), keys(&["b", "c"]));
}

#[test]
fn a_backup_that_was_given_up_while_it_waited_refuses_no_more_locks() {
    let mut shard = Shard::holding_b();
    let _draining = shard.waiting(drain());
    assert_eq!(shard.answer(cut(CutStep::Release)), CUT_DONE);
    shard.write(release(1, &[]));
    granted(shard.write(lock(2, &["a"])));
}

/// A waiting request of transaction `n` for shared locks on these keys, and on the range from x on.
fn share(n: u64, texts: &[&str]) -> Lock {
    let ranges = vec![KeyRange::empty(), KeyRange::new("x", None)];
    Lock { reads: keys(texts), ranges, waits: true, ..lock_of(n, &[]) }
}

#[test]
fn shared_locks_stop_writers_but_no_reader() {
    let mut shard = Shard::with(&["a", "b", "c"]);
    granted(shard.write(take(share(1, &["a"]))));
    granted(shard.write(take(share(2, &["a"]))));
    checkpoint_all(&mut shard.group);
    (1..=3).for_each(|n| shard.group.restart(n));
    shard.leader = shard.group.elect();
    assert_eq!(shard.value("a"), "old");
    assert_eq!(values(shard.answer(page(9, false))), "old old old");
    let fenced = |text| Write::Conditional {
        requirements: vec![Requirement { key: key("a"), expect: None }],
        rows: vec![row(text, "new")],
    };
    assert!(matches!(shard.write(fenced("b")), WriteOutcome::Batch { written: true, .. }));
    granted(shard.write(take(share(4, &["a"]))));
    shard.write(release(1, &[]));
    assert_eq!(shard.write(lock(4, &["a"])), CONFLICT, "no upgrade beside another reader");
    assert_eq!(shard.write(lock_reading(3, &["y"])), CONFLICT);
    let clear = Write::DeleteRange { range: KeyRange::only(&key("a")) };
    let mut writers = [fenced("a"), put("y", "new"), clear].map(|it| shard.waiting_write(it));
    assert_eq!(shard.write(commit(2, &[], &[])), COMMITTED);
    granted(shard.write(lock(4, &["a"])));
    writers.iter_mut().for_each(assert_waits);
    shard.write(release(4, &[]));
    writers.into_iter().for_each(|it| drop(written(it)));
}

#[test]
fn a_writer_goes_before_later_shared_locks() {
    let mut shard = Shard::holding_b();
    granted(shard.write(take(share(2, &["a"]))));
    granted(shard.write(take(share(3, &["a"]))));
    let writer = shard.waiting_write(put("a", "new"));
    let mut later = shard.waiting_write(take(share(4, &["a"])));
    let further = |n| take(Lock { waits: false, ..share(n, &["a"]) });
    assert_eq!(shard.write(further(1)), CONFLICT);
    granted(shard.write(further(2)));
    shard.write(release(3, &[]));
    assert_waits(&mut later);
    shard.write(release(2, &[]));
    written(writer);
    assert_eq!(granted(written(later)).rows[0].as_ref().unwrap().value, "new");
}

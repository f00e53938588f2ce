//! Long calls: they hold their keys, outlast their requests, and share the node's memory.

use crate::common::*;
use crate::replica::ready;
use bytes::Bytes;
use flotilla_shard::calls::*;
use flotilla_shard::machine::Overlay;
use flotilla_shard::*;
use std::time::{Duration, Instant};

const MS: Duration = Duration::from_millis(1);

/// Increments the first key of a call. Its body says what else it does; only a call without one is short.
struct Runner;

impl RunCalls for Runner {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn is_write(&self, call: &Call) -> bool {
        call.body != "script" && !call.body.ends_with(b"read")
    }

    fn run(&self, call: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd {
        let is_large = call.body == "large";
        if deadline.is_some() && !call.body.is_empty()
            || is_large && !allowance::allows_work(40 << 20)
        {
            return CallEnd::TooLong;
        }
        if call.body.ends_with(b"read") {
            overlay.value(&call.keys[0]).unwrap();
            if call.body == "logged read" {
                overlay.insist_on_log();
            }
            return CallEnd::Read(Bytes::new());
        }
        if call.body == "listing" {
            overlay.keys(&KeyRange::whole(), |_| true).unwrap();
        }
        let end = Increment.run(call, overlay, deadline);
        if is_large { CallEnd::Done(vec![0; LARGE_REPLY_BYTES + 1].into()) } else { end }
    }
}

/// A shard whose short calls run at once, and whose long ones end when the test says so.
struct Shard {
    group: Group,
    leader: u64,
    runs: Vec<CallBatch>,
}

impl Shard {
    fn new() -> Shard {
        let (group, leader) = ready();
        HOLD_CALLS.set(true);
        Shard { group, leader, runs: Vec::new() }
    }

    fn call(&mut self, sequence: u64, body: &'static str, keys: &[&'static str]) -> Waiter {
        let keys = keys.iter().copied().map(Bytes::from).collect();
        let call = Write::Call(Box::new(Call { keys, guards: Vec::new(), body: body.into() }));
        let origin =
            Origin { session: 9, session_born_ms: u64::MAX, sequence, lowest_unacknowledged: 1 };
        let (operation, consistency) = (Operation::Write(call), Consistency::Linearizable);
        let waiter = self.group.request_as(self.leader, operation, 5000 * MS, origin, consistency);
        self.settle();
        waiter
    }

    fn put(&mut self, key: &str, value: &str) -> Waiter {
        let waiter = self.group.request(self.leader, Operation::Write(put(key, value)), 5000 * MS);
        self.settle();
        waiter
    }

    fn settle(&mut self) {
        self.group.settle();
        while let Some((n, batch)) = HELD_CALLS.with_borrow_mut(Vec::pop) {
            match batch.is_long {
                true => self.runs.push(batch),
                false => self.group.event(n, batch.perform(&Runner)),
            }
            self.group.settle();
        }
    }

    fn pass(&mut self, time: Duration) {
        self.group.pass(time);
        self.settle();
    }

    fn end_run(&mut self) {
        self.group.event(self.leader, self.runs.remove(0).perform(&Runner));
        self.settle();
        self.pass(20 * MS);
    }

    fn value(&mut self, key: &str) -> String {
        self.group.value(self.leader, key).unwrap_or_default()
    }
}

fn is_done(waiter: &mut Waiter) -> bool {
    waiter.try_recv().is_ok_and(|result| result.is_ok())
}

#[test]
fn a_long_write_holds_only_the_writers_of_its_keys_and_they_go_before_the_next() {
    let mut shard = Shard::new();
    let (mut first, mut second) =
        (shard.call(1, "command", &["a", "b"]), shard.call(2, "command", &["b", "a"]));
    assert_eq!(shard.runs.len(), 1, "crossing keys are taken together");
    let mut writers = [shard.put("b", "10"), shard.call(3, "", &["a"])];
    assert!(is_done(&mut shard.put("c", "1")) && is_done(&mut shard.call(4, "", &["c"])));
    assert_eq!([shard.value("a"), shard.value("b")], ["", ""], "reads pass");
    shard.end_run();
    assert!(is_done(&mut first) && writers.iter_mut().all(is_done));
    shard.end_run();
    assert!(is_done(&mut second));
    assert_eq!([shard.value("a"), shard.value("b")], ["2", "11"]);
}

#[test]
fn a_script_holds_its_keys_after_one_conflict() {
    let mut shard = Shard::new();
    let mut script = shard.call(1, "script", &["a"]);
    for value in ["10", "20"] {
        assert_eq!(is_done(&mut shard.put("a", value)), value == "10");
        shard.pass(400 * MS);
        shard.end_run();
    }
    assert!(is_done(&mut script));
    assert_eq!(shard.value("a"), "20");
}

#[test]
fn a_read_is_still_deferred_after_a_conflict() {
    let mut shard = Shard::new();
    let mut read = shard.call(1, "logged read", &["a"]);
    assert!(is_done(&mut shard.put("a", "1")));
    shard.end_run();
    shard.pass(1100 * MS);
    assert_eq!(read.try_recv(), Ok(Err(DEFERRED)));
    shard.end_run();
    assert!(is_done(&mut shard.call(1, "logged read", &["a"])));
}

#[test]
fn a_read_outlasts_the_pieces_of_a_handover() {
    let mut shard = Shard::new();
    shard.pass(500 * MS);
    assert!(shard.group.leased(shard.leader));
    let mut read = shard.call(1, "read", &["a"]);
    let giver = shard.group.member(shard.leader).replica.descriptor().clone();
    let range = KeyRange::new("m", None);
    let split = Handover { giver, taker: GroupId(98), range: range.clone(), is_downward: true };
    let give = Operation::Write(Write::Handover(Box::new(HandoverStep::Give(split, range))));
    let done = Answer::Written(WriteOutcome::Handover(HandoverOutcome::Done));
    assert_eq!(shard.group.answer(shard.leader, give), Ok(done));
    shard.end_run();
    assert!(is_done(&mut read));
}

#[test]
fn a_slow_write_that_lists_keys_in_a_busy_shard_becomes_a_transaction() {
    let mut shard = Shard::new();
    let mut listing = shard.call(1, "listing", &["a"]);
    assert!(is_done(&mut shard.put("other", "1")));
    shard.pass(400 * MS);
    shard.end_run();
    let locked = Answer::Written(WriteOutcome::Failed(CommandFailure::Locked));
    assert_eq!(listing.try_recv(), Ok(Ok(locked)));
}

#[test]
fn thousands_of_writers_of_a_held_key_leave_the_budget_to_others() {
    let mut shard = Shard::new();
    let _long = shard.call(1, "command", &["a"]);
    let mut writers: Vec<_> = (0..5000).map(|_| shard.put("a", "1")).collect();
    shard.pass(50 * MS);
    assert!(shard.group.budget.used_bytes() < 20_000);
    assert_eq!(writers[4999].try_recv(), Ok(Err(DEFERRED)));
}

#[test]
fn a_run_outlasts_its_requests_and_takes_effect_only_with_one() {
    let mut shard = Shard::new();
    for _ in 0..12 {
        let mut attempt = shard.call(1, "command", &["a"]);
        shard.pass(1100 * MS);
        assert_eq!(attempt.try_recv(), Ok(Err(DEFERRED)));
    }
    shard.end_run();
    assert_eq!(shard.value("a"), "");
    assert!(is_done(&mut shard.call(1, "command", &["a"])) && shard.runs.is_empty());
    assert_eq!(shard.value("a"), "1");
}

#[test]
fn a_run_that_no_request_joins_is_cancelled_and_frees_its_keys() {
    let mut shard = Shard::new();
    let _left = shard.call(1, "command", &["a"]);
    shard.pass(3200 * MS);
    assert!(shard.runs[0].allowance.as_ref().unwrap().is_cancelled());
    assert!(is_done(&mut shard.put("a", "10")));
    shard.end_run();
    assert_eq!(shard.value("a"), "10");
}

#[test]
fn a_holder_that_has_lost_its_lead_unawares_writes_nothing() {
    let mut shard = Shard::new();
    let (old, mut long) = (shard.leader, shard.call(1, "command", &["a"]));
    shard.group.cut.push(NodeId(old));
    shard.group.suspended = Some(old);
    shard.leader = shard.group.elect();
    assert!(is_done(&mut shard.put("a", "10")));
    shard.group.suspended = None;
    shard.group.cut.clear();
    shard.group.event(old, shard.runs.remove(0).perform(&Runner));
    shard.pass(500 * MS);
    assert!(long.try_recv().unwrap().is_err());
    assert_eq!(shard.value("a"), "10");
}

#[test]
fn large_runs_take_turns_and_their_replies_are_announced_before_they_write() {
    let mut shard = Shard::new();
    let (mut first, mut second) = (shard.call(1, "large", &["a"]), shard.call(2, "large", &["b"]));
    shard.end_run();
    assert_eq!((first.try_recv(), shard.value("a")), (Ok(Err(DEFERRED_FOR_REPLY)), String::new()));
    shard.end_run();
    assert!(second.try_recv().is_err() && shard.runs.is_empty(), "it waits for memory");
    assert!(is_done(&mut shard.put("b", "10")), "and holds no key meanwhile");
    assert!(is_done(&mut shard.call(1, "large", &["a"])));
    shard.end_run();
    assert_eq!(second.try_recv(), Ok(Err(DEFERRED_FOR_REPLY)));
    assert!(is_done(&mut shard.call(2, "large", &["b"])));
    assert_eq!([shard.value("a"), shard.value("b")], ["1", "11"]);
}

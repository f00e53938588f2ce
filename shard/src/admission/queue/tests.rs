//! Tests of the admission queue: fair order, expiry, and no lost wakeups.

use super::*;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Wake;
use std::thread;

const LONG: Duration = Duration::from_secs(60);

/// A budget of 100 KB, and a permit that uses all of it.
fn full() -> (Budget, Permit) {
    let budget = Budget::new(100_000);
    let all = budget.acquire(100_000).expect("nothing is held");
    (budget, all)
}

fn admit(budget: &Budget, group: u64, bytes: u64) -> Admission {
    budget.admit(Some(GroupId(group)), bytes, || Instant::now() + LONG)
}

/// Submits a request that must be queued.
fn wait(budget: &Budget, group: u64, bytes: u64) -> Waiting {
    match admit(budget, group, bytes) {
        Admission::Waits(waiting) => waiting,
        admission => panic!("{admission:?}"),
    }
}

fn poll(waiting: &mut Waiting) -> Poll<Option<Permit>> {
    Pin::new(waiting).poll(&mut Context::from_waker(Waker::noop()))
}

fn is_admitted(waiting: &mut Waiting) -> bool {
    matches!(poll(waiting), Poll::Ready(Some(_)))
}

#[test]
fn a_request_without_room_waits_and_no_later_one_passes_it() {
    let (budget, all) = full();
    let mut first = wait(&budget, 1, 30_000);
    let mut second = wait(&budget, 1, 30_000);
    assert!(poll(&mut first).is_pending() && budget.is_crowded());
    drop(all);
    // The third request needs more bytes than are left.
    let mut third = wait(&budget, 1, 60_000);
    let Poll::Ready(Some(permit)) = poll(&mut first) else { panic!("it is its turn") };
    assert!(is_admitted(&mut second) && poll(&mut third).is_pending());
    drop(permit);
    assert!(is_admitted(&mut third));
    assert_eq!((budget.used_bytes(), budget.is_crowded()), (0, false));
    assert!(matches!(admit(&budget, 1, 1), Admission::Admitted(_)));
}

/// One connection's pipeline fills the admission queue of its shard; a small request and a request
/// for another shard arrive later.
#[test]
fn shards_take_turns_and_small_requests_pass_large_ones() {
    let budget = Budget::new(100_000);
    let (_most, rest) = (budget.acquire(70_000), budget.acquire(30_000));
    let mut busy: Vec<Waiting> = (0..4).map(|_| wait(&budget, 1, 10_000)).collect();
    let mut quiet = wait(&budget, 2, 10_000);
    let mut small = wait(&budget, 1, 100);
    drop(rest);
    let mut held = Vec::new();
    for waiting in [&mut small, &mut quiet] {
        let Poll::Ready(Some(permit)) = poll(waiting) else { panic!("its turn came first") };
        held.push(permit);
    }
    let busy: Vec<_> = busy.iter_mut().map(poll).collect();
    let admitted = busy.iter().filter(|polled| polled.is_ready()).count();
    assert_eq!(admitted, 1, "of the busy shard");
}

/// Shards that have lost their quorum finish nothing, however many they are.
#[test]
fn shards_that_hold_their_share_keep_no_others_waiting() {
    let budget = Budget::new(100_000);
    let mut held = Vec::new();
    let mut stuck = Vec::new();
    for group in 0..20 {
        held.push(budget.acquire_for(GroupId(group), 4_000).expect("there is room"));
        stuck.push(wait(&budget, group, 96_000 - 4_000 * group));
    }
    let Admission::Admitted(_) = admit(&budget, 77, 100) else { panic!("there is room for it") };
    drop(held);
    assert!(stuck.iter_mut().any(is_admitted), "they go on with their own bytes");
}

#[test]
fn a_dropped_request_leaves_its_place_and_its_permit() {
    let (budget, all) = full();
    let (first, second) = (wait(&budget, 1, 100_000), wait(&budget, 2, 50_000));
    let mut third = wait(&budget, 3, 50_000);
    drop(second);
    drop(all);
    // The first request holds a permit, and is dropped before it is polled.
    assert_eq!(budget.used_bytes(), 100_000);
    let finished = || budget.shared.finished_bytes.load(Relaxed);
    let before = finished();
    drop(first);
    assert_eq!(finished(), before, "nothing was done with it");
    assert!(is_admitted(&mut third));
    assert_eq!((budget.used_bytes(), budget.is_crowded()), (0, false));
}

/// A future that is not polled must not block other requests.
#[test]
fn a_permit_that_is_not_fetched_goes_to_the_next() {
    let (budget, all) = full();
    let (mut forgotten, mut next) = (wait(&budget, 1, 100_000), wait(&budget, 2, 100_000));
    drop(all);
    let now = Instant::now();
    budget.tend(now);
    assert!(poll(&mut next).is_pending());
    let finished = || budget.shared.finished_bytes.load(Relaxed);
    let before = finished();
    budget.tend(now + FETCHED_WITHIN);
    assert_eq!(finished(), before, "nothing was done with it");
    assert!(is_admitted(&mut next));
    assert!(matches!(poll(&mut forgotten), Poll::Ready(None)), "it has to ask again");
    assert_eq!((budget.used_bytes(), budget.is_crowded()), (0, false));
}

#[test]
fn waiting_ends_in_time_and_when_the_node_stops() {
    let (budget, _all) = full();
    let now = Instant::now();
    let wait_for = |seconds| match budget.admit(None, 10, || now + Duration::from_secs(seconds)) {
        Admission::Waits(waiting) => waiting,
        admission => panic!("{admission:?}"),
    };
    let (mut long, mut short, mut last) = (wait_for(9), wait_for(1), wait_for(9));
    budget.tend(now + Duration::from_secs(1));
    assert!(matches!(poll(&mut short), Poll::Ready(None)));
    assert!(poll(&mut long).is_pending() && poll(&mut last).is_pending());
    assert_eq!(budget.refusals(Rule::Time), 1);
    budget.end_waiting();
    assert!(matches!((poll(&mut long), poll(&mut last)), (Poll::Ready(None), Poll::Ready(None))));
    assert!(!budget.is_crowded());
}

#[test]
fn waiting_requests_hold_little_memory_and_each_shard_a_part_of_it() {
    let (budget, _all) = full();
    let mut waiting = Vec::new();
    while let Admission::Waits(it) = admit(&budget, 1, 10_000) {
        waiting.push(it);
    }
    assert_eq!(waiting.len(), 5, "as much as is left free");
    assert_eq!(budget.refusals(Rule::Bytes), 1);
    let _other = wait(&budget, 2, 10_000);
}

/// Threads admit, wait, give up and return permits at once: every request ends, and every byte returns.
#[test]
fn no_request_is_forgotten_beside_free_bytes() {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (budget, admitted) = (Budget::new(100_000), AtomicUsize::new(0));
    // The remaining budget fits one or two requests at a time.
    let most = budget.acquire(85_000);
    thread::scope(|scope| {
        for number in 0..4_u64 {
            let (budget, admitted) = (&budget, &admitted);
            scope.spawn(move || {
                let waker = Waker::from(Arc::new(Unpark(thread::current())));
                for round in 0..2_000_u64 {
                    let bytes = 1 + (number * 7_919 + round * 104_729) % 10_000;
                    let permit = match admit(budget, round % 3, bytes) {
                        Admission::Admitted(permit) => Some(permit),
                        Admission::Waits(waiting) if round % 5 == 0 => {
                            drop(waiting);
                            continue;
                        }
                        Admission::Waits(mut waiting) => loop {
                            let mut context = Context::from_waker(&waker);
                            match Pin::new(&mut waiting).poll(&mut context) {
                                Poll::Ready(permit) => break permit,
                                // `tend` is never called, so only a returned permit wakes the
                                // thread.
                                Poll::Pending => thread::park(),
                            }
                        },
                        Admission::Refused => panic!("there is room to wait"),
                    };
                    admitted.fetch_add(usize::from(permit.is_some()), Relaxed);
                }
            });
        }
    });
    assert!(admitted.into_inner() >= 4 * 1_600);
    drop(most);
    assert_eq!((budget.used_bytes(), budget.is_crowded()), (0, false));
}

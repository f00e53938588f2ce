//! The driver against a store in memory with programmed replies.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use flotilla_testkit::{eventually_async, such_that};

use super::*;
use crate::load::target::{
    BoxFuture, Completion, Description, Operation, OperationKind, Outcome, Session, Target,
};
use crate::load::workload::{Distribution, ValueName, Workload};

/// A store in memory that replies in order.
#[derive(Clone)]
struct Store {
    rows: Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>,
    replies: Replies,
    in_flight_max: Arc<AtomicUsize>,
    stall: Option<(Instant, Instant)>,
}

#[derive(Clone, Copy)]
enum Replies {
    Well,
    /// One in ten operations is refused, and one is lost.
    Badly,
    Never,
    /// Each reply comes a millisecond after its operation.
    Late,
}

impl Store {
    fn new(replies: Replies) -> Store {
        Store { rows: Arc::default(), replies, in_flight_max: Arc::default(), stall: None }
    }

    fn target(&self) -> Arc<dyn Target> {
        Arc::new(self.clone())
    }
}

impl Target for Store {
    fn describe(&self) -> Description {
        Description { name: "test".to_owned(), ..Description::default() }
    }

    fn processes(&self) -> Vec<u32> {
        Vec::new()
    }

    fn takes_batches(&self) -> bool {
        true
    }

    fn connect<'a>(&'a self, _client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>> {
        // The session resets this timer to delay a reply.
        let timer = Box::pin(tokio::time::sleep(Duration::ZERO));
        let session = StoreSession { store: self.clone(), queue: VecDeque::new(), timer, count: 0 };
        Box::pin(async { Ok(Box::new(session) as Box<dyn Session>) })
    }
}

struct StoreSession {
    store: Store,
    queue: VecDeque<(u64, Operation)>,
    timer: Pin<Box<tokio::time::Sleep>>,
    count: u64,
}

impl StoreSession {
    fn apply(&mut self, operation: Operation) -> Outcome {
        self.count += 1;
        if matches!(self.store.replies, Replies::Badly) {
            match self.count % 10 {
                3 => return Outcome::NoEffect("BUSY".into()),
                7 => return Outcome::lost(operation.is_write(), "lost"),
                _ => {}
            }
        }
        let mut rows = self.store.rows.lock().unwrap();
        let mut put = |key: &[u8], value: &[u8]| rows.insert(key.to_vec(), value.to_vec());
        match operation {
            Operation::Put { key, value } => {
                put(&key, &value);
                Outcome::WRITTEN
            }
            Operation::PutMany { pairs } => {
                pairs.iter().for_each(|(key, value)| drop(put(key, value)));
                Outcome::WRITTEN
            }
            Operation::Get { key } => {
                Outcome::read(rows.get(&key[..]).map(|value| value.clone().into()))
            }
            other => panic!("{other:?}"),
        }
    }
}

impl Session for StoreSession {
    fn submit(&mut self, tag: u64, operation: Operation) {
        self.queue.push_back((tag, operation));
        if matches!(self.store.replies, Replies::Late) {
            self.timer.as_mut().reset((Instant::now() + Duration::from_millis(1)).into());
        }
        self.store.in_flight_max.fetch_max(self.queue.len(), Ordering::Relaxed);
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        if matches!(self.store.replies, Replies::Never) || self.queue.is_empty() {
            return Poll::Pending;
        }
        if matches!(self.store.replies, Replies::Late)
            && self.timer.as_mut().poll(context).is_pending()
        {
            return Poll::Pending;
        }
        if let Some((from, until)) = self.store.stall
            && (from..until).contains(&Instant::now())
        {
            self.timer.as_mut().reset(until.into());
            if self.timer.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
        }
        while let Some((tag, operation)) = self.queue.pop_front() {
            let outcome = self.apply(operation);
            done.push(Completion { tag, outcome });
        }
        Poll::Ready(())
    }
}

fn workload(name: &str) -> Workload {
    Workload { keys: 1_000, value_bytes: 100, ..Workload::named(name).unwrap() }
}

#[tokio::test]
async fn each_key_is_put_once_and_every_value_differs() {
    let store = Store::new(Replies::Well);
    let options = DriveOptions {
        clients: 7,
        pipeline: 3,
        threads: 2,
        end: End::EachKeyOnce,
        ..DriveOptions::default()
    };
    let driven = drive(&store.target(), &workload("a"), &options).await.unwrap();
    assert_eq!(driven.per_operation[&OperationKind::Put].count(), 1_000);
    assert_eq!(driven.user_bytes_written, 116_000);
    assert!(driven.is_clean());
    let rows = store.rows.lock().unwrap();
    assert_eq!(rows.len(), 1_000);
    let names: std::collections::BTreeSet<_> =
        rows.values().map(|value| ValueName::of(value)).collect();
    assert_eq!(names.len(), 1_000);
    assert_eq!(store.in_flight_max.load(Ordering::Relaxed), 3, "the pipeline is filled");
}

#[tokio::test]
async fn many_keys_can_go_in_one_put() {
    let store = Store::new(Replies::Well);
    let options = DriveOptions { batch: 16, end: End::EachKeyOnce, ..DriveOptions::default() };
    let driven = drive(&store.target(), &workload("put"), &options).await.unwrap();
    assert_eq!(driven.operations(), 1_000, "a key is an operation");
    assert_eq!(store.rows.lock().unwrap().len(), 1_000);
}

#[tokio::test]
async fn a_drive_can_end_by_operations_and_counts_errors_and_unknown_outcomes_separately() {
    let store = Store::new(Replies::Badly);
    let options =
        DriveOptions { clients: 1, end: End::Operations(1_000), ..DriveOptions::default() };
    let driven = drive(&store.target(), &workload("put"), &options).await.unwrap();
    assert_eq!(driven.operations(), 800);
    assert_eq!(driven.errors["BUSY"], 100);
    assert_eq!(driven.unknown["lost"], 100);
    let driven = drive(&store.target(), &workload("c"), &options).await.unwrap();
    assert_eq!(driven.errors["lost"], 100, "a lost read had no effect");
    assert!(driven.unknown.is_empty());
}

#[tokio::test]
async fn a_closed_loop_counts_seconds_without_the_warm_up() {
    let store = Store::new(Replies::Well);
    let options = DriveOptions {
        clients: 2,
        threads: 2,
        warmup: Duration::from_millis(300),
        end: End::After(Duration::from_secs(2)),
        ..DriveOptions::default()
    };
    // Retry, because a busy machine can stall a run for a second. A measurement bug would show in
    // every run.
    eventually_async("a drive has operations in each second and ends in time", async || {
        let driver = Driver::start(&store.target(), &workload("c"), &options).await.unwrap();
        let measure_from = driver.measure_from();
        driver.warmed_up().await;
        assert!(Instant::now() >= measure_from);
        let driven = driver.finish().await.unwrap();
        let in_series: u64 = driven.series.iter().map(|second| second.operations).sum();
        assert!(in_series <= driven.operations());
        assert!(driven.misses > 0, "nothing was filled");
        such_that((driven.series, driven.elapsed), |(series, elapsed)| {
            series.len() == 2
                && series.iter().all(|second| second.operations > 0 && second.p99_ms > 0.0)
                && (1.9..3.0).contains(&elapsed.as_secs_f64())
        })
    })
    .await;
}

#[tokio::test]
async fn a_second_drive_with_the_same_options_has_only_its_own_seconds() {
    let store = Store::new(Replies::Well);
    let end = End::After(Duration::from_secs(1));
    let options = DriveOptions { clients: 1, end, ..DriveOptions::default() };
    for _ in 0..2 {
        let driven = drive(&store.target(), &workload("c"), &options).await.unwrap();
        assert_eq!(driven.series.len(), 1);
    }
}

#[tokio::test]
async fn a_stall_counts_for_all_that_were_due_in_an_open_loop() {
    let options = DriveOptions {
        clients: 4,
        rate: Some(1_000.0),
        spacing: Spacing::Even,
        end: End::After(Duration::from_millis(1_500)),
        ..DriveOptions::default()
    };
    // Retry, because a busy machine adds its own stalls. A measurement bug would show in every run.
    eventually_async("a drive shows the planted stall and no other", async || {
        let begin = Instant::now();
        let mut store = Store::new(Replies::Well);
        // No replies from 0.5 to 1 s after the beginning.
        store.stall =
            Some((begin + Duration::from_millis(500), begin + Duration::from_millis(1_000)));
        let driven = drive(&store.target(), &workload("put"), &options).await.unwrap();
        let puts = &driven.per_operation[&OperationKind::Put];
        // A third of the operations were due during the stall and waited a quarter of a second on
        // average, though only four were in flight at a time.
        let waited = puts.histogram().count_between(50_000_000, u64::MAX);
        such_that((puts.count(), waited, puts.quantile_ms(0.99)), |(count, waited, p99_ms)| {
            (1_490..=1_500).contains(count) && (400..=520).contains(waited) && *p99_ms > 400.0
        })
    })
    .await;
}

#[tokio::test]
async fn operations_not_started_in_time_are_errors_and_writes_without_a_reply_are_unknown() {
    let store = Store::new(Replies::Never);
    let options = DriveOptions {
        clients: 2,
        rate: Some(500.0),
        spacing: Spacing::Even,
        end: End::After(Duration::from_millis(200)),
        reply_timeout: Duration::from_millis(1_500),
        ..DriveOptions::default()
    };
    let driven = drive(&store.target(), &workload("put"), &options).await.unwrap();
    assert_eq!(driven.operations(), 0);
    assert_eq!(driven.unknown["no reply in time"], 2);
    let late = driven.errors["not started in time"];
    assert!((95..=98).contains(&late), "{late}");
}

#[tokio::test]
async fn a_planted_slowdown_slows_down() {
    let store = Store::new(Replies::Late);
    // A busy processor slows both runs down. Compare the best result of each, which shows the
    // difference once there is a quiet moment.
    let mut best = [0.0_f64; 2];
    eventually_async("the slowed drive is a fifth slower", async || {
        for (best, slowdown) in best.iter_mut().zip([0.0, 0.5]) {
            let options = DriveOptions {
                clients: 1,
                slowdown,
                end: End::After(Duration::from_secs(1)),
                ..DriveOptions::default()
            };
            let workload = Workload { distribution: Distribution::Uniform, ..workload("c") };
            let driven = drive(&store.target(), &workload, &options).await.unwrap();
            *best = best.max(driven.per_second());
        }
        such_that(best, |best| best[1] < best[0] * 0.8)
    })
    .await;
}

#[tokio::test]
async fn invalid_options_are_refused() {
    let store = Store::new(Replies::Well);
    let plain = DriveOptions::default();
    for (options, words) in [
        (DriveOptions { clients: 0, ..plain.clone() }, "--clients"),
        (DriveOptions { pipeline: 0, ..plain.clone() }, "--pipeline"),
        (
            DriveOptions { rate: Some(1.0), end: End::Operations(1), ..plain.clone() },
            "an open loop ends by time",
        ),
    ] {
        let error = drive(&store.target(), &workload("a"), &options).await.err().unwrap();
        assert!(error.to_string().contains(words), "{error}");
    }
}

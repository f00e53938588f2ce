//! Concurrent calls of a program share parcels, and each still has the result that it would have alone.

use crate::kit::{eventually_async, metric_sum, start_engine, temporary_builder};
use flotilla::{Engine, Error, FORMATS, PutOptions};
use flotilla_engine::host::Host;
use futures_util::FutureExt;
use futures_util::future::{join_all, maybe_done};
use std::time::Duration;

const REQUESTS: &str = "flotilla_router_parcel_requests";
const DISSOLVED: &str = "flotilla_router_parcels_dissolved_total";

async fn start() -> Engine {
    let db = start_engine(temporary_builder().lanes(1)).await;
    eventually_async("the upgrade", async || db.router().cluster().has_format(FORMATS[1])).await;
    db.put("has a leader", "").await.unwrap();
    db
}

/// Starts all calls in their order before the lane runs again, and returns the future of their results.
fn together<F: Future>(
    db: &Engine,
    calls: Vec<F>,
) -> impl Future<Output = Vec<F::Output>> + use<F> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(0);
    db.lanes().unwrap().handles()[0].spawn(async move { receiver.iter().count() });
    sender.send(()).unwrap();
    let mut calls: Vec<_> = calls.into_iter().map(|call| Box::pin(maybe_done(call))).collect();
    calls.iter_mut().for_each(|call| _ = call.now_or_never());
    join_all(calls.into_iter().map(async |mut call| {
        call.as_mut().await;
        call.as_mut().take_output().unwrap()
    }))
}

fn key(number: usize) -> String {
    format!("{number:03}")
}

#[tokio::test]
async fn a_lone_caller_uses_no_parcel_and_concurrent_ones_keep_their_own_results() {
    let db = start().await;
    db.put(key(50), "word").await.unwrap();
    db.put(key(51), i64::MAX.to_string()).await.unwrap();
    assert_eq!(metric_sum(&db, REQUESTS), 0.0);
    let sums = together(&db, (0..100).map(|it| db.add(key(it), it as i64)).collect()).await;
    for (number, sum) in sums.into_iter().enumerate() {
        let key = key(number).into();
        match number {
            50 => assert_eq!(sum, Err(Error::NotANumber { key })),
            51 => assert_eq!(sum, Err(Error::Overflow { key })),
            _ => assert_eq!(sum, Ok(number as i64)),
        }
    }
    assert!(metric_sum(&db, REQUESTS) >= 50.0);
    assert_eq!(metric_sum(&db, DISSOLVED), 0.0);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn writes_of_one_key_keep_their_order_and_each_has_its_own_version() {
    let db = start().await;
    // Every seventh write has a time to live, and so travels alone.
    let options = [PutOptions::new(), PutOptions::new().expires_in(Duration::from_secs(3600))];
    let put =
        |it: usize| db.put_with(key(it % 10), key(it), &options[usize::from(it.is_multiple_of(7))]);
    let versions = together(&db, (0..100).map(put).collect()).await;
    for number in 0..10 {
        let own = versions.iter().skip(number).step_by(10).map(|it| it.clone().unwrap());
        assert!(own.is_sorted_by(|earlier, later| earlier < later), "{versions:?}");
        assert_eq!(db.get(key(number)).await.unwrap().unwrap(), key(90 + number));
    }
    assert!(metric_sum(&db, REQUESTS) > 0.0);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_call_keeps_its_own_timeout_and_a_shutdown_completes_the_others() {
    let db = start().await;
    let no_time = db.with_timeout(Duration::ZERO);
    let put = |it| if it == 10 { &no_time } else { &db }.put(key(it), "1");
    let puts = together(&db, (0..20).map(put).collect());
    let (mut results, stopped) = tokio::join!(puts, db.shutdown());
    assert_eq!(results.remove(10), Err(Error::Timeout { maybe_committed: false }));
    assert!(results.iter().all(Result::is_ok) && stopped.is_ok(), "{results:?}");
}

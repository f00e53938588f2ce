//! Bulk loads: order, progress, memory, and what is stored after an error.

use crate::kit::{REQUEST_TIMEOUT, metric_sum, open_blocking, start_engine, temporary_builder};
use flotilla::{Engine, Error, LoadError};
use flotilla_engine::host::Host;
use futures_util::{StreamExt, stream};
use std::cell::Cell;

/// About a thousand such rows fill a chunk.
const VALUE_BYTES: usize = 2000;

/// Row `number` of a load that writes each of `keys` keys again and again, in no order.
fn row(number: u64, keys: u64) -> (String, String) {
    (format!("{:05}", number * 7919 % keys), format!("{number:08}").repeat(VALUE_BYTES / 8))
}

#[test]
fn the_last_row_of_a_key_wins_while_shards_split_and_all_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let db = open_blocking(directory.path());
    let (taken, mut reports) = (Cell::new(0), Vec::new());
    let rows = (0..5000).inspect(|it| taken.set(*it)).map(|it| row(it, 700));
    let loaded = db.load(rows, |so_far| {
        assert!(taken.get() < so_far.rows + 1100, "more than a chunk was read ahead");
        let (key, value) = row(so_far.rows - 1, 700);
        assert_eq!(db.get(key).unwrap().unwrap(), value);
        // The next chunk is already divided by the shards before this split.
        if reports.is_empty() {
            db.split("00333").unwrap();
        }
        reports.push(so_far);
    });
    let loaded = loaded.unwrap();
    assert_eq!((loaded.rows, loaded.bytes), (5000, 5000 * 2005));
    assert!(reports.len() >= 5 && reports.last() == Some(&loaded), "{reports:?}");
    db.shutdown().unwrap();

    let db = open_blocking(directory.path());
    assert_eq!(db.count(..), Ok(700));
    for (key, value) in (4300..5000).map(|it| row(it, 700)) {
        assert_eq!(db.get(key).unwrap().unwrap(), value);
    }
    db.shutdown().unwrap();
}

#[tokio::test]
async fn an_invalid_row_ends_a_load_after_all_rows_before_it() {
    let db = start_engine(temporary_builder()).await;
    assert_eq!(db.load([("", ""); 0], |_| panic!("nothing was stored")).await.unwrap().rows, 0);
    let largest = "v".repeat(db.limits().value_bytes_max as usize);
    let rows = [("b", &largest[..]), ("a", ""), ("", "1"), ("c", "1")];
    let error = db.load(rows, |_| {}).await.unwrap_err();
    assert!(matches!(error, LoadError { cause: Error::InvalidKey { .. }, uncertain: 0, .. }));
    assert_eq!((error.stored.rows, db.count(..).await), (2, Ok(2)));
    assert!(error.to_string().contains("its first 2 rows: "), "{error}");
    assert!(Error::from(error).maybe_committed());
    let error = db.load([("d", largest + "v")], |_| {}).await.unwrap_err();
    assert!(matches!(Error::from(error), Error::TooLarge { .. }));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_client_continues_its_load_where_a_full_disk_has_stopped_it() {
    let node = start_engine(temporary_builder().split_at(["01000", "02000"])).await;
    let address = node.listen("127.0.0.1:0".parse().unwrap()).unwrap();
    let db = Engine::connect([address.to_string()]).await.unwrap().with_timeout(REQUEST_TIMEOUT);
    let set_full = |is_full| node.lanes().unwrap().set_disk_full(is_full);
    let rows = |first| stream::iter(first..3000).map(|it| row(it, 3000));
    let error = db.load_stream(rows(0), |_| set_full(true)).await.unwrap_err();
    assert_eq!(error.cause, Error::DiskFull);
    assert!(error.stored.rows > 0 && error.uncertain > 0, "{error}");
    assert!(error.to_string().contains(&format!("some of the next {}: ", error.uncertain)));
    assert_eq!(db.count(..).await, Ok(error.stored.rows));
    let stalled = rows(1500).chain(stream::pending());
    assert_eq!(db.load_stream(stalled, |_| {}).await.unwrap_err().cause, Error::DiskFull);
    set_full(false);

    let (loader, rest) = (db.clone(), rows(error.stored.rows));
    tokio::spawn(async move { loader.load_stream(rest, |_| {}).await }).await.unwrap().unwrap();
    assert_eq!(db.count(..).await, Ok(3000));
    assert_eq!(metric_sum(&db, "flotilla_router_transactions_total"), 0.0);
    db.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

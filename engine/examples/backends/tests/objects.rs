//! The suite of `object_store`, and what it leaves out. No test may leave a row behind.

use flotilla::{Bytes, Engine};
use flotilla_backends::objects::Bucket;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, integration};

/// Runs a test on a bucket with shard borders among its blobs and among its paths.
async fn with_bucket(test: impl AsyncFnOnce(&Bucket, &Engine)) {
    let borders =
        ["blobs/8", "objects/", "objects/foo/baz", "objects/mydb/wb/001", "objects/test2"];
    let db = crate::builder().split_at(borders.map(|it| format!("b/{it}"))).start().await.unwrap();
    let bucket = Bucket::new(&db, "b");
    test(&bucket, &db).await;

    let paths = bucket.list(None).map_ok(|object| object.location).boxed();
    bucket.delete_stream(paths).try_collect::<Vec<_>>().await.unwrap();
    assert_eq!(db.count(..).await.unwrap(), 0, "rows have leaked");
    db.shutdown().await.unwrap();
}

mod suite {
    use super::*;

    macro_rules! cases {
        ($bucket:ident: $($name:ident($($argument:expr),*);)*) => {$(
            #[tokio::test]
            async fn $name() {
                with_bucket(async |$bucket, _| integration::$name($($argument),*).await).await;
            }
        )*};
    }

    cases! { bucket:
        put_get_delete_list(bucket);
        put_get_attributes(bucket);
        get_opts(bucket);
        put_opts(bucket, true);
        stream_get(bucket);
        list_uses_directories_correctly(bucket);
        list_with_delimiter(bucket);
        list_with_offset_exclusivity(bucket);
        list_paginated(bucket, bucket);
        rename_and_copy(bucket);
        copy_if_not_exists(bucket);
        copy_rename_nonexistent_object(bucket);
        multipart(bucket, bucket);
        multipart_with_opts(bucket, bucket);
        multipart_put_part_out_of_order(bucket, bucket);
        multipart_race_condition(bucket, true);
        multipart_out_of_order(bucket);
    }

    #[tokio::test]
    async fn get_nonexistent_object() {
        with_bucket(async |bucket, _| {
            let result = integration::get_nonexistent_object(bucket, None).await;
            assert!(matches!(result, Err(Error::NotFound { .. })), "{result:?}");
        })
        .await;
    }
}

/// Bytes whose period is a prime, so that misplaced chunks show.
fn pattern(length: usize) -> Bytes {
    Bytes::from((0..251).collect::<Vec<u8>>().repeat(length / 251 + 1)).slice(..length)
}

#[tokio::test]
async fn an_object_larger_than_a_transaction_is_split_copied_and_read_while_deleted() {
    with_bucket(async |bucket, db| {
        let ([first, copy, last], data) = (["a", "m", "z"].map(Path::from), pattern(50 << 20));
        bucket.put(&first, data.clone().into()).await.unwrap();
        let chunks = db.scan_prefix("b/blobs/").keys_only().into_vec().await.unwrap();
        db.split(&chunks[chunks.len() - 10].key).await.unwrap();
        bucket.copy(&first, &copy).await.unwrap();
        bucket.delete(&first).await.unwrap();
        bucket.rename(&copy, &last).await.unwrap();

        let download = bucket.get(&last).await.unwrap();
        bucket.delete(&last).await.unwrap();
        assert_eq!(db.count(..).await.unwrap(), 0);
        assert!(download.bytes().await.unwrap() == data);
    })
    .await;
}

#[tokio::test]
async fn ranges_cross_chunks_and_parts() {
    with_bucket(async |bucket, _| {
        let (path, data) = (Path::from("a"), pattern(600_000));
        let mut upload = bucket.put_multipart(&path).await.unwrap();
        for part in [0..300_000, 300_000..300_000, 300_000..600_000] {
            upload.put_part(data.slice(part).into()).await.unwrap();
        }
        upload.complete().await.unwrap();
        let edges = [0, 262_143, 262_144, 262_145, 300_000, 300_001, 562_144, 600_000];
        for (at, &start) in edges.iter().enumerate() {
            for &end in &edges[at + 1..] {
                let read = bucket.get_range(&path, start as u64..end as u64).await.unwrap();
                assert!(read == data[start..end], "{start}..{end}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn one_of_several_concurrent_renames_wins() {
    with_bucket(async |bucket, _| {
        let [from, targets @ ..] = ["job", "a", "g", "n", "z"].map(Path::from);
        bucket.put(&from, "work".into()).await.unwrap();
        bucket.rename(&from, &from).await.unwrap();
        let results = join_all(targets.iter().map(|to| bucket.rename(&from, to))).await;
        let losers = results.iter().filter(|it| matches!(it, Err(Error::NotFound { .. })));
        assert_eq!(losers.count(), targets.len() - 1, "{results:?}");
        let winner = &targets[results.iter().position(Result::is_ok).unwrap()];
        assert_eq!(bucket.get(winner).await.unwrap().bytes().await.unwrap(), "work");
        assert_eq!(bucket.list(None).count().await, 1);
    })
    .await;
}

#[tokio::test]
async fn an_upload_is_either_whole_or_gone() {
    with_bucket(async |bucket, _| {
        let path = Path::from("a");
        let mut kept = bucket.put_multipart(&path).await.unwrap();
        let part = kept.put_part("kept".into());
        kept.complete().await.expect_err("its part is not written yet");
        bucket.abort_uploads_before(chrono::DateTime::UNIX_EPOCH).await.unwrap();
        part.await.unwrap();
        kept.complete().await.unwrap();
        kept.abort().await.unwrap();

        let mut abandoned = bucket.put_multipart(&path).await.unwrap();
        abandoned.put_part("early".into()).await.unwrap();
        bucket.abort_uploads_before(chrono::DateTime::<chrono::Utc>::MAX_UTC).await.unwrap();
        abandoned.complete().await.expect_err("it is aborted");
        abandoned.put_part("late".into()).await.expect_err("it is aborted");
        assert_eq!(bucket.get(&path).await.unwrap().bytes().await.unwrap(), "kept");
    })
    .await;
}

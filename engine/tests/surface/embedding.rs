//! [`api`](super::api), continued: counters, batches, ranges, watches and keyspaces.
#![allow(dead_code, reason = "what compiles is the test")]

use super::api::{future, is, kept, plain};
use flotilla::typed::{Key, Typed, TypedScan, Value};
use flotilla::{
    Applied, BlockingEngine, BlockingKeyspace, BlockingScan, BlockingTransaction, BlockingTyped,
    BlockingTypedScan, BlockingWatch, Bytes, Change, Engine, Entry, Error, KeyRange, KeyValue,
    Keyspace, PutOptions, ReadOptions, Scan, SessionName, StepResult, Transaction, Version, Watch,
    WatchPosition, WriteBatch, WriteName,
};
use futures_core::Stream;
use std::time::Duration;

type Outcome<T> = Result<T, Error>;

fn engine(db: &Engine, tx: &Transaction, options: &PutOptions) {
    is::<[Engine; 2]>([db.with_timeout(Duration::MAX), db.with_blocking_reads()]);
    future::<Outcome<bool>>(db.contains_key("k"));
    future::<Outcome<Option<KeyValue>>>(db.first("a".."c"));
    future::<Outcome<Option<KeyValue>>>(db.last(..=b"c"));
    future::<Outcome<u64>>(db.count(KeyRange::whole()));
    future::<Outcome<i64>>(db.add("k", 1));
    future::<Outcome<Option<Bytes>>>(db.update("k", |_: Option<&[u8]>| None));
    future::<Outcome<Applied>>(db.apply(WriteBatch::new()));
    future::<Outcome<Option<Version>>>(db.expire_with("k", options));
    future::<Outcome<i64>>(tx.add("k", 1));
    future::<Outcome<Vec<StepResult>>>(tx.apply(WriteBatch::new()));
    let mut scan: Scan = db.scan(String::new()..).after("k").keys_only().skip_collections();
    future::<Option<Outcome<KeyValue>>>(scan.next_back());
    future::<Outcome<Vec<KeyValue>>>(scan.into_vec());
    is::<PutOptions>(PutOptions::default().if_version(Version::from(u64::from(Version::from(1)))));
}

fn blocking(db: &BlockingEngine, tx: &BlockingTransaction, options: &PutOptions) -> Outcome<()> {
    is::<BlockingEngine>(db.with_timeout(Duration::MAX));
    is::<(bool, u64, i64)>((db.contains_key("k")?, db.count(..)?, db.add("k", 1)?));
    is::<[Option<KeyValue>; 2]>([db.first("a".."c")?, db.last("a"..)?]);
    is::<Option<Bytes>>(db.update("k", |_: Option<&[u8]>| None)?);
    is::<(Applied, Option<Version>)>((db.apply(WriteBatch::new())?, db.expire_with("k", options)?));
    is::<(i64, Vec<StepResult>)>((tx.add("k", 1)?, tx.apply(WriteBatch::new())?));
    is::<Option<Outcome<KeyValue>>>(db.scan(..).after("k").keys_only().next_back());
    is::<BlockingScan>(db.scan(..).skip_collections());
    Ok(())
}

fn batches(batch: &mut WriteBatch, name: (SessionName, WriteName), applied: Applied) {
    batch.add("k", 1).expire("k", Duration::MAX).delete_range("a".."c").delete_prefix("k");
    is::<&mut WriteBatch>(batch.require_present("k").name(name.0, name.1));
    let Applied { version, steps, .. } = applied;
    is::<(Version, Option<i64>)>((version, steps[0].sum()));
    match steps[0] {
        StepResult::Deleted(was) | StepResult::Expires(was) => is::<bool>(was),
        StepResult::Sum(sum) => is::<i64>(sum),
        StepResult::Stored | StepResult::Cleared => {}
        _ => {}
    }
}

fn errors(error: Error) {
    match error {
        Error::NotANumber { key } | Error::Overflow { key } => is::<Bytes>(key),
        Error::WrongType { key, why } => is::<(Bytes, String)>((key, why)),
        Error::FellBehind => {}
        _ => {}
    }
}

fn watches(db: &Engine, mut watch: Watch, change: Change) -> Outcome<()> {
    fn stream<T: Stream<Item = Outcome<Change>> + Send + Unpin + 'static>() {}
    let _ = (stream::<Watch>(), plain::<Change>(), plain::<WatchPosition>());
    let position: WatchPosition = WatchPosition::from_bytes(&watch.position().to_bytes())?;
    is::<&KeyRange>(position.range());
    future::<Outcome<Watch>>(db.watch("a".."c"));
    future::<Outcome<Watch>>(db.watch_prefix("k"));
    future::<Outcome<Watch>>(db.watch_from(&position));
    future::<Option<Outcome<Change>>>(watch.next());
    match change {
        Change::Put(row) => is::<KeyValue>(row),
        Change::Delete(key) => is::<Bytes>(key),
        Change::DeleteRange(range) => is::<KeyRange>(range),
        _ => {}
    }
    let db = db.blocking();
    let [mut watch, ..]: [BlockingWatch; 3] =
        [db.watch(..)?, db.watch_prefix("k")?, db.watch_from(&position)?];
    is::<Option<Change>>(watch.next_within(Duration::MAX)?);
    is::<(Option<Outcome<Change>>, WatchPosition)>((watch.next(), watch.position()));
    Ok(())
}

fn keyspaces(db: &Engine, (read, put): (&ReadOptions, &PutOptions), position: &WatchPosition) {
    let space: Keyspace = db.keyspace("a").keyspace("b");
    let _ = (kept::<Keyspace>(), kept::<BlockingKeyspace>());
    is::<(Bytes, KeyRange)>((space.key("k"), space.range(..)));
    is::<[Scan; 2]>([space.scan("a".."c"), space.scan_prefix("k")]);
    future::<Outcome<Option<Bytes>>>(space.get("k"));
    future::<Outcome<Option<Entry>>>(space.get_with("k", read));
    future::<Outcome<bool>>(space.contains_key("k"));
    future::<Outcome<Version>>(space.put("k", "v"));
    future::<Outcome<Option<Version>>>(space.put_with("k", "v", put));
    future::<Outcome<Option<Version>>>(space.expire_with("k", put));
    future::<Outcome<bool>>(space.delete("k"));
    future::<Outcome<i64>>(space.add("k", 1));
    future::<Outcome<Option<Bytes>>>(space.update("k", |_: Option<&[u8]>| None));
    future::<Outcome<Option<KeyValue>>>(space.first(..));
    future::<Outcome<Option<KeyValue>>>(space.last(..));
    future::<Outcome<u64>>(space.count(..));
    future::<Outcome<()>>(space.delete_range("a".."c"));
    future::<Outcome<()>>(space.clear());
    future::<Outcome<Watch>>(space.watch(..));
    future::<Outcome<Watch>>(space.watch_from(position));
}

fn blocking_keyspaces(
    db: &BlockingEngine,
    (read, put): (&ReadOptions, &PutOptions),
    position: &WatchPosition,
) -> Outcome<()> {
    let space: BlockingKeyspace = db.keyspace("a").keyspace("b");
    is::<(Bytes, KeyRange)>((space.key("k"), space.range(..)));
    is::<[BlockingScan; 2]>([space.scan("a".."c"), space.scan_prefix("k")]);
    is::<[Option<Bytes>; 2]>([space.get("k")?, space.update("k", |_: Option<&[u8]>| None)?]);
    is::<(Option<Entry>, Version)>((space.get_with("k", read)?, space.put("k", "v")?));
    is::<[Option<Version>; 2]>([space.put_with("k", "v", put)?, space.expire_with("k", put)?]);
    is::<[bool; 2]>([space.contains_key("k")?, space.delete("k")?]);
    is::<(i64, u64)>((space.add("k", 1)?, space.count(..)?));
    is::<[Option<KeyValue>; 2]>([space.first(..)?, space.last(..)?]);
    is::<[BlockingWatch; 2]>([space.watch(..)?, space.watch_from(position)?]);
    space.delete_range("a".."c").and_then(|()| space.clear())
}

/// A program's own type.
struct Job;

impl Key for Job {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &mut &[u8]) -> Option<Job> {
        None
    }
}

impl Value for Job {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Result<Job, String> {
        Ok(Job)
    }
}

fn typed(space: &Keyspace, blocking: &BlockingKeyspace, row: &KeyValue) -> Outcome<()> {
    let (jobs, key): (Typed<(u64, Job), Job>, _) = (space.typed(), (1, Job));
    is::<(&Keyspace, Bytes)>((jobs.keyspace(), jobs.key(&key)));
    is::<((u64, Job), Job)>(jobs.decode(row)?);
    future::<Outcome<Option<Job>>>(jobs.get(&key));
    future::<Outcome<Version>>(jobs.put(&key, &Job));
    future::<Outcome<bool>>(jobs.delete(&key));
    future::<Outcome<Option<Job>>>(jobs.update(&key, |job: Option<Job>| job));
    let [mut scan, _]: [TypedScan<_, _>; 2] =
        [jobs.scan(..).limit(1).reverse().after(&key), jobs.scan_prefix(&1_u64)];
    future::<Option<Outcome<((u64, Job), Job)>>>(scan.next());
    future::<Option<Outcome<((u64, Job), Job)>>>(scan.next_back());
    future::<Outcome<Vec<((u64, Job), Job)>>>(scan.into_vec());

    let names: BlockingTyped<i64, String> = blocking.typed();
    is::<(BlockingKeyspace, Bytes)>((names.keyspace(), names.key(&1)));
    is::<[Option<String>; 2]>([names.get(&1)?, names.update(&1, |name| name)?]);
    is::<(Version, bool)>((names.put(&1, &String::new())?, names.delete(&1)?));
    let [mut scan, _]: [BlockingTypedScan<_, _>; 2] =
        [names.scan(1..).limit(1).reverse().after(&1), names.scan_prefix(&1_i64)];
    is::<[Option<Outcome<(i64, String)>>; 2]>([scan.next(), Some(names.decode(row))]);
    Ok(())
}

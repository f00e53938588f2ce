//! [`api`](super::api), continued: open transactions, views, procedures, locks and state machines.
#![allow(dead_code, reason = "what compiles is the test")]

use super::api::{future, is, kept};
use flotilla::typed::{self, Typed, TypedScan, TypedView};
use flotilla::{
    Abort, BlockingEngine, BlockingLock, BlockingOpenTransaction, BlockingReplicated, BlockingScan,
    BlockingTypedScan, BlockingTypedView, BlockingView, Builder, Bytes, Engine, Entry, Error,
    KeyValue, Lock, OpenTransaction, Procedure, PutOptions, Replicated, Rows, Scan, SessionName,
    Snapshot, StateMachine, Version, View, WriteBatch, WriteName,
};
use std::io;
use std::time::{Duration, SystemTime};

type Outcome<T> = Result<T, Error>;
type OwnError = Box<dyn std::error::Error + Send + Sync>;

fn transactions(db: &Engine, snapshot: &Snapshot, numbers: &Typed<u8, i64>) {
    kept::<(OpenTransaction, View, TypedView<u8, i64>, BlockingOpenTransaction, BlockingView)>();
    let (tx, keyspace) = (db.begin(), numbers.keyspace());
    tx.delete_range(..);
    keyspace.put_in(&tx, "k", "v");
    keyspace.delete_in(&tx, "k");
    numbers.put_in(&tx, &1, &1);
    numbers.delete_in(&tx, &1);
    is::<[View; 4]>([db.view(), snapshot.view(), tx.view(), keyspace.view()]);
    is::<[View; 4]>([keyspace.at(db), keyspace.at(snapshot), keyspace.at(&tx), keyspace.at(&*tx)]);
    is::<[TypedView<u8, i64>; 3]>([
        numbers.view(),
        numbers.at(&tx),
        db.view().keyspace("n").typed(),
    ]);
    is::<(Outcome<u8>, Version)>((numbers.decode_key(typed::key("n", &1_u8)), Version::PENDING));
    future::<Outcome<Option<Version>>>(tx.commit());
    future::<Result<(), OwnError>>(db.try_transaction(|_| async { Ok(()) }));
    snapshot.begin().rollback();
}

fn views(view: &View, numbers: &TypedView<u8, i64>) {
    future::<Outcome<Option<Bytes>>>(view.get("k"));
    future::<Outcome<Option<Entry>>>(view.get_entry("k"));
    future::<Outcome<Vec<Option<Bytes>>>>(view.get_many(["k"]));
    future::<Outcome<bool>>(view.contains_key("k"));
    future::<Outcome<Option<KeyValue>>>(view.first(..));
    future::<Outcome<Option<KeyValue>>>(view.last(..));
    future::<Outcome<u64>>(view.count(..));
    is::<[Scan; 2]>([view.scan(..), view.scan_prefix("k")]);
    future::<Outcome<Option<i64>>>(numbers.get(&1));
    future::<Outcome<Vec<Option<i64>>>>(numbers.get_many(&[1]));
    future::<Outcome<Option<(u8, i64)>>>(numbers.first(..));
    future::<Outcome<Option<(u8, i64)>>>(numbers.last(..));
    is::<[TypedScan<u8, i64>; 2]>([numbers.scan(..), numbers.scan_prefix(&1_u8)]);
}

fn blocking_transactions(db: &BlockingEngine) -> Result<(), OwnError> {
    let (tx, snapshot, keyspace) = (db.begin(), db.snapshot(..)?, db.keyspace("n"));
    let (numbers, view) = (keyspace.typed::<u8, i64>(), db.view().keyspace("n"));
    tx.delete_range(..);
    keyspace.put_in(&tx, "k", "v");
    keyspace.delete_in(&tx, "k");
    numbers.put_in(&tx, &1, &1);
    numbers.delete_in(&tx, &numbers.decode_key("k")?);
    is::<[BlockingView; 4]>([tx.view(), snapshot.view(), keyspace.view(), keyspace.at(&snapshot)]);
    is::<(Option<Bytes>, Option<Entry>)>((view.get("k")?, view.get_entry("k")?));
    is::<(Vec<Option<Bytes>>, bool, u64)>((
        view.get_many(["k"])?,
        view.contains_key("k")?,
        view.count(..)?,
    ));
    is::<[Option<KeyValue>; 2]>([view.first(..)?, view.last(..)?]);
    is::<[BlockingScan; 2]>([view.scan(..), view.scan_prefix("k")]);
    let [numbers, ..]: [BlockingTypedView<u8, i64>; 3] =
        [numbers.view(), numbers.at(&tx), view.typed()];
    is::<(Option<i64>, Vec<Option<i64>>)>((numbers.get(&1)?, numbers.get_many(&[1])?));
    is::<[Option<(u8, i64)>; 2]>([numbers.first(..)?, numbers.last(..)?]);
    is::<[BlockingTypedScan<u8, i64>; 2]>([numbers.scan(..), numbers.scan_prefix(&1_u8)]);
    is::<Option<Version>>(tx.commit()?);
    snapshot.begin().rollback();
    db.try_transaction(|_| Ok(()))
}

struct Logic;

impl Procedure for Logic {
    const NAME: &'static str = "logic/1";
    type Input = u8;
    type Output = i64;
    type Error = String;

    fn keys(_: &u8) -> Vec<Bytes> {
        Vec::new()
    }

    fn run(rows: &mut Rows<'_>, _: u8) -> Result<i64, Abort<String>> {
        is::<(Option<Bytes>, Option<Entry>)>((rows.get("k")?, rows.get_entry("k")?));
        is::<(Vec<Option<Bytes>>, SystemTime)>((rows.get_many(["k"])?, rows.now()));
        is::<Vec<(Bytes, Bytes)>>(rows.scan(.., 1)?);
        is::<(bool, i64)>((rows.put_with("k", "v", &PutOptions::new())?, rows.add("k", 1)?));
        rows.put("k", "v")?;
        rows.delete("k")?;
        Err(Abort::with(String::new()))
    }
}

impl StateMachine for Logic {
    type Command = u8;
    type Output = bool;

    fn apply(&mut self, index: u64, _: u8) -> bool {
        Logic::READ_ONLY || self.applied() + Logic::SNAPSHOT_AFTER_BYTES < index
    }

    fn snapshot(&self, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }

    fn restore(&mut self, _: u64, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

fn procedures(db: &Engine, session: SessionName, name: WriteName) {
    type Reply = Outcome<Result<i64, String>>;
    is::<Builder>(Builder::temporary().procedure::<Logic>().memory_bytes(1_u64));
    future::<Reply>(db.call::<Logic>(&1));
    future::<Reply>(db.session(session).call::<Logic>(name, &1));
    is::<Reply>(db.blocking().call::<Logic>(&1));
    is::<Reply>(db.blocking().session(session).call::<Logic>(name, &1));
}

fn locks(db: &Engine, lock: Lock, ttl: Duration) -> Outcome<bool> {
    kept::<(Lock, BlockingLock)>();
    future::<Outcome<Lock>>(db.lock("k", ttl));
    future::<Outcome<Option<Lock>>>(db.try_lock("k", ttl));
    future::<Outcome<Lock>>(db.campaign("k", "label", ttl));
    future::<Outcome<Option<Bytes>>>(db.leader("k"));
    future::<()>(lock.lost());
    is::<(Version, bool)>((lock.token(), lock.is_lost()));
    is::<&mut WriteBatch>(WriteBatch::new().fence(&lock));
    db.begin().fence(&lock);
    future::<Outcome<bool>>(lock.release());

    let db = db.blocking();
    let [lock, _]: [BlockingLock; 2] = [db.lock("k", ttl)?, db.campaign("k", "label", ttl)?];
    is::<(Option<BlockingLock>, Option<Bytes>)>((db.try_lock("k", ttl)?, db.leader("k")?));
    is::<(Version, bool, bool)>((lock.token(), lock.is_lost(), lock.lost_within(ttl)));
    db.begin().fence(&lock);
    lock.release()
}

fn state_machines(db: &Engine, copy: &Replicated<Logic>) -> Outcome<[bool; 3]> {
    kept::<(Replicated<Logic>, BlockingReplicated<Logic>)>();
    future::<Outcome<Replicated<Logic>>>(db.replicated("name", Logic));
    future::<Outcome<u64>>(copy.clone().start(&1));
    future::<Outcome<bool>>(copy.execute(&1));
    future::<Outcome<bool>>(copy.read(|_: &Logic| true));
    future::<Outcome<bool>>(copy.local(|_: &Logic| true));
    let blocking: BlockingReplicated<Logic> = db.blocking().replicated("name", Logic)?;
    is::<[u64; 3]>([copy.applied(), blocking.applied(), blocking.clone().start(&1)?]);
    future::<Outcome<u64>>(db.salvage("name", Logic));
    is::<u64>(db.blocking().salvage("name", Logic)?);
    future::<()>(copy.close());
    blocking.close();
    Ok([blocking.execute(&1)?, blocking.read(|_| true)?, blocking.local(|_| true)?])
}

fn errors(error: Error) {
    match error {
        Error::LocksExpired { attempts } => is::<u32>(attempts),
        Error::Skipped { index } => is::<u64>(index),
        Error::Procedure { name, why } | Error::StateMachine { name, why } => {
            is::<[String; 2]>([name, why])
        }
        _ => {}
    }
}

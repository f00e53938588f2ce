//! A transaction is aborted in its anchor shard before its lock request reaches that shard.

use bytes::Bytes;
use flotilla_shard::command::Change;
use flotilla_shard::machine::{Applied, Fetched, Machine, ShardMeta};
use flotilla_shard::{
    Command, Decision, Descriptor, Epoch, FORMAT_NEWEST, GroupId, KeyRange, Lock, Origin,
    Transaction, TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};

use crate::sim::judges::{Rule, Violation};

/// A transaction's lock request arrives after its abort. The other shards have already released
/// their locks, so the transaction must not commit.
///
/// # Errors
///
/// If the transaction commits.
pub fn a_lock_comes_after_the_abort() -> Result<(), Violation> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let opened = Store::open(directory.path(), StoreOptions::default(), StoreMetrics::new());
    let (store, group) = (opened.expect("a new store opens").0, GroupId(1));
    let descriptor =
        Descriptor { group, range: KeyRange::whole(), epoch: Epoch::FIRST, replicas: Vec::new() };
    let meta = ShardMeta { format: FORMAT_NEWEST, ..ShardMeta::new(descriptor) };
    let shard = store.create_shard(group, KeyRange::whole(), meta.encode());
    let mut anchor = Machine::new(meta, shard);
    let mut apply = |step| {
        let write = Write::Transaction { range: KeyRange::whole(), step: Box::new(step) };
        let (origin, change) = (Origin::default(), Change::Write(write));
        anchor.apply(&Command { origin, stamp_ms: 2, value_bytes_max: 9, change }, &Fetched::new())
    };
    let name = Origin { session: 7, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
    let transaction = Transaction { name, anchor: Bytes::from("a"), lifetime_ms: 1000 };
    let (id, keys) = (transaction.id(), vec![transaction.anchor.clone()]);
    let (reads, guards, ranges) = (Vec::new(), Vec::new(), Vec::new());
    // Another shard has found the transaction's lock overdue, and asks the anchor shard to resolve
    // the transaction.
    apply(TransactionStep::Resolve { name });
    apply(TransactionStep::Lock(Lock {
        transaction,
        keys,
        reads,
        guards,
        ranges,
        waits: false,
        stores: true,
    }));
    let (rows, owed, reply) = (Vec::new(), Decision::default(), WriteOutcome::Number(0));
    match apply(TransactionStep::Commit { id, rows, owed, reply }) {
        Applied::Outcome(WriteOutcome::Transaction(TransactionOutcome::Aborted)) => Ok(()),
        other => Err(Violation::new(
            Rule::Serializability,
            format!("after its abort a transaction ends as {other:?}"),
        )),
    }
}

//! A directory with transactions whose coordinating router has died: undecided ones that hold locks
//! in two shards, and ones that have committed in their anchor, which has not yet sent the other
//! shard its rows.
//!
//! The writer sends the steps itself while the router is closed, so nothing resolves them before the node stops.

use super::collections::SMALL;
use super::expected::{Expected, OK, bulk, integer};
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{CHECKPOINT, JOURNAL, check_archive, releases_with};
use crate::released::history::{self, YEAR_2100, put};
use crate::released::write::{Folder, now_ms};
use bytes::Bytes;
use flotilla_shard::{
    Decision, Expiry, KeyRange, Kind, Lock, Locked, NewRow, Origin, Transaction,
    TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use std::path::Path;

const NAME: &str = "transactions";

/// The first key of the second shard. The anchors lie in the first one.
const OTHER: &str = "other";

/// The node that opens the directory resolves the transactions after this time.
const LIFETIME_MS: u32 = 200;

/// A transaction whose steps the test sends itself, with the key that identifies its anchor shard.
pub struct Steps<'n> {
    node: &'n Node,
    transaction: Transaction,
}

impl Steps<'_> {
    /// `session` must differ from that of all other transactions in the directory.
    pub fn new<'n>(node: &'n Node, session: u64, anchor: &str, lifetime_ms: u32) -> Steps<'n> {
        let name =
            Origin { session, session_born_ms: now_ms(), sequence: 1, lowest_unacknowledged: 1 };
        let anchor = Bytes::from(anchor.to_owned());
        Steps { node, transaction: Transaction { name, anchor, lifetime_ms } }
    }

    /// Sends a step to the shard that has `key`.
    async fn send(&self, key: &[u8], origin: Origin, step: TransactionStep) -> TransactionOutcome {
        let group = self.node.shard_of(key);
        let range = self.node.state(group).await.report.descriptor.range;
        let write = Write::Transaction { range, step: Box::new(step) };
        match self.node.submit(group, origin, write).await {
            WriteOutcome::Transaction(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    async fn try_to_lock(&self, keys: &[String], ranges: Vec<KeyRange>) -> TransactionOutcome {
        let lock = Lock {
            transaction: self.transaction.clone(),
            keys: Vec::new(),
            reads: keys.iter().cloned().map(Bytes::from).collect(),
            guards: Vec::new(),
            ranges,
            waits: false,
            stores: true,
        };
        self.send(keys[0].as_bytes(), Origin::default(), TransactionStep::Lock(lock)).await
    }

    /// Locks keys and ranges of one shard, and returns the rows of the keys.
    pub async fn lock(&self, keys: &[String], ranges: Vec<KeyRange>) -> Locked {
        match self.try_to_lock(keys, ranges).await {
            TransactionOutcome::Locked(locked) => *locked,
            other => panic!("{other:?}"),
        }
    }

    /// Commits in the anchor, which stores `rows`.
    async fn commit(&self, rows: Vec<NewRow>, owed: Decision) {
        let Transaction { name, anchor, .. } = &self.transaction;
        let (id, reply) =
            (self.transaction.id(), WriteOutcome::Transaction(TransactionOutcome::Done));
        let step = TransactionStep::Commit { id, rows, owed, reply };
        let outcome = self.send(anchor, Origin { sequence: 2, ..*name }, step).await;
        assert_eq!(outcome, TransactionOutcome::Committed);
    }

    /// Aborts in the anchor.
    pub async fn abort(&self) {
        let Transaction { name, anchor, .. } = &self.transaction;
        let step = TransactionStep::Resolve { name: *name };
        assert_eq!(self.send(anchor, Origin::default(), step).await, TransactionOutcome::Done);
    }
}

/// The keys of one transaction.
struct Keys {
    /// Keys in the anchor's shard.
    anchor: String,
    hash: String,
    /// Keys in the transaction's second shard, which is not the anchor.
    absent: String,
    deleted: String,
    overwritten: String,
    renamed: String,
    in_range: String,
}

impl Keys {
    fn new(place: &str, end: &str) -> Keys {
        let here = |name: &str| format!("{place}/{end}/{name}");
        let there = |name: &str| format!("{OTHER}/{place}/{end}/{name}");
        Keys {
            anchor: here("anchor"),
            hash: here("hash"),
            absent: there("absent"),
            deleted: there("deleted"),
            overwritten: there("overwritten"),
            renamed: there("renamed"),
            in_range: there("range/key"),
        }
    }

    async fn prepare(&self, writer: &mut Writer) {
        let present = [&self.anchor, &self.deleted, &self.overwritten, &self.in_range];
        writer.write(present.map(|key| put(key.clone(), "before"))).await;
        writer.create(Collection::new(Type::Hash, &self.hash, SMALL));
        let Expected { change, undo, .. } = &mut writer.written.expected;
        for key in present.into_iter().chain([&self.absent]) {
            change.ask(format!("SET {key} writable"), OK);
            undo.ask(format!("GET {key}"), bulk("writable"));
        }
    }

    /// Takes the locks in both shards.
    async fn lock(&self, steps: &Steps<'_>) -> [Locked; 2] {
        let range = KeyRange::prefix(self.in_range.strip_suffix("key").unwrap().to_owned());
        let others = [&self.absent, &self.deleted, &self.overwritten, &self.renamed];
        let here = steps.lock(&[self.anchor.clone(), self.hash.clone()], Vec::new()).await;
        [here, steps.lock(&others.map(String::clone), vec![range]).await]
    }
}

fn row(key: &str, value: Option<&'static str>, expiry: Expiry) -> NewRow {
    NewRow { key: key.to_owned().into(), value: value.map(Bytes::from), expiry, kind: Kind::String }
}

/// Commits puts, a deletion and the renaming of a hash in the anchor, but does not release the
/// other shard.
async fn commit(writer: &mut Writer, keys: &Keys, session: u64) {
    let steps = Steps::new(&writer.node, session, &keys.anchor, LIFETIME_MS);
    let [here, there] = keys.lock(&steps).await;
    let head = here.rows[1].clone().map(|head| head.value);
    let rows =
        vec![row(&keys.anchor, Some("after"), Expiry::Never), row(&keys.hash, None, Expiry::Never)];
    let owed = vec![
        row(&keys.absent, Some("after"), Expiry::At(YEAR_2100)),
        row(&keys.deleted, None, Expiry::Never),
        row(&keys.overwritten, Some("after"), Expiry::Never),
        NewRow { value: head, kind: Kind::Hash, ..row(&keys.renamed, None, Expiry::Never) },
    ];
    steps.commit(rows, Decision { version: here.version.max(there.version) + 1, rows: owed }).await;

    let written = &mut writer.written;
    written.strings.extend([
        put(keys.anchor.clone(), "after"),
        history::Write::Put(keys.absent.clone().into(), "after".into(), Some(YEAR_2100)),
        history::Write::Delete(keys.deleted.clone().into()),
        put(keys.overwritten.clone(), "after"),
    ]);
    let hash = written.collections.iter_mut().find(|it| it.key == keys.hash).unwrap();
    hash.key = keys.renamed.clone();
    written.expected.content.ask(format!("EXISTS {}", keys.hash), integer(0));
}

/// Asserts that the store has the locks and the undelivered rows from before the checkpoint, and no
/// later ones.
fn assert_stored(stored: &Stored) {
    let [undecided, committed] = ["undecided", "committed"].map(|end| Keys::new(CHECKPOINT, end));
    let [here, there] = [&committed.anchor, &committed.absent]
        .map(|key| &stored.shard_of(key.as_bytes()).meta.transactions);
    let (undecided_anchor, committed_anchor) = (&undecided.anchor, &committed.anchor);
    let anchors = |all: &mut dyn Iterator<Item = &Transaction>| -> Vec<Bytes> {
        all.map(|transaction| transaction.anchor.clone()).collect()
    };
    assert_eq!(anchors(&mut here.locks().transactions()), [undecided_anchor.as_str()]);
    assert_eq!(anchors(&mut here.unfinished()), [undecided_anchor.as_str(), committed_anchor]);
    assert_eq!(
        anchors(&mut there.locks().transactions()),
        [undecided_anchor.as_str(), committed_anchor]
    );
    assert_eq!(stored.row(&committed.anchor).unwrap().value, "after");
    assert_eq!(stored.row(&committed.overwritten).unwrap().value, "before");
    assert_eq!(stored.row(Keys::new(JOURNAL, "committed").anchor).unwrap().value, "before");
}

async fn write(name: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).split_at([OTHER])).await;
    let places =
        [CHECKPOINT, JOURNAL].map(|it| ["undecided", "committed"].map(|end| Keys::new(it, end)));
    for keys in places.iter().flatten() {
        keys.prepare(&mut writer).await;
    }
    writer.node.close_router().await;
    for ([undecided, committed], session) in places.iter().zip([10, 20]) {
        undecided.lock(&Steps::new(&writer.node, session, &undecided.anchor, LIFETIME_MS)).await;
        commit(&mut writer, committed, session + 1).await;
        if undecided.anchor.starts_with(CHECKPOINT) {
            writer.node.checkpoint().await;
        }
    }
    // All locks are still held when the node stops, including the locks that are only in the
    // journal.
    for [undecided, committed] in &places {
        for key in [&undecided.anchor, &undecided.absent, &undecided.in_range, &committed.absent] {
            let rival = Steps::new(&writer.node, 30, key, LIFETIME_MS);
            let outcome = rival.try_to_lock(std::slice::from_ref(key), Vec::new()).await;
            assert_eq!(outcome, TransactionOutcome::Conflict, "{key}");
        }
    }
    let written = writer.halt().await;
    assert_stored(&Stored::of(directory.path()));
    written.save(directory.path(), name).await;
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |_| ()).await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("transactions.tar.gz") {
        check(&release).await;
    }
}

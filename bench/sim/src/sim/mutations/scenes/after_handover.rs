//! Scenes in the destination shard of a handover, which has taken the keys from `m` on, and the
//! messages that arrive there afterwards.

use bytes::{Bytes, BytesMut};
use flotilla_shard::command::Change;
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::machine::{Applied, Fetched, Machine, ShardMeta};
use flotilla_shard::{
    Command, CommandFailure, Decision, Descriptor, Epoch, Expiry, FORMAT_NEWEST, GroupId,
    HandedPiece, Handover, HandoverOutcome, HandoverStep, KeyRange, Lock, NewRow, Origin,
    StagedPages, Transaction, TransactionId, TransactionOutcome, TransactionStep, Write,
    WriteOutcome, Writer,
};
use flotilla_storage::pages;
use flotilla_storage::store::{Row, Store, StoreMetrics, StoreOptions};
use tempfile::TempDir;

use crate::sim::judges::{Rule, Violation};

/// The version at which the source shard deleted its last row.
const DELETED_AT: u64 = 60;

const NAME: Origin =
    Origin { session: 7, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };

struct ReceivingShard {
    machine: Machine,
    /// The handover step by which the shard has taken the keys.
    taken: Option<HandoverStep>,
    _store: (Store, TempDir),
}

impl ReceivingShard {
    fn new() -> ReceivingShard {
        ReceivingShard::with(Vec::new())
    }

    fn with(rows: Vec<(Bytes, Row)>) -> ReceivingShard {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let opened = Store::open(directory.path(), StoreOptions::default(), StoreMetrics::new());
        let (store, group) = (opened.expect("a new store opens").0, GroupId(2));
        let shard =
            |group, range| Descriptor { group, range, epoch: Epoch::FIRST, replicas: Vec::new() };
        let meta =
            ShardMeta { format: FORMAT_NEWEST, ..ShardMeta::new(shard(group, KeyRange::empty())) };
        let machine =
            Machine::new(meta, store.create_shard(group, KeyRange::whole(), Bytes::new()));
        let mut taker = ReceivingShard { machine, taken: None, _store: (store, directory) };

        let (giver, range) = (shard(GroupId(1), KeyRange::whole()), KeyRange::new("m", None));
        let handover = Handover { giver, taker: group, range: range.clone(), is_downward: true };
        let mut sessions = BytesMut::new();
        SessionTable::default().encode(&mut Writer::new(&mut sessions));
        let piece = HandedPiece {
            range,
            rows,
            sessions: sessions.freeze(),
            rows_version: DELETED_AT,
            range_version: 2,
            latest_restore: 0,
            clock_ms: 1,
            ahead_ms: 0,
        };
        for step in [HandoverStep::Expect(handover.clone()), HandoverStep::Take(handover, piece)] {
            taker.apply(Write::Handover(Box::new(step.clone())));
            taker.taken = Some(step);
        }
        taker
    }

    fn apply(&mut self, write: Write) -> Applied {
        let (origin, change) = (Origin::default(), Change::Write(write));
        self.machine
            .apply(&Command { origin, stamp_ms: 2, value_bytes_max: 9, change }, &Fetched::new())
    }

    /// Applies a transaction step for the keys from `start` on.
    fn step(&mut self, start: &'static str, step: TransactionStep) -> Applied {
        self.apply(Write::Transaction { range: KeyRange::new(start, None), step: Box::new(step) })
    }

    fn lock(&mut self, anchor: &'static str, key: &'static str) -> Applied {
        let transaction = Transaction { name: NAME, anchor: anchor.into(), lifetime_ms: 1000 };
        let (keys, reads, guards, ranges) = (vec![key.into()], Vec::new(), Vec::new(), Vec::new());
        let lock = Lock { transaction, keys, reads, guards, ranges, waits: false, stores: true };
        self.step("m", TransactionStep::Lock(lock))
    }
}

/// Clients know versions of a row that the source shard has deleted, so the destination shard must
/// not reuse them.
///
/// # Errors
///
/// If the destination shard would reuse a version.
pub fn versions_go_on_above_a_deleted_row() -> Result<(), Violation> {
    match ReceivingShard::new().machine.shard().version() {
        DELETED_AT.. => Ok(()),
        version => {
            let text = format!(
                "the taker goes on after version {version}, and a deleted row had {DELETED_AT}"
            );
            Err(Violation::new(Rule::Linearizability, text))
        }
    }
}

/// A client has deleted `n` in the destination shard before the piece with that key arrives a
/// second time.
///
/// # Errors
///
/// If `n` comes back.
pub fn a_piece_comes_again_after_a_deletion() -> Result<(), Violation> {
    let row = Row { version: 1, flags: 0, expires_at_ms: None, value: "old".into() };
    let mut taker = ReceivingShard::with(vec![("n".into(), row)]);
    let Some(taken) = taker.taken.take() else { unreachable!("that was its last step") };
    taker.apply(Write::Delete { keys: vec!["n".into()] });
    taker.apply(Write::Handover(Box::new(taken)));
    match taker.machine.shard().view().get(b"n") {
        Ok(None) => Ok(()),
        found => Err(Violation::new(Rule::Linearizability, format!("the deleted n is {found:?}"))),
    }
}

/// A transaction has written key `n` in the source shard, where a client has since deleted `n`. The
/// transaction still has its lock on key `x` in the destination shard.
///
/// # Errors
///
/// If `n` comes back.
pub fn a_release_comes_again_after_its_key_has_moved() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    taker.lock("a", "x");
    let row = |key| NewRow {
        key: Bytes::from(key),
        value: Some(Bytes::from("1")),
        expiry: Expiry::Never,
        kind: flotilla_shard::Kind::String,
    };
    let decision = Decision { version: DELETED_AT - 1, rows: vec![row("n"), row("x")] };
    taker.step("m", TransactionStep::Release { name: NAME, decision });
    let view = taker.machine.shard().view();
    match [b"n", b"x"].map(|key| view.get(key).is_ok_and(|row| row.is_some())) {
        [false, true] => Ok(()),
        found => Err(Violation::new(
            Rule::Linearizability,
            format!("after the release n and x are present: {found:?}"),
        )),
    }
}

/// A shard is asked to resolve a transaction whose anchor `a` lies in another shard, where it may
/// have committed.
///
/// # Errors
///
/// If this shard decides that the transaction has not committed.
pub fn a_former_owner_is_asked_about_a_transaction() -> Result<(), Violation> {
    match ReceivingShard::new().step("a", TransactionStep::Resolve { name: NAME }) {
        Applied::Outcome(WriteOutcome::Failed(CommandFailure::OutOfRange)) => Ok(()),
        other => Err(Violation::new(
            Rule::Serializability,
            format!("a shard without the anchor decides: {other:?}"),
        )),
    }
}

/// The source shard aborted a transaction before its anchor `n` moved to this shard, where the
/// transaction has a lock on `x`.
///
/// # Errors
///
/// If the transaction commits.
pub fn an_aborted_transaction_commits_beside_its_anchor() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    taker.lock("n", "x");
    let (id, reply) = (TransactionId::of(&NAME), WriteOutcome::Restored);
    let commit = TransactionStep::Commit { id, rows: Vec::new(), owed: Decision::default(), reply };
    match taker.step("m", commit) {
        Applied::Outcome(WriteOutcome::Transaction(TransactionOutcome::Aborted)) => Ok(()),
        other => {
            let text = format!("a commit without the anchor's lock ends in {other:?}");
            Err(Violation::new(Rule::Serializability, text))
        }
    }
}

/// A transaction that the source shard has aborted tries to lock its anchor again in the
/// destination shard.
///
/// # Errors
///
/// If the transaction gets the lock, with which it could commit.
pub fn an_aborted_transaction_locks_its_anchor_again() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    taker.lock("n", "x");
    match taker.lock("n", "n") {
        Applied::Outcome(WriteOutcome::Transaction(TransactionOutcome::Conflict)) => Ok(()),
        other => {
            let text = format!("an aborted transaction locks its anchor: {other:?}");
            Err(Violation::new(Rule::Serializability, text))
        }
    }
}

/// A forced recovery assigns `x` to a newer shard while a transaction has it locked.
///
/// # Errors
///
/// If the lock stays.
pub fn a_recovery_takes_a_locked_key() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    taker.lock("a", "x");
    let version = taker.machine.descriptor().epoch.version;
    let (next_version, range) = (version + 1, KeyRange::new("m", Some("t".into())));
    let assign = HandoverStep::Assign { version, next_version, range, rows_version: 0 };
    taker.apply(Write::Handover(Box::new(assign)));
    match taker.machine.transactions().is_empty() {
        true => Ok(()),
        false => {
            Err(Violation::new(Rule::Liveness, "x stays locked outside of the range".to_owned()))
        }
    }
}

/// The first page of collection 7 at `n`.
fn page(value: &'static str) -> (Bytes, Row) {
    (
        pages::name(b"n", 7, 1),
        Row { version: 1, flags: 0, expires_at_ms: None, value: value.into() },
    )
}

impl ReceivingShard {
    fn with_collection() -> ReceivingShard {
        let value = [&[pages::HAS_PAGES][..], &7_u128.to_be_bytes()].concat().into();
        let head = Row { version: 1, flags: 1, expires_at_ms: None, value };
        ReceivingShard::with(vec![(Bytes::from("n"), head), page("present")])
    }

    /// Checks that the collection head at key `n` still leads to the page that was handed over with
    /// that head.
    fn check_page(&self) -> Result<(), Violation> {
        let head = self.machine.shard().view().get(b"n").ok().flatten();
        self.check_page_of(head.and_then(|head| pages::number_in(&head)))
    }

    fn check_page_of(&self, number: Option<u128>) -> Result<(), Violation> {
        let get = |key: &[u8]| self.machine.shard().view().get(key).ok().flatten();
        match number.and_then(|number| get(&pages::name(b"n", number, 1))).map(|row| row.value) {
            Some(value) if value == "present" => Ok(()),
            found => {
                Err(Violation::new(Rule::Linearizability, format!("the page of n is {found:?}")))
            }
        }
    }
}

/// Collection pages that were sent before their head row arrive again after the head row.
///
/// # Errors
///
/// If the duplicates replace the pages that are being served.
pub fn pages_come_again_behind_their_head() -> Result<(), Violation> {
    let mut taker = ReceivingShard::with_collection();
    let Some(HandoverStep::Take(handover, piece)) = taker.taken.take() else {
        unreachable!("that was its last step")
    };
    let late = HandedPiece { range: KeyRange::empty(), rows: vec![page("outdated")], ..piece };
    taker.apply(Write::Handover(Box::new(HandoverStep::Take(handover, late))));
    taker.check_page()
}

/// A piece of a reservation arrives again after a later round has changed its page.
///
/// # Errors
///
/// If the duplicate replaces the newer page.
pub fn a_staged_piece_comes_again_after_the_next() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    let reserve = HandoverStep::Reserve { key: "n".into(), is_incoming: false };
    let Applied::Outcome(WriteOutcome::Handover(HandoverOutcome::Reserved(number))) =
        taker.apply(Write::Handover(Box::new(reserve)))
    else {
        unreachable!("the shard serves the key")
    };
    for (serial, value) in [(0, "outdated"), (1, "present"), (0, "outdated")] {
        let (pages, removed) = (vec![(1, page(value).1)], Vec::new());
        let staged = StagedPages { number, serial, pages, removed };
        taker.apply(Write::Handover(Box::new(HandoverStep::Stage(staged))));
    }
    taker.check_page_of(Some(number))
}

/// A collection returns to a shard in which a sweep of its old pages is in flight.
///
/// # Errors
///
/// If the sweep removes the new pages.
pub fn a_sweep_ends_after_its_collection_has_returned() -> Result<(), Violation> {
    let mut taker = ReceivingShard::with_collection();
    taker.apply(Write::Sweep { pages: vec![pages::name(b"", 7, 1)] });
    taker.check_page()
}

/// A shard withdraws from a merge before it has taken any keys. Then the merge's steps arrive
/// again.
///
/// # Errors
///
/// If the shard takes keys that have returned to the source shard.
pub fn a_merge_comes_again_after_it_has_stopped() -> Result<(), Violation> {
    let mut taker = ReceivingShard::new();
    let Some(HandoverStep::Take(split, piece)) = taker.taken.take() else {
        unreachable!("that was its last step")
    };
    let range = KeyRange::new("", Some("m".into()));
    let giver = Descriptor { range: range.clone(), ..split.giver.clone() };
    let merge = Handover { giver, range: range.clone(), ..split.clone() };
    for step in [
        HandoverStep::Finish(split),
        HandoverStep::Expect(merge.clone()),
        HandoverStep::Withdraw(merge.clone()),
        HandoverStep::Finish(Handover { range: KeyRange::empty(), ..merge.clone() }),
        HandoverStep::Expect(merge.clone()),
        HandoverStep::Take(merge, HandedPiece { range, ..piece }),
    ] {
        taker.apply(Write::Handover(Box::new(step)));
    }
    match taker.machine.descriptor().range.contains(b"a") {
        true => Err(Violation::new(Rule::Linearizability, "two shards serve the key a".to_owned())),
        false => Ok(()),
    }
}

//! The golden bytes of a shard's record in every format. Snapshots, backups and notes on new replicas carry it, and the
//! pieces of a handover carry its sessions and its history.

use super::reservations::Reservation;
use super::sessions::SessionTable;
use super::{Handovers, History, Machine, ShardMeta, Transactions};
use crate::codec::Reader;
use crate::collection::Kind;
use crate::command::{
    Decision, Expiry, Handover, HandoverRole, Lock, NewRow, Origin, Restores, Restoring,
    Transaction, WatchKind, WriteOutcome,
};
use crate::descriptor::{Descriptor, Epoch, NodeId, ReplicaDescriptor};
use crate::format::{FORMAT_NEWEST, Format, is_readable};
use crate::lifecycle::creation_record::CreationRecord;
use crate::members::Members;
use bytes::Bytes;
use flotilla_raft::{Index, ReplicaId};
use flotilla_storage::store::{RowChange, Store, StoreMetrics, StoreOptions};
use flotilla_storage::{GroupId, KeyRange};
use flotilla_testkit::golden::{self, Golden, Samples};

const NOW_MS: u64 = 1_700_000_000_000;

fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::new(start, Some(end.into()))
}

fn origin(sequence: u64) -> Origin {
    Origin { session: 1, session_born_ms: NOW_MS - 2, sequence, lowest_unacknowledged: 3 }
}

fn descriptor() -> Descriptor {
    Descriptor {
        group: GroupId(4),
        range: range("a", "z"),
        epoch: Epoch { version: 5, conf_version: 6 },
        replicas: vec![ReplicaDescriptor { node: NodeId(7), replica: ReplicaId(8) }],
    }
}

fn sessions() -> SessionTable {
    let mut sessions = SessionTable::refusing(NOW_MS - 9);
    sessions.record(&origin(10), NOW_MS - 1, &WriteOutcome::Number(11));
    sessions
}

fn transactions() -> Transactions {
    let transaction =
        |id| Transaction { name: origin(id), anchor: "anchor".into(), lifetime_ms: 12 };
    let mut transactions = Transactions::default();
    super::transaction_table::RecentWrites::default().note_all(&mut transactions, 13);
    transactions.lock(&Lock {
        transaction: transaction(14),
        keys: vec!["written".into()],
        reads: vec!["read".into()],
        guards: Vec::new(),
        ranges: vec![range("b", "c")],
        waits: false,
        stores: true,
    });
    let (key, value) = ("owed".into(), Some("value".into()));
    let rows = vec![NewRow { key, value, expiry: Expiry::After(15), kind: Kind::Set }];
    transactions.owe(transaction(16), NOW_MS - 17, Decision { version: 18, rows });
    transactions
}

fn history() -> History {
    let mut history = History::default();
    history.watch(
        crate::format::FORMAT_21,
        WatchKind::Values,
        &range("d", "g"),
        &descriptor().range,
        19,
        NOW_MS,
    );
    history
        .stage(&[RowChange::Delete { key: "e".into() }, RowChange::DeleteRange(range("f", "g"))]);
    history.commit(20);
    history
}

/// A record with every part that this format has. The numbers of formats are spelt out, since they are pinned too.
fn record(format: Format) -> ShardMeta {
    let mut meta = ShardMeta::new(descriptor());
    (meta.format, meta.sessions) = (format, sessions());
    (meta.stamp_ms, meta.ceiling_ms, meta.expiring_until_ms) = (NOW_MS, NOW_MS + 21, NOW_MS + 22);
    if format >= 6 {
        meta.ahead_ms = -23;
        meta.members = Some((Index(24), Members::of_voters(descriptor().replicas)));
    }
    if format >= 7 {
        let (range, last, complete) = (range("h", "i"), Some("hh".into()), Some(NOW_MS + 25));
        let current = Some(Restoring { restore: 26, backup: 27, range, rows: 28, last, complete });
        meta.restores = Restores { latest: 29, opened: 30, current };
    }
    if format >= 15 {
        meta.transactions = transactions();
    }
    if format >= 16 {
        let (giver, taker) = (descriptor(), GroupId(31));
        let handover = Handover { giver, taker, range: range("m", "z"), is_downward: true };
        let role = HandoverRole::Giving(Box::new(handover));
        meta.handovers =
            Handovers { role, first: Some((KeyRange::whole(), 32)), ..Handovers::default() };
    }
    if format >= 17 {
        meta.history = history();
    }
    meta
}

fn pin_sessions_of_pieces(file: &mut Golden) {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
    let shard = store.create_shard(GroupId(4), descriptor().range, Bytes::new());
    let machine = Machine::new(record(19), shard);
    for (name, keys, expected) in
        [("unwatched", range("m", "z"), None), ("watched", range("a", "m"), Some(history()))]
    {
        let bytes = file.bytes(&format!("piece_sessions.{name}"), machine.sessions_to_bytes(&keys));
        let input = &mut Reader::new(bytes.into());
        assert_eq!(SessionTable::decode(input), Ok(sessions()));
        assert_eq!((input.remaining() > 0).then(|| History::decode(input).unwrap()), expected);
    }
}

fn pin_watch_of_keys(file: &mut Golden) {
    let (mut history, keys) = (History::default(), range("d", "g"));
    history.watch(crate::format::FORMAT_21, WatchKind::Keys, &keys, &keys, 19, 0);
    let mut encoded = bytes::BytesMut::new();
    history.encode(&mut crate::codec::Writer::new(&mut encoded));
    let bytes = file.bytes("history_with_keys", encoded.freeze());
    assert_eq!(History::decode(&mut Reader::new(bytes.into())), Ok(history));
}

fn pin_shared_locks(file: &mut Golden) {
    let mut locks = super::Locks::default();
    locks.insert(&Lock {
        transaction: Transaction { name: origin(14), anchor: "anchor".into(), lifetime_ms: 12 },
        keys: vec!["written".into()],
        reads: vec!["read".into()],
        guards: Vec::new(),
        ranges: vec![range("b", "c"), KeyRange::empty(), range("d", "e")],
        waits: false,
        stores: true,
    });
    let mut encoded = bytes::BytesMut::new();
    locks.encode(&mut crate::codec::Writer::new(&mut encoded));
    let bytes = file.bytes("shared_locks", encoded.freeze());
    assert_eq!(super::Locks::decode(&mut Reader::new(bytes.into())), Ok(locks));
}

fn pin_withdrawn_handover(file: &mut Golden) {
    let mut meta = ShardMeta { format: 20, ..ShardMeta::new(descriptor()) };
    meta.handovers.first = Some((KeyRange::whole(), 32));
    meta.handovers.withdrawn = vec![(range("m", "z"), 34)];
    let bytes = file.bytes("record_with_withdrawn_handover", meta.encode());
    assert_eq!(ShardMeta::decode(bytes.into()), Ok(meta));
}

fn pin_adoption(file: &mut Golden) {
    let mut meta = ShardMeta { format: 20, ..ShardMeta::new(descriptor()) };
    meta.handovers.gift = crate::command::GiftState::Adopted(flotilla_raft::Index(37));
    let bytes = file.bytes("record_with_adoption", meta.encode());
    assert_eq!(ShardMeta::decode(bytes.into()), Ok(meta));
}

fn pin_reservation(file: &mut Golden) {
    let mut meta = ShardMeta { format: 20, ..ShardMeta::new(descriptor()) };
    let reservation = Reservation { key: "key".into(), is_incoming: true, pieces: 36 };
    meta.handovers.reservations.insert(35, reservation);
    let bytes = file.bytes("record_with_reservation", meta.encode());
    assert_eq!(ShardMeta::decode(bytes.into()), Ok(meta));
}

#[test]
fn records_of_all_formats_keep_their_bytes() {
    let mut records = Samples::of([]);
    for format in (1..=FORMAT_NEWEST).filter(|format| is_readable(*format)) {
        let empty = ShardMeta { format, ..ShardMeta::new(descriptor()) };
        let both = Samples::of([("empty", empty), ("full", record(format))]);
        records = records.nest(&format!("format_{format}"), both, |meta| meta);
    }
    let births = Samples::of([("at_bootstrap", None), ("by_order", Some(ReplicaId(33)))])
        .map(|replica| CreationRecord { replica, meta: ShardMeta::new(descriptor()) });
    golden::check(flotilla_testkit::REPOSITORY, "shard/src/machine/golden.txt", |file| {
        file.codec("record", records, ShardMeta::encode, ShardMeta::decode).tag_at(0);
        file.codec("birth", births, CreationRecord::encode, CreationRecord::decode);
        pin_sessions_of_pieces(file);
        pin_withdrawn_handover(file);
        pin_watch_of_keys(file);
        pin_shared_locks(file);
        pin_reservation(file);
        pin_adoption(file);
        // A forced recovery writes this key to advance the version counter.
        file.bytes(
            "recovery_key",
            crate::forced_recovery::version_skip_key(&descriptor().range).unwrap(),
        );
    });
}

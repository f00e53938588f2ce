//! A key that one shard has deleted, and that its neighbour writes after a handover.

use bytes::{Bytes, BytesMut};
use flotilla_shard::command::Change;
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::machine::{Fetched, Machine, ShardMeta};
use flotilla_shard::{
    Command, Descriptor, Epoch, FORMAT_NEWEST, GroupId, HandedPiece, Handover, HandoverStep,
    KeyRange, Origin, Write, Writer,
};
use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};

use super::super::super::judges::{Rule, Violation};

/// The version at which the giver has deleted its last row.
const DELETED_AT: u64 = 60;

/// Clients know versions of that row, so the taker must not give them again.
///
/// # Errors
///
/// If it would.
pub fn versions_go_on_above_a_deleted_row() -> Result<(), Violation> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let opened = Store::open(directory.path(), StoreOptions::default(), StoreMetrics::new());
    let (store, taker) = (opened.expect("a new store opens").0, GroupId(2));
    let shard =
        |group, range| Descriptor { group, range, epoch: Epoch::FIRST, replicas: Vec::new() };
    let meta =
        ShardMeta { format: FORMAT_NEWEST, ..ShardMeta::new(shard(taker, KeyRange::empty())) };
    let mut machine =
        Machine::new(meta, store.create_shard(taker, KeyRange::whole(), Bytes::new()));

    let (giver, range) = (shard(GroupId(1), KeyRange::whole()), KeyRange::new("m", None));
    let handover = Handover { giver, taker, range: range.clone(), is_downward: true };
    let mut sessions = BytesMut::new();
    SessionTable::default().encode(&mut Writer::new(&mut sessions));
    let piece = HandedPiece {
        range,
        rows: Vec::new(),
        sessions: sessions.freeze(),
        rows_version: DELETED_AT,
        range_version: 2,
        latest_restore: 0,
        clock_ms: 1,
        ahead_ms: 0,
    };
    for step in [HandoverStep::Expect(handover.clone()), HandoverStep::Take(handover, piece)] {
        let (origin, change) = (Origin::default(), Change::Write(Write::Handover(Box::new(step))));
        machine
            .apply(&Command { origin, stamp_ms: 2, value_bytes_max: 9, change }, &Fetched::new());
    }
    match machine.shard().version() {
        DELETED_AT.. => Ok(()),
        version => {
            let text = format!(
                "the taker goes on after version {version}, and a deleted row had {DELETED_AT}"
            );
            Err(Violation::new(Rule::Linearizability, text))
        }
    }
}

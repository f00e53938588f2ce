//! The golden bytes of the messages that replicas and lanes exchange beside Raft: snapshots, lane heartbeats, notes on
//! replicas, and the reports and orders of a forced recovery.

use super::parts::*;
use super::{check, whole, written};
use flotilla_shard::forced_recovery::{Condition, ForcedReconfiguration, Survivor};
use flotilla_shard::raft::{Index, Position, Term};
use flotilla_shard::snapshot::{AbortReason, DeclineReason, Offer, Summary, TransferId};
use flotilla_shard::{
    Departures, GroupId, LaneGeneration, LaneGenerations, LaneHeartbeat, NodeId, ReplicaId,
    ReplicaNews, ReplicaNote, SnapshotMessage,
};
use flotilla_testkit::golden::Samples;
use flotilla_testkit::{every_variant, unit_variants};
use std::time::Duration;

const TRANSFER: TransferId = TransferId { boot: VERSION, number: 1 };

fn snapshot_failures() -> Samples<SnapshotMessage> {
    let declines = unit_variants!(
        DeclineReason,
        [busy = Busy, not_wanted = NotWanted, disk_full = DiskFull, unavailable = Unavailable]
    );
    let aborts = unit_variants!(
        AbortReason,
        [
            cancelled = Cancelled,
            superseded = Superseded,
            unknown = Unknown,
            corrupt = Corrupt,
            unreadable = Unreadable,
            unwritable = Unwritable,
            timed_out = TimedOut,
            protocol = Protocol,
            shutdown = Shutdown,
        ]
    );
    let (transfer, retry_after) = (TRANSFER, Duration::from_millis(1500));
    let abort = |by_sender, reason| SnapshotMessage::Abort { transfer, by_sender, reason };
    Samples::of([("abort.by_sender", abort(true, AbortReason::Corrupt))])
        .nest("abort", aborts, |reason| abort(false, reason))
        .nest("decline", declines, |reason| SnapshotMessage::Decline {
            transfer,
            reason,
            retry_after,
        })
}

fn snapshot_messages() -> Samples<SnapshotMessage> {
    let transfer = TRANSFER;
    let offer = |resumed| {
        SnapshotMessage::Offer(Offer {
            transfer,
            group: GroupId(2),
            to: ReplicaId(3),
            term: Term(6),
            position: Position::new(5, 4),
            range: range(),
            rows: 7,
            resumed,
        })
    };
    let summary = Summary { chunks: 8, rows: 9, digest: 10, version: 11, meta: "record".into() };
    let samples = Samples::of([
        ("offer", offer(false)),
        ("offer.resumed", offer(true)),
        ("accept", SnapshotMessage::Accept { transfer, from_chunk: 12 }),
        ("chunk", SnapshotMessage::Chunk { transfer, number: 13, rows: "rows".into(), crc: 14 }),
        ("chunk_done", SnapshotMessage::ChunkDone { transfer, number: 15 }),
        ("end", SnapshotMessage::End { transfer, summary }),
        ("installed", SnapshotMessage::Installed { transfer }),
    ])
    .and(snapshot_failures());
    every_variant!(
        samples,
        SnapshotMessage,
        [Offer, Accept, Decline, Chunk, ChunkDone, End, Installed, Abort]
    )
}

fn lane_heartbeats() -> Samples<LaneHeartbeat> {
    let generations = LaneGenerations { leader: LaneGeneration(1), follower: LaneGeneration(2) };
    let departed =
        Departures { generation: LaneGeneration(3), groups: vec![GroupId(4), GroupId(5)] };
    Samples::of([
        ("before_format_16", None),
        ("no_departures", Some(Vec::new())),
        ("departures", Some(vec![departed])),
    ])
    .map(|departures| LaneHeartbeat { lane: 6, number: VERSION, generations, departures })
}

fn notes() -> Samples<ReplicaNote> {
    let given_at = flotilla_shard::raft::Position::new(4, 5);
    let samples = Samples::of([
        ("unborn", ReplicaNews::Unborn),
        ("lost", ReplicaNews::Lost),
        ("birth", ReplicaNews::Birth { meta: "record".into() }),
        ("gone", ReplicaNews::Gone),
        ("question", ReplicaNews::Question),
        ("checkpoint", ReplicaNews::Checkpoint),
        ("checkpoint_through", ReplicaNews::checkpoint_through(given_at.index, false)),
        ("checkpointed", ReplicaNews::checkpoint_through(given_at.index, true)),
        ("gift_question", ReplicaNews::GiftQuestion { clock_ms: 3 }),
        ("gift_report", ReplicaNews::GiftReport { given_at, has_adopted: true }),
    ]);
    every_variant!(
        samples,
        ReplicaNews,
        [Unborn, Lost, Birth, Gone, Question, Checkpoint, GiftQuestion, GiftReport]
    )
    .map(|news| ReplicaNote { group: GroupId(1), replica: ReplicaId(2), news })
}

fn survivors() -> Samples<Survivor> {
    let survivor = |condition, leads| Survivor {
        node: NodeId(1),
        before_giving: None,
        replica: ReplicaId(2),
        descriptor: descriptor(),
        format: 19,
        members: members(),
        conf_version: 3,
        term: Term(8),
        base: Position::new(10, 4),
        runs: vec![Position::new(11, 5), Position::new(12, 6)],
        last: Position::new(14, 7),
        commit: Index(13),
        version: VERSION,
        condition,
        leads,
        leaderless_ms: 15,
        complete_until_ms: NOW_MS,
    };
    let conditions = unit_variants!(
        Condition,
        [whole = Whole, lacks_rows = LacksRows, installing = Installing, suspect = Suspect]
    );
    Samples::of([("leader", survivor(Condition::Whole, true))]).nest(
        "follower",
        conditions,
        |condition| survivor(condition, false),
    )
}

#[test]
fn messages_of_replicas_keep_their_bytes() {
    let order = ForcedReconfiguration {
        voter: replica(1),
        last: Position::new(5, 2),
        format: 19,
        learners: vec![replica(3), replica(4)],
        term: Term(9),
        conf_version: 6,
        next_replica: ReplicaId(8),
        version: VERSION,
    };
    check("messages", |file| {
        let (encode, decode) = (written(SnapshotMessage::encode), whole(SnapshotMessage::decode));
        file.codec("snapshot", snapshot_messages(), encode, decode).tag_at(0);
        let (encode, decode) = (written(LaneHeartbeat::encode), whole(LaneHeartbeat::decode));
        file.codec("lane_heartbeat", lane_heartbeats(), encode, decode);
        let (encode, decode) = (written(ReplicaNote::encode), whole(ReplicaNote::decode));
        file.codec("note", notes(), encode, decode).tag_at(16);
        file.codec("survivor", survivors(), written(Survivor::encode), whole(Survivor::decode));
        let (encode, decode) =
            (written(ForcedReconfiguration::encode), whole(ForcedReconfiguration::decode));
        file.codec("recovery_order", Samples::of([("with_learners", order)]), encode, decode);
    });
}

//! The golden bytes of frames and of every message in them.

use super::{NUMBER, check, node_list, node_lists, shard_report};
use crate::metadata::format_report::Report;
use crate::metadata::group_list::{self, GroupList};
use crate::metadata::load_stats::{DeclinedOrders, NodeStats, ShardStats};
use crate::metadata::order::{Order, OrderKind};
use crate::metadata::user_list::UserList;
use crate::transport::frame::{
    Assembly, FrameContent, FrameError, FrameLimits, Keepalive, ParseResult, decode_frame,
    encode_fragment, encode_frame, encode_keepalive, parse,
};
use crate::transport::{ForwardedRequest, PeerMessage};
use bytes::{Bytes, BytesMut};
use flotilla_shard::raft::{Index, Term};
use flotilla_shard::snapshot::TransferId;
use flotilla_shard::{
    Answer, Consistency, DecodeError, Epoch, GroupId, GroupMessage, LaneGeneration,
    LaneGenerations, LaneHeartbeat, Message, NodeId, Operation, Origin, Piggyback, Placement,
    Reader, Refusal, ReplicaId, ReplicaNews, ReplicaNote, SnapshotMessage,
};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::{Golden, Samples};
use std::time::Duration;

const GENERATIONS: LaneGenerations =
    LaneGenerations { leader: LaneGeneration(1), follower: LaneGeneration(2) };
const FRAME_BYTES_MAX: usize = 1 << 20;

fn raft_messages() -> Samples<GroupMessage> {
    let piggyback = Some(Piggyback { clock_ms: NUMBER, acknowledged: Index(3) });
    Samples::of([
        ("plain", (LaneGenerations::default(), None)),
        ("generations", (GENERATIONS, None)),
        ("piggyback", (LaneGenerations::default(), piggyback)),
        ("generations_piggyback", (GENERATIONS, piggyback)),
    ])
    .map(|(generations, piggyback)| GroupMessage {
        group: GroupId(4),
        from: ReplicaId(5),
        to: ReplicaId(6),
        generations,
        piggyback,
        message: Message::TimeoutNow { term: Term(7) },
    })
}

fn requests() -> Samples<ForwardedRequest> {
    let samples = Samples::of([
        ("linearizable", Consistency::Linearizable),
        ("stale", Consistency::Stale { max_lag: Duration::from_millis(2500) }),
        ("local", Consistency::Local),
    ]);
    every_variant!(samples, Consistency, [Linearizable, Stale, Local]).map(|consistency| {
        ForwardedRequest {
            group: GroupId(1),
            epoch: Epoch { version: 2, conf_version: 3 },
            operation: Operation::Get { key: "key".into() },
            consistency,
            origin: Origin {
                session: 4,
                session_born_ms: 5,
                sequence: 7,
                lowest_unacknowledged: 6,
            },
            timeout: Duration::from_millis(1500),
        }
    })
}

/// Each sample sets one flag of the node and one of the shard, so that swapping any two flags
/// changes the bytes.
fn figures() -> Samples<PeerMessage> {
    let flags = [("first", 0), ("second", 1), ("third", 2), ("fourth", 3), ("fifth", 4)];
    Samples::of(flags).map(|flag| PeerMessage::Figures {
        node: NodeStats {
            zone: "zone".to_owned(),
            lanes: 1,
            takes_replicas: flag == 0,
            takes_leaderships: flag == 1,
            is_saturated: flag == 2,
            is_planning: flag == 3,
            away: vec![NodeId(2), NodeId(3)],
        },
        shards: vec![ShardStats {
            group: GroupId(4),
            version: 5,
            bytes: NUMBER,
            load: 7,
            writes: 6,
            is_busy: flag == 0,
            is_small: flag == 1,
            declined: DeclinedOrders {
                transfer: flag == 2,
                split_by_load: flag == 3,
                handover: flag == 4,
            },
        }],
    })
}

fn orders() -> Samples<Order> {
    let samples = Samples::of([
        ("transfer", OrderKind::Transfer(NodeId(1))),
        ("split_by_size", OrderKind::SplitBySize),
        ("split_by_load", OrderKind::SplitByLoad),
        ("merge", OrderKind::Merge(GroupId(2))),
    ]);
    every_variant!(samples, OrderKind, [Transfer, SplitBySize, SplitByLoad, Merge])
        .map(|duty| Order { group: GroupId(3), version: 4, duty })
}

fn simple_messages() -> Samples<PeerMessage> {
    let (id, cursor) = (NUMBER, NUMBER);
    let formats = |is_held| {
        let (speaks, marked, risen, wanted) = (19, 17, 16, 18);
        let (serial, acknowledged) = (NUMBER, 1);
        PeerMessage::Formats(Report {
            serial,
            acknowledged,
            speaks,
            marked,
            risen,
            wanted,
            is_held,
        })
    };
    let leading = |is_rising| PeerMessage::Leading {
        risen: 19,
        is_rising,
        groups: vec![GroupId(2), GroupId(3)],
    };
    let heartbeat =
        LaneHeartbeat { lane: 4, number: 5, generations: GENERATIONS, departures: None };
    let transfer = TransferId { boot: 6, number: 7 };
    let note = ReplicaNote { group: GroupId(8), replica: ReplicaId(9), news: ReplicaNews::Lost };
    let placement = Placement {
        group: GroupId(10),
        epoch: Epoch { version: 11, conf_version: 12 },
        voters: vec![NodeId(13), NodeId(14)],
        learners: vec![NodeId(15)],
    };
    let users = [("default".into(), "on nopass".into()), ("reader".into(), "on +@read".into())];
    Samples::of([
        ("lane_heartbeat", PeerMessage::LaneHeartbeat(heartbeat)),
        ("formats", formats(false)),
        ("formats.held", formats(true)),
        ("reply.answer", PeerMessage::Reply { id, result: Ok(Answer::Count(16)) }),
        ("reply.refusal", PeerMessage::Reply { id, result: Err(Refusal::DiskFull) }),
        ("cursor_lookup", PeerMessage::CursorLookup { cursor }),
        ("cursor_position", PeerMessage::CursorPosition { cursor, next: Some("next".into()) }),
        ("cursor_position.unknown", PeerMessage::CursorPosition { cursor, next: None }),
        ("question", PeerMessage::Question { id, question: "who".into() }),
        ("answer", PeerMessage::Answer { id, answer: "you".into() }),
        ("snapshot", PeerMessage::Snapshot(SnapshotMessage::Installed { transfer })),
        ("note", PeerMessage::Note(note)),
        ("nodes", PeerMessage::Nodes(node_list())),
        ("shards", PeerMessage::Shards(vec![shard_report()])),
        ("placements", PeerMessage::Placements(vec![placement])),
        ("address", PeerMessage::Address("a:1".to_owned())),
        ("users", PeerMessage::Users(UserList { version: NUMBER, users: users.into() })),
        ("leading", leading(false)),
        ("leading.rising", leading(true)),
    ])
}

fn messages() -> Samples<PeerMessage> {
    let samples = simple_messages()
        .nest("raft", raft_messages(), PeerMessage::Raft)
        .nest("request", requests(), |body| PeerMessage::Request { id: NUMBER, body })
        .nest("nodes", node_lists(), PeerMessage::Nodes)
        .nest("figures", figures(), |message| message)
        .nest("orders", orders(), |order| PeerMessage::Orders(vec![order]));
    every_variant!(
        samples,
        PeerMessage,
        [
            Raft,
            LaneHeartbeat,
            Formats,
            Request,
            Reply,
            CursorLookup,
            CursorPosition,
            Question,
            Answer,
            Snapshot,
            Note,
            Nodes,
            Shards,
            Placements,
            Address,
            Users,
            Figures,
            Orders,
            Leading,
        ]
    )
}

/// Encodes a message as it appears in a frame, with its length prefix.
fn encoded(message: &PeerMessage) -> Bytes {
    let mut buffer = BytesMut::new();
    message.encode(&mut buffer);
    buffer.freeze()
}

/// Decodes a message without its length.
fn decoded(bytes: Vec<u8>) -> Result<PeerMessage, DecodeError> {
    let length = (bytes.len() as u32).to_le_bytes();
    PeerMessage::decode(&mut [&length[..], &bytes].concat().into())
}

/// Decodes all frames in `bytes`. Returns the kind of content of each frame, and all their
/// messages.
fn read_frames(bytes: &[u8]) -> Result<(Vec<FrameContent>, Vec<PeerMessage>), FrameError> {
    let (mut buffer, mut assembly) = (BytesMut::from(bytes), Assembly::new(FRAME_BYTES_MAX));
    let (mut frames, mut messages) = (Vec::new(), Vec::new());
    while let ParseResult::Frame(frame) = parse(&mut buffer, FRAME_BYTES_MAX)? {
        frames.push(decode_frame(frame, &mut assembly, &mut messages)?);
    }
    assert!(buffer.is_empty(), "bytes follow the last frame");
    Ok((frames, messages))
}

fn pin_frames(file: &mut Golden) {
    let two = vec![PeerMessage::CursorLookup { cursor: 1 }, PeerMessage::Address("a:1".to_owned())];
    let cut = FrameLimits { target_bytes: FRAME_BYTES_MAX, frame_bytes_max: FRAME_BYTES_MAX };
    let mut buffer = BytesMut::new();
    encode_frame(&mut two.clone().into(), cut, &mut buffer, |_| {});
    let read = read_frames(&file.bytes("frame.messages", buffer.split()));
    assert_eq!(read, Ok((vec![FrameContent::Messages(2)], two.clone())));

    let keepalive = Keepalive { token: 2, wall_us: NUMBER };
    encode_keepalive(&mut buffer, keepalive);
    let read = read_frames(&file.bytes("frame.keepalive", buffer.split()));
    assert_eq!(read, Ok((vec![FrameContent::Keepalive(keepalive)], Vec::new())));

    let whole = encoded(&two[1]);
    encode_fragment(&mut buffer, &whole[..7], false);
    encode_fragment(&mut buffer, &whole[7..], true);
    let read = read_frames(&file.bytes("frame.fragments", buffer.split()));
    assert_eq!(read, Ok((vec![FrameContent::Messages(1); 2], two[1..].to_vec())));
}

/// The lists of nodes and of groups in the meta group. The Redis server's tests pin the row of the users.
fn pin_rows(file: &mut Golden) {
    let decode = |bytes| crate::metadata::node_list::NodeList::decode(&mut Reader::new(bytes));
    file.codec("row", Samples::of([("nodes", node_list())]), |list| list.to_bytes(), decode);

    let mut list = GroupList::default();
    list.next = NUMBER;
    [2, 3, 4, 7].into_iter().for_each(|group| list.end(GroupId(group)));
    let decode = |bytes| GroupList::decode(&mut Reader::new(bytes));
    file.codec("row", Samples::of([("groups", list)]), GroupList::to_bytes, decode);
    file.bytes("row.groups.key", group_list::ROW);
}

#[test]
fn frames_and_messages_keep_their_bytes() {
    check("messages", |file| {
        file.codec("message", messages(), |message| encoded(message).slice(4..), decoded).tag_at(0);
        pin_frames(file);
        pin_rows(file);
        file.bytes("admin_question.tag", [crate::transport::ADMIN_TAG]);
    });
}

//! Frames: encoding and decoding are inverse, and invalid bytes do no harm.

use crate::peer::support::{append, heartbeat, request};
use bytes::{Bytes, BytesMut};
use flotilla_raft::{AppendOutcome, Entry as LogEntry, Index, Position, Round, Term};
use flotilla_router::cluster::membership::{ListedNode, MemberState, NodeList};
use flotilla_router::cluster::planner::{DeclinedOrders, NodeStats, ShardStats};
use flotilla_router::cluster::planner::{Order, OrderKind};
use flotilla_router::cluster::upgrade::Report;
use flotilla_router::cluster::users::UserList;
use flotilla_router::transport::frame::{
    Assembly, FrameContent, FrameError, FrameLimits, Keepalive, ParseResult, decode_frame,
    encode_fragment, encode_frame, encode_keepalive, parse,
};
use flotilla_router::transport::{Class, ForwardedRequest, PeerMessage};
use flotilla_shard::snapshot::{AbortReason, DeclineReason, Offer, Summary, TransferId};
use flotilla_shard::{
    Answer, BatchChange, Consistency, Departures, Descriptor, Entry, Epoch, GroupId, GroupMessage,
    KeyRange, LaneGeneration, LaneGenerations, LaneHeartbeat, Members, Message, NodeId, Operation,
    Origin, Piggyback, Placement, Refusal, ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote,
    ShardReport, SnapshotMessage, Write, WriteOutcome,
};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

const CUT: FrameLimits = FrameLimits { target_bytes: 64 << 10, frame_bytes_max: 1 << 20 };

fn data() -> impl Strategy<Value = Bytes> + Clone {
    vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn raft_message() -> impl Strategy<Value = Message> {
    let position = (0..1000u64, 0..9u64).prop_map(|(index, term)| Position::new(index, term));
    prop_oneof![
        (any::<u32>(), any::<bool>(), position.clone()).prop_map(|(term, pre, last)| {
            Message::RequestVote { term: Term(term.into()), pre, transfer: false, last }
        }),
        (any::<u32>(), any::<bool>(), any::<bool>()).prop_map(|(term, pre, granted)| {
            Message::Vote { term: Term(term.into()), pre, granted }
        }),
        (any::<u32>(), position.clone(), vec(data(), 0..5)).prop_map(|(term, prev, payloads)| {
            let entries = payloads.into_iter().zip(prev.index.0 + 1..);
            let entries = entries.map(|(payload, index)| LogEntry {
                index: Index(index),
                term: Term(1),
                payload,
            });
            let entries = entries.collect();
            Message::Append { term: Term(term.into()), prev, commit: Index(3), entries }
        }),
        (any::<u32>(), any::<u32>(), position).prop_map(|(term, index, hint)| {
            let (prev, first) = (Index(index.into()), Index(1));
            let outcome = AppendOutcome::Rejected { prev, hint, first };
            Message::AppendReply { term: Term(term.into()), outcome }
        }),
        (any::<u32>(), any::<u32>()).prop_map(|(term, index)| {
            let outcome = AppendOutcome::Accepted { matched: Index(index.into()) };
            Message::AppendReply { term: Term(term.into()), outcome }
        }),
        (any::<u32>(), any::<u32>(), any::<u64>()).prop_map(|(term, commit, round)| {
            let (term, commit) = (Term(term.into()), Index(commit.into()));
            Message::Heartbeat { term, commit, round: Round(round), answered: Round(round / 2) }
        }),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        data().prop_map(|key| Operation::Get { key }),
        vec(data(), 0..5).prop_map(|keys| Operation::GetMany { keys }),
        vec(data(), 0..5).prop_map(|keys| Operation::Watch { keys }),
        (vec(data(), 0..5), any::<u64>(), any::<bool>()).prop_map(
            |(keys, bytes_max, keys_only)| Operation::GetWithin { keys, bytes_max, keys_only }
        ),
        (data(), any::<i64>()).prop_map(|(key, delta)| Operation::Write(Write::Add { key, delta })),
        vec((data(), data()), 0..4).prop_map(|pairs| {
            let put = |(key, value)| BatchChange::Put { key, value };
            Operation::Write(Write::Batch {
                changes: pairs.into_iter().map(put).collect(),
                if_all_absent: false,
            })
        }),
        (any::<u32>(), any::<bool>()).prop_map(|(rows_max, reverse)| Operation::Page {
            range: KeyRange::whole(),
            rows_max,
            bytes_max: 1 << 20,
            reverse,
            keys_only: !reverse,
        }),
    ]
}

fn result() -> impl Strategy<Value = Result<Answer, Refusal>> {
    let entry = (data(), any::<u64>()).prop_map(|(value, version)| Entry {
        value,
        version,
        expires_at_ms: version.checked_sub(1 << 40),
        left_ms: None,
        kind: flotilla_shard::Kind::String,
    });
    let descriptor = (any::<u64>(), any::<u64>()).prop_map(|(group, version)| Descriptor {
        group: GroupId(group),
        range: KeyRange::new("a", Some(Bytes::from("b"))),
        epoch: Epoch { version, conf_version: 1 },
        replicas: vec![ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) }],
    });
    prop_oneof![
        vec(proptest::option::of(entry.clone()), 0..4)
            .prop_map(|entries| { Ok(Answer::Values(entries)) }),
        vec((data(), entry), 0..4).prop_map(|rows| Ok(Answer::Page { rows, rest: None })),
        any::<u64>().prop_map(|version| Ok(Answer::Written(WriteOutcome::Batch {
            version,
            written: true
        }))),
        vec(descriptor, 0..3).prop_map(|descriptors| Err(Refusal::EpochMismatch { descriptors })),
        any::<bool>().prop_map(|maybe_committed| Err(Refusal::Timeout { maybe_committed })),
        "[a-z]{0,20}".prop_map(|text| Err(Refusal::Storage(text))),
    ]
}

fn forwarded() -> impl Strategy<Value = (u64, Operation, Consistency, u64)> {
    (any::<u64>(), operation(), consistency(), 0..100_000u64)
}

fn message() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (any::<u64>(), any::<u64>(), raft_message()).prop_map(|(group, replica, message)| {
            let (from, to) = (ReplicaId(replica), ReplicaId(replica ^ 1));
            // Some messages have lane generations.
            let epoch = group.saturating_sub(u64::MAX / 2);
            let generations = LaneGenerations {
                leader: LaneGeneration(epoch),
                follower: LaneGeneration(epoch / 2),
            };
            let acknowledged = Index(epoch);
            let piggyback = (group % 2 == 0).then_some(Piggyback { clock_ms: group, acknowledged });
            let group = GroupId(group);
            PeerMessage::Raft(GroupMessage { group, from, to, generations, piggyback, message })
        }),
        (any::<u16>(), any::<u64>(), any::<u64>()).prop_map(|(lane, number, epoch)| {
            let generations =
                LaneGenerations { leader: LaneGeneration(epoch), follower: LaneGeneration(!epoch) };
            let groups = vec![GroupId(number); (epoch % 3) as usize];
            let departed = Departures { generation: LaneGeneration(epoch), groups };
            let departures = (lane % 2 == 0).then(|| vec![departed; (number % 3) as usize]);
            PeerMessage::LaneHeartbeat(LaneHeartbeat { lane, number, generations, departures })
        }),
        forwarded().prop_map(|(id, operation, consistency, timeout_ms)| {
            let body = ForwardedRequest {
                group: GroupId(id ^ 5),
                epoch: Epoch { version: id, conf_version: 2 },
                operation,
                consistency,
                origin: Origin { session: id, sequence: 9, ..Origin::default() },
                timeout: Duration::from_millis(timeout_ms),
            };
            PeerMessage::Request { id, body }
        }),
        (any::<u64>(), result()).prop_map(|(id, result)| PeerMessage::Reply { id, result }),
        snapshot_message().prop_map(PeerMessage::Snapshot),
        any::<u64>().prop_map(|cursor| PeerMessage::CursorLookup { cursor }),
        (any::<u64>(), data()).prop_map(|(id, question)| PeerMessage::Question { id, question }),
        (any::<u64>(), data()).prop_map(|(id, answer)| PeerMessage::Answer { id, answer }),
        (any::<u64>(), proptest::option::of(data()))
            .prop_map(|(cursor, next)| PeerMessage::CursorPosition { cursor, next }),
        (any::<u64>(), any::<u8>(), any::<bool>()).prop_map(|(serial, format, is_held)| {
            let (acknowledged, speaks) = (serial / 2, format);
            let (marked, risen, wanted) = (format / 2, format / 3, format / 4);
            let report = Report { serial, acknowledged, speaks, marked, risen, wanted, is_held };
            PeerMessage::Formats(report)
        }),
        about_members(),
    ]
}

/// Messages about nodes and members.
fn about_members() -> impl Strategy<Value = PeerMessage> {
    let news = prop_oneof![
        Just(ReplicaNews::Unborn),
        Just(ReplicaNews::Lost),
        Just(ReplicaNews::Gone),
        Just(ReplicaNews::Question),
        data().prop_map(|meta| ReplicaNews::Birth { meta }),
    ];
    let states = [
        MemberState::Joining,
        MemberState::Member,
        MemberState::Draining,
        MemberState::Lost,
        MemberState::Removed,
    ];
    let state = proptest::sample::select(states.to_vec());
    let listed = (any::<u64>(), "[a-z.:0-9]{0,250}", state, any::<bool>()).prop_map(
        |(incarnation, address, state, is_founder)| ListedNode {
            incarnation,
            address,
            state,
            is_founder,
        },
    );
    let nodes = vec((any::<u64>().prop_map(NodeId), listed), 0..20);
    let placement = (any::<u64>(), vec(any::<u64>().prop_map(NodeId), 0..20));
    prop_oneof![
        (any::<u64>(), any::<u64>(), news).prop_map(|(group, replica, news)| {
            let (group, replica) = (GroupId(group), ReplicaId(replica));
            PeerMessage::Note(ReplicaNote { group, replica, news })
        }),
        (any::<u64>(), proptest::option::of(1..9u8), nodes).prop_map(|(version, copies, nodes)| {
            PeerMessage::Nodes(NodeList { version, nodes: nodes.into_iter().collect(), copies })
        }),
        vec(shard_report(), 0..5).prop_map(PeerMessage::Shards),
        vec(placement, 0..5).prop_map(|placements| {
            let placement = |(group, voters): (u64, Vec<NodeId>)| Placement {
                group: GroupId(group),
                epoch: Epoch { version: group / 2, conf_version: group / 3 },
                learners: voters.iter().map(|node| NodeId(!node.0)).collect(),
                voters,
            };
            PeerMessage::Placements(placements.into_iter().map(placement).collect())
        }),
        "[a-z0-9.:]{0,40}".prop_map(PeerMessage::Address),
        figures_or_orders(),
        (any::<u64>(), vec((data(), data()), 0..5)).prop_map(|(version, users)| {
            PeerMessage::Users(UserList { version, users: users.into_iter().collect() })
        }),
    ]
}

fn figures_or_orders() -> impl Strategy<Value = PeerMessage> {
    let node =
        (".{0,9}", any::<u32>(), any::<[bool; 3]>(), vec(any::<u64>().prop_map(NodeId), 0..4));
    let node =
        node.prop_map(|(zone, lanes, [takes_replicas, takes_leaderships, is_planning], away)| {
            let is_saturated = lanes % 2 == 0;
            NodeStats {
                zone,
                lanes,
                takes_replicas,
                takes_leaderships,
                is_saturated,
                is_planning,
                away,
            }
        });
    let shard = any::<([u64; 5], [bool; 5])>().prop_map(|(numbers, flags)| {
        let [group, version, bytes, load, writes] = numbers;
        let [is_busy, is_small, transfer, split_by_load, handover] = flags;
        let (group, declined) =
            (GroupId(group), DeclinedOrders { transfer, split_by_load, handover });
        ShardStats { group, version, bytes, load, writes, is_busy, is_small, declined }
    });
    let order = (any::<[u64; 3]>(), 0..4usize).prop_map(|([group, version, other], kind)| {
        let (transfer, merge) =
            (OrderKind::Transfer(NodeId(other)), OrderKind::Merge(GroupId(other)));
        let duty = [transfer, OrderKind::SplitBySize, OrderKind::SplitByLoad, merge][kind];
        Order { group: GroupId(group), version, duty }
    });
    prop_oneof![
        (node, vec(shard, 0..5)).prop_map(|(node, shards)| PeerMessage::Figures { node, shards }),
        vec(order, 0..5).prop_map(PeerMessage::Orders),
        (any::<(u8, bool)>(), vec(any::<u64>().prop_map(GroupId), 0..5)).prop_map(
            |((risen, is_rising), groups)| PeerMessage::Leading { risen, is_rising, groups }
        ),
    ]
}

/// Shards with and without learners, some of them in joint consensus.
fn shard_report() -> impl Strategy<Value = ShardReport> {
    (any::<u64>(), data(), 1..8u64, 0..4u64, any::<bool>()).prop_map(
        |(group, start, voters, learners, is_joint)| {
            let member = |replica| ReplicaDescriptor {
                node: NodeId(replica ^ group),
                replica: ReplicaId(replica),
            };
            let members = Members {
                voters: (1..=voters).map(member).collect(),
                outgoing: if is_joint {
                    (1..=voters / 2 + 1).map(member).collect()
                } else {
                    vec![]
                },
                learners: (voters + 1..=voters + learners).map(member).collect(),
                next_replica: ReplicaId(voters + learners + 1),
            };
            let end = is_joint.then(|| Bytes::from([&start[..], b"z"].concat()));
            let descriptor = Descriptor {
                group: GroupId(group),
                range: KeyRange { start, end },
                epoch: Epoch { version: group, conf_version: voters },
                replicas: members.voters.clone(),
            };
            ShardReport { descriptor, members }
        },
    )
}

fn snapshot_message() -> impl Strategy<Value = SnapshotMessage> {
    let offer = (data(), any::<bool>(), any::<u64>()).prop_map(|(start, resumed, number)| Offer {
        transfer: TransferId { boot: 3, number },
        group: GroupId(number ^ 1),
        to: ReplicaId(7),
        term: Term(number ^ 2),
        position: Position { index: Index(number ^ 3), term: Term(5) },
        range: KeyRange { start, end: None },
        rows: 9,
        resumed,
    });
    let reasons = proptest::sample::select(AbortReason::ALL.to_vec());
    prop_oneof![
        offer.prop_map(SnapshotMessage::Offer),
        (any::<u64>(), any::<u32>(), data()).prop_map(|(number, crc, rows)| {
            SnapshotMessage::Chunk { transfer: TRANSFER, number, rows, crc }
        }),
        (any::<u64>(), data()).prop_map(|(digest, meta)| {
            let summary = Summary { chunks: 4, rows: 5, digest, version: digest ^ 1, meta };
            SnapshotMessage::End { transfer: TRANSFER, summary }
        }),
        any::<u64>()
            .prop_map(|from_chunk| SnapshotMessage::Accept { transfer: TRANSFER, from_chunk }),
        any::<u64>().prop_map(|number| SnapshotMessage::ChunkDone { transfer: TRANSFER, number }),
        (0..3_600_000u64).prop_map(|retry_after_ms| SnapshotMessage::Decline {
            transfer: TRANSFER,
            reason: DeclineReason::DiskFull,
            retry_after: Duration::from_millis(retry_after_ms),
        }),
        Just(SnapshotMessage::Installed { transfer: TRANSFER }),
        (any::<bool>(), reasons).prop_map(|(by_sender, reason)| SnapshotMessage::Abort {
            transfer: TRANSFER,
            by_sender,
            reason,
        }),
    ]
}

const TRANSFER: TransferId = TransferId { boot: 8, number: 1 << 40 };

fn consistency() -> impl Strategy<Value = Consistency> {
    prop_oneof![
        Just(Consistency::Linearizable),
        Just(Consistency::Local),
        (0..100_000u64).prop_map(|max_lag_ms| {
            Consistency::Stale { max_lag: Duration::from_millis(max_lag_ms) }
        }),
    ]
}

fn encode(messages: &[PeerMessage], cut: FrameLimits) -> BytesMut {
    let mut queue = VecDeque::from(messages.to_vec());
    let mut buffer = BytesMut::new();
    while !queue.is_empty() {
        let encoded = encode_frame(&mut queue, cut, &mut buffer, |_| {});
        assert!(encoded.messages > 0 && encoded.oversized.is_none());
    }
    buffer
}

fn decode(buffer: &mut BytesMut) -> Result<Vec<Vec<PeerMessage>>, FrameError> {
    let mut frames = Vec::new();
    let mut assembly = Assembly::new(CUT.frame_bytes_max);
    while let ParseResult::Frame(frame) = parse(buffer, CUT.frame_bytes_max)? {
        let mut messages = Vec::new();
        decode_frame(frame, &mut assembly, &mut messages)?;
        frames.push(messages);
    }
    Ok(frames)
}

#[test]
fn pieces_of_any_length_make_the_message() {
    let message = request(7, 100_000);
    // The bytes after the header of a frame with a single message.
    let whole = encode(std::slice::from_ref(&message), CUT).split_off(12);
    let mut assembly = Assembly::new(whole.len());
    for _ in 0..2 {
        let (mut rest, mut messages) = (&whole[..], Vec::new());
        for length in [1, 20_000, 7, 3, 16_384, 16_383].into_iter().cycle() {
            assert!(messages.is_empty(), "nothing before the last piece");
            let (piece, behind) = rest.split_at(rest.len().min(length));
            rest = behind;
            let mut buffer = BytesMut::new();
            encode_fragment(&mut buffer, piece, rest.is_empty());
            let parsed = parse(&mut buffer, CUT.frame_bytes_max).unwrap();
            let ParseResult::Frame(frame) = parsed else { panic!("a part of a frame") };
            decode_frame(frame, &mut assembly, &mut messages).unwrap();
            if rest.is_empty() {
                break;
            }
        }
        assert_eq!(messages, std::slice::from_ref(&message));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn what_was_written_is_read(messages in vec(message(), 1..40), target_bytes in 0..4000usize) {
        let cut = FrameLimits { target_bytes, ..CUT };
        let mut buffer = encode(&messages, cut);
        let frames = decode(&mut buffer).unwrap();
        prop_assert!(buffer.is_empty());
        prop_assert_eq!(frames.concat(), messages);
    }

    #[test]
    fn costs_are_not_underestimated(message in message()) {
        let bytes = encode(std::slice::from_ref(&message), CUT).len() - 12;
        prop_assert!(bytes <= message.cost_bytes(), "{} > {}", bytes, message.cost_bytes());
    }

    #[test]
    fn arbitrary_bytes_are_survived(bytes in vec(any::<u8>(), 0..400)) {
        let _ = decode(&mut BytesMut::from(&bytes[..]));
        let mut messages = Vec::new();
        let _ = decode_frame(Bytes::from(bytes), &mut Assembly::new(99), &mut messages);
    }

    #[test]
    fn one_changed_bit_never_passes(
        messages in vec(message(), 1..6), at in any::<prop::sample::Index>(), bit in 0..8u8,
    ) {
        let mut buffer = encode(&messages, CUT);
        let at = at.index(buffer.len());
        buffer[at] ^= 1 << bit;
        let before = buffer.len();
        if let Ok(frames) = decode(&mut buffer) {
            // Only a larger length can go unnoticed for now: the frame then looks incomplete.
            prop_assert!(frames.is_empty() && buffer.len() == before && at < 4);
        }
    }

    /// Frames of a faulty peer: the checksum is correct, the messages are not.
    #[test]
    fn wrong_messages_under_a_right_checksum_are_survived(
        messages in vec(message(), 1..6),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
    ) {
        let mut body = encode(&messages, CUT).split_off(8);
        for (at, value) in changes {
            let at = at.index(body.len());
            body[at] = value;
        }
        let mut out = Vec::new();
        let _ = decode_frame(body.freeze(), &mut Assembly::new(99), &mut out);
        // Reserved memory stays in proportion to the received bytes.
        prop_assert!(out.capacity() <= 16_384);
    }
}

/// Bytes that cannot be decoded would halt every replica if they reached the log.
#[test]
fn no_request_of_a_parcel_with_a_malformed_one_is_delivered() {
    let PeerMessage::Request { id, mut body } = request(1, 0) else { unreachable!() };
    let put = |key: &'static str| BatchChange::Put { key: key.into(), value: "value".into() };
    let changes = ["first", "second", "third"].map(put).into();
    body.operation = Operation::Write(Write::Batch { changes, if_all_absent: false });
    body.consistency = Consistency::PARCEL;
    let parcel = [PeerMessage::Request { id, body }];
    let mut frame = encode(&parcel, CUT);
    assert_eq!(decode(&mut frame.clone()).unwrap(), [parcel]);

    // The length of a key stands before it.
    let key = frame.windows(6).position(|bytes| bytes == b"second").unwrap();
    frame[key - 1] = 127;
    let mut delivered = Vec::new();
    let result = decode_frame(frame.split_off(8).freeze(), &mut Assembly::new(99), &mut delivered);
    assert!(matches!(result, Err(FrameError::Message(_))) && delivered.is_empty());
}

#[test]
fn wild_lengths_fail_with_four_bytes() {
    for length in [0, 3, 1 << 20, u32::MAX] {
        let mut buffer = BytesMut::from(&length.to_le_bytes()[..]);
        let error = parse(&mut buffer, CUT.frame_bytes_max).unwrap_err();
        assert!(matches!(error, FrameError::Length { .. }), "{error}");
    }
}

#[test]
fn wild_counts_reserve_nothing() {
    for count in [1, 17_000, u32::MAX] {
        let mut messages = Vec::new();
        let frame = Bytes::copy_from_slice(&count.to_le_bytes());
        let error = decode_frame(frame, &mut Assembly::new(99), &mut messages).unwrap_err();
        assert_eq!(error, FrameError::Count(count as usize));
        assert_eq!(messages.capacity(), 0);
    }
}

#[test]
fn frames_are_cut_at_their_target() {
    let small: Vec<_> = (0..2000).map(|id| request(id, 256)).collect();
    let mut buffer = encode(&small, CUT);
    let mut frames = 0;
    while let ParseResult::Frame(frame) = parse(&mut buffer, CUT.frame_bytes_max).unwrap() {
        assert!(frame.len() + 8 <= CUT.target_bytes);
        frames += 1;
    }
    assert!((8..20).contains(&frames), "{frames} frames for 2000 messages of about 350 bytes");
}

#[test]
fn a_large_message_travels_alone() {
    let large = append(2, Bytes::from(vec![7; 200 << 10]));
    let messages = [request(1, 10), large, request(3, 10), request(4, 10)];
    let frames = decode(&mut encode(&messages, CUT)).unwrap();
    assert_eq!(frames.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 2]);
}

#[test]
fn a_message_beyond_every_frame_is_handed_back() {
    let mut queue = VecDeque::from([request(1, 10), request(2, 2 << 20), request(3, 10)]);
    let costs: usize = queue.iter().map(PeerMessage::cost_bytes).sum();
    let (mut buffer, mut messages, mut cost, mut oversized) = (BytesMut::new(), 0, 0, 0);
    while !queue.is_empty() {
        let encoded = encode_frame(&mut queue, CUT, &mut buffer, |_| {});
        messages += encoded.messages;
        cost += encoded.cost_bytes;
        oversized += usize::from(encoded.oversized == Some(request(2, 2 << 20)));
    }
    assert_eq!((messages, oversized, cost), (2, 1, costs));
    assert_eq!(decode(&mut buffer).unwrap().concat(), [request(1, 10), request(3, 10)]);
}

#[test]
fn heartbeats_of_a_thousand_groups_fit_one_liveness_frame() {
    let cut = FrameLimits { target_bytes: 256 << 10, frame_bytes_max: 64 << 20 };
    let messages: Vec<_> = (0..1000).map(heartbeat).collect();
    assert!(messages.iter().all(|message| message.class() == Class::Liveness));
    assert_eq!(decode(&mut encode(&messages, cut)).unwrap().len(), 1);
}

#[test]
fn a_keepalive_is_a_frame_without_messages() {
    let mut buffer = BytesMut::new();
    let sign = Keepalive { token: 7, wall_us: 1 << 50 };
    encode_keepalive(&mut buffer, sign);
    assert_eq!(buffer.len(), 28);
    let ParseResult::Frame(frame) = parse(&mut buffer, 1024).unwrap() else { panic!("not whole") };
    let mut out = Vec::new();
    let decoded = decode_frame(frame, &mut Assembly::new(0), &mut out).unwrap();
    assert_eq!((decoded, out.len()), (FrameContent::Keepalive(sign), 0));
}

/// Nodes of all releases must understand each other's frames. The fuzzer's seeds are frames of
/// earlier builds, and the kinds that they lack are spelled out here.
#[test]
fn frames_keep_their_bytes() {
    let folder = Path::new(flotilla_testkit::REPOSITORY).join("fuzz/seeds/peer_frames");
    let seeds = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    let seeds = seeds.filter(|seed| seed.file_name().to_string_lossy().starts_with("me"));
    // Skip the fuzzer's four bytes and the length of the frame.
    let mut frames: Vec<Vec<u8>> =
        seeds.map(|seed| std::fs::read(seed.path()).unwrap()[6..].to_vec()).collect();
    assert!(frames.len() > 30);
    let one = 1u64.to_le_bytes();
    for (kind, text) in [(17, b"who"), (18, b"you")] {
        let fields = [&[kind][..], &one, &3u32.to_le_bytes(), text].concat();
        frames.push([&1u32.to_le_bytes()[..], &16u32.to_le_bytes(), &fields].concat());
    }
    let report = [&[8][..], &one, &one, &[12, 10, 6, 0, 1]].concat();
    frames.push([&1u32.to_le_bytes()[..], &22u32.to_le_bytes(), &report].concat());
    for frame in frames {
        let mut messages = Vec::new();
        decode_frame(Bytes::from(frame.clone()), &mut Assembly::new(99), &mut messages).unwrap();
        assert_eq!(encode(&messages, CUT)[8..], frame, "{messages:?}");
    }
}

/// A message in pieces is complete after the last piece, even with other messages in between.
#[test]
fn pieces_are_put_together() {
    let large = vec![append(5, Bytes::from(vec![9; 200_000]))];
    let whole = encode(&large, FrameLimits { target_bytes: 1 << 20, frame_bytes_max: 1 << 20 });
    // Without the frame's header: the encoded message.
    let message = &whole[12..];
    let mut buffer = BytesMut::new();
    let pieces: Vec<&[u8]> = message.chunks(64 << 10).collect();
    for (at, piece) in pieces.iter().enumerate() {
        encode_fragment(&mut buffer, piece, at + 1 == pieces.len());
        let mut small = VecDeque::from([heartbeat(at as u64)]);
        encode_frame(&mut small, CUT, &mut buffer, |_| {});
    }
    let arrived: Vec<PeerMessage> = decode(&mut buffer).unwrap().into_iter().flatten().collect();
    assert_eq!(arrived.len(), pieces.len() + 1);
    let at = arrived.iter().position(|message| *message == large[0]);
    assert_eq!(at, Some(pieces.len() - 1), "it comes with its last piece");
}

#[test]
fn pieces_never_add_up_to_more_than_a_frame_may_hold() {
    let mut buffer = BytesMut::new();
    let piece = vec![1; 600 << 10];
    encode_fragment(&mut buffer, &piece, false);
    encode_fragment(&mut buffer, &piece, false);
    assert!(matches!(decode(&mut buffer), Err(FrameError::Length { .. })));
    // An empty last piece is not a valid message either.
    let mut buffer = BytesMut::new();
    encode_fragment(&mut buffer, &[], true);
    assert!(matches!(decode(&mut buffer), Err(FrameError::Message(_))));
}

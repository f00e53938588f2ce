//! The seed corpus: initial fuzz inputs, built with the product's own encoders.
//!
//! They are stored in `seeds/`, below the target's name; the tests compare them, and write them if
//! `UPDATE=1` is set.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use flotilla_router::cluster::membership::{ListedNode, MemberState, NodeList};
use flotilla_router::cluster::users::UserList;
use flotilla_router::transport::frame::{
    FrameLimits, Keepalive, encode_fragment, encode_frame, encode_keepalive,
};
use flotilla_router::transport::{ForwardedRequest, PeerMessage};
use flotilla_shard::raft::{AppendOutcome, Entry as LogEntry, Index, Position, Round, Term};
use flotilla_shard::snapshot::{AbortReason, DeclineReason, Offer, Summary, TransferId};
use flotilla_shard::{
    Answer, BatchChange, Consistency, Descriptor, Entry, Epoch, GroupId, GroupMessage, KeyRange,
    LaneGenerations, Members, Message, NodeId, Operation, Origin, Placement, Refusal,
    ReplicaDescriptor, ReplicaId, ReplicaNews, ReplicaNote, ShardReport, SnapshotMessage, Write,
    WriteOutcome, Writer,
};

/// Target, name of the seed, bytes.
pub type Seed = (&'static str, String, Vec<u8>);

/// The seeds of all targets.
pub fn all() -> Vec<Seed> {
    let mut seeds = Vec::new();
    resp_requests(&mut seeds);
    peer_frames(&mut seeds);
    journal_recovery(&mut seeds);
    snapshot_chunks(&mut seeds);
    settings(&mut seeds);
    let tables = crate::table_file::seeds().into_iter();
    seeds.extend(tables.map(|(name, seed)| ("table_file", name, seed)));
    seeds
}

fn resp_requests(seeds: &mut Vec<Seed>) {
    let streams: [(&str, &[u8]); 10] = [
        ("pipeline", b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\nbc\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"),
        ("inline", b"PING\r\nSET a \"b \\x41\\n\" 'c\\''\n\r\n  GET  a \r\n"),
        ("mixed", b"*1\r\n$4\r\nPING\r\nECHO hi\r\n*0\r\n*-1\r\n*2\r\n$4\r\nECHO\r\n$0\r\n\r\n"),
        ("large-argument", b"*2\r\n$4\r\nECHO\r\n$40\r\n0123456789012345678901234567890123456789\r\nPING\r\n"),
        ("large-request", b"*4\r\n$30\r\n012345678901234567890123456789\r\n$30\r\n012345678901234567890123456789\r\n$30\r\n012345678901234567890123456789\r\n$30\r\n012345678901234567890123456789\r\nPING\r\n"),
        ("array-length", b"*12x\r\n"),
        ("bulk-length", b"*1\r\n$-1\r\n"),
        ("no-bulk", b"*1\r\n:5\r\n"),
        ("quotes", b"SET \"a\r\n"),
        ("cut", b"*2\r\n$3\r\nGET\r\n$100\r\nabc"),
    ];
    for (name, stream) in streams {
        for limits in 0..3u8 {
            let mut seed = vec![limits, 3, 1, 9, 2];
            seed.extend_from_slice(stream);
            seeds.push(("resp_requests", format!("{name}-{limits}"), seed));
        }
    }
}

fn transfer() -> TransferId {
    TransferId { boot: 3, number: 9 }
}

fn snapshot_messages() -> Vec<SnapshotMessage> {
    let (transfer, rows) = (transfer(), Bytes::from_static(b"rows"));
    vec![
        SnapshotMessage::Offer(Offer {
            transfer,
            group: GroupId(7),
            to: ReplicaId(2),
            term: Term(3),
            position: Position { index: Index(80), term: Term(2) },
            range: KeyRange::new("a", Some("m".into())),
            rows: 100,
            resumed: false,
        }),
        SnapshotMessage::Accept { transfer, from_chunk: 0 },
        SnapshotMessage::Decline {
            transfer,
            reason: DeclineReason::Busy,
            retry_after: Duration::from_secs(1),
        },
        SnapshotMessage::Chunk { transfer, number: 0, crc: crc32c::crc32c(&rows), rows },
        SnapshotMessage::ChunkDone { transfer, number: 0 },
        SnapshotMessage::End {
            transfer,
            summary: Summary {
                chunks: 1,
                rows: 1,
                digest: 77,
                version: 80,
                meta: Bytes::from_static(b"meta"),
            },
        },
        SnapshotMessage::Installed { transfer },
        SnapshotMessage::Abort { transfer, by_sender: true, reason: AbortReason::Cancelled },
    ]
}

fn raft_messages() -> Vec<Message> {
    let (term, last) = (Term(3), Position { index: Index(7), term: Term(2) });
    let entry = |index| LogEntry {
        index: Index(index),
        term,
        payload: Bytes::from(vec![b'p'; index as usize]),
    };
    vec![
        Message::RequestVote { term, pre: true, transfer: false, last },
        Message::Vote { term, pre: false, granted: true },
        Message::Append { term, prev: last, commit: Index(6), entries: vec![entry(8), entry(9)] },
        Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched: Index(9) } },
        Message::AppendReply {
            term,
            outcome: AppendOutcome::Rejected { prev: Index(9), hint: last, first: Index(1) },
        },
        Message::Heartbeat { term, commit: Index(6), round: Round(4), answered: Round(3) },
        Message::HeartbeatReply {
            term,
            round: Round(4),
            matched: Index(7),
            received: Index(8),
            needs_snapshot: false,
            may_lead: true,
            promise: Duration::from_millis(300),
        },
        Message::TimeoutNow { term },
    ]
}

fn requests() -> Vec<PeerMessage> {
    let key = || Bytes::from_static(b"key");
    let operations = [
        Operation::Get { key: key() },
        Operation::GetMany { keys: vec![key(), key()] },
        Operation::Watch { keys: vec![key()] },
        Operation::GetWithin { keys: vec![key()], bytes_max: 100, keys_only: true },
        Operation::Write(Write::Add { key: key(), delta: -5 }),
        Operation::Write(Write::Batch {
            changes: vec![BatchChange::Put { key: key(), value: key() }],
            if_all_absent: true,
        }),
        Operation::Page {
            range: KeyRange::new("a", None),
            rows_max: 10,
            bytes_max: 1000,
            reverse: true,
            keys_only: false,
        },
    ];
    let consistencies = [
        Consistency::Linearizable,
        Consistency::Local,
        Consistency::Stale { max_lag: Duration::from_millis(50) },
    ];
    let request = |(id, operation): (u64, Operation)| PeerMessage::Request {
        id,
        body: ForwardedRequest {
            group: GroupId(7),
            epoch: Epoch { version: 1, conf_version: 1 },
            operation,
            consistency: consistencies[id as usize % 3],
            origin: Origin { session: 4, sequence: 9, ..Origin::default() },
            timeout: Duration::from_secs(1),
        },
    };
    (0..).zip(operations).map(request).collect()
}

fn replies() -> Vec<PeerMessage> {
    let entry = || Entry {
        value: Bytes::from_static(b"value"),
        version: 5,
        expires_at_ms: Some(99),
        left_ms: None,
        kind: flotilla_shard::Kind::String,
    };
    let descriptor = Descriptor {
        group: GroupId(7),
        range: KeyRange::new("a", Some("m".into())),
        epoch: Epoch { version: 1, conf_version: 1 },
        replicas: vec![ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) }],
    };
    let results = [
        Ok(Answer::Values(vec![Some(entry()), None])),
        Ok(Answer::Page { rows: vec![(Bytes::from_static(b"a"), entry())], rest: None }),
        Ok(Answer::Written(WriteOutcome::Batch { version: 5, written: true })),
        Err(Refusal::EpochMismatch { descriptors: vec![descriptor] }),
        Err(Refusal::Timeout { maybe_committed: true }),
        Err(Refusal::Storage("words".to_owned())),
    ];
    let reply = |(id, result)| PeerMessage::Reply { id, result };
    (0..).zip(results).map(reply).collect()
}

/// Messages about nodes and members.
fn messages_about_members() -> Vec<PeerMessage> {
    let (group, epoch) = (GroupId(7), Epoch { version: 1, conf_version: 4 });
    let at = |id| ReplicaDescriptor { node: NodeId(id), replica: ReplicaId(id) };
    let members = Members {
        voters: vec![at(1), at(2), at(4)],
        outgoing: vec![at(1), at(2), at(3)],
        learners: vec![at(5)],
        next_replica: ReplicaId(6),
    };
    let range = KeyRange::new("a", Some("m".into()));
    let descriptor = Descriptor { group, range, epoch, replicas: members.voters.clone() };
    let listed = ListedNode {
        incarnation: 9,
        address: "db-1:7100".to_owned(),
        state: MemberState::Member,
        is_founder: true,
    };
    let news = [
        ReplicaNews::Unborn,
        ReplicaNews::Lost,
        ReplicaNews::Birth { meta: Bytes::from_static(b"meta") },
        ReplicaNews::Gone,
        ReplicaNews::Question,
    ];
    let note = |news| PeerMessage::Note(ReplicaNote { group, replica: ReplicaId(5), news });
    let mut messages: Vec<PeerMessage> = news.map(note).into();
    let nodes = [(NodeId(1), listed)].into();
    messages.push(PeerMessage::Nodes(NodeList { version: 3, nodes, copies: Some(3) }));
    messages.push(PeerMessage::Shards(vec![ShardReport { descriptor, members }]));
    let (voters, learners) = (vec![NodeId(1), NodeId(2), NodeId(4)], vec![NodeId(5)]);
    messages.push(PeerMessage::Placements(vec![Placement { group, epoch, voters, learners }]));
    messages.push(PeerMessage::Address("10.0.0.7:7101".to_owned()));
    let users = [("ann".into(), "on nopass ~* &* +@all".into())].into();
    messages.push(PeerMessage::Users(UserList { version: 2, users }));
    messages
}

fn peer_frames(seeds: &mut Vec<Seed>) {
    let raft = |message| {
        let (from, to) = (ReplicaId(1), ReplicaId(2));
        PeerMessage::Raft(GroupMessage {
            group: GroupId(7),
            from,
            to,
            generations: LaneGenerations::default(),
            piggyback: None,
            message,
        })
    };
    let mut all: Vec<PeerMessage> = raft_messages().into_iter().map(raft).collect();
    all.extend(requests());
    all.extend(replies());
    all.extend(snapshot_messages().into_iter().map(PeerMessage::Snapshot));
    all.push(PeerMessage::CursorLookup { cursor: 7 });
    all.extend(
        [None, Some(Bytes::from_static(b"key"))]
            .map(|next| PeerMessage::CursorPosition { cursor: 7, next }),
    );

    let frame = |messages: &[PeerMessage]| {
        let cut = FrameLimits { target_bytes: 64 << 10, frame_bytes_max: 64 << 10 };
        let mut stream = BytesMut::new();
        let mut queue = VecDeque::from(messages.to_vec());
        encode_frame(&mut queue, cut, &mut stream, |_| {});
        assert!(queue.is_empty());
        stream
    };
    let mut add = |name: String, is_raw: bool, frames: &[BytesMut]| {
        let mut seed = vec![u8::from(!is_raw), 2, 5, 17];
        for frame in frames {
            if is_raw {
                seed.put_slice(frame);
            } else {
                seed.put_u16_le(frame.len() as u16 - 8);
                seed.put_slice(&frame[8..]);
            }
        }
        seeds.push(("peer_frames", name, seed));
    };
    for (at, message) in all.iter().enumerate() {
        add(format!("message-{at:02}"), false, &[frame(std::slice::from_ref(message))]);
    }
    for (at, message) in messages_about_members().iter().enumerate() {
        add(format!("members-{at}"), false, &[frame(std::slice::from_ref(message))]);
    }
    add("many".to_owned(), false, &[frame(&all[..8]), frame(&all[8..])]);
    add("raw".to_owned(), true, &[frame(&all[..4]), frame(&all[4..6])]);
    let mut sign = BytesMut::new();
    encode_keepalive(&mut sign, Keepalive { token: 7, wall_us: 1 << 50 });
    add("sign".to_owned(), false, &[sign.clone()]);
    add("sign-raw".to_owned(), true, &[sign]);
    let whole = frame(&all[2..3]);
    let pieces = [(&whole[12..30], false), (&whole[30..], true)].map(|(piece, is_last)| {
        let mut stream = BytesMut::new();
        encode_fragment(&mut stream, piece, is_last);
        stream
    });
    add("pieces".to_owned(), false, &pieces);
}

fn journal_recovery(seeds: &mut Vec<Seed>) {
    let mutations: [(&str, &[u8]); 12] = [
        ("sound", &[2]),
        ("nothing", &[0]),
        ("flip", &[2, 0, 0, 0x30, 0x10, 4]),
        ("flips", &[2, 0, 1, 0, 0, 1, 0, 1, 0, 0x10, 1, 0, 2, 0x90, 0x20, 1]),
        ("block", &[2, 1, 0, 2, 0xaa]),
        ("torn", &[2, 1, 3, 1, 0, 1, 3, 2, 0]),
        ("misdirected", &[2, 2, 0, 1, 3, 4]),
        ("short", &[2, 3, 2, 0, 0x41]),
        ("bytes", &[2, 4, 1, 0x10, 0, 4, 1, 2, 3, 4]),
        ("missing", &[2, 5, 1]),
        ("earlier", &[2, 6, 2, 1, 6, 1, 0, 7, 0, 1]),
        ("forged", &[2, 8, 1, 2, 6, 9, 0, 8, 0, 0, 4, 11, 1, 9, 1, 6]),
    ];
    for (name, mutations) in mutations {
        seeds.push(("journal_recovery", name.to_owned(), mutations.to_vec()));
    }
    for field in 0..14u8 {
        let seed = vec![2, 8, field, field, field, 8 + field % 4, 0];
        seeds.push(("journal_recovery", format!("field-{field:02}"), seed));
    }
    let mut file = vec![0];
    file.extend_from_slice(b"FLTJRNLH");
    file.resize(4097, 1);
    seeds.push(("journal_recovery", "file".to_owned(), file));
}

fn snapshot_chunks(seeds: &mut Vec<Seed>) {
    use crate::rows::{chunk, row};
    for (at, message) in snapshot_messages().iter().enumerate() {
        let mut bytes = BytesMut::from(&[0][..]);
        message.encode(&mut Writer::new(&mut bytes));
        seeds.push(("snapshot_chunks", format!("message-{at}"), bytes.to_vec()));
    }
    let mut bytes = Vec::new();
    for (key, expires_at_ms) in [(b"a", None), (b"b", Some(9))] {
        let row = row::Row { version: 3, flags: 1, expires_at_ms, value: "value".into() };
        let mut stored = Vec::new();
        row::encode(key, &row, &mut stored);
        chunk::put_row(&mut bytes, key, &stored);
    }
    seeds.push(("snapshot_chunks", "chunk".to_owned(), [&[1][..], &bytes].concat()));
    // Range; for each chunk its kind and number of rows; for each row the key's length, the key,
    // the value's length, the value, flags, version.
    let transfer = |range: u8, kind: u8, keys: [&[u8]; 3], lie: u8| {
        let mut seed = vec![2, range, kind, 2];
        let add_row = |seed: &mut Vec<u8>, key: &[u8]| {
            seed.push(key.len() as u8);
            seed.extend_from_slice(key);
            seed.extend_from_slice(&[3, 0, b'v', b'a', b'l', 1]);
            seed.extend_from_slice(&8u64.to_le_bytes());
        };
        add_row(&mut seed, keys[0]);
        add_row(&mut seed, keys[1]);
        if kind == 1 {
            seed.extend_from_slice(&[9, 0, 1]);
        }
        seed.extend_from_slice(&[2, 1]);
        add_row(&mut seed, keys[2]);
        // Chunks without rows until no step is left, then whether the last chunk has a wrong total.
        for _ in 0..22 {
            seed.extend_from_slice(&[2, 0]);
        }
        seed.push(lie);
        seed
    };
    let seeds_of_transfers = [
        ("whole", transfer(0, 2, [b"a", b"b", b"c"], 0)),
        ("lies-rows", transfer(0, 2, [b"a", b"b", b"c"], 1)),
        ("lies-digest", transfer(0, 2, [b"a", b"b", b"c"], 2)),
        ("disorder", transfer(0, 2, [b"a", b"c", b"b"], 0)),
        ("twice", transfer(0, 2, [b"a", b"b", b"b"], 0)),
        ("outside", transfer(1, 2, [b"a", b"b", b"c"], 0)),
        ("inside", transfer(1, 2, [b"b", b"c", b"d"], 0)),
        ("damaged", transfer(0, 1, [b"a", b"b", b"c"], 0)),
        ("empty", vec![2, 0]),
    ];
    for (name, seed) in seeds_of_transfers {
        seeds.push(("snapshot_chunks", format!("transfer-{name}"), seed));
    }
}

fn settings(seeds: &mut Vec<Seed>) {
    let texts: [(&str, &str); 9] = [
        ("empty", ""),
        (
            "node",
            "cluster_name = \"c\"\nnode_id = 2\npeers = \"1=127.0.0.1:7101,2=127.0.0.1:7102\"\n\
            peer_addr = \"127.0.0.1:7102\"\nshards = 16\n",
        ),
        (
            "sections",
            "[raft]\nelection_timeout = \"500ms\"\nheartbeat_interval = \"50ms\"\n\
            reads = \"read_index\"\nclock_drift_max = 0.01\n[storage]\nmemtable_bytes = \"16MiB\"\n\
            checkpoint_age = \"1m 30s\"\n[limits]\nvalue_bytes_max = 1048576\n",
        ),
        ("splits", "split_at = [\"b\", \"m\\\\x00\", \"z\"]\nlog = \"warn,flotilla=debug\"\n"),
        ("splits-text", "split_at = \"b,m,z\"\ninsecure = true\nresp_addr = \"0.0.0.0:7001\"\n"),
        (
            "environment",
            "lanes = 2\n\0RAFT__READS=lease\nNODE_ID=1\nSERVICE_HOST=x\n\
            PEERS=1=127.0.0.1:1\nSPLIT_AT=b,c\n",
        ),
        ("flags", "\0\x000=name\n1=3\n4=1s\n6=64MiB\n"),
        ("unknown", "lans = 2\n"),
        (
            "contradiction",
            "shards = 4\nsplit_at = [\"a\"]\nnode_id = 0\n[raft]\n\
            heartbeat_interval = \"1h\"\n",
        ),
    ];
    for (name, text) in texts {
        seeds.push(("settings", name.to_owned(), text.as_bytes().to_vec()));
    }
}

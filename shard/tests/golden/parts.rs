//! Sample values that several encodings contain. Changing one changes golden bytes: add another one instead.

use bytes::Bytes;
use flotilla_shard::{
    Decision, Descriptor, Entry, Epoch, Expect, Expiry, GroupId, Guard, HandedPiece, Handover,
    KeyRange, Kind, Members, NewRow, NodeId, Origin, ReplicaDescriptor, ReplicaId, Row,
};
use flotilla_testkit::golden::Samples;
use flotilla_testkit::{every_variant, unit_variants};

/// A number whose eight bytes all differ.
pub const VERSION: u64 = 0x0102_0304_0506_0708;
pub const NOW_MS: u64 = 1_700_000_000_000;
pub const ORIGIN: Origin = Origin {
    session: 0xf1f2_f3f4_f5f6_f7f8,
    session_born_ms: NOW_MS - 1,
    sequence: 22,
    lowest_unacknowledged: 21,
};

pub fn key() -> Bytes {
    "key".into()
}

pub fn value() -> Bytes {
    Bytes::from_static(b"value\x00\xff")
}

pub fn keys() -> Vec<Bytes> {
    vec!["one".into(), "other".into()]
}

pub fn range() -> KeyRange {
    KeyRange::new("from", Some("to".into()))
}

pub fn open_range() -> KeyRange {
    KeyRange::new("start", None)
}

pub fn guards() -> Vec<Guard> {
    vec![
        Guard { key: "guarded".into(), version: 23 },
        Guard { key: "absent".into(), version: Guard::absence(flotilla_raft::Index(24)) },
        Guard { key: "never".into(), version: Guard::NEVER },
    ]
}

pub fn kinds() -> Samples<Kind> {
    unit_variants!(
        Kind,
        [
            string = String,
            hash = Hash,
            set = Set,
            sorted_set = SortedSet,
            list = List,
            stream = Stream
        ]
    )
}

pub fn expiries() -> Samples<Expiry> {
    let samples = Samples::of([
        ("keep", Expiry::Keep),
        ("never", Expiry::Never),
        ("at", Expiry::At(NOW_MS + 25)),
        ("after", Expiry::After(26)),
    ]);
    every_variant!(samples, Expiry, [Keep, Never, At, After])
}

pub fn expectations() -> Samples<Expect> {
    let samples = Samples::of([
        ("absent", Expect::Absent),
        ("value", Expect::Value("expected".into())),
        ("version", Expect::Version(27)),
    ]);
    every_variant!(samples, Expect, [Absent, Value, Version])
}

pub fn entry() -> Entry {
    Entry {
        value: value(),
        version: 28,
        expires_at_ms: Some(NOW_MS + 29),
        left_ms: Some(30),
        kind: Kind::String,
    }
}

pub fn new_rows() -> Vec<NewRow> {
    vec![
        NewRow { key: key(), value: Some(value()), expiry: Expiry::After(31), kind: Kind::Hash },
        NewRow { key: "deleted".into(), value: None, expiry: Expiry::Never, kind: Kind::String },
    ]
}

pub fn decision() -> Decision {
    let (key, value) = ("owed".into(), Some("later".into()));
    Decision {
        version: 32,
        rows: vec![NewRow { key, value, expiry: Expiry::Keep, kind: Kind::String }],
    }
}

pub fn stored_rows() -> Vec<(Bytes, Row)> {
    vec![
        (key(), Row { version: 33, flags: 3, expires_at_ms: Some(NOW_MS + 34), value: value() }),
        ("plain".into(), Row { version: 35, flags: 0, expires_at_ms: None, value: "text".into() }),
    ]
}

pub fn numbered_pages() -> Vec<(u64, Row)> {
    vec![(36, Row { version: 37, flags: 0, expires_at_ms: None, value: "page".into() })]
}

pub fn replica(id: u64) -> ReplicaDescriptor {
    ReplicaDescriptor { node: NodeId(100 + id), replica: ReplicaId(id) }
}

pub fn descriptor() -> Descriptor {
    Descriptor {
        group: GroupId(36),
        range: KeyRange::new("a", Some("z".into())),
        epoch: Epoch { version: 37, conf_version: 38 },
        replicas: vec![replica(1), replica(2)],
    }
}

pub fn members() -> Members {
    Members {
        voters: vec![replica(1), replica(2)],
        outgoing: vec![replica(3)],
        learners: vec![replica(4)],
        next_replica: ReplicaId(39),
    }
}

pub fn handover(is_downward: bool) -> Handover {
    Handover { giver: descriptor(), taker: GroupId(40), range: range(), is_downward }
}

pub fn piece() -> HandedPiece {
    HandedPiece {
        range: open_range(),
        rows: stored_rows(),
        sessions: "sessions".into(),
        rows_version: 41,
        range_version: 42,
        latest_restore: 43,
        clock_ms: NOW_MS + 44,
        ahead_ms: -45,
    }
}

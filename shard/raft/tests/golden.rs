//! The golden bytes of Raft messages and of the hard state.

use bytes::BytesMut;
use flotilla_consensus::{
    AppendOutcome, Entry, HardState, Index, Message, Position, ReplicaId, Round, Term,
};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::{self, Samples};
use std::time::Duration;

const TERM: Term = Term(0x0102_0304_0506);
const POSITION: Position = Position { index: Index(0x0708_090a_0b0c), term: Term(2) };

fn append_outcomes() -> Samples<AppendOutcome> {
    let samples = Samples::of([
        ("accepted", AppendOutcome::Accepted { matched: Index(3) }),
        ("rejected", AppendOutcome::Rejected { prev: Index(3), hint: POSITION, first: Index(4) }),
    ]);
    every_variant!(samples, AppendOutcome, [Accepted, Rejected])
}

fn messages() -> Samples<Message> {
    let term = TERM;
    let request_vote = |pre, transfer| Message::RequestVote { term, pre, transfer, last: POSITION };
    let append = |entries| Message::Append { term, prev: POSITION, commit: Index(3), entries };
    let entry = |offset: u64, payload: &'static str| Entry {
        index: Index(POSITION.index.0 + offset),
        term: Term(3 + offset),
        payload: payload.into(),
    };
    let heartbeat_reply = |needs_snapshot, may_lead| Message::HeartbeatReply {
        term,
        round: Round(3),
        matched: Index(4),
        received: Index(5),
        needs_snapshot,
        may_lead,
        promise: Duration::new(6, 7),
    };
    let heartbeat =
        Message::Heartbeat { term, commit: Index(3), round: Round(5), answered: Round(4) };
    let samples = Samples::of([
        ("request_vote.pre", request_vote(true, false)),
        ("request_vote.transfer", request_vote(false, true)),
        ("vote.pre", Message::Vote { term, pre: true, granted: false }),
        ("vote.granted", Message::Vote { term, pre: false, granted: true }),
        ("append", append(vec![entry(1, "command"), entry(2, "")])),
        ("append.empty", append(Vec::new())),
        ("heartbeat", heartbeat),
        ("heartbeat_reply.needs_snapshot", heartbeat_reply(true, false)),
        ("heartbeat_reply.may_lead", heartbeat_reply(false, true)),
        ("timeout_now", Message::TimeoutNow { term }),
    ])
    .nest("append_reply", append_outcomes(), |outcome| Message::AppendReply { term, outcome });
    every_variant!(
        samples,
        Message,
        [RequestVote, Vote, Append, AppendReply, Heartbeat, HeartbeatReply, TimeoutNow]
    )
}

fn hard_states() -> Samples<HardState> {
    let state = |vote: Option<u64>, configured, installing| HardState {
        term: TERM,
        vote: vote.map(ReplicaId),
        commit: Index(3),
        installing,
        configured: Index(configured),
    };
    Samples::of([
        ("plain", state(None, 0, None)),
        ("configured", state(Some(4), 5, None)),
        ("installing", state(Some(4), 0, Some(POSITION))),
        ("configured_installing", state(Some(4), 5, Some(POSITION))),
    ])
}

#[test]
fn messages_and_hard_states_keep_their_bytes() {
    let encode = |message: &Message| {
        let mut buffer = BytesMut::new();
        message.encode(&mut buffer);
        buffer
    };
    golden::check(env!("CARGO_MANIFEST_DIR"), "tests/golden.txt", |file| {
        file.codec("message", messages(), encode, Message::decode).tag_at(0);
        let decode = |bytes: Vec<u8>| HardState::decode(&bytes);
        file.codec("hard_state", hard_states(), HardState::encode, decode);
    });
}

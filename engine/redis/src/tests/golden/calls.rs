//! The golden bytes of calls: the scripts and commands that a node sends to a shard's leader, and their answers.

use super::{check, run, words};
use crate::call::{
    Attempt, AttemptResult, CallAnswer, CallPart, CallRequest, PipelineEntry, Script,
    decode_answer, decode_results,
};
use crate::codec::{Arguments, Protocol};
use crate::database::Database;
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use flotilla_shard::{Answer, Operation};
use flotilla_testkit::golden::{Golden, Samples};
use flotilla_testkit::{eventually, every_variant, such_that, unit_variants};
use std::time::Duration;

fn database() -> Database {
    Database::new(5).unwrap()
}

fn entries() -> Vec<PipelineEntry> {
    let samples = Samples::of([
        (
            "command",
            PipelineEntry::Command {
                database: database(),
                arguments: Arguments::of(&words("LLEN list")),
            },
        ),
        ("operation", PipelineEntry::Operation(Operation::Get { key: "key".into() })),
        (
            "transaction",
            PipelineEntry::Call(CallRequest {
                transaction: Some(1),
                ..request(CallPart::Reply("+OK\r\n".into()))
            }),
        ),
    ]);
    every_variant!(samples, PipelineEntry, [Command, Operation, Call]).values().cloned().collect()
}

/// The entries of format 19.
fn pipeline() -> Vec<PipelineEntry> {
    entries()[..2].to_vec()
}

fn attempt(line: &str, may_take: bool) -> CallPart {
    CallPart::Attempt(Attempt { database: database(), arguments: words(line), may_take })
}

fn parts() -> Samples<CallPart> {
    let script = |is_read_only| {
        CallPart::Script(Script {
            database: database(),
            digest: *b"0123456789abcdefghij",
            source: "return 1".into(),
            keys: words("one other"),
            arguments: words("argument"),
            is_read_only,
        })
    };
    let samples = Samples::of([
        (
            "command",
            CallPart::Command { database: database(), arguments: Arguments::of(&words("GET key")) },
        ),
        ("script", script(false)),
        ("script.read_only", script(true)),
        ("reply", CallPart::Reply("+OK\r\n".into())),
        ("attempt", attempt("BLPOP list 0", false)),
        ("attempt.taking", attempt("BLPOP list 0", true)),
        ("pipeline", CallPart::Pipeline(pipeline())),
        ("pipeline.calls", CallPart::Pipeline(entries())),
    ]);
    every_variant!(samples, CallPart, [Command, Script, Reply, Attempt, Pipeline])
}

fn request(part: CallPart) -> CallRequest {
    let (protocol, events, parts) = (Protocol::Resp2, Classes::default(), vec![part]);
    CallRequest { protocol, transaction: None, rights: None, events, parts }
}

/// Every combination of the flags in the first byte.
fn headers() -> Samples<CallRequest> {
    let protocols = || unit_variants!(Protocol, [resp2 = Resp2, resp3 = Resp3]);
    let with = |rights: Option<&'static str>, events: &[u8], protocol| CallRequest {
        protocol,
        rights: rights.map(Into::into),
        events: Classes::parse(events).unwrap(),
        ..request(CallPart::Reply("+OK\r\n".into()))
    };
    let transaction = CallRequest { transaction: Some(1), ..with(None, b"", Protocol::Resp2) };
    Samples::of([("transaction", transaction)])
        .nest("plain", protocols(), |protocol| with(None, b"", protocol))
        .nest("rights", protocols(), |protocol| with(Some("+@read"), b"", protocol))
        .nest("events", protocols(), |protocol| with(None, b"Kg", protocol))
        .nest("rights_events", protocols(), |protocol| with(Some("+@read"), b"Kg", protocol))
}

/// Pins the encoding of attempt results. The leader encodes a result while it executes the blocking
/// command, so each sample is a command.
fn pin_attempts(file: &mut Golden) {
    let push = CallPart::Command {
        database: database(),
        arguments: Arguments::of(&words("RPUSH list x")),
    };
    let rows = run(vec![push], &[]).1;
    let nothing = |timeout, arguments| AttemptResult::FoundNothing { timeout, arguments };
    let (timeout, again) =
        (Duration::from_millis(1500), words("XREAD flotilla.waited BLOCK 0 STREAMS stream 0-0"));
    let samples = [
        (
            "replied",
            "BLPOP list 0",
            true,
            AttemptResult::Replied("*2\r\n$4\r\nlist\r\n$1\r\nx\r\n".into()),
        ),
        ("left_to_others", "BLPOP list 0", false, AttemptResult::LeftToOthers),
        ("nothing.timeout", "BLPOP empty 1.5", true, nothing(Some(timeout), None)),
        ("nothing.arguments", "XREAD BLOCK 0 STREAMS stream $", true, nothing(None, Some(again))),
    ];
    let answers = Samples::of(samples.clone().map(|(name, _, _, answer)| (name, answer)));
    every_variant!(answers, AttemptResult, [Replied, FoundNothing, LeftToOthers]);
    for (name, line, may_take, expected) in samples {
        let answer = run(vec![attempt(line, may_take)], &rows).0;
        let golden = file.bytes(&format!("attempted.{name}"), answer);
        assert_eq!(AttemptResult::decode(golden.into()), Ok(expected));
    }
}

fn pin_pipeline_results(file: &mut Golden) {
    // On a busy machine a pipeline may use up its time before the second request.
    let answer = eventually("a pipeline executes both requests", || {
        let answer = run(vec![CallPart::Pipeline(pipeline())], &[]).0;
        such_that(answer, |answer| decode_results(answer.clone()).is_none_or(|it| it.len() > 1))
    });
    let results = decode_results(file.bytes("pipeline_results", answer).into()).unwrap();
    let [reply, value] = &results[..] else { panic!("{results:?}") };
    assert_eq!(reply, ":0\r\n");
    assert_eq!(decode_answer(value.clone()), Some(Answer::Value(None)));
}

#[test]
fn calls_and_their_answers_keep_their_bytes() {
    let message = Message { channel: "channel".into(), payload: "payload".into() };
    let answers = Samples::of([("plain", Vec::new()), ("messages", vec![message])])
        .map(|messages| CallAnswer { messages, reply: "+OK\r\n".into() });
    check("calls", |file| {
        file.codec("header", headers(), CallRequest::encode, CallRequest::decode).tag_at(0);
        // A part's tag follows the flags, the mark of a transaction, and the count.
        file.codec("part", parts().map(request), CallRequest::encode, CallRequest::decode)
            .tag_at(6);
        file.codec("answer", answers, |answer| answer.clone().encode(), CallAnswer::decode);
        pin_attempts(file);
        pin_pipeline_results(file);
    });
}

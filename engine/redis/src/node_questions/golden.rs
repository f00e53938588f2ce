//! The golden bytes of the RPCs between the Redis servers of a cluster, and of their responses.

use super::{Endpoint, Question, counts, counts_of, interests, interests_of, names, names_of};
use crate::notifications::classes::Classes;
use crate::notifications::setting::Versioned;
use crate::pubsub::{Interest, Message};
use bytes::Bytes;
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::{self, Samples};

/// A number whose eight bytes all differ.
const NUMBER: u64 = 0x0102_0304_0506_0708;

fn channels() -> Vec<Bytes> {
    vec!["one".into(), "other".into()]
}

fn questions() -> Samples<Question> {
    let message = Message { channel: "channel".into(), payload: "payload".into() };
    let samples = Samples::of([
        ("publish", Question::Publish(message)),
        ("channels", Question::Channels(None)),
        ("channels.matching", Question::Channels(Some("news.*".into()))),
        ("listeners", Question::Listeners(channels())),
        ("patterns", Question::Patterns),
        ("audience", Question::Audience),
        ("subscribed", Question::Subscribed),
        ("endpoint", Question::Endpoint),
        ("setting", Question::Setting(Versioned { version: NUMBER, classes: Classes(0x0809) })),
    ]);
    every_variant!(
        samples,
        Question,
        [Publish, Channels, Listeners, Patterns, Endpoint, Setting, Audience, Subscribed]
    )
}

#[test]
fn questions_and_answers_keep_their_bytes() {
    let endpoint = Endpoint { node: NUMBER, host: "host".to_owned(), port: 6379 };
    golden::check(env!("CARGO_MANIFEST_DIR"), "src/node_questions/golden.txt", |file| {
        file.codec("question", questions(), Question::encode, Question::decode).tag_at(0);
        let golden = file.bytes("answer.endpoint", endpoint.encode());
        assert_eq!(Endpoint::decode(golden.into()), Some(endpoint));
        assert_eq!(counts_of(&file.bytes("answer.counts", counts([NUMBER, 9]))), [NUMBER, 9]);
        let listed = [Interest::Channel("a".into()), Interest::Pattern("*".into())];
        assert_eq!(interests_of(file.bytes("answer.interests", interests(&listed)).into()), listed);
        assert_eq!(names_of(file.bytes("answer.names", names(&channels())).into()), channels());
    });
}

//! The golden bytes that begin a connection: handshakes, refusals, joins, the bootstrap, and the greeting of clients.

use super::{NUMBER, check, node_list};
use crate::metadata::bootstrap_record::{
    BootstrapNode, BootstrapRecord, BootstrapState, FounderTraits,
};
use crate::transport::wire::bootstrap_view::View;
use crate::transport::wire::handshake::{
    Formats, Greeting, Hello, envelope, read_greeting, read_welcome, refuse, write_welcome,
};
use crate::transport::wire::inquiry::{Finding, Inquiry};
use crate::transport::{
    CLIENT_HELLO, Class, ClientWelcome, HandshakeError, HandshakeRefusal, Identity, JoinAnswer,
    JoinRequest, Kind, RefusalReason, SharedSettings, Start, settings,
};
use bytes::Bytes;
use flotilla_shard::{Format, NodeId};
use flotilla_testkit::golden::{Golden, Samples};
use flotilla_testkit::{every_variant, unit_variants};
use futures_util::FutureExt;

const CLUSTER: u128 = 0x1112_1314_1516_1718_191a_1b1c_1d1e_1f20;
const READS: Format = 19;
const START: Start = Start { number: 3, nonce: 1003 };
const CALLER: Identity = Identity { node: NodeId(1), incarnation: NUMBER, start: START };

/// Runs IO on buffers, which never waits.
fn at_once<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("buffers are always ready")
}

fn greeting(bytes: Vec<u8>) -> Result<Greeting, HandshakeError> {
    at_once(read_greeting(&mut &bytes[..], 1 << 20))
}

fn pin_envelopes(file: &mut Golden) {
    let kinds = unit_variants!(
        Kind,
        [
            hello = Hello,
            welcome = Welcome,
            refused = Refused,
            bootstrap_view = BootstrapView,
            join = Join,
            admitted = Admitted,
            inquiry = Inquiry,
            finding = Finding,
            settings_question = SettingsQuestion,
            settings = Settings,
            client_hello = ClientHello,
            client_welcome = ClientWelcome,
            join_in_place = JoinInPlace,
        ]
    );
    // Reading a refusal also decodes its payload, so the sample payload must be a valid refusal.
    const PAYLOAD: &[u8] = b"\x09\x02\0\0\0no";
    let decode = |bytes| match greeting(bytes) {
        Ok(Greeting { kind, reads: READS, payload }) if payload == PAYLOAD => Ok(kind),
        Err(HandshakeError::Refused(_)) => Ok(Kind::Refused),
        other => Err(format!("{other:?}")),
    };
    file.codec("envelope", kinds, |kind| envelope(*kind, READS, PAYLOAD), decode);
}

fn refusals() -> Samples<HandshakeRefusal> {
    let samples = Samples::of([
        ("protocol_version", RefusalReason::ProtocolVersion),
        ("other_cluster", RefusalReason::OtherCluster),
        ("unknown_node", RefusalReason::UnknownNode),
        ("wrong_incarnation", RefusalReason::WrongIncarnation),
        ("oneself", RefusalReason::Oneself),
        ("wrong_address", RefusalReason::WrongAddress),
        ("duplicate_node", RefusalReason::DuplicateNode),
        ("not_ready", RefusalReason::NotReady),
        ("malformed", RefusalReason::Malformed),
        ("other_format", RefusalReason::OtherFormat),
        ("old_copy", RefusalReason::OldCopy),
        ("not_admitted", RefusalReason::NotAdmitted),
        ("rival", RefusalReason::Rival),
        ("given_up", RefusalReason::GivenUp),
        ("needs_certificate", RefusalReason::NeedsCertificate),
        ("of_a_later_release", RefusalReason::Other(255)),
    ]);
    every_variant!(
        samples,
        RefusalReason,
        [
            ProtocolVersion,
            OtherCluster,
            UnknownNode,
            WrongIncarnation,
            Oneself,
            WrongAddress,
            DuplicateNode,
            NotReady,
            Malformed,
            OtherFormat,
            OldCopy,
            NotAdmitted,
            Rival,
            GivenUp,
            NeedsCertificate,
            Other,
        ]
    )
    .map(|reason| HandshakeRefusal { reason, text: "why".to_owned() })
}

fn pin_handshakes(file: &mut Golden) {
    let hello = |class| Hello {
        class,
        cluster_id: CLUSTER,
        from: CALLER,
        to: NodeId(2),
        to_incarnation: 200,
    };
    let classes = unit_variants!(Class, [liveness = Liveness, data = Data, bulk = Bulk]);
    file.codec("hello", classes.map(hello), Hello::encode, Hello::decode).tag_at(0);

    let acceptor = Identity { node: NodeId(2), incarnation: 200, start: START };
    let mut welcome = Vec::new();
    at_once(write_welcome(&mut welcome, &acceptor, READS)).unwrap();
    let welcome = greeting(file.bytes("welcome", welcome)).unwrap();
    let read = read_welcome(welcome, &hello(Class::Data), Formats { newest: READS, risen: READS });
    assert_eq!(read.unwrap(), (acceptor, READS));

    let encode = |refusal: &HandshakeRefusal| {
        let mut stream = tokio::io::join(&[][..], Vec::new());
        at_once(refuse(&mut stream, refusal)).unwrap();
        stream.into_inner().1
    };
    file.codec("refusal", refusals(), encode, |bytes| match greeting(bytes) {
        Err(HandshakeError::Refused(refusal)) => Ok(refusal),
        other => Err(format!("{other:?}")),
    });
}

fn pin_inquiries(file: &mut Golden) {
    let met = vec![Start { number: 1, nonce: 1001 }, Start { number: 2, nonce: 1002 }];
    let inquiries =
        Samples::of([("two_starts", Inquiry { cluster_id: CLUSTER, who: CALLER, met })]);
    file.codec("inquiry", inquiries, Inquiry::encode, Inquiry::decode);
    let findings = Samples::of([
        ("good", Finding::Good { met: Some(START) }),
        ("good.never_met", Finding::Good { met: None }),
        ("rival", Finding::Rival { address: "a:1".to_owned() }),
        ("later", Finding::Later),
    ]);
    let findings = every_variant!(findings, Finding, [Good, Rival, Later]);
    let decode = |payload| Finding::read(Greeting { kind: Kind::Finding, reads: READS, payload });
    file.codec("finding", findings, Finding::encode, decode).tag_at(0);
}

fn record() -> BootstrapRecord {
    let node =
        |incarnation, address: &str| BootstrapNode { incarnation, address: address.to_owned() };
    BootstrapRecord {
        format_version: 1,
        cluster_name: "harbour".to_owned(),
        cluster_id: CLUSTER,
        nodes: [(NodeId(1), node(100, "a:1")), (NodeId(2), node(200, "b:2"))].into(),
        split_keys: vec!["b".into(), "c".into()],
    }
}

fn pin_bootstrap(file: &mut Golden) {
    let on_cells = record().with_cells(vec![vec![NodeId(2)], vec![NodeId(1)]]);
    let records = Samples::of([("record", record()), ("record_with_cells", on_cells)]);
    file.codec("bootstrap", records, BootstrapRecord::encode, BootstrapRecord::decode);
    // The first four bytes of a cluster's id say that its placement begins as automatic.
    let id = BootstrapRecord::new_cluster_id().to_be_bytes();
    file.bytes("bootstrap.automatic_id", &id[..4]);
    let states = Samples::of([
        ("blank", BootstrapState::Blank),
        ("prepared", BootstrapState::Prepared(record())),
        ("committed", BootstrapState::Committed(record())),
    ]);
    let view = |state: BootstrapState| View {
        cluster_name: "airport".to_owned(),
        from: NodeId(3),
        incarnation: NUMBER,
        members: [(NodeId(3), "c:3".to_owned()), (NodeId(4), "d:4".to_owned())].into(),
        split_keys: state.record().map(|_| vec!["g".into(), "p".into()]),
        state,
        traits: None,
    };
    let views = every_variant!(states, BootstrapState, [Blank, Prepared, Committed]).map(view);
    file.codec("bootstrap.view", views, View::encode, View::decode);
    let traits = Some(FounderTraits { copies: Some(3), zone: "north".to_owned() });
    let responses = Samples::of([("with_traits", View { traits, ..view(BootstrapState::Blank) })]);
    file.codec("bootstrap.response", responses, View::encode, View::decode);
}

fn pin_joins_and_clients(file: &mut Golden) {
    let (cluster_name, address) = ("harbour".to_owned(), "c:3".to_owned());
    let request = JoinRequest { cluster_name, incarnation: NUMBER, address, reads: READS };
    let decode = |payload| JoinRequest::decode(payload, READS);
    file.codec("join", Samples::of([("request", request)]), JoinRequest::encode, decode);

    let answer = JoinAnswer { node: NodeId(3), record: record(), list: node_list() };
    let answers = Samples::of([("admitted", (NodeId(2), answer))]);
    file.codec("join", answers, |(member, answer)| answer.encode(*member), JoinAnswer::decode);

    let shared = SharedSettings::from([("first".to_owned(), 4), ("second".to_owned(), NUMBER)]);
    file.codec("settings", Samples::of([("two", shared)]), settings::encode, settings::decode);

    file.bytes("client.hello", CLIENT_HELLO);
    let welcome = ClientWelcome {
        node: NodeId(5),
        cluster_id: CLUSTER,
        cluster_name: "harbour".to_owned(),
        settings: Bytes::from_static(b"settings"),
    };
    let welcomes = Samples::of([("welcome", welcome)]);
    file.codec("client", welcomes, ClientWelcome::encode, ClientWelcome::decode);
}

#[test]
fn handshakes_keep_their_bytes() {
    check("handshakes", |file| {
        pin_envelopes(file);
        pin_handshakes(file);
        pin_inquiries(file);
        pin_bootstrap(file);
        pin_joins_and_clients(file);
    });
}

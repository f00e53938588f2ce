//! The session table against a model that keeps everything: however writes are repeated, delayed,
//! reordered, evicted or restored from a checkpoint, none is admitted twice.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use flotilla_shard::machine::sessions::{
    ANSWERS_BYTES_MAX, SESSION_IDLE_MS, SessionLookup, SessionTable,
};
use flotilla_shard::{CommandFailure, Entry, Origin, Reader, WriteOutcome, Writer};
use proptest::collection::vec;
use proptest::prelude::*;

/// Number of clients; each may start another session with the same id.
const CLIENTS: u64 = 4;
/// The largest value in a reply in this test: a few such values fill the session table.
const VALUE_BYTES_MAX: usize = 900 << 10;

#[derive(Clone, Debug)]
enum Act {
    /// A client's next write, with a reply of this many bytes.
    Write {
        client: u64,
        bytes: usize,
    },
    /// A retry of an earlier write.
    Repeat {
        client: u64,
        back: u64,
    },
    /// A client acknowledges all replies but the last few.
    Acknowledge {
        client: u64,
        keep: u64,
    },
    Wait {
        ms: u64,
    },
    /// A client starts a new session with the same id.
    Rebirth {
        client: u64,
    },
    /// Encodes and decodes the table, as in a checkpoint.
    Carry,
}

fn act() -> impl Strategy<Value = Act> {
    let client = || 0..CLIENTS;
    let bytes = prop_oneof![4 => Just(0), 2 => 0..2000usize, 1 => 0..VALUE_BYTES_MAX];
    prop_oneof![
        8 => (client(), bytes).prop_map(|(client, bytes)| Act::Write { client, bytes }),
        8 => (client(), 0..12u64).prop_map(|(client, back)| Act::Repeat { client, back }),
        2 => (client(), 0..5u64).prop_map(|(client, keep)| Act::Acknowledge { client, keep }),
        2 => (0..120_000u64).prop_map(|ms| Act::Wait { ms }),
        1 => (1..3u64).prop_map(|times| Act::Wait { ms: times * SESSION_IDLE_MS }),
        1 => client().prop_map(|client| Act::Rebirth { client }),
        1 => Just(Act::Carry),
    ]
}

#[derive(Default)]
struct Client {
    born_ms: u64,
    last: u64,
    lowest: u64,
    /// The outcome of each write that took effect.
    applied: BTreeMap<u64, WriteOutcome>,
}

struct Model {
    table: SessionTable,
    clients: BTreeMap<u64, Client>,
    now_ms: u64,
    births: u64,
}

impl Model {
    fn new() -> Model {
        let mut model = Model {
            table: SessionTable::default(),
            clients: BTreeMap::new(),
            now_ms: 1 << 40,
            births: 0,
        };
        (0..CLIENTS).for_each(|client| model.start_session(client));
        model
    }

    fn start_session(&mut self, client: u64) {
        self.births += 1;
        let born_ms = self.now_ms + self.births;
        let born = Client { born_ms, lowest: 1, ..Client::default() };
        self.clients.insert(client, born);
    }

    /// Simulates the arrival of a write, as a first attempt or as a retry.
    fn arrive(&mut self, client: u64, sequence: u64, bytes: usize) {
        let known = self.clients.get_mut(&client).expect("a client");
        let origin = Origin {
            session: client + 1,
            session_born_ms: known.born_ms,
            sequence,
            lowest_unacknowledged: known.lowest,
        };
        let before = self.table.clone();
        match self.table.look_up(&origin) {
            SessionLookup::Never => {
                let value = Bytes::from(vec![client as u8; bytes]);
                let entry = Entry {
                    value,
                    version: sequence,
                    expires_at_ms: None,
                    left_ms: None,
                    kind: flotilla_shard::Kind::String,
                };
                let previous = (bytes > 0).then_some(entry);
                let outcome = WriteOutcome::Put { version: sequence, written: true, previous };
                let again = known.applied.insert(sequence, outcome.clone());
                assert_eq!(again, None, "{sequence} of {client} is admitted again");
                self.table.record(&origin, self.now_ms, &outcome);
            }
            SessionLookup::Answered(answer) => {
                let given_up = WriteOutcome::Failed(CommandFailure::Acknowledged);
                let first = known.applied.get(&sequence);
                assert!(first == Some(answer) || (first.is_some() && *answer == given_up));
                assert_eq!(self.table, before, "looking up changes nothing");
                self.table.touch(&origin, self.now_ms);
            }
            SessionLookup::Refused(CommandFailure::Acknowledged) => assert_eq!(self.table, before),
            SessionLookup::Refused(CommandFailure::SessionExpired { watermark_ms }) => {
                assert!(watermark_ms >= origin.session_born_ms);
                assert_eq!(watermark_ms, self.table.watermark_ms());
            }
            SessionLookup::Refused(other) => panic!("{other}"),
        }
    }

    fn carry(&mut self) {
        let mut bytes = BytesMut::new();
        self.table.encode(&mut Writer::new(&mut bytes));
        let mut reader = Reader::new(bytes.freeze());
        let carried = SessionTable::decode(&mut reader).expect("what was written is read");
        reader.finish().expect("all of it");
        assert_eq!(carried, self.table);
        self.table = carried;
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Write { client, bytes } => {
                let known = self.clients.get_mut(&client).expect("a client");
                known.last += 1;
                let sequence = known.last;
                self.arrive(client, sequence, bytes);
            }
            Act::Repeat { client, back } => {
                let sequence = self.clients[&client].last.saturating_sub(back);
                if sequence > 0 {
                    self.arrive(client, sequence, 0);
                }
            }
            Act::Acknowledge { client, keep } => {
                let known = self.clients.get_mut(&client).expect("a client");
                known.lowest = known.lowest.max((known.last + 1).saturating_sub(keep));
            }
            Act::Wait { ms } => {
                let before = self.now_ms;
                self.now_ms += ms;
                self.table.advance(before, self.now_ms);
            }
            Act::Rebirth { client } => self.start_session(client),
            Act::Carry => self.carry(),
        }
        let answers_max = ANSWERS_BYTES_MAX + VALUE_BYTES_MAX as u64 + 1024;
        assert!(self.table.answers_bytes() <= answers_max);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_write_is_admitted_twice(acts in vec(act(), 1..150)) {
        let mut model = Model::new();
        acts.into_iter().for_each(|act| model.act(act));
    }
}

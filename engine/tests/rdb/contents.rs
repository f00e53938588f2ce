//! The contents of a server, read with ordinary commands, in a form that does not depend on its version.

use crate::kit::Client;
use std::collections::BTreeMap;

/// What Redis 6 does not know about a stream.
pub const COUNTERS: &[&str] = &["entries-added", "max-deleted-entry-id", "entries-read"];

/// What all versions know about a stream.
const FIELDS: &[&str] =
    &["length", "last-generated-id", "entries", "name", "last-delivered-id", "pending"];

pub enum Reply {
    One(Vec<u8>),
    Many(Vec<Reply>),
}

impl Reply {
    fn read(client: &mut Client) -> Reply {
        let line = client.line();
        match (line.as_bytes()[0], line[1..].parse()) {
            (b'-', _) => panic!("{line}"),
            (b'$', Ok(length)) => Reply::One(client.bytes(length)),
            (b'*', Ok(length)) => Reply::Many((0..length).map(|_| Reply::read(client)).collect()),
            _ => Reply::One(line[1..].into()),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        let Reply::One(bytes) = self else { panic!("{} is an array", self.text()) };
        bytes
    }

    pub fn items(&self) -> &[Reply] {
        let Reply::Many(items) = self else { panic!("{} is no array", self.text()) };
        items
    }

    fn text(&self) -> String {
        match self {
            Reply::One(bytes) => bytes.escape_ascii().to_string(),
            Reply::Many(items) => text_of(items),
        }
    }
}

fn text_of(items: &[Reply]) -> String {
    format!("[{}]", Vec::from_iter(items.iter().map(Reply::text)).join(", "))
}

pub fn ask(client: &mut Client, words: &[&[u8]]) -> Reply {
    client.send_words(words);
    Reply::read(client)
}

/// The type and value of a key. `more` names further fields of `XINFO STREAM` to include.
pub fn value(client: &mut Client, key: &[u8], more: &[&str]) -> String {
    let kind = ask(client, &[b"TYPE", key]).text();
    let sorted = |reply: Reply, width: usize| {
        let mut texts = Vec::from_iter(reply.items().chunks(width).map(text_of));
        texts.sort();
        texts.concat()
    };
    let scored = |pair: &[Reply]| (pair[0].text(), pair[1].text().parse::<f64>().unwrap());
    let value = match kind.as_str() {
        // The bytes of a HyperLogLog depend on the server that made it.
        _ if key == b"sketch" => ask(client, &[b"PFCOUNT", key]).text(),
        "string" => ask(client, &[b"GET", key]).text(),
        "list" => ask(client, &[b"LRANGE", key, b"0", b"-1"]).text(),
        "set" => sorted(ask(client, &[b"SMEMBERS", key]), 1),
        "hash" => sorted(ask(client, &[b"HGETALL", key]), 2),
        "zset" => {
            let all = ask(client, &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
            format!("{:?}", Vec::from_iter(all.items().chunks(2).map(scored)))
        }
        // Reading backwards makes a Redis use the lengths at the ends of elements and entries.
        _ => {
            fields(&ask(client, &[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]), more)
                + &ask(client, &[b"XREVRANGE", key, b"+", b"-"]).text()
        }
    };
    format!("{kind} {value}")
}

fn fields(map: &Reply, more: &[&str]) -> String {
    let field = |pair: &[Reply]| match pair[0].text().as_str() {
        "groups" | "consumers" => pair[1].items().iter().map(|it| fields(it, more)).collect(),
        name if FIELDS.contains(&name) || more.contains(&name) => text_of(pair),
        _ => String::new(),
    };
    map.items().chunks(2).map(field).collect()
}

/// The values in the databases that the fixtures use, and whether they expire.
pub fn all(client: &mut Client, more: &[&str]) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for db in [15, 0] {
        client.check(&format!("SELECT {db}"), "+OK\r\n");
        for key in ask(client, &[b"KEYS", b"*"]).items() {
            let expires = ask(client, &[b"TTL", key.bytes()]).text() != "-1";
            all.insert(format!("{db} {} {expires}", key.text()), value(client, key.bytes(), more));
        }
    }
    all
}

#[track_caller]
pub fn assert_same(found: &BTreeMap<String, String>, expected: &BTreeMap<String, String>) {
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    for (key, value) in expected {
        assert_eq!(&found[key], value, "{key}");
    }
}

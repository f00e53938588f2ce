//! Scripts of requests with the replies of Redis, run against any server.
//!
//! `connect 2` or `connect 3` opens a new connection called `main`, with that version of the
//! protocol; `on NAME` switches to another connection, which is opened at its first use. `> words`
//! is a request, its words separated by spaces and escaped, or in double quotes; `>> words` is one without a reply. A
//! reply is on the next line, escaped, after a mark:
//!
//! * `<`: exactly these bytes.
//! * `<set`: an array of the same elements, in any order.
//! * `<shape`: the same types, with any values.
//! * `<near N`: an integer that differs by at most N.
//! * `<left`: the seconds that a key has left. They may be fewer by the time that the last requests took.
//! * `<left-ms`: the same in milliseconds.
//! * `<until`: the request is repeated until it gets this reply.
//! * `<differs`: Flotilla's reply where it differs intentionally; other servers do not get the
//!   request.

use crate::kit::{Client, eventually, in_database, such_that, unescape};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

/// A script sets a key's expiry at most this many requests before it checks the expiry with
/// `<left`.
const LEFT_REQUESTS_MAX: usize = 16;

/// All scripts, by name.
pub const SCRIPTS: [(&str, &str); 25] = [
    ("bits", include_str!("scripts/bits.txt")),
    ("connection", include_str!("scripts/connection.txt")),
    ("databases", include_str!("scripts/databases.txt")),
    ("dump", include_str!("scripts/dump.txt")),
    ("expiry", include_str!("scripts/expiry.txt")),
    ("geo", include_str!("scripts/geo.txt")),
    ("hashes", include_str!("scripts/hashes.txt")),
    ("hyperloglog", include_str!("scripts/hyperloglog.txt")),
    ("keys", include_str!("scripts/keys.txt")),
    ("lcs", include_str!("scripts/lcs.txt")),
    ("lists", include_str!("scripts/lists.txt")),
    ("lua", include_str!("scripts/lua.txt")),
    ("notifications", include_str!("scripts/notifications.txt")),
    ("pubsub", include_str!("scripts/pubsub.txt")),
    ("select", include_str!("scripts/select.txt")),
    ("sets", include_str!("scripts/sets.txt")),
    ("sort", include_str!("scripts/sort.txt")),
    ("sorted_sets", include_str!("scripts/sorted_sets.txt")),
    ("stream_groups", include_str!("scripts/stream_groups.txt")),
    ("streams", include_str!("scripts/streams.txt")),
    ("strings", include_str!("scripts/strings.txt")),
    ("subcommands", include_str!("scripts/subcommands.txt")),
    ("tools", include_str!("scripts/tools.txt")),
    ("transactions", include_str!("scripts/transactions.txt")),
    ("users", include_str!("scripts/users.txt")),
];

/// A server that speaks the Redis protocol.
pub struct Server {
    /// The server's address.
    pub address: SocketAddr,
    /// True for Flotilla, whose intentional differences are then expected.
    pub is_flotilla: bool,
}

fn connect(server: &Server, version: &str) -> Client {
    if version == "3" {
        Client::connect_resp3(server.address)
    } else {
        Client::connect(server.address)
    }
}

/// The keys that `script` names, in their stored form for each database that it selects. `parser`
/// is a client of any server, which finds the keys in a request.
pub fn keys(script: &str, parser: &mut Client) -> BTreeSet<Vec<u8>> {
    let (mut keys, mut databases) = (BTreeSet::new(), BTreeSet::new());
    let requests = script.lines().filter_map(|it| it.strip_prefix("> ").or(it.strip_prefix(">> ")));
    for request in requests {
        databases.extend(request.strip_prefix("SELECT ").and_then(|it| it.parse::<u8>().ok()));
        // Lua code may name a key without declaring it, as in `redis.call('get', 'key')`.
        let undeclared = request.split("call(").skip(1).filter_map(|it| it.split('\'').nth(3));
        keys.extend(undeclared.map(|key| key.as_bytes().to_vec()));
        parser.send(&format!("COMMAND GETKEYS {request}"));
        let count = parser.line().strip_prefix('*').map_or(0, |it| it.parse().expect("a count"));
        for _ in 0..count {
            let length = parser.line()[1..].parse().expect("a length");
            keys.insert(parser.bytes(length));
        }
    }
    keys.remove(&Vec::new());
    let in_others =
        |database: &u8| Vec::from_iter(keys.iter().map(|it| in_database(*database, it)));
    let others: Vec<_> = databases.range(1..16).flat_map(in_others).collect();
    keys.extend(others);
    keys
}

/// Runs `script` against `server`; returns the number of compared replies, and the differences.
pub fn run(name: &str, script: &str, server: &Server) -> (usize, Vec<String>) {
    let mut connections: Vec<(String, Client)> = Vec::new();
    let mut current = 0;
    let (mut asked, mut sent_at) = ("", Vec::new());
    let (mut count, mut problems) = (0, Vec::new());
    for (number, line) in script.lines().enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (mark, text) = line.split_once(' ').unwrap_or((line, ""));
        match mark {
            "connect" => {
                connections.retain(|(known, _)| known != "main");
                connections.push(("main".to_owned(), connect(server, text)));
                current = connections.len() - 1;
            }
            "on" => {
                let (wanted, version) = text.split_once(' ').unwrap_or((text, "2"));
                let known = connections.iter().position(|(known, _)| known == wanted);
                current = known.unwrap_or_else(|| {
                    connections.push((wanted.to_owned(), connect(server, version)));
                    connections.len() - 1
                });
            }
            ">" | ">>" => {
                sent_at.push(Instant::now());
                connections[current].1.send(text);
                asked = text;
            }
            _ => {
                let connection = &mut connections[current].1;
                count += 1;
                let since = sent_at[sent_at.len().saturating_sub(LEFT_REQUESTS_MAX + 1)];
                if let Err(problem) =
                    check(connection, (asked, since), mark, text, server.is_flotilla)
                {
                    problems.push(format!("{name}:{} {asked}: {problem}", number + 1));
                }
            }
        }
    }
    (count, problems)
}

fn check(
    connection: &mut Client,
    (asked, since): (&str, Instant),
    mark: &str,
    text: &str,
    is_flotilla: bool,
) -> Result<(), String> {
    let mut got = connection.reply();
    let (limit, text) = match mark {
        "<near" => text.split_once(' ').expect("a limit and a number"),
        _ => ("", text),
    };
    let expected = unescape(text);
    if mark == "<until" && got != expected {
        eventually(&format!("{asked} returns {text}"), || {
            connection.send(asked);
            got = connection.reply();
            such_that(got.escape_ascii().to_string(), |_| got == expected)
        });
    }
    let holds = match mark {
        "<" | "<until" => got == expected,
        "<differs" => !is_flotilla || got == expected,
        "<set" => sorted(&got) == sorted(&expected),
        "<shape" => shape(&got) == shape(&expected),
        "<left" => {
            // `TTL` rounds to whole seconds, so on an idle machine the reply is exact.
            let passed = (since.elapsed().as_millis() as i64 + 501) / 1000;
            let most = integer(&expected).expect("a number");
            integer(&got).is_some_and(|got| (most - passed..=most).contains(&got))
        }
        "<left-ms" => {
            // A shard's clock may differ a little from that of the test.
            let passed = since.elapsed().as_millis() as i64 + 1000;
            let most = integer(&expected).expect("a number");
            integer(&got).is_some_and(|got| (most - passed..=most + 1000).contains(&got))
        }
        "<near" => {
            let limit: i64 = limit.parse().expect("a limit");
            match (integer(&got), integer(&expected)) {
                (Some(got), Some(expected)) => (got - expected).abs() <= limit,
                _ => false,
            }
        }
        _ => panic!("unknown mark {mark}"),
    };
    if holds {
        return Ok(());
    }
    Err(format!("expected {mark} {}, got {}", expected.escape_ascii(), got.escape_ascii()))
}

fn integer(reply: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(reply).ok()?;
    text.strip_prefix(':')?.strip_suffix("\r\n")?.parse().ok()
}

/// The sorted lines of a reply: equal for the same elements in another order.
fn sorted(reply: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<&[u8]> = reply.split(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}

/// The types in a reply, and the lengths of its arrays.
fn shape(reply: &[u8]) -> Vec<&[u8]> {
    let mut shape = Vec::new();
    let mut rest = reply;
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
        let line = &rest[..=end];
        rest = &rest[end + 1..];
        match line[0] {
            b'$' | b'=' => {
                shape.push(&line[..1]);
                let text = std::str::from_utf8(&line[1..line.len() - 2]).expect("a length");
                let length: i64 = text.parse().expect("a length");
                rest = &rest[usize::try_from(length + 2).unwrap_or(0).min(rest.len())..];
            }
            b'*' | b'~' | b'%' => shape.push(line),
            _ => shape.push(&line[..1]),
        }
    }
    shape
}

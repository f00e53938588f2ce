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
//! * `<until`: the request is repeated until it gets this reply.
//! * `<differs`: Flotilla's reply where it differs intentionally; other servers do not get the
//!   request.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Timeout of a reply, and of repeating a request until it gets the expected reply.
const TIMEOUT: Duration = Duration::from_secs(90);

/// All scripts, by name.
pub const SCRIPTS: [(&str, &str); 24] = [
    ("bits", include_str!("scripts/bits.txt")),
    ("connection", include_str!("scripts/connection.txt")),
    ("databases", include_str!("scripts/databases.txt")),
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

/// A server that speaks the protocol.
pub struct Server {
    /// Its address.
    pub address: SocketAddr,
    /// True for Flotilla, whose intentional differences are then expected.
    pub is_flotilla: bool,
}

/// A client that can read any reply.
pub struct Connection {
    stream: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Connection {
    /// Connects with this version of the protocol.
    pub fn open(server: &Server, version: &str) -> Connection {
        let stream = TcpStream::connect(server.address).expect("the server accepts");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_nodelay(true).expect("requests leave at once");
        let reader = BufReader::new(stream.try_clone().expect("a second handle"));
        let mut connection = Connection { stream, reader };
        if version == "3" {
            connection.send("HELLO 3");
            connection.reply();
        }
        connection
    }

    /// Sends a request.
    pub fn send(&mut self, text: &str) {
        self.send_words(&words(text));
    }

    /// Sends a request whose words may have any bytes.
    pub fn send_words(&mut self, words: &[Vec<u8>]) {
        let mut out = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            out.extend(format!("${}\r\n", word.len()).bytes());
            out.extend(word);
            out.extend(b"\r\n");
        }
        self.stream.write_all(&out).expect("the server reads");
    }

    /// Sends a request; returns its reply as text.
    pub fn ask(&mut self, words: &str) -> String {
        self.send(words);
        self.text()
    }

    /// The next reply as text.
    pub fn text(&mut self) -> String {
        String::from_utf8(self.reply()).expect("text")
    }

    /// One complete reply, as received.
    pub fn reply(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            let start = out.len();
            self.reader.read_until(b'\n', &mut out).expect("a line in time");
            let line = std::str::from_utf8(&out[start..]).expect("text");
            assert!(line.ends_with("\r\n"), "the connection ended: {line:?}");
            missing -= 1;
            let length: i64 = line[1..line.len() - 2].parse().unwrap_or(-1);
            match line.as_bytes()[0] {
                b'$' | b'=' if length >= 0 => {
                    let start = out.len();
                    out.resize(start + length as usize + 2, 0);
                    self.reader.read_exact(&mut out[start..]).expect("the whole string in time");
                }
                b'*' | b'~' | b'>' if length > 0 => missing += length,
                b'%' if length > 0 => missing += 2 * length,
                _ => {}
            }
        }
        out
    }
}

/// Runs `script` against `server`; returns the number of compared replies, and the differences.
pub fn run(name: &str, script: &str, server: &Server) -> (usize, Vec<String>) {
    let mut connections: Vec<(String, Connection)> = Vec::new();
    let mut current = 0;
    let mut asked = "";
    let (mut count, mut problems) = (0, Vec::new());
    for (number, line) in script.lines().enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (mark, text) = line.split_once(' ').unwrap_or((line, ""));
        match mark {
            "connect" => {
                connections.retain(|(known, _)| known != "main");
                connections.push(("main".to_owned(), Connection::open(server, text)));
                current = connections.len() - 1;
            }
            "on" => {
                let (wanted, version) = text.split_once(' ').unwrap_or((text, "2"));
                let known = connections.iter().position(|(known, _)| known == wanted);
                current = known.unwrap_or_else(|| {
                    connections.push((wanted.to_owned(), Connection::open(server, version)));
                    connections.len() - 1
                });
            }
            ">" | ">>" => {
                connections[current].1.send(text);
                asked = text;
            }
            _ => {
                let connection = &mut connections[current].1;
                count += 1;
                if let Err(problem) = check(connection, asked, mark, text, server.is_flotilla) {
                    problems.push(format!("{name}:{} {asked}: {problem}", number + 1));
                }
            }
        }
    }
    (count, problems)
}

fn check(
    connection: &mut Connection,
    asked: &str,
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
    if mark == "<until" {
        let begun = Instant::now();
        while got != expected && begun.elapsed() < TIMEOUT {
            connection.send(asked);
            got = connection.reply();
        }
    }
    let holds = match mark {
        "<" | "<until" => got == expected,
        "<differs" => !is_flotilla || got == expected,
        "<set" => sorted(&got) == sorted(&expected),
        "<shape" => shape(&got) == shape(&expected),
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

fn words(text: &str) -> Vec<Vec<u8>> {
    let (mut words, mut rest) = (Vec::new(), Some(text));
    while let Some(text) = rest {
        let (word, after) = match text.strip_prefix('"') {
            Some(quoted) => {
                let is_end = |at: &usize| {
                    let escapes = quoted[..*at].bytes().rev().take_while(|byte| *byte == b'\\');
                    escapes.count() % 2 == 0
                };
                let end = quoted.match_indices('"').map(|(at, _)| at).find(is_end);
                let (word, after) = quoted.split_at(end.expect("a closing quote"));
                (word, after[1..].strip_prefix(' '))
            }
            None => text.split_once(' ').map_or((text, None), |(word, after)| (word, Some(after))),
        };
        words.push(unescape(word));
        rest = after;
    }
    words
}

/// Undoes `escape_ascii`.
pub fn unescape(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        out.push(match rest.next().expect("an escape is complete") {
            b'r' => b'\r',
            b'n' => b'\n',
            b't' => b'\t',
            b'x' => {
                let digits = [rest.next(), rest.next()].map(|digit| digit.expect("two digits"));
                let digits = std::str::from_utf8(&digits).expect("digits");
                u8::from_str_radix(digits, 16).expect("hexadecimal")
            }
            other => other,
        });
    }
    out
}

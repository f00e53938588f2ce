//! The Redis client of the tests. It returns replies as they were received, so that tests can compare bytes.

use super::{DEADLINE, eventually, such_that};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

/// One connection. A read or write that fails, or takes longer than [`DEADLINE`], fails the test.
#[derive(Debug)]
pub struct Client {
    reader: BufReader<TcpStream>,
}

impl Client {
    #[track_caller]
    pub fn connect(address: impl ToSocketAddrs) -> Client {
        Client::of(TcpStream::connect(address).expect("the server accepts"))
    }

    /// Connects, and switches to version 3 of the protocol.
    pub fn connect_resp3(address: impl ToSocketAddrs) -> Client {
        let mut client = Client::connect(address);
        client.ask("HELLO 3");
        client
    }

    /// Connects to a server that may not listen yet.
    #[track_caller]
    pub fn await_connection(address: &str) -> Client {
        Client::of(eventually(&format!("{address} listens"), || TcpStream::connect(address)))
    }

    fn of(stream: TcpStream) -> Client {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.set_write_timeout(Some(DEADLINE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Client { reader: BufReader::new(stream) }
    }

    /// The socket: to write from another thread, to close one half, or to write to a server that may have ended.
    pub fn stream(&self) -> &TcpStream {
        self.reader.get_ref()
    }

    /// Sends these bytes as they are.
    pub fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream().write_all(bytes.as_ref()).expect("the server reads");
    }

    /// Sends a request as an array. Its words are separated by spaces and escaped, or in double quotes.
    pub fn send(&mut self, request: &str) {
        self.send_words(&words(request));
    }

    /// Sends a request whose words may have any bytes.
    pub fn send_words(&mut self, words: &[impl AsRef<[u8]>]) {
        self.write(array(words));
    }

    /// Sends inline requests, one per line.
    pub fn send_inline(&mut self, requests: &str) {
        self.write(format!("{requests}\r\n"));
    }

    /// The next line without its end; `None` if the connection has ended, was reset or stays silent.
    pub fn try_line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.reader.read_line(&mut line).ok()?;
        line.strip_suffix("\r\n").map(str::to_owned)
    }

    /// The next line without its end.
    #[track_caller]
    pub fn line(&mut self) -> String {
        self.try_line().expect("a whole line in time")
    }

    /// Reads the next `length` bytes, and the line end after them.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length + 2];
        self.reader.read_exact(&mut bytes).expect("the whole string in time");
        assert_eq!(bytes.split_off(length), b"\r\n");
        bytes
    }

    /// One complete reply.
    #[track_caller]
    pub fn reply(&mut self) -> Vec<u8> {
        let (mut reply, mut missing) = (Vec::new(), 1);
        while missing > 0 {
            let line = self.line();
            reply.extend([line.as_bytes(), b"\r\n"].concat());
            missing -= 1;
            match (line.as_bytes()[0], line[1..].parse::<usize>()) {
                (b'$' | b'=', Ok(length)) => {
                    reply.append(&mut self.bytes(length));
                    reply.extend(b"\r\n");
                }
                (b'*' | b'~' | b'>', Ok(length)) => missing += length,
                (b'%', Ok(length)) => missing += 2 * length,
                _ => {}
            }
        }
        reply
    }

    /// One complete reply, as text.
    #[track_caller]
    pub fn text(&mut self) -> String {
        String::from_utf8(self.reply()).expect("the reply is text")
    }

    /// Everything up to the end of the connection.
    #[track_caller]
    pub fn rest(&mut self) -> String {
        let mut rest = String::new();
        self.reader.read_to_string(&mut rest).expect("the connection ends without a reset");
        rest
    }

    /// Sends a request, and returns its complete reply.
    #[track_caller]
    pub fn ask(&mut self, request: &str) -> String {
        self.send(request);
        self.text()
    }

    /// Sends an inline request. Returns the content of a bulk string, or the first line of any other reply.
    #[track_caller]
    pub fn ask_value(&mut self, request: &str) -> String {
        self.send_inline(request);
        let line = self.line();
        match line.strip_prefix('$').and_then(|length| length.parse().ok()) {
            Some(length) => String::from_utf8(self.bytes(length)).expect("the value is text"),
            None => line,
        }
    }

    /// Repeats a request until its reply contains `words`, and returns that reply.
    #[track_caller]
    pub fn await_reply(&mut self, request: &str, words: &str) -> String {
        eventually(&format!("the reply to {request:?} contains {words:?}"), || {
            such_that(self.ask(request), |reply| reply.contains(words))
        })
    }

    /// Receives exactly the expected bytes, which need not be a whole reply.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>, what: &str) {
        let (expected, mut got) = (expected.as_ref(), Vec::new());
        let read = self.reader.by_ref().take(expected.len() as u64).read_to_end(&mut got);
        let (got, expected) = (got.escape_ascii(), expected.escape_ascii());
        assert_eq!(got.to_string(), expected.to_string(), "{what}: {read:?}");
    }

    /// Sends a request, and receives exactly the expected bytes.
    #[track_caller]
    pub fn check(&mut self, request: &str, expected: impl AsRef<[u8]>) {
        self.send(request);
        self.expect(expected, request);
    }
}

/// A request as clients send it.
pub fn array(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        out.extend(format!("${}\r\n", word.len()).bytes());
        out.extend(word);
        out.extend(b"\r\n");
    }
    out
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

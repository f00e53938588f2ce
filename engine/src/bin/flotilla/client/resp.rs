//! A blocking Redis client: sends a command and waits for its reply, or sends many at once.
//!
//! Independent of the server's codec, so that errors in one do not hide errors in the other.
//!
//! What is absent: reconnecting.

use std::fmt;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::time::{Duration, Instant};

use flotilla::server::addresses::connect;
use flotilla::server::login::{self, NodeStream};
use flotilla_redis::error_text::is_needless_password;

/// Maximum length of a line in a reply; errors are one line.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Maximum length of a string, as in Redis.
const BULK_BYTES_MAX: i64 = 512 << 20;
/// Maximum number of items in a list.
const ITEMS_MAX: i64 = 1 << 20;
/// The size of the send buffer, which batches small commands into one system call.
const SEND_BYTES: usize = 64 << 10;
/// How long to retry while the node of this machine is not ready.
const PATIENCE: Duration = Duration::from_secs(10);
/// Pause between retries while the server is not ready.
const LOADING_PAUSE: Duration = Duration::from_millis(50);
/// Maximum nesting depth of lists.
const DEPTH_MAX: u32 = 4;

/// A reply of the server.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// `+OK`
    Simple(Vec<u8>),
    /// `-ERR …`, without the dash.
    Error(String),
    /// `:1`
    Integer(i64),
    /// `$3…`; `None` is the null string.
    Bulk(Option<Vec<u8>>),
    /// `*2…`
    List(Vec<Reply>),
}

/// Why a command got no reply.
#[derive(Debug)]
pub enum ClientError {
    /// The server is unreachable, or closed the connection.
    Io(io::Error),
    /// The server does not speak the Redis protocol.
    Protocol(String),
    /// The node refuses the password.
    Refused(String),
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Io(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => f.write_str("no answer"),
                io::ErrorKind::UnexpectedEof => f.write_str("the connection was closed"),
                _ => error.fmt(f),
            },
            ClientError::Protocol(reason) => write!(f, "not a Redis server: {reason}"),
            ClientError::Refused(reason) => f.write_str(reason),
        }
    }
}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> ClientError {
        ClientError::Io(error)
    }
}

/// Encodes a command.
pub fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// A blocking connection to a Redis server.
pub struct Client<S: Read + Write = NodeStream> {
    stream: BufReader<S>,
    /// How long to retry while the server is not ready.
    patience: Duration,
}

impl Client {
    /// Connects to a server that may not be a Flotilla node, and so sends no password. `timeout`
    /// limits each read and write.
    pub fn connect(address: &str, timeout: Duration) -> Result<Client, ClientError> {
        Client::new(NodeStream::Plain(connect(address, timeout)?), timeout)
    }

    /// Connects to a node, and logs in if there is a password.
    pub fn connect_to_node(address: &str, timeout: Duration) -> Result<Client, ClientError> {
        let mut client = Client::new(NodeStream::connect(address, timeout)?, timeout)?;
        if let Some(password) = login::password() {
            match client.call(&[b"AUTH", login::user().as_bytes(), password])? {
                // The node requires no password.
                Reply::Error(text) if is_needless_password(&text) => {}
                Reply::Error(text) => return Err(ClientError::Refused(text)),
                _ => {}
            }
        }
        Ok(client)
    }

    fn new(stream: NodeStream, timeout: Duration) -> Result<Client, ClientError> {
        let socket = stream.socket();
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        Ok(Client { stream: BufReader::new(stream), patience: timeout })
    }
}

impl<S: Read + Write> Client<S> {
    /// Uses a connection that needs no login.
    pub fn over(stream: S) -> Client<S> {
        Client { stream: BufReader::new(stream), patience: PATIENCE }
    }

    /// Sends a command and waits for its reply. While the server replies `LOADING` the command is
    /// retried: it had no effect.
    pub fn call(&mut self, words: &[&[u8]]) -> Result<Reply, ClientError> {
        let begun = Instant::now();
        loop {
            match self.exchange(words)? {
                Reply::Error(text)
                    if text.starts_with("LOADING ") && begun.elapsed() < self.patience =>
                {
                    std::thread::sleep(LOADING_PAUSE);
                }
                reply => return Ok(reply),
            }
        }
    }

    fn exchange(&mut self, words: &[&[u8]]) -> Result<Reply, ClientError> {
        self.stream.get_mut().write_all(&encode(words))?;
        self.receive()
    }

    /// Sends encoded commands as a pipeline. Fetch their replies, in the same order, with
    /// [`receive`](Client::receive). The server must be able to buffer all replies until then.
    pub fn send<'a>(
        &mut self,
        commands: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), ClientError> {
        let mut out = BufWriter::with_capacity(SEND_BYTES, self.stream.get_mut());
        for command in commands {
            out.write_all(command)?;
        }
        Ok(out.flush()?)
    }

    /// Waits for the reply to the oldest unanswered command.
    pub fn receive(&mut self) -> Result<Reply, ClientError> {
        self.reply(0)
    }

    fn reply(&mut self, depth: u32) -> Result<Reply, ClientError> {
        let line = self.line()?;
        let Some((kind, rest)) = line.split_first() else {
            return Err(ClientError::Protocol("an empty line".to_owned()));
        };
        match kind {
            b'+' => Ok(Reply::Simple(rest.to_vec())),
            b'-' => Ok(Reply::Error(String::from_utf8_lossy(rest).into_owned())),
            b':' => Ok(Reply::Integer(number(rest)?)),
            b'$' => self.bulk(number(rest)?),
            b'*' if depth < DEPTH_MAX => {
                let count = number(rest)?;
                if !(0..=ITEMS_MAX).contains(&count) {
                    return Err(ClientError::Protocol(format!("a list of {count} items")));
                }
                (0..count).map(|_| self.reply(depth + 1)).collect::<Result<_, _>>().map(Reply::List)
            }
            _ => Err(ClientError::Protocol(format!("it sent `{}`", line.escape_ascii()))),
        }
    }

    fn line(&mut self) -> Result<Vec<u8>, ClientError> {
        let mut line = Vec::new();
        (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        let may_be_reply = line.first().is_none_or(|kind| b"+-:$*".contains(kind));
        if may_be_reply && !line.ends_with(b"\n") && (line.len() as u64) < LINE_BYTES_MAX {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match line.strip_suffix(b"\r\n") {
            Some(line) => Ok(line.to_vec()),
            None => Err(ClientError::Protocol("a line without an end".to_owned())),
        }
    }

    fn bulk(&mut self, bytes: i64) -> Result<Reply, ClientError> {
        if bytes == -1 {
            return Ok(Reply::Bulk(None));
        }
        if !(0..=BULK_BYTES_MAX).contains(&bytes) {
            return Err(ClientError::Protocol(format!("a string of {bytes} bytes")));
        }
        let mut text = Vec::new();
        (&mut self.stream).take(bytes as u64 + 2).read_to_end(&mut text)?;
        if text.len() as u64 != bytes as u64 + 2 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        if !text.ends_with(b"\r\n") {
            return Err(ClientError::Protocol("a string longer than announced".to_owned()));
        }
        text.truncate(bytes as usize);
        Ok(Reply::Bulk(Some(text)))
    }
}

fn number(text: &[u8]) -> Result<i64, ClientError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| {
        ClientError::Protocol(format!("`{}` instead of a number", text.escape_ascii()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays canned bytes, and records the requests.
    struct Canned {
        says: io::Cursor<Vec<u8>>,
        heard: Vec<u8>,
    }

    impl Read for Canned {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.says.read(out)
        }
    }

    impl Write for Canned {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.heard.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn client(says: &[u8]) -> Client<Canned> {
        let canned = Canned { says: io::Cursor::new(says.to_vec()), heard: Vec::new() };
        Client { stream: BufReader::new(canned), patience: Duration::from_secs(20) }
    }

    #[test]
    fn commands_and_replies_are_what_the_protocol_says() {
        let mut client = client(
            b"+OK\r\n-ERR no\r\n-LOADING wait\r\n:-7\r\n$4\r\na\r\nb\r\n$-1\r\n*2\r\n:1\r\n*0\r\n",
        );
        assert_eq!(client.call(&[b"SET", b"k\0", b""]).unwrap(), Reply::Simple(b"OK".to_vec()));
        assert_eq!(client.stream.get_ref().heard, b"*3\r\n$3\r\nSET\r\n$2\r\nk\0\r\n$0\r\n\r\n");
        assert_eq!(client.call(&[b"A"]).unwrap(), Reply::Error("ERR no".to_owned()));
        // The client retries after a `LOADING` reply.
        assert_eq!(client.call(&[b"A"]).unwrap(), Reply::Integer(-7));
        assert_eq!(client.call(&[b"A"]).unwrap(), Reply::Bulk(Some(b"a\r\nb".to_vec())));
        assert_eq!(client.call(&[b"A"]).unwrap(), Reply::Bulk(None));
        let list = vec![Reply::Integer(1), Reply::List(Vec::new())];
        assert_eq!(client.call(&[b"A"]).unwrap(), Reply::List(list));
        assert!(matches!(client.call(&[b"A"]), Err(ClientError::Io(_))), "closed");
    }

    #[test]
    fn bytes_that_are_no_reply_are_an_error() {
        for says in [
            &b"HTTP/1.1 400 Bad Request\r\n"[..],
            b"\r\n",
            b"+OK\n",
            b"$3\r\nabcd\r\n",
            b"$-2\r\n",
            b"$99999999999\r\n",
            b":one\r\n",
            b"*-1\r\n",
            b"*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n:1\r\n",
        ] {
            let result = client(says).call(&[b"A"]);
            assert!(matches!(result, Err(ClientError::Protocol(_))), "{says:?}: {result:?}");
        }
    }
}

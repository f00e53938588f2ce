//! One connection to a server, for clients that record what was acknowledged.
//!
//! A failed call reports whether its command may have had an effect: a recorded history needs that,
//! and a client cannot know more.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::load::resp::{self, BadReply, Refusal, Reply};

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// Acknowledged.
    Acknowledged,
    /// Certainly without effect. Contains the first word of the error reply.
    Refused(String),
    /// Outcome unknown. Contains the first word of the error reply, or why the connection failed.
    InDoubt(String),
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// The value, if there is one.
    Value(Option<Vec<u8>>),
    /// An error reply; the connection is usable.
    Refused(String),
    /// The connection failed and must not be used again.
    Lost(String),
}

/// A parsed result and the number of input bytes consumed; `None` if the input is not complete yet.
type Parsed<T> = Result<Option<(T, usize)>, BadReply>;

/// A connection with at most one call in flight.
pub struct Connection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
    reply_timeout: Duration,
    broken: bool,
}

impl Connection {
    /// Connects; every later call takes at most `reply_timeout`.
    ///
    /// # Errors
    ///
    /// If the connection is not accepted within `reply_timeout`.
    pub async fn open(address: SocketAddr, reply_timeout: Duration) -> io::Result<Connection> {
        let stream = timeout(reply_timeout, TcpStream::connect(address))
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        stream.set_nodelay(true)?;
        let (input, output) = (BytesMut::with_capacity(4 << 10), BytesMut::new());
        Ok(Connection { stream, input, output, reply_timeout, broken: false })
    }

    /// True if a call failed in a way after which replies cannot be matched to commands.
    pub fn is_broken(&self) -> bool {
        self.broken
    }

    /// `SET key value`.
    pub async fn set(&mut self, key: &[u8], value: &[u8]) -> WriteResult {
        resp::put_set(&mut self.output, key, value);
        let reply = self.exchange(|reply| match reply {
            Reply::Simple(b"OK") => WriteResult::Acknowledged,
            Reply::Error(error) => match resp::classify(error) {
                Refusal::Certain => WriteResult::Refused(kind(error)),
                Refusal::InDoubt => WriteResult::InDoubt(kind(error)),
            },
            other => WriteResult::InDoubt(format!("unexpected reply {other:?}")),
        });
        reply.await.unwrap_or_else(WriteResult::InDoubt)
    }

    /// Sends `INCR key`. The new value is returned only if the write is acknowledged.
    pub async fn increment(&mut self, key: &[u8]) -> (WriteResult, Option<i64>) {
        let number = |reply: Reply<'_>| match reply {
            Reply::Integer(number) => Some(number),
            _ => None,
        };
        self.write(&[b"INCR", key], number).await
    }

    /// Sends any write command. `done` extracts the result from a successful reply, and returns
    /// `None` for an unexpected reply. A result is returned only if the write is acknowledged.
    pub async fn write<T>(
        &mut self,
        command: &[&[u8]],
        done: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> (WriteResult, Option<T>) {
        resp::put_command(&mut self.output, command);
        let reply = self.exchange(|reply| match reply {
            Reply::Error(error) => match resp::classify(error) {
                Refusal::Certain => (WriteResult::Refused(kind(error)), None),
                Refusal::InDoubt => (WriteResult::InDoubt(kind(error)), None),
            },
            other => match done(other) {
                Some(done) => (WriteResult::Acknowledged, Some(done)),
                None => (WriteResult::InDoubt(format!("unexpected reply {other:?}")), None),
            },
        });
        reply.await.unwrap_or_else(|problem| (WriteResult::InDoubt(problem), None))
    }

    /// `GET key`.
    pub async fn get(&mut self, key: &[u8]) -> ReadResult {
        resp::put_get(&mut self.output, key);
        self.exchange(read_result).await.unwrap_or_else(ReadResult::Lost)
    }

    /// Any command whose reply is a bulk string.
    ///
    /// # Errors
    ///
    /// If the connection is lost, or the reply has another type.
    pub async fn query(&mut self, command: &[&[u8]]) -> anyhow::Result<Vec<u8>> {
        resp::put_command(&mut self.output, command);
        let reply = self.exchange(|reply| match reply {
            Reply::Bulk(Some(text)) => Ok(text.to_vec()),
            Reply::Error(error) => Err(String::from_utf8_lossy(error).into_owned()),
            other => Err(format!("unexpected reply {other:?}")),
        });
        match reply.await {
            Ok(Ok(text)) => Ok(text),
            Ok(Err(problem)) | Err(problem) => bail!("{problem}"),
        }
    }

    /// One page of `SCAN`: the next cursor, and the keys.
    ///
    /// # Errors
    ///
    /// If the connection is lost, or the reply is an error.
    pub async fn scan(
        &mut self,
        cursor: &[u8],
        count: usize,
    ) -> anyhow::Result<(Vec<u8>, Vec<Vec<u8>>)> {
        let count = count.to_string();
        resp::put_command(&mut self.output, &[b"SCAN", cursor, b"COUNT", count.as_bytes()]);
        let bulk = |reply: Reply<'_>| match reply {
            Reply::Bulk(Some(bytes)) => Ok(bytes.to_vec()),
            other => Err(format!("unexpected reply {other:?}")),
        };
        let read = async {
            self.receive(resp::parse_array).await?;
            let cursor = self.exchange(bulk).await??;
            let mut keys = Vec::new();
            for _ in 0..self.receive(resp::parse_array).await? {
                keys.push(self.exchange(bulk).await??);
            }
            Ok::<_, String>((cursor, keys))
        };
        read.await.map_err(anyhow::Error::msg)
    }

    /// Sends a pipelined `GET` for each key; returns the results in order.
    ///
    /// # Errors
    ///
    /// If the connection is lost before the last reply; then all results are unknown.
    pub async fn get_all(&mut self, keys: &[&[u8]]) -> anyhow::Result<Vec<ReadResult>> {
        for key in keys {
            resp::put_get(&mut self.output, key);
        }
        let mut results = Vec::with_capacity(keys.len());
        for _ in keys {
            match self.exchange(read_result).await {
                Ok(result) => results.push(result),
                Err(problem) => bail!("lost the connection: {problem}"),
            }
        }
        Ok(results)
    }

    /// Sends `commands` pipelined, such as an `MGET`, or everything from `MULTI` to `EXEC`. The
    /// last command must return `count` numbers, where an absent value counts as 0; all earlier
    /// commands must return a status.
    ///
    /// # Errors
    ///
    /// A result that says whether the commands may have had an effect; never
    /// [`WriteResult::Acknowledged`].
    pub async fn numbers(
        &mut self,
        commands: &[Vec<&[u8]>],
        count: usize,
    ) -> Result<Vec<i64>, WriteResult> {
        commands.iter().for_each(|command| resp::put_command(&mut self.output, command));
        self.read_numbers(commands.len(), count).await.unwrap_or_else(|problem| {
            self.broken = true;
            Err(WriteResult::InDoubt(problem))
        })
    }

    /// Reads the replies to `commands` commands. After an outer error, replies may be left unread.
    async fn read_numbers(
        &mut self,
        commands: usize,
        count: usize,
    ) -> Result<Result<Vec<i64>, WriteResult>, String> {
        let unexpected = |reply: Reply<'_>| match reply {
            Reply::Error(error) => format!("{} for a single command", kind(error)),
            other => format!("unexpected reply {other:?}"),
        };
        let mut not_queued = None;
        for at in 0..commands - 1 {
            let status = |reply: Reply<'_>| match reply {
                Reply::Simple(_) => Ok(None),
                // If `MULTI` itself fails, the commands after it may run one by one.
                Reply::Error(error) if at > 0 => Ok(Some(kind(error))),
                other => Err(unexpected(other)),
            };
            not_queued = not_queued.or(self.exchange(status).await??);
        }
        let head = self.receive(|input| match resp::parse(input) {
            Ok(Some((Reply::Error(error), length))) => Ok(Some((Err(error.to_vec()), length))),
            _ => Ok(resp::parse_array(input)?.map(|(count, length)| (Ok(count), length))),
        });
        match head.await? {
            Ok(found) if found == count => {}
            Ok(found) => return Err(format!("{found} values instead of {count}")),
            Err(error) => {
                return Ok(Err(match (not_queued, resp::classify(&error)) {
                    (Some(why), _) if error.starts_with(b"EXECABORT") => WriteResult::Refused(why),
                    (_, Refusal::Certain) => WriteResult::Refused(kind(&error)),
                    (_, Refusal::InDoubt) => WriteResult::InDoubt(kind(&error)),
                }));
            }
        }
        let mut numbers = Vec::with_capacity(count);
        for _ in 0..count {
            let number = |reply: Reply<'_>| match reply {
                Reply::Integer(number) => Ok(number),
                Reply::Bulk(None) => Ok(0),
                Reply::Bulk(Some(text)) => {
                    String::from_utf8_lossy(text).parse().map_err(|_| unexpected(reply))
                }
                other => Err(unexpected(other)),
            };
            numbers.push(self.exchange(number).await??);
        }
        Ok(Ok(numbers))
    }

    /// Sends `commands` as a pipeline, and returns the text of all replies, with arrays flattened. Null is an empty text.
    /// Fails with the first error reply, or with the reason why the connection broke.
    pub(crate) async fn pipeline(&mut self, commands: &[&[&str]]) -> Result<Vec<String>, String> {
        for command in commands {
            resp::put_command(
                &mut self.output,
                &Vec::from_iter(command.iter().map(|word| word.as_bytes())),
            );
        }
        let (mut texts, mut left) = (Vec::new(), commands.len());
        let text = |reply: Reply<'_>| match reply {
            Reply::Simple(text) | Reply::Bulk(Some(text)) => {
                Ok(String::from_utf8_lossy(text).into_owned())
            }
            Reply::Bulk(None) => Ok(String::new()),
            Reply::Integer(number) => Ok(number.to_string()),
            Reply::Error(text) => Err(String::from_utf8_lossy(text).into_owned()),
        };
        while left > 0 {
            let elements = self.receive(|input| {
                if input.starts_with(b"*") {
                    return resp::parse_array(input);
                }
                let Some((reply, length)) = resp::parse(input)? else { return Ok(None) };
                texts.push(text(reply));
                Ok(Some((0, length)))
            });
            left = left - 1 + elements.await?;
        }
        texts.into_iter().collect()
    }

    /// Sends the queued commands and reads one reply.
    async fn exchange<T>(&mut self, read: impl FnOnce(Reply<'_>) -> T) -> Result<T, String> {
        let mut read = Some(read);
        self.receive(|input| {
            let mut read = |reply| read.take().expect("the first reply ends the call")(reply);
            Ok(resp::parse(input)?.map(|(reply, length)| (read(reply), length)))
        })
        .await
    }

    /// Sends the queued commands and reads until `parse` returns a result with its length in bytes.
    async fn receive<T>(&mut self, parse: impl FnMut(&[u8]) -> Parsed<T>) -> Result<T, String> {
        match timeout(self.reply_timeout, self.receive_inner(parse)).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => {
                self.broken = true;
                Err(format!("{error:#}"))
            }
            Err(_) => {
                self.broken = true;
                Err("no reply in time".to_owned())
            }
        }
    }

    async fn receive_inner<T>(
        &mut self,
        mut parse: impl FnMut(&[u8]) -> Parsed<T>,
    ) -> anyhow::Result<T> {
        if !self.output.is_empty() {
            self.stream.write_all_buf(&mut self.output).await.context("connection lost")?;
        }
        loop {
            if let Some((result, length)) = parse(&self.input)? {
                self.input.advance(length);
                return Ok(result);
            }
            if self.stream.read_buf(&mut self.input).await.context("connection lost")? == 0 {
                bail!("connection closed");
            }
        }
    }
}

fn read_result(reply: Reply<'_>) -> ReadResult {
    match reply {
        Reply::Bulk(value) => ReadResult::Value(value.map(<[u8]>::to_vec)),
        Reply::Error(error) => ReadResult::Refused(kind(error)),
        other => ReadResult::Refused(format!("unexpected reply {other:?}")),
    }
}

fn kind(error: &[u8]) -> String {
    String::from_utf8_lossy(resp::error_kind(error)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// A server that sends a fixed text on each connection after the first bytes arrived.
    async fn answering(text: &'static [u8]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut command = [0; 1024];
                let _ = stream.read(&mut command).await;
                let _ = stream.write_all(text).await;
            }
        });
        address
    }

    async fn set(text: &'static [u8]) -> WriteResult {
        let address = answering(text).await;
        let mut connection = Connection::open(address, Duration::from_secs(20)).await.unwrap();
        connection.set(b"k", b"v").await
    }

    #[tokio::test]
    async fn only_ok_is_an_acknowledgement() {
        assert_eq!(set(b"+OK\r\n").await, WriteResult::Acknowledged);
        assert_eq!(set(b"-TRYAGAIN no leader\r\n").await, WriteResult::Refused("TRYAGAIN".into()));
        assert_eq!(set(b"-INDOUBT lost\r\n").await, WriteResult::InDoubt("INDOUBT".into()));
        assert!(matches!(set(b":1\r\n").await, WriteResult::InDoubt(_)));
        assert!(matches!(set(b"").await, WriteResult::InDoubt(_)), "closed without a reply");
        assert!(matches!(set(b"+O").await, WriteResult::InDoubt(_)), "closed within a reply");
    }

    #[tokio::test]
    async fn only_a_refused_exec_is_without_effect() {
        let exec = async |text| {
            let address = answering(text).await;
            let mut connection = Connection::open(address, Duration::from_secs(20)).await.unwrap();
            connection.numbers(&[vec![b"MULTI"], vec![b"PING"], vec![b"EXEC"]], 3).await
        };
        assert_eq!(
            exec(b"+OK\r\n+QUEUED\r\n*3\r\n:-1\r\n$-1\r\n$1\r\n7\r\n").await,
            Ok(vec![-1, 0, 7])
        );
        assert_eq!(
            exec(b"+OK\r\n-BUSY later\r\n-EXECABORT\r\n").await,
            Err(WriteResult::Refused("BUSY".into()))
        );
        for text in [
            &b"-BUSY later\r\n"[..],
            b"+OK\r\n+QUEUED\r\n*3\r\n-BUSY later\r\n",
            b"+OK\r\n+QUEUED\r\n*0\r\n",
        ] {
            assert!(matches!(exec(text).await, Err(WriteResult::InDoubt(_))));
        }
    }

    #[tokio::test]
    async fn replies_come_in_order() {
        let address = answering(b"$1\r\na\r\n$-1\r\n-BUSY later\r\n").await;
        let mut connection = Connection::open(address, Duration::from_secs(20)).await.unwrap();
        let results = connection.get_all(&[b"1", b"2", b"3"]).await.unwrap();
        let want = [
            ReadResult::Value(Some(b"a".to_vec())),
            ReadResult::Value(None),
            ReadResult::Refused("BUSY".into()),
        ];
        assert_eq!(results, want);
        assert!(connection.get_all(&[b"4"]).await.is_err());
        assert!(connection.is_broken());
    }
}

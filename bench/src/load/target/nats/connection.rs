//! A connection after its handshake, subscribed to its inbox.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use rand::distr::{Alphanumeric, SampleString};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::wire::{self, Frame};

/// Timeout of the handshake and of each request made through `NatsConnection`.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The `CONNECT` message. With headers and no-responders enabled, the server itself replies to a
/// request without subscribers.
const GREETING: &str = "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\
    \"no_responders\":true,\"protocol\":1,\"lang\":\"rust\",\"name\":\"flotilla-bench\"}\r\n";

/// The server's greeting.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Info {
    #[serde(default)]
    pub(super) version: String,
    #[serde(default)]
    pub(super) jetstream: bool,
}

/// A connection whose replies arrive on subjects that begin with `inbox`.
pub(super) struct NatsConnection {
    pub(super) stream: TcpStream,
    /// Received bytes that are not parsed yet.
    pub(super) input: BytesMut,
    /// The subject prefix of replies; ends with a dot.
    pub(super) inbox: Vec<u8>,
    pub(super) info: Info,
}

impl NatsConnection {
    /// Connects to `address`.
    pub(super) async fn open(address: SocketAddr) -> anyhow::Result<NatsConnection> {
        let opened = timeout(REPLY_TIMEOUT, NatsConnection::greet(address)).await;
        opened.context("no reply in time")?.with_context(|| format!("NATS at {address}"))
    }

    async fn greet(address: SocketAddr) -> anyhow::Result<NatsConnection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // Do not seed the inbox name: two clients with the same inbox would receive each other's
        // replies.
        let name = Alphanumeric.sample_string(&mut rand::rng(), 16);
        let inbox = format!("_INBOX.{name}.");
        let input = BytesMut::with_capacity(64 << 10);
        let mut connection = NatsConnection {
            stream,
            input,
            inbox: inbox.clone().into_bytes(),
            info: Info::default(),
        };
        let greeting = format!("{GREETING}SUB {inbox}* 1\r\nPING\r\n");
        connection.stream.write_all(greeting.as_bytes()).await?;
        loop {
            match wire::parse(&connection.input)? {
                Some((Frame::Pong, length)) => {
                    connection.input.advance(length);
                    return Ok(connection);
                }
                Some((Frame::Info(json), length)) => {
                    connection.info =
                        serde_json::from_slice(json).context("INFO is not as expected")?;
                    connection.input.advance(length);
                }
                Some((Frame::Error(text), _)) => bail!("refused: {}", text.escape_ascii()),
                Some((_, length)) => connection.input.advance(length),
                None => {
                    if connection.stream.read_buf(&mut connection.input).await? == 0 {
                        bail!("the connection was closed");
                    }
                }
            }
        }
    }

    /// Sends a request to `subject` and returns the headers and payload of the reply. One request
    /// at a time.
    pub(super) async fn request(
        &mut self,
        subject: &str,
        payload: &[u8],
    ) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
        let mut output = BytesMut::new();
        let parts: [&[u8]; 2] = [&self.inbox, b"setup"];
        wire::put_publish(&mut output, &[subject.as_bytes()], &parts, b"", payload);
        self.stream.write_all(&output).await?;
        let reply = timeout(REPLY_TIMEOUT, self.read_reply());
        reply.await.with_context(|| format!("no reply to {subject} in time"))?
    }

    async fn read_reply(&mut self) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
        loop {
            match wire::parse(&self.input)? {
                Some((Frame::Message { headers, payload, .. }, length)) => {
                    let reply = (headers.to_vec(), payload.to_vec());
                    self.input.advance(length);
                    return Ok(reply);
                }
                Some((Frame::Ping, length)) => {
                    self.input.advance(length);
                    self.stream.write_all(b"PONG\r\n").await?;
                }
                Some((_, length)) => self.input.advance(length),
                None => {
                    if self.stream.read_buf(&mut self.input).await? == 0 {
                        bail!("the connection was closed");
                    }
                }
            }
        }
    }
}

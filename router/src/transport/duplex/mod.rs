//! One connection that carries frames in both directions, between a client without data and a node.
//!
//! No election depends on this connection, so it needs neither message classes nor fragmentation of
//! long messages. [`queue`] holds the outgoing messages.
//!
//! Invariants:
//!
//! * Each side sends something every second, and closes the connection after five seconds without
//!   receiving a byte.
//! * Backpressure: a node stops reading requests while the client leaves too many replies unread,
//!   and closes the connection if the client reads no byte for five seconds. A client always reads,
//!   so the two cannot deadlock.
//! * A node reserves memory for a long frame before it reads it.

mod queue;

pub(crate) use queue::{Allowance, FRAME_BYTES_MAX, Queue, withhold};

use super::wire::frame::{
    Assembly, FrameError, FrameLimits, Keepalive, ParseResult, decode_frame, encode_frame,
    encode_keepalive, parse,
};
use super::wire::message::PeerMessage;
use crate::transport::tls::{ReadHalf, Stream, WriteHalf};
use bytes::BytesMut;
use queue::too_large;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;

const KEEP_ALIVE: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Buffer space for one read, and the target length of frames.
const BUFFER_BYTES: usize = 32 << 10;

/// A frame longer than this needs a memory reservation, and its buffer is freed afterwards.
const LONG_BYTES: usize = 2 * BUFFER_BYTES;

/// Which end of the connection this is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Side<'a> {
    Client,
    /// The node's end. The semaphore limits the bytes of long frames that all its clients may send
    /// at a time to [`FRAME_BYTES_MAX`].
    Node(&'a Semaphore),
}

/// Why the connection was closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("the other side closed it")]
    Closed,
    #[error("the other side sent or read nothing for too long")]
    Silent,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Malformed(#[from] FrameError),
    #[error("the other side sent a message that only nodes exchange")]
    Misplaced,
    #[error("{0}")]
    Unwanted(String),
}

/// Sends the messages of `queue` and passes all received messages to `receive`, until the
/// connection closes.
pub(crate) async fn exchange(
    stream: &mut Stream,
    queue: &Queue,
    side: Side<'_>,
    receive: impl Fn(Vec<PeerMessage>) -> Result<(), CloseReason>,
) -> CloseReason {
    let (reading, writing) = stream.split();
    let Err(ended) = tokio::select! {
        ended = read(reading, queue, side, &receive) => ended,
        ended = write(writing, queue, side, &receive) => ended,
    };
    ended
}

async fn read(
    mut reading: ReadHalf<'_>,
    queue: &Queue,
    side: Side<'_>,
    receive: &impl Fn(Vec<PeerMessage>) -> Result<(), CloseReason>,
) -> Result<Infallible, CloseReason> {
    let (mut buffer, mut missing, mut reserved) = (BytesMut::new(), 1, None);
    // This connection has no fragmented messages, so the reassembly buffer gets no capacity.
    let mut assembly = Assembly::new(0);
    loop {
        if let Side::Node(long_frames) = side
            && reserved.is_none()
        {
            queue.room().await;
            let frame_bytes = buffer.len() + missing;
            if frame_bytes > LONG_BYTES {
                reserved = long_frames.acquire_many(frame_bytes as u32).await.ok();
            }
        }
        if buffer.capacity() - buffer.len() < missing {
            buffer.reserve(missing.max(BUFFER_BYTES));
        }
        let read = timeout(SILENCE_MAX, reading.read_buf(&mut buffer)).await;
        if read.map_err(|_| CloseReason::Silent)?? == 0 {
            return Err(CloseReason::Closed);
        }
        let mut messages = Vec::new();
        missing = loop {
            let frame = match parse(&mut buffer, FRAME_BYTES_MAX)? {
                ParseResult::Missing(bytes) => break bytes,
                ParseResult::Frame(frame) => frame,
            };
            if frame.len() > LONG_BYTES {
                buffer = BytesMut::from(&buffer[..]);
            }
            reserved = None;
            decode_frame(frame, &mut assembly, &mut messages)?;
        };
        if !messages.is_empty() {
            receive(messages)?;
        }
    }
}

async fn write(
    mut writing: WriteHalf<'_>,
    queue: &Queue,
    side: Side<'_>,
    receive: &impl Fn(Vec<PeerMessage>) -> Result<(), CloseReason>,
) -> Result<Infallible, CloseReason> {
    const CUT: FrameLimits =
        FrameLimits { target_bytes: BUFFER_BYTES, frame_bytes_max: FRAME_BYTES_MAX };
    let mut buffer = BytesMut::new();
    loop {
        let Ok(mut batch) = timeout(KEEP_ALIVE, queue.take()).await else {
            encode_keepalive(&mut buffer, Keepalive::default());
            flush(&mut writing, &mut buffer, side).await?;
            continue;
        };
        while !batch.is_empty() {
            let mut bytes = 0;
            let encoded = encode_frame(&mut batch, CUT, &mut buffer, |it| bytes += it.wire_bytes());
            if let Some(mut message) = encoded.oversized {
                bytes += message.wire_bytes();
                let refusal = too_large(message.wire_bytes());
                if let PeerMessage::Request { id, .. } = message {
                    receive(vec![PeerMessage::Reply { id, result: Err(refusal) }])?;
                } else if let PeerMessage::Reply { result: Ok(_), .. } = message {
                    withhold(&mut message, refusal);
                    queue.push(vec![message]);
                }
            }
            flush(&mut writing, &mut buffer, side).await?;
            queue.release(bytes);
        }
    }
}

/// Writes and empties `buffer`.
async fn flush(
    writing: &mut WriteHalf<'_>,
    buffer: &mut BytesMut,
    side: Side<'_>,
) -> Result<(), CloseReason> {
    for part in buffer.chunks(LONG_BYTES) {
        let written = async {
            writing.write_all(part).await?;
            writing.flush().await
        };
        match side {
            // A client writes without a timeout: the node may apply backpressure for a while, and
            // its keepalives show that it is alive.
            Side::Client => written.await?,
            Side::Node(_) => {
                timeout(SILENCE_MAX, written).await.map_err(|_| CloseReason::Silent)??
            }
        }
    }
    buffer.clear();
    if buffer.capacity() > LONG_BYTES {
        *buffer = BytesMut::new();
    }
    Ok(())
}

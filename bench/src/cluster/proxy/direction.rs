//! One direction of the link between two nodes: forwards, delays and drops traffic.
//!
//! Data passes through a short queue: one task reads, another writes each chunk when it is due. A
//! delay therefore adds latency without reducing throughput, and chunks are never reordered.
//!
//! Invariants:
//!
//! * Only complete frames are dropped, never greetings (handshake messages) or unframed traffic.
//! * Data on a held link is not lost: it arrives late, or its connection is closed first.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The first bytes of each greeting, the handshake message of the peer protocol.
const MAGIC: &[u8] = b"FLOTPEER";
/// Bytes of a greeting before its payload; the payload's length is at offset 12.
const GREETING_BYTES: usize = 20;
/// The longest payload of a greeting.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// The byte range of the dialer's node id in a greeting.
const DIALER: std::ops::Range<usize> = GREETING_BYTES + 17..GREETING_BYTES + 25;
/// The kind of greeting after which frames follow.
pub(super) const HELLO: u8 = 1;
/// Size of a frame's length and checksum fields. The length counts the bytes after these fields.
const FRAME_PREFIX_BYTES: usize = 8;
/// Longer frames are forwarded in chunks of this size.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum number of queued chunks per connection: bounds the data in flight of a delayed link.
const CHUNKS_MAX: usize = 64;

/// The quality of one direction of the link between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkQuality {
    /// No data passes, and connections stay open.
    pub held: bool,
    /// Dropped frames per thousand.
    pub lost_per_mille: u16,
    /// Additional latency.
    pub delay: Duration,
    /// Bandwidth of each connection; `None`: unlimited.
    pub bytes_per_second: Option<u64>,
}

impl LinkQuality {
    /// No faults.
    pub const PERFECT: LinkQuality = LinkQuality {
        held: false,
        lost_per_mille: 0,
        delay: Duration::ZERO,
        bytes_per_second: None,
    };
}

/// One direction of the link between two nodes.
pub(super) struct Direction {
    quality: watch::Sender<LinkQuality>,
    /// Number of upcoming frames to drop.
    to_drop: AtomicU64,
    dropped: AtomicU64,
    random: Mutex<SmallRng>,
}

struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

type Chunks = mpsc::Sender<Chunk>;

impl Direction {
    pub(super) fn new(seed: u64) -> Direction {
        Direction {
            quality: watch::Sender::new(LinkQuality::PERFECT),
            to_drop: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            random: Mutex::new(SmallRng::seed_from_u64(seed)),
        }
    }

    pub(super) fn set_quality(&self, quality: LinkQuality) {
        self.quality.send_replace(quality);
    }

    pub(super) fn drop_frames(&self, count: u64) {
        self.to_drop.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn stop_dropping(&self) {
        self.to_drop.store(0, Ordering::Relaxed);
    }

    pub(super) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Waits until the link is no longer held (blocked).
    pub(super) async fn pass(&self) {
        let mut quality = self.quality.subscribe();
        // The wait cannot fail: the channel's sender lives as long as `self`.
        let _ = quality.wait_for(|quality| !quality.held).await;
    }

    /// Forwards a dialer's data: `greeting`, which was read already, then frames.
    pub(super) async fn forward_frames(
        &self,
        greeting: Vec<u8>,
        from: OwnedReadHalf,
        to: OwnedWriteHalf,
    ) -> io::Result<()> {
        let (chunks, queue) = mpsc::channel(CHUNKS_MAX);
        // Run reader and writer to completion, so that data read before the dialer closed still
        // arrives.
        let (read, written) =
            tokio::join!(self.read_frames(greeting, from, chunks), self.write(queue, to));
        read.and(written)
    }

    /// Forwards a byte stream without parsing frames.
    pub(super) async fn forward_bytes(
        &self,
        from: OwnedReadHalf,
        to: OwnedWriteHalf,
    ) -> io::Result<()> {
        let (chunks, queue) = mpsc::channel(CHUNKS_MAX);
        let (read, written) = tokio::join!(self.read_bytes(from, chunks), self.write(queue, to));
        read.and(written)
    }

    async fn read_frames(
        &self,
        greeting: Vec<u8>,
        mut from: OwnedReadHalf,
        chunks: Chunks,
    ) -> io::Result<()> {
        self.send(&chunks, greeting).await?;
        loop {
            let mut prefix = vec![0; FRAME_PREFIX_BYTES];
            from.read_exact(&mut prefix).await?;
            if prefix == MAGIC {
                // Another handshake message: the dialer answers the acceptor before frames follow.
                prefix.resize(GREETING_BYTES, 0);
                from.read_exact(&mut prefix[FRAME_PREFIX_BYTES..]).await?;
                let length = number_at(&prefix, 12) as usize;
                self.send(&chunks, prefix).await?;
                self.read_exactly(length, &mut from, Some(&chunks)).await?;
                continue;
            }
            let length = number_at(&prefix, 0) as usize;
            if self.drops_next() {
                self.dropped.fetch_add(1, Ordering::Relaxed);
                self.read_exactly(length, &mut from, None).await?;
            } else {
                self.send(&chunks, prefix).await?;
                self.read_exactly(length, &mut from, Some(&chunks)).await?;
            }
        }
    }

    async fn read_bytes(&self, mut from: OwnedReadHalf, chunks: Chunks) -> io::Result<()> {
        loop {
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            if (&mut from).take(CHUNK_BYTES as u64).read_buf(&mut bytes).await? == 0 {
                return Ok(());
            }
            self.send(&chunks, bytes).await?;
        }
    }

    /// Reads `length` bytes and queues them in `chunks`, or discards them if that is `None`.
    async fn read_exactly(
        &self,
        length: usize,
        from: &mut OwnedReadHalf,
        chunks: Option<&Chunks>,
    ) -> io::Result<()> {
        let mut left = length;
        while left > 0 {
            let mut bytes = vec![0; left.min(CHUNK_BYTES)];
            from.read_exact(&mut bytes).await?;
            left -= bytes.len();
            if let Some(chunks) = chunks {
                self.send(chunks, bytes).await?;
            }
        }
        Ok(())
    }

    async fn send(&self, chunks: &Chunks, bytes: Vec<u8>) -> io::Result<()> {
        let due = Instant::now() + self.quality.borrow().delay;
        let sent = chunks.send(Chunk { due, bytes }).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn write(
        &self,
        mut queue: mpsc::Receiver<Chunk>,
        mut to: OwnedWriteHalf,
    ) -> io::Result<()> {
        while let Some(Chunk { due, bytes }) = queue.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.pass().await;
            to.write_all(&bytes).await?;
            let bytes_per_second = self.quality.borrow().bytes_per_second;
            if let Some(bytes_per_second) = bytes_per_second {
                sleep(Duration::from_secs_f64(bytes.len() as f64 / bytes_per_second as f64)).await;
            }
        }
        Ok(())
    }

    fn drops_next(&self) -> bool {
        if take_one(&self.to_drop) {
            return true;
        }
        let lost_per_mille = self.quality.borrow().lost_per_mille;
        lost_per_mille > 0 && {
            let mut random = self.random.lock().expect("no holder panics");
            random.random_range(0..1000) < lost_per_mille
        }
    }
}

/// Reads the greeting of a dialer. Returns it with the dialer's id if frames follow.
pub(super) async fn read_greeting(from: &mut TcpStream) -> io::Result<(Vec<u8>, Option<u64>)> {
    let mut greeting = vec![0; GREETING_BYTES];
    from.read_exact(&mut greeting).await?;
    let length = number_at(&greeting, 12) as usize;
    if length > PAYLOAD_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    greeting.resize(GREETING_BYTES + length, 0);
    from.read_exact(&mut greeting[GREETING_BYTES..]).await?;
    let dialer = greeting.get(DIALER).filter(|_| greeting[10] == HELLO);
    let dialer = dialer.map(|id| u64::from_le_bytes(id.try_into().expect("eight bytes")));
    Ok((greeting, dialer))
}

fn number_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}

fn take_one(count: &AtomicU64) -> bool {
    count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1)).is_ok()
}

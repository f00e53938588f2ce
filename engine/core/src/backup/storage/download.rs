//! Reads the parts of a file in a bucket as one stream, one range ahead of its reader.

use super::bucket::{BucketClient, Object};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;
use std::thread::JoinHandle;

/// The first range is small, and nothing is fetched behind it, since a listing needs only the header.
const FIRST_BYTES: u64 = 128 << 10;

/// A request on a thread of its own.
pub(super) struct Transfer<T>(JoinHandle<io::Result<T>>);

impl<T: Send + 'static> Transfer<T> {
    pub(super) fn start(
        request: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<Transfer<T>> {
        std::thread::Builder::new().name("transfer".to_owned()).spawn(request).map(Transfer)
    }

    pub(super) fn finish(self) -> io::Result<T> {
        self.0.join().map_err(|_| io::Error::other("a request to the bucket has panicked"))?
    }
}

pub(super) struct Download {
    client: Arc<dyn BucketClient>,
    /// The parts that are not yet requested to their end, and the position in the first of them.
    parts: VecDeque<Object>,
    offset: u64,
    range_bytes: u64,
    has_begun: bool,
    current: Bytes,
    next: Option<Transfer<Bytes>>,
}

impl Download {
    pub(super) fn new(
        client: Arc<dyn BucketClient>,
        parts: Vec<Object>,
        range_bytes: u64,
    ) -> Download {
        let parts = parts.into_iter().filter(|part| part.bytes > 0).collect();
        Download {
            client,
            parts,
            offset: 0,
            range_bytes,
            has_begun: false,
            current: Bytes::new(),
            next: None,
        }
    }

    /// Requests the next range, unless that has happened or the file ends.
    fn request(&mut self) -> io::Result<()> {
        let (None, Some(part)) = (&self.next, self.parts.front()) else { return Ok(()) };
        let bytes = if self.has_begun { self.range_bytes } else { FIRST_BYTES };
        let (client, key, range) = (
            self.client.clone(),
            part.key.clone(),
            self.offset..part.bytes.min(self.offset + bytes),
        );
        self.offset = range.end % part.bytes;
        if self.offset == 0 {
            self.parts.pop_front();
        }
        self.next = Some(Transfer::start(move || client.get(&key, range))?);
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.request()?;
            let Some(next) = self.next.take() else { return Ok(0) };
            self.current = next.finish()?;
            if std::mem::replace(&mut self.has_begun, true) {
                self.request()?;
            }
        }
        (&mut self.current).reader().read(out)
    }
}

//! A new backup as a stream of bytes, for programs that store it themselves.

use super::BackupError;
use super::source::{BackupPointSource, Source};
use super::write::write_to;
use bytes::Bytes;
use std::io::{self, ErrorKind, Write};
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Maximum number of pieces buffered for the reader.
const WAITING_MAX: usize = 4;

/// A stream of the bytes of a full backup, fetched from the cluster as they are read. Dropping it
/// ends the backup.
///
/// Nodes cannot reuse the memory and disk space of the backup's rows until the stream has ended.
#[derive(Debug)]
pub struct BackupStream {
    pieces: Receiver<Result<Bytes, BackupError>>,
    keys_estimate: u64,
}

impl BackupStream {
    pub(crate) fn start(mut source: BackupPointSource) -> io::Result<BackupStream> {
        let keys_estimate = source.shards().iter().map(|shard| shard.keys_estimate).sum();
        let (sender, pieces) = channel(WAITING_MAX);
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            let mut out = ChannelWriter { sender: sender.clone() };
            if let Err(error) = write_to(&mut source, &mut out, &mut |_| {}) {
                // The send fails only if the stream was dropped, and in that case the drop also
                // caused `error`.
                let _ = sender.blocking_send(Err(error));
            }
        })?;
        Ok(BackupStream { pieces, keys_estimate })
    }

    /// Estimated number of keys in the backup.
    pub fn keys_estimate(&self) -> u64 {
        self.keys_estimate
    }

    /// The next bytes; `None` at the end. A backup that was not read to the end is incomplete, and
    /// a restore refuses it.
    ///
    /// # Errors
    ///
    /// [`BackupError::Moment`] if a node does not deliver its rows. Start a new backup.
    pub async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        self.pieces.recv().await.transpose()
    }
}

struct ChannelWriter {
    sender: Sender<Result<Bytes, BackupError>>,
}

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = Bytes::copy_from_slice(bytes);
        let sent = self.sender.blocking_send(Ok(piece));
        sent.map(|()| bytes.len()).map_err(|_| ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

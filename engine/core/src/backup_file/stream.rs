//! A new backup as a stream of bytes, for programs that store it themselves.

use super::BackupError;
use super::source::{BackupPointSource, Source};
use super::write::write_to;
use bytes::Bytes;
use std::io::{self, ErrorKind, Write};
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Pieces that wait for the reader.
const WAITING_MAX: usize = 4;

/// The bytes of a full backup, which the cluster delivers while they are read. Dropping it ends the backup.
///
/// Nodes delay the reuse of memory and disk space until it has ended.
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
                // The reader may have gone, which is the error then.
                let _ = sender.blocking_send(Err(error));
            }
        })?;
        Ok(BackupStream { pieces, keys_estimate })
    }

    /// About how many keys there are.
    pub fn keys_estimate(&self) -> u64 {
        self.keys_estimate
    }

    /// The next bytes; `None` after the last ones. Without these, a backup is not whole, and is refused.
    ///
    /// # Errors
    ///
    /// [`BackupError::Moment`] if a node does not deliver its rows: begin again.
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

//! Moves snapshots between a spool and their rows.

use super::format::{Position, StoredSnapshot};
use super::log::{Log, spool_error};
use crate::background::on_pool;
use crate::batch::WriteBatch;
use crate::error::Error;
use crate::lock::Lock;
use std::io::{Read, Write};
use tempfile::SpooledTempFile;

const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// Stores the chunks of a snapshot, without publishing it.
pub(super) async fn upload(
    log: &Log,
    lock: &Lock,
    position: Position,
    version: u32,
    mut spool: SpooledTempFile,
) -> Result<StoredSnapshot, Error> {
    let bytes_max = CHUNK_BYTES_MAX.min(log.engine.limits().value_bytes_max);
    let (mut size, mut checksum) = (0, 0);
    loop {
        let mut chunk = Vec::new();
        (checksum, spool, chunk) = on_pool(move || {
            (&mut spool).take(bytes_max).read_to_end(&mut chunk).map_err(spool_error)?;
            Ok((crc32c::crc32c_append(checksum, &chunk), spool, chunk))
        })
        .await?;
        if chunk.is_empty() {
            return Ok(StoredSnapshot { position, size, checksum, version });
        }
        let key = log.layout.chunk(position.index, size);
        size += chunk.len() as u64;
        let mut batch = WriteBatch::new();
        batch.fence(lock).put_bytes(key, chunk.into());
        log.engine.write(batch).await?;
    }
}

/// Reads a snapshot; `None` if a chunk is missing or the checksum differs.
pub(super) async fn download(
    log: &Log,
    snapshot: StoredSnapshot,
) -> Result<Option<SpooledTempFile>, Error> {
    let (mut spool, mut size, mut checksum) = (log.spool(), 0, 0);
    while size < snapshot.size {
        let chunk = log.get(log.layout.chunk(snapshot.position.index, size)).await?;
        let Some(chunk) = chunk.filter(|chunk| !chunk.is_empty()) else { return Ok(None) };
        size += chunk.len() as u64;
        (spool, checksum) = on_pool(move || {
            spool.write_all(&chunk).map_err(spool_error)?;
            Ok((spool, crc32c::crc32c_append(checksum, &chunk)))
        })
        .await?;
    }
    Ok(((size, checksum) == (snapshot.size, snapshot.checksum)).then_some(spool))
}

/// Deletes all chunks but those of the snapshot at `index`.
pub(super) async fn delete_chunks_except(log: &Log, lock: &Lock, index: u64) -> Result<(), Error> {
    log.delete(lock, log.layout.chunks(0, index)).await?;
    log.delete(lock, log.layout.chunks(index.saturating_add(1), u64::MAX)).await
}

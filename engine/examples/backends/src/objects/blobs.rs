//! Blobs: the data of objects, in chunks. A blob knows nothing of paths.

use super::Bucket;
use super::error::{generic, no_upload};
use super::records::{Id, Part};
use flotilla::typed::Typed;
use flotilla::{Bytes, Engine, Error, Keyspace, Transaction, View, WriteBatch};
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::{PutPayload, Result};
use std::ops::Range;

/// The least that a read of a range fetches. Stored blobs depend on it.
const CHUNK_BYTES: usize = 256 << 10;

/// The chunks that share a sync of the log.
const CHUNKS_PER_BATCH: usize = 8;

pub struct Blob {
    db: Engine,
    root: Keyspace,
    /// The full key of its upload.
    upload: Bytes,
    chunks: Typed<(Id, u64), Bytes>,
    pub part_sizes: Typed<Id, u64>,
}

impl Bucket {
    pub(super) fn blob(&self, id: Id) -> Blob {
        let root = self.root.keyspace("blobs").keyspace(format!("{id:032x}"));
        Blob {
            db: self.db.clone(),
            upload: self.uploads.key(&id),
            chunks: root.keyspace("chunks").typed(),
            part_sizes: root.keyspace("parts").typed(),
            root,
        }
    }
}

impl Blob {
    pub async fn write_part(self, part: Id, data: PutPayload) -> Result<()> {
        let (data, mut batch) = (Bytes::from(data), WriteBatch::new());
        for (offset, chunk) in (0..).step_by(CHUNK_BYTES).zip(data.chunks(CHUNK_BYTES)) {
            if batch.len() == CHUNKS_PER_BATCH {
                self.write(std::mem::take(&mut batch)).await?;
            }
            batch.put_bytes(self.chunks.key(&(part, offset)), data.slice_ref(chunk));
        }
        // Typed integers are stored as decimal text.
        batch.put(self.part_sizes.key(&part), data.len().to_string());
        self.write(batch).await
    }

    async fn write(&self, mut batch: WriteBatch) -> Result<()> {
        // Nothing would ever delete a chunk that arrives after an abort.
        batch.require_present(&self.upload);
        match self.db.write(batch).await {
            Ok(_) => Ok(()),
            Err(Error::Unmet { .. }) => Err(no_upload()),
            Err(error) => Err(generic(error)),
        }
    }

    /// Streams a range of the concatenated parts. The stream keeps the view's snapshot open.
    pub fn read(
        &self,
        view: &View,
        parts: &[Part],
        range: Range<u64>,
    ) -> BoxStream<'static, Result<Bytes>> {
        let (mut scans, mut skipped) = (Vec::new(), 0);
        for part in parts {
            let [start, end] =
                [range.start, range.end].map(|at| at.saturating_sub(skipped).min(part.size));
            skipped += part.size;
            if start == end {
                continue;
            }
            let first = start - start % CHUNK_BYTES as u64;
            let chunks = self.chunks.at(view).scan((part.id, first)..(part.id, end));
            scans.push(chunks.map(move |found| {
                let ((_, offset), chunk) = found.map_err(generic)?;
                let within = |at: u64| chunk.len().min(at.saturating_sub(offset) as usize);
                Ok(chunk.slice(within(start)..within(end)))
            }));
        }
        stream::iter(scans).flatten().boxed()
    }

    /// Counts the objects that name the blob, and deletes it when none is left.
    pub async fn add_references(&self, tx: &Transaction, count: i64) -> Result<(), Error> {
        if tx.add(self.root.key("references"), count).await? == 0 {
            self.delete(tx);
        }
        Ok(())
    }

    pub fn delete(&self, tx: &Transaction) {
        tx.delete_range(self.root.range(..));
    }
}

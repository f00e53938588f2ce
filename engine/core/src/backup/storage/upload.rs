//! Writes a new file into a bucket, part by part, while its writer goes on.

use super::StoredFile;
use super::bucket::{BucketFolder, Content, new_id};
use super::download::Transfer;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;

/// The size of a part. Readers accept any.
const PART_BYTES: usize = if cfg!(test) { 4 << 10 } else { 16 << 20 };

const IN_FLIGHT_MAX: usize = 2;

/// A file that does not exist until it is committed. Dropping it deletes its parts.
pub(in crate::backup) struct Upload {
    folder: BucketFolder,
    id: String,
    part: Vec<u8>,
    parts_sent: usize,
    bytes: u64,
    in_flight: VecDeque<Transfer<()>>,
    may_have_marker: bool,
}

impl Upload {
    pub(in crate::backup) fn new(folder: BucketFolder) -> Upload {
        let (part, in_flight) = Default::default();
        Upload {
            folder,
            id: new_id(),
            part,
            parts_sent: 0,
            bytes: 0,
            in_flight,
            may_have_marker: false,
        }
    }

    /// Stores the marker, if the parts exist and `check` passes, both before and after that: retention takes no lock.
    pub(in crate::backup) fn commit(
        mut self,
        name: &str,
        note: String,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<Arc<dyn StoredFile>> {
        self.send_part()?;
        self.await_parts(0)?;
        let (folder, id, bytes) = (&self.folder, &self.id, self.bytes);
        let checked_parts = || check().and_then(|()| folder.parts(id, bytes));
        let content = Content { parts: checked_parts()?, note: Some(note.clone()) };
        let key = format!("{}{name}.{id}", folder.prefix);
        // A request that has failed may still arrive.
        self.may_have_marker = true;
        folder.client.put(&key, format!("{bytes}\n{note}\n").into())?;
        let file = folder.file(key, Ok(content));
        match checked_parts() {
            Ok(_) => Ok(file),
            // Only a proven loss counts, since another writer may have built on the file already.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                file.delete().and(Err(error))
            }
            Err(error) => Err(error),
        }
    }

    fn send_part(&mut self) -> io::Result<()> {
        self.await_parts(IN_FLIGHT_MAX - 1)?;
        let (client, part) = (self.folder.client.clone(), std::mem::take(&mut self.part));
        let key = self.folder.part_key(&self.id, self.parts_sent);
        self.parts_sent += 1;
        self.in_flight.push_back(Transfer::start(move || client.put(&key, part.into()))?);
        Ok(())
    }

    fn await_parts(&mut self, left: usize) -> io::Result<()> {
        while self.in_flight.len() > left {
            self.in_flight.pop_front().map_or(Ok(()), Transfer::finish)?;
        }
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.send_part()?;
        }
        let room = PART_BYTES - self.part.len();
        let taken = bytes.len().min(room);
        self.part.reserve_exact(room);
        self.part.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
        Ok(taken)
    }

    /// Only the last part may be short, so this sends nothing.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.in_flight.drain(..).for_each(|transfer| drop(transfer.finish()));
        if self.parts_sent > 0 && !self.may_have_marker {
            // Otherwise retention deletes them after a day.
            let _ = self.folder.delete_parts(&self.id);
        }
    }
}

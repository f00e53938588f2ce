//! Holds the parts of a stream until the last one, so that pending entries whose entries were deleted can be imported.
//!
//! `XCLAIM` makes only existing entries pending, and `XADD` only appends. So a stream with pending entries is first
//! filled with a placeholder for each, and gets its groups. Then it is emptied, which keeps them pending, and gets its
//! real entries. An export has these items in the opposite order.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Seek, Write};

use flotilla::server::process::Failure;
use tempfile::SpooledTempFile;

use super::part::{Item, Part, PartSplitter, StreamItem, id_text, parse_id};
use crate::transfer::line::Line;

/// Parts are kept in memory up to this size.
const MEMORY_BYTES: usize = 8 << 20;

/// A stream whose last part has not come yet.
pub struct StreamSpool {
    /// Identifies the first part in messages.
    pub number: u64,
    lines: SpooledTempFile,
    pending: BTreeSet<u128>,
}

fn failure(error: io::Error) -> Failure {
    Failure::runtime(format!(
        "cannot keep a stream in a temporary file: {error}. Set TMPDIR to a directory with room for it"
    ))
}

impl StreamSpool {
    pub fn new(number: u64) -> StreamSpool {
        StreamSpool { number, lines: SpooledTempFile::new(MEMORY_BYTES), pending: BTreeSet::new() }
    }

    /// Keeps a part other than the last.
    pub fn push(&mut self, part: Part) -> Result<(), Failure> {
        self.note_pending(&part);
        // Only the items are read back, and the real key may be one that no line can have.
        let (part, mut line) = (Part { key: b"stream".to_vec(), ..part }, Vec::new());
        part.write(&mut line).and_then(|()| self.lines.write_all(&line)).map_err(failure)
    }

    fn note_pending(&mut self, part: &Part) {
        for item in &part.items {
            if let Some(StreamItem::Pending { id, .. }) = StreamItem::of(item) {
                self.pending.extend(parse_id(id).filter(|id| *id > 0));
            }
        }
    }

    /// Passes the whole stream, which ends with `last`, to `on_part`.
    pub fn replay(
        mut self,
        last: Part,
        on_part: &mut dyn FnMut(Part) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.note_pending(&last);
        let mut parts = PartSplitter::new(last.db, last.key, last.kind, None, on_part);
        let has_pending = !self.pending.is_empty();
        if has_pending {
            for id in std::mem::take(&mut self.pending) {
                parts.push(vec![b"entry".to_vec(), id_text(id), Vec::new(), Vec::new()])?;
            }
            self.copy_items(&last.items, is_of_group, &mut parts)?;
            // The retry of a part must find the entries that it claims. Only the first part starts from nothing.
            if !parts.is_at_first() {
                parts.cut()?;
            }
            parts.push(vec![b"clear".to_vec()])?;
        }
        self.copy_items(&last.items, |item| !has_pending || !is_of_group(item), &mut parts)?;
        parts.end(last.expires_at_ms)
    }

    /// Adds the wanted items of the kept parts, and then those of the `last` part, to `parts`.
    fn copy_items(
        &mut self,
        last: &[Item],
        is_wanted: impl Fn(&Item) -> bool,
        parts: &mut PartSplitter<'_, Failure>,
    ) -> Result<(), Failure> {
        self.lines.rewind().map_err(failure)?;
        for line in BufReader::new(&mut self.lines).split(b'\n') {
            let Ok(Line::Part(part)) = Line::parse(&line.map_err(failure)?) else {
                return Err(failure(io::ErrorKind::InvalidData.into()));
            };
            part.items.into_iter().filter(&is_wanted).try_for_each(|item| parts.push(item))?;
        }
        last.iter().filter(|item| is_wanted(item)).try_for_each(|item| parts.push(item.clone()))
    }
}

fn is_of_group(item: &Item) -> bool {
    !matches!(StreamItem::of(item), Some(StreamItem::Entry { .. } | StreamItem::Last { .. }))
}

//! [`Portion`]: how much of a backlog a read without `COUNT` returns.

use super::id::Id;
use super::record::write_entry;
use crate::call::{Run, RunError};
use crate::codec::{Protocol, Replies};
use crate::commands::collections::sizes::reply_room;
use bytes::BytesMut;

/// The most entries that a group delivers without `COUNT`, or claims in one search.
/// They take 5 MiB of a log entry as pending entries.
pub const GROUP_ENTRIES_MAX: u64 = 65_536;

/// The most bytes of entries that a group delivers without `COUNT`. The reply is part of the log entry too.
const GROUP_BYTES_MAX: u64 = 8 << 20;

/// An upper bound for what a reply has for each stream besides its name and its entries.
const HEADER_BYTES: usize = 48;

/// The room that is left for entries, of all streams of a request.
pub struct Portion {
    entries_left: u64,
    bytes_left: u64,
    admits_any: bool,
    encoded: BytesMut,
}

impl Portion {
    /// The portion of an `XREADGROUP`, or else of an `XREAD`, which gets all that fits into its reply.
    pub fn new(run: &Run<'_>, is_of_group: bool) -> Portion {
        let headers: usize = run.arguments.iter_from(1).map(|it| it.len() + HEADER_BYTES).sum();
        let room = reply_room(run).saturating_sub(headers as u64);
        let (entries_left, bytes_left) = match is_of_group {
            true => (GROUP_ENTRIES_MAX, room.min(GROUP_BYTES_MAX)),
            false => (u64::MAX, room),
        };
        Portion { entries_left, bytes_left, admits_any: true, encoded: BytesMut::new() }
    }

    /// Admits the next entry whatever its size, as is done for the first one.
    pub fn admit_next(&mut self) {
        self.admits_any = true;
    }

    /// Takes the room for an entry; false if there is none.
    pub fn admits(&mut self, id: Id, fields: Option<&[u8]>) -> Result<bool, RunError> {
        self.encoded.clear();
        write_entry(id, fields, &mut Replies::new(&mut self.encoded, Protocol::Resp2))?;
        let bytes = self.encoded.len() as u64;
        if !std::mem::take(&mut self.admits_any)
            && (self.entries_left == 0 || bytes > self.bytes_left)
        {
            return Ok(false);
        }
        self.entries_left = self.entries_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        Ok(true)
    }
}

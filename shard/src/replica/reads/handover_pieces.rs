//! Reading rows for a handover, on a thread that may wait for the disk.

use crate::codec::{Reader, Writer};
use crate::collection::Head;
use crate::command::{HandedPiece, Handover};
use crate::machine::sessions::SessionTable;
use crate::replica::{ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES};
use crate::request::ChangedPages;
use bytes::{Bytes, BytesMut};
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{self, PageId};
use flotilla_storage::store::{Page, PageOptions, Row, StoreError, View};

/// The most rows in a piece: applying them delays the destination shard's other requests.
const PIECE_ROWS_MAX: usize = 8192;

/// Fills `piece` with its first rows, and shrinks its range to the keys that they cover.
pub(super) fn read_piece(
    view: &View,
    handover: &Handover,
    piece: &HandedPiece,
    bytes_max: u32,
) -> Result<HandedPiece, StoreError> {
    let (bytes_max, reverse) = (bytes_max as usize, handover.is_downward);
    let options = PageOptions { rows_max: PIECE_ROWS_MAX, bytes_max, reverse, keys_only: false };
    let Page { rows: found, mut more } = view.page(&piece.range, options)?;
    let (mut rows, mut bytes, mut is_full) = (Vec::with_capacity(found.len()), 0, false);
    for (key, row) in found {
        let (room, key) = (bytes_max.saturating_sub(bytes), pages::alias(key));
        let own = if is_full { None } else { all_pages(view, &key, &row, room)? };
        if own.is_none() && !rows.is_empty() {
            let (KeyRange { start, end }, key) = (piece.range.clone(), pages::into_unaliased(key));
            more = Some(match reverse {
                true => KeyRange::new(start, Some(KeyRange::successor(&key))),
                false => KeyRange::new(key, end),
            });
            break;
        }
        // A collection's head row whose pages do not fit is the only row of its handover piece.
        is_full = own.is_none();
        for (key, row) in [(key, row)].into_iter().chain(own.into_iter().flatten()) {
            bytes += key.len() + row.value.len();
            rows.push((key, row));
        }
    }
    let range = match &more {
        Some(more) => piece.range.without(more).expect("the rest lies at one end"),
        None => piece.range.clone(),
    };
    let sessions = sessions_that_fit(&piece.sessions, bytes);
    Ok(HandedPiece { range, rows, sessions, ..piece.clone() })
}

/// The encoded session table and history for a piece with `row_bytes`. Beside one of the longest values a log entry has no
/// room for a large table, and the key could never arrive. Its sessions then expire, which leaves their retries in doubt.
fn sessions_that_fit(encoded: &Bytes, row_bytes: usize) -> Bytes {
    let room = ENTRY_BYTES_MAX.saturating_sub(row_bytes as u64 + ENTRY_OVERHEAD_BYTES);
    if encoded.len() as u64 <= room + ENTRY_OVERHEAD_BYTES / 2 {
        return encoded.clone();
    }
    let mut input = Reader::new(encoded.clone());
    let table = SessionTable::decode(&mut input).expect("this replica has encoded the table");
    let mut buffer = BytesMut::new();
    SessionTable::refusing(table.latest_ms()).encode(&mut Writer::new(&mut buffer));
    // If even the history has no room, the watchers of these keys fall behind.
    if input.remaining() as u64 <= room + ENTRY_OVERHEAD_BYTES * 3 / 4 {
        buffer.extend_from_slice(input.unread());
    }
    buffer.freeze()
}

/// All pages of a row, which has pages only if it is a collection; `None` if the pages exceed
/// `bytes_max`.
fn all_pages(
    view: &View,
    key: &Bytes,
    row: &Row,
    bytes_max: usize,
) -> Result<Option<Vec<(Bytes, Row)>>, StoreError> {
    let Some(number) = pages::number_in(row) else { return Ok(Some(Vec::new())) };
    if paged_bytes(row) > bytes_max as u64 {
        return Ok(None);
    }
    let found = read_pages(view, &pages::name(key, number, pages::OWNER), bytes_max)?;
    let next = found.last().and_then(|(name, _)| PageId::of(name)).map_or(0, |last| last.page + 1);
    Ok(read_pages(view, &pages::name(key, number, next), 0)?.is_empty().then_some(found))
}

/// The pages of a collection by their names, from the one named `first` on: as many as fit, and at least one.
pub(super) fn read_pages(
    view: &View,
    first: &[u8],
    bytes_max: usize,
) -> Result<Vec<(Bytes, Row)>, StoreError> {
    let (key, Some(first)) = (pages::key_of(first), PageId::of(first)) else {
        return Ok(Vec::new());
    };
    // Each name repeats the key.
    let rows_max = PIECE_ROWS_MAX.min(bytes_max / key.len().max(1));
    let options = PageOptions { rows_max, bytes_max, reverse: false, keys_only: false };
    let named = |(id, row): (PageId, Row)| (pages::name(key, id.collection, id.page), row);
    Ok(view.collection_pages((first, false), options)?.into_iter().map(named).collect())
}

/// The pages above the version `since`, from the one named `first` on; `None` if the key has no head
/// with that collection id.
pub(super) fn read_changed(
    view: &View,
    first: &[u8],
    since: u64,
    bytes_max: usize,
) -> Result<Option<ChangedPages>, StoreError> {
    let (key, Some(first)) = (pages::key_of(first), PageId::of(first)) else { return Ok(None) };
    let head = view.get(key)?.filter(|head| pages::number_in(head) == Some(first.collection));
    let Some(head) = head else { return Ok(None) };
    let last_page = Head::read(&head.value).map_or(u64::MAX, |it| it.last_page);
    let mut changed =
        ChangedPages { head_version: head.version, last_page, ..ChangedPages::default() };
    if head.version <= since {
        return Ok(Some(changed));
    }
    // After the first round few pages have changed, so only their values are read.
    let keys_only = since > 0;
    let listed_max = if keys_only { usize::MAX } else { bytes_max };
    let options =
        PageOptions { rows_max: PIECE_ROWS_MAX, bytes_max: listed_max, reverse: false, keys_only };
    let listed = view.collection_pages((first, false), options)?;
    let is_last = listed.is_empty() || keys_only && listed.len() < PIECE_ROWS_MAX;
    changed.next = listed.last().filter(|_| !is_last).map(|(id, _)| id.page + 1);
    let mut bytes = 0;
    for (id, row) in listed {
        if row.version <= since {
            changed.unchanged.push(id.page);
        } else if bytes >= bytes_max && !changed.pages.is_empty() {
            changed.next = Some(id.page);
            break;
        } else if let Some(row) = match keys_only {
            true => view.get(&pages::name(key, id.collection, id.page))?,
            false => Some(row),
        } {
            bytes += row.value.len();
            changed.pages.push((id.page, row));
        }
    }
    Ok(Some(changed))
}

/// The bytes of the pages that belong to `row`.
pub(in crate::replica) fn paged_bytes(row: &Row) -> u64 {
    pages::number_in(row).and_then(|_| Head::read(&row.value)).map_or(0, |head| head.stored_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Origin, WriteOutcome};
    use crate::machine::sessions::SessionLookup;

    #[test]
    fn sessions_expire_only_if_their_table_does_not_fit_beside_the_rows() {
        let origin = Origin { session: 1, session_born_ms: 7, sequence: 1, ..Origin::default() };
        let (mut table, mut buffer) = (SessionTable::default(), BytesMut::new());
        table.record(&origin, 7, &WriteOutcome::Called { reply: vec![0; 2 << 20].into() });
        table.encode(&mut Writer::new(&mut buffer));
        buffer.extend_from_slice(b"history");
        let encoded = buffer.freeze();
        assert!(sessions_that_fit(&encoded, 16 << 20) == encoded);
        let mut input = Reader::new(sessions_that_fit(&encoded, 32 << 20));
        let table = SessionTable::decode(&mut input).unwrap();
        assert!(matches!(table.look_up(&origin), SessionLookup::Refused(_)));
        assert_eq!(input.unread(), b"history");
    }
}

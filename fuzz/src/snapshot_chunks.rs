//! Fuzzes the receiving side of snapshots: messages, chunks of rows, and whole transfers into a
//! store.
//!
//! Properties: an accepted message or chunk has exactly one encoding; a transfer replaces all rows
//! or none. It succeeds only if the rows are sorted, lie in the shard's range, have valid
//! checksums, and match the sender's row count and digest.

use bytes::{Bytes, BytesMut};
use flotilla_shard::{Reader, SnapshotMessage, Writer};

use crate::choices::Choices;
use crate::memory::bounded;
use crate::rows::{chunk, row};
use crate::snapshot_import;

/// The first byte selects the format of the rest: a message, a chunk, or the steps of a transfer.
pub fn run(input: &[u8]) {
    let mut choices = Choices::new(input);
    match choices.byte() % 3 {
        0 => message(choices.rest()),
        1 => chunk(choices.rest()),
        _ => snapshot_import::run(choices),
    }
}

fn message(bytes: &[u8]) {
    let input = Bytes::copy_from_slice(bytes);
    let decode = || {
        let mut reader = Reader::new(input.clone());
        let message = SnapshotMessage::decode(&mut reader)?;
        reader.finish().map(|()| message)
    };
    let message = match bounded(1024, decode) {
        Ok(message) => message,
        Err(error) => return assert!(!error.to_string().is_empty()),
    };
    assert!(message.payload_bytes() <= bytes.len());
    let mut anew = BytesMut::new();
    message.encode(&mut Writer::new(&mut anew));
    // Only the duration in `Decline` may change in a round trip: it is capped at an hour.
    if !matches!(message, SnapshotMessage::Decline { .. }) {
        assert_eq!(anew, bytes, "one form: {message:?}");
    }
    let again = SnapshotMessage::decode(&mut Reader::new(anew.freeze()));
    assert_eq!(again, Ok(message));
}

fn chunk(bytes: &[u8]) {
    let input = Bytes::copy_from_slice(bytes);
    let rows = match bounded(16 * bytes.len() + 1024, || chunk::decode(&input)) {
        Ok(rows) => rows,
        Err(words) => return assert!(!words.is_empty()),
    };
    let mut anew = Vec::new();
    for (key, stored) in &rows {
        chunk::put_row(&mut anew, key, stored);
        let read = row::decode(key, stored).expect("checked");
        let mut again = Vec::new();
        row::encode(key, &read.to_row(), &mut again);
        assert_eq!(again[..], stored[..], "a row has one form");
    }
    assert_eq!(anew, bytes, "a chunk has one form");
}

//! The names that state machines have had in this cluster. Earlier releases store and ignore these rows.
//!
//! Each is an empty row of the meta group, so it outlives the deletion of all keys. The row's key has only a checksum of the name:
//! if a new name is taken for a used one, a stored state is rebuilt needlessly, and nothing is lost.

use bytes::Bytes;
use flotilla_shard::{Condition, Expiry, Operation, Write};

const PREFIX: &[u8] = b"machine/";

/// Reads the row of `name`.
pub fn lookup(name: &str) -> Operation {
    Operation::Get { key: row(name) }
}

/// Writes the row of `name`.
pub fn registration(name: &str) -> Operation {
    Operation::Write(put(row(name)))
}

/// True for a [`lookup`] or a [`registration`], which clients may send to the meta group.
pub(crate) fn includes(operation: &Operation) -> bool {
    let is_row = |key: &Bytes| key.strip_prefix(PREFIX).is_some_and(|checksum| checksum.len() == 4);
    match operation {
        Operation::Get { key } => is_row(key),
        Operation::Write(write @ Write::Put { key, .. }) => {
            is_row(key) && *write == put(key.clone())
        }
        _ => false,
    }
}

fn row(name: &str) -> Bytes {
    [PREFIX, &crc32c::crc32c(name.as_bytes()).to_be_bytes()].concat().into()
}

fn put(key: Bytes) -> Write {
    let (value, condition) = (Bytes::new(), Condition::Always);
    Write::Put { key, value, condition, return_previous: false, expiry: Expiry::Never }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_keys_and_open_no_other_row_to_clients() {
        assert_eq!(row("123456789"), b"machine/\xe3\x06\x92\x83"[..]);
        assert!(includes(&lookup("m")) && includes(&registration("m")));
        for key in ["users", "machine/", "machine/12345"] {
            assert!(!includes(&Operation::Get { key: key.into() }));
            assert!(!includes(&Operation::Write(put(key.into()))));
        }
    }
}

//! The first pass over an RDB file: checks it, and finds the keys that cannot be stored part by part.

use std::collections::BTreeMap;

use flotilla::server::process::Failure;
use flotilla::server::resp::DATABASES;
use flotilla_redis::rdb::{self, Item, Record};

use super::{RdbImport, Reader, Stop};

/// The largest stream that is sent as one payload, well within what one command can write.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// What the second pass has to know in advance.
pub struct Survey {
    pub bytes: u64,
    /// By the position of the value in the file.
    pub exceptions: BTreeMap<u64, Exception>,
}

pub enum Exception {
    /// The key is left out, because of a string that no node can store.
    TooLarge,
    /// A stream has pending entries whose entries were deleted. `RESTORE` creates those in one step.
    NeedsRestore,
}

pub(super) fn of(import: &RdbImport<'_>, reader: &mut Reader<'_>) -> Result<Survey, Stop> {
    let (mut exceptions, mut highest_db) = (BTreeMap::new(), 0);
    loop {
        match reader.record()? {
            Record::Key(key) if import.selects(&key) => {
                highest_db = key.db.max(highest_db);
                let position = reader.position();
                exceptions.extend(check_value(reader)?.map(|found| (position, found)));
            }
            Record::End { .. } => break,
            _ => {}
        }
    }
    if import.keeps_databases && highest_db >= u64::from(DATABASES) {
        return Err(Stop::Failed(Failure::usage(format!(
            "{} has keys in database {highest_db}, and Flotilla has databases 0 to {}: import one after the other, each \
             with --redis-db N and --db M. Nothing was stored",
            import.name,
            DATABASES - 1
        ))));
    }
    Ok(Survey { bytes: reader.position(), exceptions })
}

fn check_value(reader: &mut Reader<'_>) -> Result<Option<Exception>, rdb::Error> {
    let (mut bytes, mut ids) = (0_usize, Vec::new());
    let (mut is_too_large, mut lacks_entry) = (false, false);
    reader.value::<rdb::Error>(&mut |item| {
        bytes = bytes.saturating_add(item.bytes());
        match item {
            Item::TooLarge => is_too_large = true,
            Item::Entry { id, .. } if bytes <= PAYLOAD_BYTES_MAX => ids.push(id),
            Item::Pending { id, .. } => lacks_entry |= ids.binary_search(&id).is_err(),
            _ => {}
        }
        Ok(())
    })?;
    if is_too_large {
        return Ok(Some(Exception::TooLarge));
    }
    Ok((lacks_entry && bytes <= PAYLOAD_BYTES_MAX).then_some(Exception::NeedsRestore))
}

//! The bytes of a batch, as specified in `docs/internals/formats/journal.md`.
//!
//! `batch` encodes header, directory and footer, `record` the log entries within a payload. `stage`
//! assembles a batch in memory; `body` holds its payloads without copying large ones.

pub(in crate::journal) mod batch;
pub(in crate::journal) mod body;
pub(in crate::journal) mod record;
pub(in crate::journal) mod stage;

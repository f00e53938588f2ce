//! Tables as immutable, compressed files.
//!
//! ```text
//! record's seal ─> footer ─> root ─> index of a section ─> block of rows
//!                     └─> summary └─> filter of a section
//! ```
//!
//! Each arrow carries the checksum of what it points to. So every byte that a reader uses is the byte that was written for
//! this record, and no file has to be verified as a whole.
//!
//! * `block`, `layout`: the bytes, which `docs/internals/formats/table-file.md` describes.
//! * `writer`, `reader`: one file, and `damage` what happens if a read of it fails. `lone` opens them to the fuzzer.
//! * `folder`: all files of a store, who holds them, and their removal. `failed_reads`: where they are damaged.
//! * `cache`, `descriptor`: the blocks that stay in memory, and the files that stay open.
//!
//! What is absent: records, and whether a file may be removed now (`catalog`).

pub(crate) mod block;
mod cache;
mod damage;
mod descriptor;
pub(crate) mod failed_reads;
pub(crate) mod folder;
pub(crate) mod layout;
pub(crate) mod lone;
mod read_ahead;
pub(crate) mod reader;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

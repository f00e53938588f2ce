//! Imports an RDB file of Redis or Valkey.
//!
//! The checksum of such a file is at its end, so the file is read twice: [`survey`] checks all of it, and only then
//! [`store`] writes its keys. Input that can be read only once is copied to a temporary file during the first pass.

mod store;
mod survey;

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};

use flotilla::server::process::Failure;
use flotilla_redis::rdb::{self, FileReader, Key};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::selection::Selection;
use super::writer::Writer;

/// Longer strings are skipped. No node can store them, whatever its settings.
const STRING_BYTES_MAX: usize = 64 << 20;
const BUFFER_BYTES: usize = 256 << 10;

type Reader<'a> = FileReader<BufReader<&'a mut dyn Read>>;

/// Why a pass ends early.
enum Stop {
    Unreadable(rdb::Error),
    Failed(Failure),
}

impl From<rdb::Error> for Stop {
    fn from(error: rdb::Error) -> Stop {
        Stop::Unreadable(error)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// An RDB file, and which of its keys to import.
pub struct RdbImport<'a> {
    /// The name of the file in messages.
    pub name: &'a str,
    pub selection: &'a Selection,
    /// The only database to read, if not all.
    pub only_db: Option<u32>,
    /// True if each key goes into the database with the number that it has in the file.
    pub keeps_databases: bool,
}

impl RdbImport<'_> {
    /// Imports the bytes of `from`. `file` has the same bytes, if they can be read again.
    pub fn run(
        &self,
        mut from: Box<dyn Read>,
        file: Option<File>,
        writer: &mut Writer<'_>,
    ) -> Result<(), Failure> {
        let failed =
            |error: io::Error| Failure::runtime(format!("cannot read {}: {error}", self.name));
        let (bytes, mut file) = match file {
            Some(file) => (Some(file.metadata().map_err(failed)?.len()), file),
            None => {
                let copy = tempfile::tempfile().map_err(not_copied).map_err(failed)?;
                from = Box::new(Tee { from, copy: copy.try_clone().map_err(failed)? });
                (None, copy)
            }
        };
        let mut from = writer.show(progress("checking", bytes)).wrap_read(from);
        let survey =
            self.pass(&mut from, "Nothing was stored", |reader| survey::of(self, reader))?;
        file.rewind().map_err(failed)?;
        let mut from = writer.show(progress("importing", Some(survey.bytes))).wrap_read(file);
        let consequence = "It was sound when it was checked, and some keys may be stored already";
        self.pass(&mut from, consequence, |reader| store::all(self, &survey, reader, writer))
    }

    /// Reads the file once. `consequence` ends the message if it is unreadable.
    fn pass<T>(
        &self,
        from: &mut dyn Read,
        consequence: &str,
        read: impl FnOnce(&mut Reader<'_>) -> Result<T, Stop>,
    ) -> Result<T, Failure> {
        let unreadable = |error: rdb::Error, position: u64| {
            let advice = match error {
                rdb::Error::Io(_) => "",
                _ => {
                    ". Save the file again, or copy from the running server with --redis HOST:PORT"
                }
            };
            let place = match error {
                // The damage can be anywhere.
                rdb::Error::Checksum => String::new(),
                _ => format!(" (at byte {position})"),
            };
            Failure::runtime(format!(
                "cannot import {}: {error}{place}\n{consequence}{advice}",
                self.name
            ))
        };
        let from = BufReader::with_capacity(BUFFER_BYTES, from);
        let mut reader =
            Reader::open(from, STRING_BYTES_MAX).map_err(|error| unreadable(error, 0))?;
        read(&mut reader).map_err(|stop| match stop {
            Stop::Unreadable(error) => unreadable(error, reader.position()),
            Stop::Failed(failure) => failure,
        })
    }

    fn selects(&self, key: &Key) -> bool {
        self.only_db.is_none_or(|db| u64::from(db) == key.db)
            && self.selection.has(db_of(key), &key.name)
    }
}

/// The key's database. Numbers beyond those of Flotilla get past the survey only if `--db` replaces them.
fn db_of(key: &Key) -> u8 {
    u8::try_from(key.db).unwrap_or(u8::MAX)
}

/// A bar for one pass over a file of so many bytes; invisible unless standard error is a terminal.
fn progress(activity: &'static str, bytes: Option<u64>) -> ProgressBar {
    let (bar, style) = match bytes {
        Some(bytes) => {
            (ProgressBar::new(bytes), "{msg} {wide_bar} {bytes} of {total_bytes}  {eta} left")
        }
        None => (ProgressBar::new_spinner(), "{msg} {spinner} {bytes}"),
    };
    let style = ProgressStyle::with_template(style).expect("a constant template is valid");
    bar.with_style(style).with_message(activity).with_finish(ProgressFinish::AndClear)
}

/// Copies all that is read into a file.
struct Tee {
    from: Box<dyn Read>,
    copy: File,
}

impl Read for Tee {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.copy.write_all(&buffer[..count]).map_err(not_copied)?;
        Ok(count)
    }
}

fn not_copied(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "its temporary copy cannot be written: {error}; set TMPDIR to a folder with enough space"
    ))
}

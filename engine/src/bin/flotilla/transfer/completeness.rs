//! How an import learns that an export is not whole.
//!
//! Programs read and filter exports line by line, so a plain export has nothing but keys. It still never stops at the
//! end of a line unless it is complete. An export with a digest has two more lines, which also show what was lost
//! after it was written: the first announces the last, which has the count and the checksum of those between.

use std::io::{self, Write};

use clap::Args;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

const BUFFER_BYTES: usize = 256 << 10;

/// The flag of the commands that write exports.
#[derive(Debug, Args)]
pub struct DigestArgs {
    /// Add a first and a last line with the count and checksum of the others, so that `flotilla import` notices
    /// lines that are lost or altered later. Releases before 0.2.3 cannot import them.
    #[arg(long)]
    digest: bool,
}

/// The first or the last line of an export with a digest.
#[derive(Serialize, Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
enum Boundary {
    Begin,
    End(Digest),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Digest {
    lines: u64,
    crc32c: u32,
}

impl Digest {
    fn add(&mut self, bytes: &[u8]) {
        self.lines += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
    }
}

/// Buffers the lines of an export. Until [`ExportWriter::finish`], its output ends inside a line, so that the reader of
/// a pipe fails too if the export fails or is killed.
pub struct ExportWriter<W: Write> {
    out: W,
    buffer: Vec<u8>,
    digest: Option<Digest>,
}

impl<W: Write> ExportWriter<W> {
    pub fn new(out: W, args: &DigestArgs) -> ExportWriter<W> {
        let digest = args.digest.then(Digest::default);
        let mut writer = ExportWriter { out, buffer: Vec::new(), digest };
        if args.digest {
            writer.push(&Boundary::Begin);
        }
        writer
    }

    /// Completes the export.
    pub fn finish(mut self) -> io::Result<()> {
        if let Some(digest) = self.digest {
            self.push(&Boundary::End(digest));
        }
        self.out.write_all(&std::mem::take(&mut self.buffer))
    }

    fn push(&mut self, line: &Boundary) {
        serde_json::to_writer(&mut self.buffer, line).expect("a boundary has only numbers");
        self.buffer.push(b'\n');
    }
}

impl<W: Write> Write for ExportWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.digest.iter_mut().for_each(|digest| digest.add(bytes));
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    /// Holds back the bytes that may complete a line.
    fn flush(&mut self) -> io::Result<()> {
        let held = self.buffer.iter().rev().take_while(|byte| b"}\n".contains(byte)).take(2);
        let end = self.buffer.len() - held.count();
        self.out.write_all(self.buffer.drain(..end).as_slice())
    }
}

impl<W: Write> Drop for ExportWriter<W> {
    /// Passes on what a failed export has read, and begins a line that never ends.
    fn drop(&mut self) {
        if self.buffer.ends_with(b"\n") {
            self.buffer.push(b'{');
        }
        // The command reports the failure that ended the export.
        let _ = self.flush();
    }
}

/// True if `line` is the beginning of a JSON value, as the last line of a failed export is.
pub fn is_torn(line: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(line.trim_ascii_end()).is_err_and(|error| error.is_eof())
}

/// Compares the lines of an import with the digests among them. Several exports may follow each other.
pub struct DigestCheck {
    is_required: bool,
    /// The lines of the export that has begun and not ended.
    open: Option<Digest>,
    has_compared: bool,
}

const NO_DIGEST: &str = "it has no digest: export it with --digest, or import it without";
const CUT_OFF: &str = "it is cut off before the last line of an export";

impl DigestCheck {
    /// With `is_required`, every line must be covered by a digest.
    pub fn new(is_required: bool) -> DigestCheck {
        DigestCheck { is_required, open: None, has_compared: false }
    }

    /// Adds a line that is not empty. Returns false if it begins or ends an export, and so has no key.
    pub fn add(&mut self, line: &[u8]) -> Result<bool, String> {
        let boundary = line.starts_with(b"{\"export\"").then(|| serde_json::from_slice(line).ok());
        match (boundary.flatten(), &mut self.open) {
            (None, None) if self.is_required => return Err(NO_DIGEST.to_owned()),
            (None, None) => return Ok(true),
            (None, Some(found)) => {
                // A copy may have other line ends.
                found.add(line.trim_ascii_end());
                found.add(b"\n");
                return Ok(true);
            }
            (Some(Boundary::Begin), None) => self.open = Some(Digest::default()),
            (Some(Boundary::Begin), Some(_)) => return Err(CUT_OFF.to_owned()),
            (Some(Boundary::End(_)), None) => return Err("its beginning is missing".to_owned()),
            (Some(Boundary::End(stated)), Some(found)) if stated != *found => {
                return Err(format!(
                    "its {} lines are not the {} that were exported. If you have edited it, remove its first and last line",
                    found.lines, stated.lines
                ));
            }
            (Some(Boundary::End(_)), Some(_)) => (self.open, self.has_compared) = (None, true),
        }
        Ok(false)
    }

    /// Checks that the input may end here.
    pub fn finish(&self) -> Result<(), String> {
        match self.open {
            Some(_) => Err(CUT_OFF.to_owned()),
            None if self.is_required && !self.has_compared => Err(NO_DIGEST.to_owned()),
            None => Ok(()),
        }
    }
}

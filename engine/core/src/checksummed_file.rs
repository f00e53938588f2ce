//! Small files of a data directory that are replaced as a whole, with a checksum.
//!
//! Releases before 0.2 ignore the files that are written here.

use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};
use flotilla_storage::fs::{RealFs, replace_file};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Reads the content of `name` in `directory`; `None` if there is no such file.
///
/// # Errors
///
/// If the file cannot be read, or fails its checksum.
pub(crate) fn read<T>(
    directory: &Path,
    name: &str,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> io::Result<Option<T>> {
    match fs::read(directory.join(name)) {
        Ok(bytes) => open(Bytes::from(bytes), decode).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Verifies the checksum at the end of a file's bytes, and decodes the content.
pub(crate) fn open<T>(
    mut bytes: Bytes,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> io::Result<T> {
    let damaged = |problem: &str| io::Error::new(ErrorKind::InvalidData, problem.to_owned());
    let end = bytes.len().checked_sub(4).ok_or_else(|| damaged("it ends early"))?;
    let checksum = bytes.split_off(end);
    if crc32c::crc32c(&bytes).to_le_bytes() != checksum[..] {
        return Err(damaged("it fails its checksum"));
    }
    let mut input = Reader::new(bytes);
    let content = decode(&mut input).map_err(|error| damaged(error.0))?;
    input.finish().map_err(|error| damaged(error.0))?;
    Ok(content)
}

/// Encodes a file's content, and appends its checksum.
pub(crate) fn seal(encode: impl FnOnce(&mut Writer<'_>)) -> BytesMut {
    let mut buffer = BytesMut::new();
    encode(&mut Writer::new(&mut buffer));
    let checksum = crc32c::crc32c(&buffer).to_le_bytes();
    buffer.extend_from_slice(&checksum);
    buffer
}

/// Replaces the file `name` in `directory`, durably. After an error it has the old or the new content.
///
/// # Errors
///
/// If the disk is full or fails.
pub(crate) fn replace(
    directory: &Path,
    name: &str,
    encode: impl FnOnce(&mut Writer<'_>),
) -> io::Result<()> {
    replace_file(&RealFs, &directory.join(name), &seal(encode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_whole_or_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let read = || read(dir.path(), "file", Reader::u64);
        assert_eq!(read().expect("no file is no error"), None);
        for number in [7, 8] {
            replace(dir.path(), "file", |out| out.u64(number)).expect("a healthy disk");
            assert_eq!(read().expect("a whole file"), Some(number));
        }
        let path = dir.path().join("file");
        let good = fs::read(&path).expect("the file is there");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).expect("a healthy disk");
            assert!(read().is_err(), "byte {at}");
            fs::write(&path, &good[..at]).expect("a healthy disk");
            assert!(read().is_err(), "cut at {at}");
        }
    }
}

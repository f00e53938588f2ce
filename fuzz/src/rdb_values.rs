//! Fuzzes the reader of RDB files and of the payloads of `RESTORE`.
//!
//! Properties: announced lengths reserve no memory; the result does not depend on how the input is
//! buffered; an accepted value has the same items after it is written as a payload and read again.

use std::io::BufReader;

use bytes::BytesMut;

use crate::memory::bounded;
use rdb::{Error, FileReader, Item, Payload, PayloadWriter, Record, Sink, Type, crc64};

// The reader depends on nothing else in its crate, so its source is included.
#[allow(dead_code, unused_imports)]
#[path = "../../engine/redis/src/rdb/mod.rs"]
mod rdb;

const STRING_BYTES_MAX: usize = 32 << 10;

/// Reads the input as a file, and as a payload to which a version and the right checksum are added.
pub fn run(input: &[u8]) {
    let bytes_max = 64 * STRING_BYTES_MAX + 8 * input.len();
    let end = bounded(bytes_max, || skip_file(input, 4096));
    assert_eq!(format!("{end:?}"), format!("{:?}", skip_file(input, 3)));
    if let Ok(mut reader) = FileReader::open(input, STRING_BYTES_MAX) {
        loop {
            match reader.record() {
                Ok(Record::Key(key)) => round_trip(key.value_type, |sink| reader.value(sink)),
                Ok(Record::End { .. }) | Err(_) => break,
                Ok(_) => {}
            }
        }
    }
    let mut bytes = [input, b"\x0e\0"].concat();
    bytes.extend(crc64(0, &bytes).to_le_bytes());
    if let Ok(payload) = Payload::open(&bytes) {
        let _ = bounded(bytes_max, || payload.read::<Error>(STRING_BYTES_MAX, &mut |_| Ok(())));
        round_trip(payload.value_type(), |sink| payload.read(STRING_BYTES_MAX, sink));
    }
}

fn skip_file(input: &[u8], buffer_bytes: usize) -> Result<u64, Error> {
    let mut reader =
        FileReader::open(BufReader::with_capacity(buffer_bytes, input), STRING_BYTES_MAX)?;
    while !matches!(reader.record()?, Record::End { .. }) {}
    Ok(reader.position())
}

fn round_trip(of: Option<Type>, read: impl FnOnce(Sink<'_, Error>) -> Result<(), Error>) {
    let Some(of) = of else { return };
    let Ok(first) = written(of, read) else { return };
    let payload = Payload::open(&first.0).expect("a written payload has a right checksum");
    let second = written(of, |sink| payload.read(usize::MAX, sink));
    assert!(second.expect("a written payload is valid") == first, "the value has changed");
}

/// The payload of a value, and the sizes of its items.
fn written(
    of: Type,
    read: impl FnOnce(Sink<'_, Error>) -> Result<(), Error>,
) -> Result<(BytesMut, Vec<usize>), Error> {
    let (mut out, mut sizes) = (BytesMut::new(), Vec::new());
    let mut writer = PayloadWriter::begin(of, &mut out);
    read(&mut |item| {
        if item == Item::TooLarge || out.len() > 1 << 20 {
            return Err(Error::Damaged("it is too large to compare"));
        }
        sizes.push(item.bytes());
        writer.push(item, &mut out);
        Ok(())
    })?;
    writer.finish(&mut out);
    Ok((out, sizes))
}

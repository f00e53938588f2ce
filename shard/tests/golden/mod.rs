//! The golden bytes of the shard's public codecs. Each module keeps its bytes in the text file of
//! the same name.
//!
//! The record of a shard has private parts, so `src/machine/golden.rs` pins it.

mod collections;
mod commands;
mod messages;
mod outcomes;
mod parts;
mod requests;

use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};
use flotilla_testkit::golden::{self, Golden};

fn check(name: &str, pin: impl FnOnce(&mut Golden)) {
    golden::check(flotilla_testkit::REPOSITORY, &format!("shard/tests/golden/{name}.txt"), pin);
}

/// Turns a function that writes fields into one that returns their bytes.
fn written<T>(encode: impl Fn(&T, &mut Writer<'_>)) -> impl Fn(&T) -> BytesMut {
    move |value| {
        let mut buffer = BytesMut::new();
        encode(value, &mut Writer::new(&mut buffer));
        buffer
    }
}

/// Turns a function that reads fields into one that must consume all bytes.
fn whole<T>(
    decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> impl Fn(Bytes) -> Result<T, DecodeError> {
    move |bytes| {
        let mut input = Reader::new(bytes);
        let value = decode(&mut input)?;
        input.finish().map(|()| value)
    }
}

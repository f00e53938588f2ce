//! The registers of a HyperLogLog, and their encoding as a string value.
//!
//! A value begins with `HYLL`, a byte for its encoding, three unused bytes, and an 8-byte
//! little-endian cached count, whose highest bit marks it as stale. The registers follow in one of
//! two encodings:
//!
//! * *dense* (0): six bits per register, starting at the lowest bit of each byte.
//! * *sparse* (1): runs of equal registers, whose lengths and values are stored minus one.
//!   `00llllll` and `01llllll llllllll` are runs of zeros, `1vvvvvll` is a run of another value.

use super::estimate::{Histogram, REGISTERS};
use crate::error::CommandError;
use bytes::Bytes;
use std::collections::BTreeMap;

const NOT_A_SKETCH: CommandError =
    CommandError::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: CommandError = CommandError::fixed("INVALIDOBJ Corrupted HLL object detected");

const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const OUT_OF_DATE: u64 = 1 << 63;

const REGISTER_BITS: usize = 6;
const REGISTER_MASK: u16 = (1 << REGISTER_BITS) - 1;
const DENSE_BYTES: usize = REGISTERS * REGISTER_BITS / 8;

/// The default of Redis' `hll-sparse-max-bytes`, which includes the header.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;

/// The registers of a HyperLogLog.
pub enum Sketch {
    /// The non-zero registers, by index.
    Sparse(BTreeMap<usize, u8>),
    /// The packed registers as stored, plus one spare byte so that every register can be read from
    /// two bytes.
    Dense(Vec<u8>),
}

impl Default for Sketch {
    fn default() -> Sketch {
        Sketch::Sparse(BTreeMap::new())
    }
}

/// Splits `value` into its encoding, its cached count, and the bytes of its registers. `None` if it
/// is not a HyperLogLog.
fn split(value: &[u8]) -> Option<(u8, u64, &[u8])> {
    let (header, body) = value.split_first_chunk::<HEADER_BYTES>()?;
    let (form, cached) = (header[MAGIC.len()], u64::from_le_bytes(*header.last_chunk()?));
    let fits = form == SPARSE || (form == DENSE && body.len() == DENSE_BYTES);
    (header.starts_with(MAGIC) && fits).then_some((form, cached, body))
}

/// The count in the header of `value`, if that is a HyperLogLog and the count is up to date.
pub fn cached_count(value: &[u8]) -> Option<i64> {
    split(value).and_then(|(_, cached, _)| i64::try_from(cached).ok())
}

impl Sketch {
    pub fn read(value: &[u8]) -> Result<Sketch, CommandError> {
        match split(value).ok_or(NOT_A_SKETCH)? {
            (DENSE, _, body) => Ok(Sketch::Dense([body, &[0]].concat())),
            (_, _, body) => read_runs(body).map(Sketch::Sparse).ok_or(CORRUPTED),
        }
    }

    /// Encodes the sketch as a string value. A sparse sketch stays sparse as long as it fits.
    pub fn into_value(mut self) -> Bytes {
        let value = |form: u8, body: &[u8]| {
            Bytes::from([MAGIC, &[form, 0, 0, 0], &OUT_OF_DATE.to_le_bytes(), body].concat())
        };
        match &self {
            Sketch::Dense(bytes) => value(DENSE, &bytes[..DENSE_BYTES]),
            Sketch::Sparse(registers) => {
                let runs = write_runs(registers);
                if HEADER_BYTES + runs.len() <= SPARSE_BYTES_MAX {
                    return value(SPARSE, &runs);
                }
                self.make_dense();
                self.into_value()
            }
        }
    }

    /// Raises `register` to `value`, which is not 0, unless it is already as high. Returns whether
    /// it changed.
    pub fn raise(&mut self, register: usize, value: u8) -> bool {
        if value > SPARSE_VALUE_MAX {
            self.make_dense();
        }
        match self {
            Sketch::Sparse(registers) => {
                let known = registers.entry(register).or_default();
                std::mem::replace(known, value.max(*known)) < value
            }
            Sketch::Dense(bytes) if dense_value(bytes, register) >= value => false,
            Sketch::Dense(bytes) => {
                let (at, shift, word) = dense_word(bytes, register);
                let word = word & !(REGISTER_MASK << shift) | u16::from(value) << shift;
                bytes[at..at + 2].copy_from_slice(&word.to_le_bytes());
                true
            }
        }
    }

    /// Adds the elements of `other`. The result is dense if either sketch is.
    pub fn merge(&mut self, other: &Sketch) {
        if matches!(other, Sketch::Dense(_)) {
            self.make_dense();
        }
        other.for_each_used(|register, value| _ = self.raise(register, value));
    }

    pub fn histogram(&self) -> Histogram {
        let mut histogram = [0; 64];
        self.for_each_used(|_, value| histogram[usize::from(value)] += 1);
        histogram[0] = REGISTERS as u32 - histogram.iter().sum::<u32>();
        histogram
    }

    /// Visits the registers that are not zero.
    fn for_each_used(&self, mut visit: impl FnMut(usize, u8)) {
        match self {
            Sketch::Sparse(registers) => {
                registers.iter().for_each(|(at, value)| visit(*at, *value))
            }
            Sketch::Dense(bytes) => (0..REGISTERS)
                .map(|register| (register, dense_value(bytes, register)))
                .filter(|(_, value)| *value > 0)
                .for_each(|(register, value)| visit(register, value)),
        }
    }

    fn make_dense(&mut self) {
        if matches!(self, Sketch::Sparse(_)) {
            let sparse = std::mem::replace(self, Sketch::Dense(vec![0; DENSE_BYTES + 1]));
            self.merge(&sparse);
        }
    }
}

/// Locates `register` in the dense encoding: the index of the two bytes that contain it, its bit
/// offset within them, and their value.
fn dense_word(bytes: &[u8], register: usize) -> (usize, usize, u16) {
    let (at, shift) = (register * REGISTER_BITS / 8, register * REGISTER_BITS % 8);
    (at, shift, u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

fn dense_value(bytes: &[u8], register: usize) -> u8 {
    let (_, shift, word) = dense_word(bytes, register);
    (word >> shift & REGISTER_MASK) as u8
}

/// Decodes the sparse encoding into the non-zero registers. `None` unless the runs cover exactly
/// all registers.
fn read_runs(runs: &[u8]) -> Option<BTreeMap<usize, u8>> {
    let (mut used, mut next) = (Vec::new(), 0);
    let mut bytes = runs.iter().copied();
    while let Some(byte) = bytes.next() {
        next += 1 + match byte {
            ..LONG_ZEROS => usize::from(byte),
            LONG_ZEROS..VALUES => usize::from(byte - LONG_ZEROS) << 8 | usize::from(bytes.next()?),
            VALUES.. => {
                let (value, more) = (((byte - VALUES) >> 2) + 1, usize::from(byte & 3));
                used.extend((next..=next + more).map(|register| (register, value)));
                more
            }
        };
        if next > REGISTERS {
            return None;
        }
    }
    (next == REGISTERS).then(|| used.into_iter().collect())
}

fn write_runs(registers: &BTreeMap<usize, u8>) -> Vec<u8> {
    let (mut runs, mut next) = (Vec::new(), 0);
    let mut used = registers.iter().map(|(register, value)| (*register, *value)).peekable();
    while let Some((first, value)) = used.next() {
        write_zeros(&mut runs, first - next);
        let mut length = 1;
        while length < VALUES_MAX && used.next_if_eq(&(first + length, value)).is_some() {
            length += 1;
        }
        runs.push(VALUES | (value - 1) << 2 | (length - 1) as u8);
        next = first + length;
    }
    write_zeros(&mut runs, REGISTERS - next);
    runs
}

fn write_zeros(runs: &mut Vec<u8>, length: usize) {
    match length {
        0 => {}
        1..=SHORT_ZEROS_MAX => runs.push((length - 1) as u8),
        _ => runs.extend([LONG_ZEROS | ((length - 1) >> 8) as u8, (length - 1) as u8]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registers_are_read_as_they_were_written_in_both_forms() {
        let edges = [(0, 1), (65, 32), (131, 2), (REGISTERS - 1, 7)];
        let run = (200..209).map(|register| (register, 3));
        let few: BTreeMap<usize, u8> = edges.into_iter().chain(run).collect();
        let large = few.clone().into_iter().chain([(9, 51)]).collect();
        let many = (0..REGISTERS).step_by(3).map(|at| (at, (at % 31 + 1) as u8)).collect();
        for (registers, form) in [(few, SPARSE), (large, DENSE), (many, DENSE)] {
            let mut sketch = Sketch::default();
            for (register, value) in &registers {
                assert!(sketch.raise(*register, *value) && !sketch.raise(*register, *value));
            }
            let value = sketch.into_value();
            assert_eq!(value[MAGIC.len()], form);
            let mut read = BTreeMap::new();
            Sketch::read(&value).unwrap().for_each_used(|at, value| _ = read.insert(at, value));
            assert_eq!(read, registers);
        }
    }
}

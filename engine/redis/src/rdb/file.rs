//! Reads an RDB file: a magic with the version, records, and a checksum.

use super::input::{Input, StringLimit};
use super::packed::parse;
use super::value::{Encoding, skip_module, skip_module_data};
use super::{Dialect, Error, Sink, Type, require};
use std::io::BufRead;

const KEY_METADATA: u8 = 243;
const SLOT_SIZES: u8 = 244;
const FUNCTIONS: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const AUXILIARY_FIELD: u8 = 250;
const DATABASE_SIZES: u8 = 251;
const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// The first version that ends with a checksum.
const VERSION_WITH_CHECKSUM: u16 = 5;

/// A key of a file.
#[derive(Debug)]
pub struct Key {
    pub db: u64,
    pub name: Vec<u8>,
    /// `None` if the value is foreign.
    pub value_type: Option<Type>,
    pub expires_at_ms: Option<u64>,
}

/// What a file has next.
#[derive(Debug)]
pub enum Record {
    /// A key, whose value [`FileReader::value`] reads.
    Key(Key),
    /// A library of functions.
    Functions,
    /// Data outside of keys, with the name that its module gave it.
    ModuleData(String),
    /// The end of the file. A server with `rdbchecksum no` writes no checksum.
    End { has_checksum: bool },
}

/// Reads a file from its start to its end.
pub struct FileReader<R> {
    input: Input<R>,
    version: u16,
    dialect: Dialect,
    db: u64,
    /// The encoding of the last key's value, until that is read.
    unread: Option<Encoding>,
}

impl<R: BufRead> FileReader<R> {
    /// Reads the magic. Strings above `string_bytes_max` will be too large.
    pub fn open(from: R, string_bytes_max: usize) -> Result<FileReader<R>, Error> {
        let mut input = Input::new(from, StringLimit::Each(string_bytes_max));
        input.checksum = Some(0);
        let magic: [u8; 9] = input.array()?;
        let digits = magic.strip_prefix(b"REDIS").or_else(|| magic.strip_prefix(b"VALKEY"));
        let version = digits.and_then(parse).ok_or(Error::Damaged("it has no RDB version"))?;
        Ok(FileReader { input, version, dialect: Dialect::of(version)?, db: 0, unread: None })
    }

    /// The number of bytes read so far.
    pub fn position(&self) -> u64 {
        self.input.position
    }

    /// Reads the next record. Skips the value of the last key, unless that was read.
    pub fn record(&mut self) -> Result<Record, Error> {
        self.value::<Error>(&mut |_| Ok(()))?;
        let (input, mut expires_at_ms) = (&mut self.input, None);
        loop {
            match input.byte()? {
                KEY_METADATA if self.dialect == Dialect::Redis => {
                    for _ in 0..input.number()? {
                        input.skip(4)?;
                        skip_module_data(input)?;
                    }
                }
                SLOT_SIZES => input.skip_numbers(3)?,
                FUNCTIONS => return input.string().map(|_| Record::Functions),
                MODULE_DATA => return skip_module(input).map(Record::ModuleData),
                IDLE_TIME => input.skip_numbers(1)?,
                FREQUENCY => input.skip(1)?,
                AUXILIARY_FIELD => drop([input.string()?, input.string()?]),
                DATABASE_SIZES => input.skip_numbers(2)?,
                EXPIRY_MS => expires_at_ms = Some(input.time()?.unwrap_or(0)),
                EXPIRY_SECONDS => {
                    expires_at_ms = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000)
                }
                DATABASE => self.db = input.number()?,
                END => return self.end(),
                number => {
                    let encoding = *self.unread.insert(Encoding::of(number, self.dialect)?);
                    let (name, value_type) = (input.name()?, encoding.value_type());
                    return Ok(Record::Key(Key { db: self.db, name, value_type, expires_at_ms }));
                }
            }
        }
    }

    /// Reads the value of the last key.
    pub fn value<E: From<Error>>(&mut self, sink: Sink<'_, E>) -> Result<(), E> {
        self.unread.take().map_or(Ok(()), |encoding| encoding.read(&mut self.input, sink))
    }

    fn end(&mut self) -> Result<Record, Error> {
        let computed = self.input.checksum;
        let stored = match self.version {
            VERSION_WITH_CHECKSUM.. => u64::from_le_bytes(self.input.array()?),
            _ => 0,
        };
        if stored != 0 && Some(stored) != computed {
            return Err(Error::Checksum);
        }
        if !self.input.is_at_end()? {
            // `redis-cli --rdb -` passes on the mark with which a server ends a transfer.
            let is_mark = self.input.bytes(40).is_ok_and(|it| it.iter().all(u8::is_ascii_hexdigit));
            require(is_mark && self.input.is_at_end()?, "bytes follow its end")?;
        }
        Ok(Record::End { has_checksum: stored != 0 })
    }
}

//! Listpacks, and the ziplists that they replaced in Redis 7.0: sequences of strings and integers within one string.
//!
//! Both are read only forwards, so the offsets with which Redis walks backwards are skipped.

use super::{Error, require};
use std::borrow::Cow;

const INVALID: &str = "a listpack or ziplist is invalid";
const END: u8 = 0xff;
/// The count in a header that stands for any number of elements.
const UNCOUNTED: u16 = u16::MAX;

#[derive(Clone, Copy)]
pub enum Packing {
    Listpack,
    Ziplist,
}

enum Element<'a> {
    String(&'a [u8]),
    Integer(i64),
}

/// The unread elements of a listpack or ziplist.
pub struct Packed<'a> {
    packing: Packing,
    rest: &'a [u8],
    announced: u16,
    count: usize,
}

impl<'a> Packed<'a> {
    pub fn open(packing: Packing, bytes: &'a [u8]) -> Result<Packed<'a>, Error> {
        let rest = bytes.strip_suffix(&[END]).unwrap_or_default();
        let mut packed = Packed { packing, rest, announced: 0, count: 0 };
        require(u32::from_le_bytes(packed.array()?) as usize == bytes.len(), INVALID)?;
        if let Packing::Ziplist = packing {
            packed.take(4)?;
        }
        packed.announced = u16::from_le_bytes(packed.array()?);
        Ok(packed)
    }

    /// True if an element follows. At the end, checks the count in the header.
    pub fn has_more(&self) -> Result<bool, Error> {
        let is_right = self.announced == UNCOUNTED || usize::from(self.announced) == self.count;
        require(is_right || !self.rest.is_empty(), INVALID)?;
        Ok(!self.rest.is_empty())
    }

    pub fn string(&mut self) -> Result<Cow<'a, [u8]>, Error> {
        Ok(match self.element()? {
            Element::String(string) => string.into(),
            Element::Integer(integer) => integer.to_string().into_bytes().into(),
        })
    }

    pub fn integer(&mut self) -> Result<i64, Error> {
        match self.element()? {
            Element::Integer(integer) => Ok(integer),
            Element::String(text) => parse(text).ok_or(Error::Damaged(INVALID)),
        }
    }

    fn element(&mut self) -> Result<Element<'a>, Error> {
        self.count += 1;
        match self.packing {
            Packing::Listpack => self.of_listpack(),
            Packing::Ziplist => self.of_ziplist(),
        }
    }

    fn of_listpack(&mut self) -> Result<Element<'a>, Error> {
        let before = self.rest.len();
        let element = match self.byte()? {
            first @ 0..0x80 => Element::Integer(first.into()),
            first @ 0x80..0xc0 => self.take_string(first & 0x3f)?,
            first @ 0xc0..0xe0 => {
                Element::Integer((i16::from_be_bytes([first, self.byte()?]) << 3 >> 3).into())
            }
            first @ 0xe0..0xf0 => {
                let length = u16::from_be_bytes([first & 0x0f, self.byte()?]);
                self.take_string(length)?
            }
            0xf0 => {
                let length = u32::from_le_bytes(self.array()?);
                self.take_string(length)?
            }
            first @ 0xf1..=0xf3 => self.take_integer(usize::from(first - 0xef))?,
            0xf4 => self.take_integer(8)?,
            _ => return Err(Error::Damaged(INVALID)),
        };
        // The element's length follows, with seven bits in each byte. Some lengths have a leading zero.
        let digits = (before - self.rest.len()).ilog2() as usize / 7 + 1;
        self.take(digits + usize::from(self.rest.first() == Some(&0)))?;
        Ok(element)
    }

    fn of_ziplist(&mut self) -> Result<Element<'a>, Error> {
        // The length of the previous element has one byte or five.
        if self.byte()? == 0xfe {
            self.take(4)?;
        }
        match self.byte()? {
            first @ 0..0x40 => self.take_string(first),
            first @ 0x40..0x80 => {
                let length = u16::from_be_bytes([first & 0x3f, self.byte()?]);
                self.take_string(length)
            }
            0x80 => {
                let length = u32::from_be_bytes(self.array()?);
                self.take_string(length)
            }
            0xc0 => self.take_integer(2),
            0xd0 => self.take_integer(4),
            0xe0 => self.take_integer(8),
            0xf0 => self.take_integer(3),
            first @ 0xf1..0xfe => Ok(Element::Integer((first - 0xf1).into())),
            0xfe => self.take_integer(1),
            _ => Err(Error::Damaged(INVALID)),
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Error> {
        self.rest.split_off(..length).ok_or(Error::Damaged(INVALID))
    }

    fn take_string(&mut self, length: impl Into<u32>) -> Result<Element<'a>, Error> {
        self.take(length.into() as usize).map(Element::String)
    }

    fn take_integer(&mut self, length: usize) -> Result<Element<'a>, Error> {
        self.take(length).map(signed).map(Element::Integer)
    }

    fn array<const BYTES: usize>(&mut self) -> Result<[u8; BYTES], Error> {
        self.take(BYTES)?.try_into().map_err(|_| Error::Damaged(INVALID))
    }

    fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(|[byte]| byte)
    }
}

/// The little-endian integer in one to eight bytes.
pub fn signed(bytes: &[u8]) -> i64 {
    let (mut wide, missing) = ([0; 8], 8 - bytes.len());
    wide[missing..].copy_from_slice(bytes);
    i64::from_le_bytes(wide) >> (8 * missing)
}

/// The number in `text`.
pub fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The elements of a listpack that is being written.
#[derive(Default)]
pub struct Listpack {
    elements: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub fn bytes(&self) -> usize {
        self.elements.len()
    }

    pub fn push_integer(&mut self, integer: i64) {
        match integer {
            0..0x80 => self.push(&[integer as u8], &[]),
            -0x8000..0x8000 => self.push(&[0xf1], &(integer as i16).to_le_bytes()),
            _ => self.push(&[0xf4], &integer.to_le_bytes()),
        }
    }

    pub fn push_string(&mut self, string: &[u8]) {
        let [low, second, third, high] = (string.len() as u32).to_le_bytes();
        match string.len() {
            0..0x40 => self.push(&[0x80 | low], string),
            0x40..0x1000 => self.push(&[0xe0 | second, low], string),
            _ => self.push(&[0xf0, low, second, third, high], string),
        }
    }

    fn push(&mut self, header: &[u8], body: &[u8]) {
        self.count += 1;
        self.elements.extend_from_slice(header);
        self.elements.extend_from_slice(body);
        let length = header.len() + body.len();
        // Beyond the first byte, Redis before 8.8 adds each byte one length earlier than necessary.
        let highest = if length < 128 { 0 } else { (length + 1).ilog2() / 7 };
        self.elements.push((length >> (7 * highest)) as u8);
        self.elements.extend((0..highest).rev().map(|digit| (length >> (7 * digit)) as u8 | 0x80));
    }

    /// The whole listpack of these elements, followed by those of `more`.
    pub fn finish(&self, more: &Listpack) -> Vec<u8> {
        let total = ((7 + self.bytes() + more.bytes()) as u32).to_le_bytes();
        let count = u16::try_from(self.count + more.count).unwrap_or(UNCOUNTED).to_le_bytes();
        [&total[..], &count, &self.elements, &more.elements, &[END]].concat()
    }
}

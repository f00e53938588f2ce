//! The encodings of values, and how each is read as items. Streams have a file of their own.

use super::input::Input;
use super::packed::Packing::{self, Listpack, Ziplist};
use super::packed::{Packed, parse, signed};
use super::{Dialect, Error, Item, Sink, Type, require, stream};
use std::io::BufRead;

/// How a value is laid out.
#[derive(Clone, Copy)]
pub enum Encoding {
    String,
    /// A count, and that many rows.
    Rows(Type, Row),
    /// A single string with all items.
    Packed(Type, Packing),
    Intset,
    /// The earliest expiry, and the fields of a hash with their expiries relative to it.
    ExpiringHash,
    /// The earliest expiry, and a listpack of fields, values and expiries.
    ExpiringListpack,
    Stream {
        revision: u8,
    },
    Module,
    Array,
}

/// What [`Encoding::Rows`] repeats.
#[derive(Clone, Copy)]
pub enum Row {
    Element,
    Field,
    FieldAndExpiry,
    MemberAndText,
    MemberAndDouble,
    Ziplist,
    /// A listpack, or one large element.
    Container,
}

impl Encoding {
    /// The encoding that a type number stands for.
    pub(super) fn of(number: u8, dialect: Dialect) -> Result<Encoding, Error> {
        Ok(match (number, dialect) {
            (0, _) => Encoding::String,
            (1, _) => Encoding::Rows(Type::List, Row::Element),
            (2, _) => Encoding::Rows(Type::Set, Row::Element),
            (3, _) => Encoding::Rows(Type::SortedSet, Row::MemberAndText),
            (4, _) => Encoding::Rows(Type::Hash, Row::Field),
            (5, _) => Encoding::Rows(Type::SortedSet, Row::MemberAndDouble),
            (7, _) => Encoding::Module,
            (10, _) => Encoding::Packed(Type::List, Ziplist),
            (11, _) => Encoding::Intset,
            (12, _) => Encoding::Packed(Type::SortedSet, Ziplist),
            (13, _) => Encoding::Packed(Type::Hash, Ziplist),
            (14, _) => Encoding::Rows(Type::List, Row::Ziplist),
            (15, _) => Encoding::Stream { revision: 1 },
            (16, _) => Encoding::Packed(Type::Hash, Listpack),
            (17, _) => Encoding::Packed(Type::SortedSet, Listpack),
            (18, _) => Encoding::Rows(Type::List, Row::Container),
            (19, _) => Encoding::Stream { revision: 2 },
            (20, _) => Encoding::Packed(Type::Set, Listpack),
            (21, _) => Encoding::Stream { revision: 3 },
            (22, Dialect::Valkey) => Encoding::Rows(Type::Hash, Row::FieldAndExpiry),
            (24, Dialect::Redis) => Encoding::ExpiringHash,
            (25, Dialect::Redis) => Encoding::ExpiringListpack,
            (26, Dialect::Redis) => Encoding::Stream { revision: 4 },
            (27, Dialect::Redis) => Encoding::Stream { revision: 5 },
            (28, Dialect::Redis) => Encoding::Array,
            _ => return Err(Error::UnknownType(number)),
        })
    }

    /// The type of the value; `None` if it is [foreign](Item::Foreign).
    pub fn value_type(self) -> Option<Type> {
        match self {
            Encoding::String => Some(Type::String),
            Encoding::Rows(of, _) | Encoding::Packed(of, _) => Some(of),
            Encoding::Intset => Some(Type::Set),
            Encoding::ExpiringHash | Encoding::ExpiringListpack => Some(Type::Hash),
            Encoding::Stream { .. } => Some(Type::Stream),
            Encoding::Module | Encoding::Array => None,
        }
    }

    /// Reads a value of this encoding.
    pub fn read<E: From<Error>>(
        self,
        input: &mut Input<impl BufRead>,
        sink: Sink<'_, E>,
    ) -> Result<(), E> {
        match self {
            Encoding::String => read_row(input, Row::Element, sink),
            Encoding::Rows(_, row) => {
                (0..input.number()?).try_for_each(|_| read_row(input, row, sink))
            }
            Encoding::Packed(of, packing) => read_packed(input, of, packing, sink),
            Encoding::Intset => read_intset(input, sink),
            Encoding::ExpiringHash => read_expiring_hash(input, sink),
            Encoding::ExpiringListpack => read_expiring_listpack(input, sink),
            Encoding::Stream { revision } => stream::read(input, revision, sink),
            Encoding::Module => sink(Item::Foreign(&skip_module(input)?)),
            Encoding::Array => {
                skip_array(input)?;
                sink(Item::Foreign("array"))
            }
        }
    }
}

fn read_row<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    row: Row,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    match row {
        Row::Element => sink(input.string()?.as_deref().map_or(Item::TooLarge, Item::Element)),
        Row::Field => sink(field(&[input.string()?, input.string()?], None)),
        Row::FieldAndExpiry => sink(field(&[input.string()?, input.string()?], input.time()?)),
        Row::MemberAndText => {
            let member = input.string()?;
            let score = match input.byte()? {
                253 => None,
                254 => Some(f64::INFINITY),
                255 => Some(f64::NEG_INFINITY),
                length => parse(&input.bytes(length.into())?),
            };
            sink(scored(member.as_deref(), score)?)
        }
        Row::MemberAndDouble => {
            sink(scored(input.string()?.as_deref(), Some(f64::from_le_bytes(input.array()?)))?)
        }
        Row::Ziplist => read_packed(input, Type::List, Ziplist, sink),
        Row::Container => match input.number()? {
            1 => read_row(input, Row::Element, sink),
            2 => read_packed(input, Type::List, Listpack, sink),
            _ => Err(Error::Damaged("a node of a list is invalid").into()),
        },
    }
}

fn field(strings: &[Option<Vec<u8>>; 2], expires_at_ms: Option<u64>) -> Item<'_> {
    let [Some(name), Some(value)] = strings else { return Item::TooLarge };
    Item::Field { name, value, expires_at_ms }
}

fn scored(member: Option<&[u8]>, score: Option<f64>) -> Result<Item<'_>, Error> {
    let score = score.filter(|it| !it.is_nan()).ok_or(Error::Damaged("a score is not a number"))?;
    Ok(member.map_or(Item::TooLarge, |member| Item::Scored { member, score }))
}

fn read_packed<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    of: Type,
    packing: Packing,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let Some(bytes) = input.string()? else { return sink(Item::TooLarge) };
    let mut packed = Packed::open(packing, &bytes)?;
    while packed.has_more()? {
        let name = &packed.string()?[..];
        match of {
            Type::Hash => {
                sink(Item::Field { name, value: &packed.string()?, expires_at_ms: None })?
            }
            Type::SortedSet => sink(scored(Some(name), parse(&packed.string()?))?)?,
            _ => sink(Item::Element(name))?,
        }
    }
    Ok(())
}

fn read_intset<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    const INVALID: &str = "a set of integers is invalid";
    let Some(bytes) = input.string()? else { return sink(Item::TooLarge) };
    let (header, integers) = bytes.split_at_checked(8).ok_or(Error::Damaged(INVALID))?;
    let (width, count) = (signed(&header[..4]), signed(&header[4..]));
    require(matches!(width, 2 | 4 | 8) && width * count == integers.len() as i64, INVALID)?;
    let mut integers = integers.chunks(width as usize).map(signed);
    require(integers.clone().is_sorted_by(|one, next| one < next), INVALID)?;
    integers.try_for_each(|integer| sink(Item::Element(integer.to_string().as_bytes())))
}

fn read_expiring_hash<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let earliest_ms = input.time()?.unwrap_or(0);
    for _ in 0..input.number()? {
        let expires_at_ms = input.number()?.checked_sub(1).map(|ms| earliest_ms.wrapping_add(ms));
        sink(field(&[input.string()?, input.string()?], expires_at_ms))?;
    }
    Ok(())
}

fn read_expiring_listpack<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    input.time()?;
    let Some(bytes) = input.string()? else { return sink(Item::TooLarge) };
    let mut packed = Packed::open(Listpack, &bytes)?;
    while packed.has_more()? {
        let (name, value, time) = (&packed.string()?, &packed.string()?, packed.integer()?);
        sink(Item::Field { name, value, expires_at_ms: (time > 0).then_some(time as u64) })?;
    }
    Ok(())
}

/// Skips the id of a module's type and its data. Returns the name of that type.
pub fn skip_module(input: &mut Input<impl BufRead>) -> Result<String, Error> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = input.number()?;
    skip_module_data(input)?;
    Ok((1..=9).map(|place| char::from(LETTERS[(id >> (64 - 6 * place)) as usize % 64])).collect())
}

/// Skips the tagged numbers and strings that a module has saved.
pub fn skip_module_data(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => input.skip_numbers(1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => drop(input.string()?),
            _ => return Err(Error::Damaged("the data of a module is invalid")),
        }
    }
}

/// Skips a count, an optional position for inserts, and the index, tag and value of each element.
fn skip_array(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    let (count, has_position) = (input.number()?, input.number()? != 0);
    input.skip_numbers(has_position.into())?;
    for _ in 0..count {
        input.skip_numbers(1)?;
        match input.number()? {
            0 | 3 => drop(input.string()?),
            1 | 2 => input.skip(8)?,
            _ => return Err(Error::Damaged("an array is invalid")),
        }
    }
    Ok(())
}

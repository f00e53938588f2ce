//! `struct`: values from and to bytes in a given format, as in the library of this name for Lua 5.1.
//!
//! | letter | value |
//! | --- | --- |
//! | `<`, `>`, `=` | the order of bytes from here on: lowest first, highest first, the machine's |
//! | `!n` | values are aligned to their size, at most to n |
//! | `x` | a byte of padding |
//! | `b`, `h`, `i`, `l`, `T`, `in` | a number of 1, 2, 4, 8, 8, or n bytes; capitals have no sign |
//! | `f`, `d` | a number with a fraction, of 4 or 8 bytes |
//! | `s` | a string, up to a zero |
//! | `cn` | a string of n bytes; `c0`: all of it, or as many as the number before says |

use super::functions::{Failure, Results, VALUES_MAX, add, exceeded, number, one, raised, text};
use crate::limit::Limit;
use mlua::{IntoLua, Lua, MultiValue, Result, Table, Value};

type Fallible<T> = std::result::Result<T, Failure>;

/// One item of a `struct` format string.
enum Item {
    Padding,
    Integer { bytes: usize, is_signed: bool },
    Float { bytes: usize },
    Text,
    Characters(usize),
}

struct Format<'a> {
    left: &'a [u8],
    is_big: bool,
    alignment: usize,
}

impl Format<'_> {
    fn new(text: &[u8]) -> Format<'_> {
        Format { left: text, is_big: false, alignment: 1 }
    }

    fn digits(&mut self) -> Fallible<Option<usize>> {
        let count = self.left.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, left) = self.left.split_at(count);
        self.left = left;
        if digits.is_empty() {
            return Ok(None);
        }
        match String::from_utf8_lossy(digits).parse() {
            Ok(number) if number <= i32::MAX as usize => Ok(Some(number)),
            _ => raised("integral size overflow"),
        }
    }

    fn next(&mut self) -> Fallible<Option<Item>> {
        while let Some((letter, left)) = self.left.split_first() {
            self.left = left;
            let integer = |bytes, letter: &u8| Item::Integer {
                bytes,
                is_signed: letter.is_ascii_lowercase(),
            };
            return Ok(Some(match letter {
                b' ' => continue,
                b'<' | b'=' => {
                    self.is_big = false;
                    continue;
                }
                b'>' => {
                    self.is_big = true;
                    continue;
                }
                b'!' => {
                    self.alignment = self.digits()?.unwrap_or(8);
                    if !self.alignment.is_power_of_two() {
                        return raised("alignment is not a power of 2");
                    }
                    continue;
                }
                b'x' => Item::Padding,
                b'b' | b'B' => integer(1, letter),
                b'h' | b'H' => integer(2, letter),
                b'l' | b'L' => integer(8, letter),
                b'T' => Item::Integer { bytes: 8, is_signed: false },
                b'i' | b'I' => match self.digits()?.unwrap_or(4) {
                    bytes @ 1..=32 => integer(bytes, letter),
                    bytes => {
                        return raised(format!("integral size {bytes} is larger than limit of 32"));
                    }
                },
                b'f' => Item::Float { bytes: 4 },
                b'd' => Item::Float { bytes: 8 },
                b's' => Item::Text,
                b'c' => Item::Characters(self.digits()?.unwrap_or(1)),
                other => {
                    return raised(format!("invalid format option '{}'", other.escape_ascii()));
                }
            }));
        }
        Ok(None)
    }

    /// The padding before an item at `position`.
    fn padding(&self, item: &Item, position: usize) -> usize {
        let (Item::Integer { bytes, .. } | Item::Float { bytes }) = item else { return 0 };
        let alignment = (*bytes).min(self.alignment);
        // The original library uses this formula even for sizes that are not a power of two.
        (alignment - (position & (alignment - 1))) & (alignment - 1)
    }

    /// The `count` lowest bytes of `number`, in order. Beyond the eighth they are 0.
    fn put(&self, number: u64, count: usize, out: &mut Vec<u8>) {
        let bytes = number.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(count);
        match self.is_big {
            true => out.extend(bytes.collect::<Vec<u8>>().into_iter().rev()),
            false => out.extend(bytes),
        }
    }

    fn get(&self, bytes: &[u8]) -> u64 {
        let join = |number, byte: &u8| number << 8 | u64::from(*byte);
        match self.is_big {
            true => bytes.iter().fold(0, join),
            false => bytes.iter().rev().fold(0, join),
        }
    }
}

pub fn fill(lua: &Lua, library: &Table) -> Result<()> {
    add(lua, library, "pack", pack)?;
    add(lua, library, "unpack", unpack)?;
    add(lua, library, "size", |lua, arguments| {
        let format = text(arguments, 0)?;
        let (mut format, mut size) = (Format::new(&format), 0);
        while let Some(item) = format.next()? {
            size += format.padding(&item, size);
            size += match item {
                Item::Padding => 1,
                Item::Integer { bytes, .. } | Item::Float { bytes } => bytes,
                Item::Text => return raised("variable-size format in size"),
                Item::Characters(0) => return raised("variable-length format in size"),
                Item::Characters(count) => count,
            };
        }
        one(lua, size)
    })
}

fn pack(lua: &Lua, arguments: &[Value]) -> Results {
    let format = text(arguments, 0)?;
    let (mut format, mut out, mut place) = (Format::new(&format), Vec::new(), 1);
    while let Some(item) = format.next()? {
        out.resize(out.len() + format.padding(&item, out.len()), 0);
        place += 1;
        match item {
            Item::Padding => {
                out.push(0);
                place -= 1;
            }
            Item::Integer { bytes, .. } => {
                let value = number(arguments, place - 1)?;
                let value = if value < 0.0 { value as i64 as u64 } else { value as u64 };
                format.put(value, bytes, &mut out);
            }
            Item::Float { bytes: 4 } => {
                let value = number(arguments, place - 1)? as f32;
                format.put(value.to_bits().into(), 4, &mut out);
            }
            Item::Float { .. } => {
                format.put(number(arguments, place - 1)?.to_bits(), 8, &mut out);
            }
            Item::Text => {
                out.extend(text(arguments, place - 1)?);
                out.push(0);
            }
            Item::Characters(count) => {
                let value = text(arguments, place - 1)?;
                let count = if count == 0 { value.len() } else { count };
                match value.get(..count) {
                    Some(part) => out.extend(part),
                    None => return raised(format!("bad argument #{place} (string too short)")),
                }
            }
        }
    }
    one(lua, lua.create_string(&out)?)
}

fn unpack(lua: &Lua, arguments: &[Value]) -> Results {
    let (format, source) = (text(arguments, 0)?, text(arguments, 1)?);
    let begin = if arguments.len() > 2 { number(arguments, 2)? } else { 1.0 };
    if begin < 1.0 || begin.is_nan() {
        return raised("offset must be 1 or greater");
    }
    let (mut format, mut position) =
        (Format::new(&format), (begin as usize - 1).min(source.len() + 1));
    let mut values = Vec::new();
    while let Some(item) = format.next()? {
        position += format.padding(&item, position);
        let rest = source.get(position..).unwrap_or_default();
        let count = match item {
            Item::Padding => 1,
            Item::Integer { bytes, .. } | Item::Float { bytes } => bytes,
            Item::Characters(0) => match values.pop() {
                Some(Value::Number(length)) if length >= 0.0 => length as usize,
                _ => return raised("format 'c0' needs a previous size"),
            },
            Item::Characters(count) => count,
            Item::Text => match rest.iter().position(|byte| *byte == 0) {
                Some(end) => end + 1,
                None => return raised("unfinished string in data"),
            },
        };
        if values.len() == VALUES_MAX {
            return exceeded(Limit::ScriptValues);
        }
        let Some(bytes) = rest.get(..count) else { return raised("data string too short") };
        position += count;
        values.push(match item {
            Item::Padding => continue,
            Item::Integer { bytes: count, is_signed } => {
                let (value, unused) = (format.get(bytes), 64 - 8 * count.min(8) as u32);
                Value::Number(match is_signed {
                    true => ((value << unused) as i64 >> unused) as f64,
                    false => value as f64,
                })
            }
            Item::Float { bytes: 4 } => {
                Value::Number(f32::from_bits(format.get(bytes) as u32).into())
            }
            Item::Float { .. } => Value::Number(f64::from_bits(format.get(bytes))),
            Item::Text => Value::String(lua.create_string(&bytes[..count - 1])?),
            Item::Characters(_) => Value::String(lua.create_string(bytes)?),
        });
    }
    values.push((position + 1).into_lua(lua)?);
    Ok(MultiValue::from_vec(values))
}

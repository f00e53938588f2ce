//! SQL values as bytes that sort as the values do.
//!
//! GlueSQL's own `to_cmp_be_bytes` refuses floats, and gives 1.5 and 1.05 the same bytes.

use chrono::{Datelike, Timelike};
use gluesql_core::data::{Interval, Key};
use std::net::IpAddr;

/// Bytes that keep the order among the values of one type. `NULL` sorts last.
pub type SortKey = Vec<u8>;

/// Sorts after the key of every value.
pub const AFTER_ALL: [u8; 1] = [2];

/// The largest number of digits after the point of a `DECIMAL`.
const SCALE_MAX: u32 = 28;

pub fn sort_key(key: &Key) -> SortKey {
    match key {
        Key::I8(number) => present(number),
        Key::I16(number) => present(number),
        Key::I32(number) => present(number),
        Key::I64(number) => present(number),
        Key::I128(number) => present(number),
        Key::U8(number) => present(number),
        Key::U16(number) => present(number),
        Key::U32(number) => present(number),
        Key::U64(number) => present(number),
        Key::U128(number) | Key::Uuid(number) => present(number),
        Key::F32(number) => float(number.0.into()),
        Key::F64(number) => float(number.0),
        Key::Decimal(number) => {
            let (digits, one) = (number.mantissa(), 10_i128.pow(number.scale()));
            present(&(digits / one, digits % one * 10_i128.pow(SCALE_MAX - number.scale())))
        }
        Key::Bool(flag) => present(&u8::from(*flag)),
        Key::Str(text) => present(text),
        Key::Bytea(bytes) => present(bytes),
        Key::Date(date) => present(&date.num_days_from_ce()),
        Key::Time(time) => present(&(time.num_seconds_from_midnight(), time.nanosecond())),
        Key::Timestamp(time) => present(&(time.and_utc().timestamp(), time.nanosecond())),
        Key::Interval(Interval::Microsecond(count)) => present(&(0_u8, *count)),
        Key::Interval(Interval::Month(count)) => present(&(1_u8, *count)),
        Key::Inet(IpAddr::V4(address)) => present(&(4_u8, address.to_bits())),
        Key::Inet(IpAddr::V6(address)) => present(&(6_u8, address.to_bits())),
        Key::None => vec![1],
    }
}

fn present(value: &impl flotilla::typed::Key) -> SortKey {
    let mut bytes = vec![0];
    value.encode(&mut bytes);
    bytes
}

/// The bits of a float without its sign rise with its magnitude.
fn float(number: f64) -> SortKey {
    let magnitude = number.abs().to_bits().cast_signed();
    present(&if number < 0.0 { -magnitude } else { magnitude })
}

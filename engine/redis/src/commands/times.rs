//! Expiry times in arguments.
//!
//! Relative times are resolved by the shard's leader: every replica uses the leader's timestamp on
//! the command as the current time. This node's clock only serves to check that a time can be
//! represented.

use crate::codec::{Arguments, parse_integer};
use crate::error::CommandError;
use flotilla_shard::{Condition, Expiry};
use std::time::{SystemTime, UNIX_EPOCH};

/// The unit of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// The format of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeFormat {
    /// The unit of the number.
    pub unit: Unit,
    /// True if the time counts from the Unix epoch, false if from now.
    pub absolute: bool,
}

/// From now, in seconds.
pub const IN_SECONDS: TimeFormat = TimeFormat { unit: Unit::Seconds, absolute: false };
/// From now, in milliseconds.
pub const IN_MILLISECONDS: TimeFormat = TimeFormat { unit: Unit::Milliseconds, absolute: false };
/// Since the Unix epoch, in seconds.
pub const AT_SECOND: TimeFormat = TimeFormat { unit: Unit::Seconds, absolute: true };
/// Since the Unix epoch, in milliseconds.
pub const AT_MILLISECOND: TimeFormat = TimeFormat { unit: Unit::Milliseconds, absolute: true };

/// The node's wall clock, milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

fn invalid(command: &str) -> CommandError {
    CommandError::request(format!("ERR invalid expire time in '{command}' command"))
}

/// Converts `number` to milliseconds; an error if the time cannot be represented.
fn milliseconds(number: i64, format: TimeFormat, command: &str) -> Result<i64, CommandError> {
    let ms = match format.unit {
        Unit::Milliseconds => Some(number),
        Unit::Seconds => number.checked_mul(1000),
    };
    let ms = ms.ok_or_else(|| invalid(command))?;
    let now = if format.absolute { 0 } else { now_ms() };
    if ms.checked_add_unsigned(now).is_none() {
        return Err(invalid(command));
    }
    Ok(ms)
}

/// Parses a time; if it is in the past, the key expires at once.
pub fn any_time(text: &[u8], format: TimeFormat, command: &str) -> Result<Expiry, CommandError> {
    let number = parse_integer(text).ok_or(CommandError::NOT_AN_INTEGER)?;
    let ms = u64::try_from(milliseconds(number, format, command)?).unwrap_or(0);
    Ok(if format.absolute { Expiry::At(ms) } else { Expiry::After(ms) })
}

/// Parses a time, which must be positive.
pub fn positive_time(
    text: &[u8],
    format: TimeFormat,
    command: &str,
) -> Result<Expiry, CommandError> {
    if parse_integer(text).is_some_and(|number| number <= 0) {
        return Err(invalid(command));
    }
    any_time(text, format, command)
}

/// The options of `SET` and `GETEX`.
#[derive(Debug)]
pub struct ValueOptions<'a> {
    pub condition: Condition,
    pub return_previous: bool,
    pub time: Time<'a>,
}

/// The expiry option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time<'a> {
    /// No option.
    Absent,
    /// `KEEPTTL`.
    Keep,
    /// `PERSIST`.
    Never,
    /// `EX`, `PX`, `EXAT` or `PXAT`; the number is not parsed yet.
    Given(&'a [u8], TimeFormat),
}

impl<'a> ValueOptions<'a> {
    /// Parses the arguments from `index` on: options of `SET` if `of_set`, else of `GETEX`.
    pub fn read(
        arguments: &'a Arguments,
        mut index: usize,
        of_set: bool,
    ) -> Result<ValueOptions<'a>, CommandError> {
        let mut found = ValueOptions {
            condition: Condition::Always,
            return_previous: false,
            time: Time::Absent,
        };
        while index < arguments.len() {
            let option = arguments.get(index);
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            if of_set && is("nx") && found.condition != Condition::IfPresent {
                found.condition = Condition::IfAbsent;
            } else if of_set && is("xx") && found.condition != Condition::IfAbsent {
                found.condition = Condition::IfPresent;
            } else if of_set && is("get") {
                found.return_previous = true;
            } else if of_set && is("keepttl") && matches!(found.time, Time::Absent | Time::Keep) {
                found.time = Time::Keep;
            } else if !of_set && is("persist") && matches!(found.time, Time::Absent | Time::Never) {
                found.time = Time::Never;
            } else {
                let format = format_named(option).ok_or(CommandError::SYNTAX)?;
                let other = match found.time {
                    Time::Absent => false,
                    Time::Given(_, before) => before != format,
                    Time::Keep | Time::Never => true,
                };
                index += 1;
                if other || index >= arguments.len() {
                    return Err(CommandError::SYNTAX);
                }
                found.time = Time::Given(arguments.get(index), format);
            }
            index += 1;
        }
        Ok(found)
    }
}

fn format_named(option: &[u8]) -> Option<TimeFormat> {
    [("ex", IN_SECONDS), ("px", IN_MILLISECONDS), ("exat", AT_SECOND), ("pxat", AT_MILLISECOND)]
        .into_iter()
        .find(|(name, _)| option.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, format)| format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_cannot_be_are_refused() {
        let refused = |text: &str, format| {
            let error = positive_time(text.as_bytes(), format, "set").unwrap_err();
            String::from_utf8(error.text.to_vec()).unwrap()
        };
        let invalid = "ERR invalid expire time in 'set' command";
        for text in ["0", "-1", "9223372036854775807", "9223372036854776", "9223372036854775"] {
            assert_eq!(refused(text, IN_SECONDS), invalid, "{text}");
        }
        assert_eq!(refused("9223372036854775807", IN_MILLISECONDS), invalid);
        assert_eq!(refused("1.5", AT_SECOND), "ERR value is not an integer or out of range");
        assert_eq!(
            positive_time(b"9223372036854775", AT_SECOND, "set").unwrap(),
            Expiry::At(9_223_372_036_854_775_000)
        );
        assert_eq!(positive_time(b"1", IN_SECONDS, "set").unwrap(), Expiry::After(1000));
    }

    #[test]
    fn times_in_the_past_expire_at_once() {
        assert_eq!(any_time(b"-5", IN_SECONDS, "expire").unwrap(), Expiry::After(0));
        assert_eq!(any_time(b"-5", AT_MILLISECOND, "expire").unwrap(), Expiry::At(0));
    }
}

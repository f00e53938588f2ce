//! Arguments that several collection types share: counts and timeouts, with Redis's errors.

use crate::call::Run;
use crate::codec::parse_integer;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use std::time::Duration;

/// The argument at `index` as a number of at least `minimum`. Redis has one `error` for whatever else it is.
pub fn at_least(
    run: &Run<'_>,
    index: usize,
    minimum: u64,
    error: &'static str,
) -> Result<u64, CommandError> {
    let count = parse_integer(run.arguments.get(index)).and_then(|count| u64::try_from(count).ok());
    count.filter(|count| *count >= minimum).ok_or(CommandError::fixed(error))
}

/// The number of keys that follow the argument at `index`; not more than there are arguments.
pub fn number_of_keys(run: &Run<'_>, index: usize) -> Result<usize, CommandError> {
    let count = at_least(run, index, 1, "ERR numkeys should be greater than 0")?;
    Ok(count.min(run.arguments.len() as u64) as usize)
}

/// The optional count behind the key of `SPOP`, `LPOP` and `RPOP`.
pub fn count_to_pop(run: &Run<'_>) -> Result<Option<u64>, CommandError> {
    let count = || at_least(run, 2, 0, "ERR value is out of range, must be positive");
    (run.arguments.len() > 2).then(count).transpose()
}

/// A timeout in seconds, with a fraction.
///
/// # Errors
///
/// Redis's.
pub fn timeout_seconds(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::fixed("ERR timeout is not a float or out of range");
    let ms = parse_double(argument).ok_or(invalid)? * 1000.0;
    // There Redis' conversion overflows.
    if ms >= i64::MAX as f64 {
        return Err(NEGATIVE);
    }
    // Less than a millisecond is not for ever.
    timeout(ms.ceil() as i64)
}

/// A timeout in milliseconds.
///
/// # Errors
///
/// Redis's.
pub fn timeout_ms(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::fixed("ERR timeout is not an integer or out of range");
    timeout(parse_integer(argument).ok_or(invalid)?)
}

const NEGATIVE: CommandError = CommandError::fixed("ERR timeout is negative");

/// A timeout of more than a century counts as none: clocks cannot add every number.
fn timeout(ms: i64) -> Result<Option<Duration>, CommandError> {
    const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;
    let ms = u64::try_from(ms).map_err(|_| NEGATIVE)?;
    Ok((1..CENTURY_MS).contains(&ms).then(|| Duration::from_millis(ms)))
}

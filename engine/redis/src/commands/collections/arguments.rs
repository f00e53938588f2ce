//! Arguments that several collection types share: counts and timeouts, with Redis's errors.

use crate::call::Run;
use crate::codec::parse_integer;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use std::time::Duration;

/// The argument at `index` as a number of at least `minimum`. As in Redis, anything else gives the
/// same `error`.
pub fn at_least(
    run: &Run<'_>,
    index: usize,
    minimum: u64,
    error: &'static str,
) -> Result<u64, CommandError> {
    let count = parse_integer(run.arguments.get(index)).and_then(|count| u64::try_from(count).ok());
    count.filter(|count| *count >= minimum).ok_or(CommandError::fixed(error))
}

/// Parses the `numkeys` argument at `index`, capped at the number of arguments.
pub fn number_of_keys(run: &Run<'_>, index: usize) -> Result<usize, CommandError> {
    let count = at_least(run, index, 1, "ERR numkeys should be greater than 0")?;
    Ok(count.min(run.arguments.len() as u64) as usize)
}

/// The optional count behind the key of `SPOP`, `LPOP` and `RPOP`.
pub fn count_to_pop(run: &Run<'_>) -> Result<Option<u64>, CommandError> {
    let count = || at_least(run, 2, 0, "ERR value is out of range, must be positive");
    (run.arguments.len() > 2).then(count).transpose()
}

/// Parses a timeout in seconds, which may have a fraction. `None` means no timeout.
///
/// # Errors
///
/// Redis's errors for a timeout that is not a number or is negative.
pub fn timeout_seconds(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::fixed("ERR timeout is not a float or out of range");
    let ms = parse_double(argument).ok_or(invalid)? * 1000.0;
    // Redis's conversion to milliseconds overflows for such a large timeout, so Redis reports it as
    // negative.
    if ms >= i64::MAX as f64 {
        return Err(NEGATIVE);
    }
    // Round up: a timeout below a millisecond must not become 0, which means forever.
    timeout(ms.ceil() as i64)
}

/// Parses a timeout in milliseconds. `None` means no timeout.
///
/// # Errors
///
/// Redis's errors for a timeout that is not an integer or is negative.
pub fn timeout_ms(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let invalid = CommandError::fixed("ERR timeout is not an integer or out of range");
    timeout(parse_integer(argument).ok_or(invalid)?)
}

const NEGATIVE: CommandError = CommandError::fixed("ERR timeout is negative");

/// Converts milliseconds to a timeout. 0 means none, and so does a century or more, which could
/// overflow a clock.
fn timeout(ms: i64) -> Result<Option<Duration>, CommandError> {
    const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;
    let ms = u64::try_from(ms).map_err(|_| NEGATIVE)?;
    Ok((1..CENTURY_MS).contains(&ms).then(|| Duration::from_millis(ms)))
}

//! How long a blocking command would wait. Its keys are known to its client's node (`blocking::shape`).

use crate::codec::parse_integer;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use bytes::Bytes;
use std::time::Duration;

/// A command has found nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocking {
    /// `None`: for ever.
    pub timeout: Option<Duration>,
    /// The request for later attempts, if it differs.
    pub arguments: Option<Vec<Bytes>>,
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

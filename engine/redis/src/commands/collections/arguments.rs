//! Counts among the arguments of commands on sets and lists, with Redis's errors.

use crate::call::Run;
use crate::codec::parse_integer;
use crate::error::CommandError;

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

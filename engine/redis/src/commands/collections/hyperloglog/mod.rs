//! HyperLogLog: estimates of the number of different elements, kept in strings.
//!
//! The strings have Redis's format (`sketch`), and hashes and counts are computed as in Redis
//! (`estimate`), so values can be copied between Redis and Flotilla with `GET` and `SET`.
//!
//! What is absent: `PFCOUNT` uses a count that Redis has cached in a value, but caches none, since
//! that would make it a write.

mod estimate;
mod sketch;

use crate::call::{Run, RunError, RunResult};
use crate::commands::command::{ALL_KEYS, Command, ONE_KEY, commands};
use flotilla_shard::Expiry;
use sketch::Sketch;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "hyperloglog" {
        "pfadd"   -2 [write denyoom fast] ONE_KEY  Call(pfadd)   "2.8.9" "O(1) for each element" "Adds elements to a HyperLogLog.";
        "pfcount" -2 [readonly]           ALL_KEYS Call(pfcount) "2.8.9" "O(1) for each key" "Estimates the number of different elements.";
        "pfmerge" -2 [write denyoom]      ALL_KEYS Call(pfmerge) "2.8.9" "O(1) for each key" "Adds HyperLogLogs to another one.";
    }
};

fn pfadd(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let value = run.string(&key)?;
    let mut sketch = value.as_deref().map(Sketch::read).transpose()?.unwrap_or_default();
    let mut changed = value.is_none();
    for element in run.arguments.iter_from(2) {
        let (register, value) = estimate::observe(element);
        changed |= sketch.raise(register, value);
    }
    if changed {
        run.put_string(&key, sketch.into_value(), Expiry::Keep)?;
        run.notify(b'$', "pfadd", &key);
    }
    run.replies().integer(i64::from(changed));
    Ok(())
}

fn pfcount(run: &mut Run<'_>) -> RunResult {
    let cached = match run.arguments.len() {
        2 => run.string(&run.key(1)?)?.and_then(|value| sketch::cached_count(&value)),
        _ => None,
    };
    let count = match cached {
        Some(count) => count,
        None => estimate::count(&union(run)?.histogram()),
    };
    run.replies().integer(count);
    Ok(())
}

fn pfmerge(run: &mut Run<'_>) -> RunResult {
    let (key, sketch) = (run.key(1)?, union(run)?);
    run.put_string(&key, sketch.into_value(), Expiry::Keep)?;
    run.notify(b'$', "pfadd", &key);
    run.replies().ok();
    Ok(())
}

/// The union of the HyperLogLogs at all keys of the command.
fn union(run: &Run<'_>) -> Result<Sketch, RunError> {
    let mut union: Option<Sketch> = None;
    for index in 1..run.arguments.len() {
        run.check()?;
        let Some(value) = run.string(&run.key(index)?)? else { continue };
        let sketch = Sketch::read(&value)?;
        match &mut union {
            Some(union) => union.merge(&sketch),
            None => union = Some(sketch),
        }
    }
    Ok(union.unwrap_or_default())
}

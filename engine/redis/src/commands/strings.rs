//! Commands on string values, such as `GET` and `SET`.

use super::arguments::{integer, key, keys_from, read, value};
use super::command::{
    ALL_KEYS, Command, EVERY_OTHER, ONE_KEY, ONE_READ, ONE_WRITE, TWO_KEYS, commands,
};
use super::lcs::LcsOptions;
use super::plan::{Compound, Plan};
use super::reply::{ReplyWriter, WriteResult, number, optional, outcome};
use super::times::{IN_MILLISECONDS, IN_SECONDS, Time, TimeFormat, ValueOptions, positive_time};
use crate::codec::{Arguments, Replies};
use crate::database::Scope;
use crate::error::CommandError;
use crate::limit::Limit;
use flotilla_shard::{
    BatchChange, Condition, ExpireCondition, Expiry, Operation, Write, WriteOutcome,
};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "string" {
        "append"       3 [write denyoom fast] ONE_KEY     Data(append).limited_by_rows(|server| !server.info.has_whole_steps())
            "2.0.0" ONE_WRITE "Appends to a value, which begins empty.";
        "decr"         2 [write denyoom fast] ONE_KEY     Data(|scope, arguments| add(scope, arguments, -1))
            "1.0.0" ONE_WRITE "Subtracts one from an integer, which begins at 0.";
        "decrby"       3 [write denyoom fast] ONE_KEY     Data(subtract_by)         "1.0.0" ONE_WRITE "Subtracts from an integer, which begins at 0.";
        "get"          2 [readonly fast]      ONE_KEY     Data(|scope, arguments| read(scope, arguments, ReplyWriter::Value)) "1.0.0" ONE_READ "Reads a value.";
        "getdel"       2 [write fast]         ONE_KEY     Data(getdel)              "6.2.0" ONE_WRITE "Returns a value and removes its key.";
        "getex"       -2 [write fast]         ONE_KEY     Data(getex)               "6.2.0" ONE_WRITE "Returns a value and changes when its key expires.";
        "getrange"     4 [readonly]           ONE_KEY     Data(get_range)           "2.4.0" ONE_READ "Reads a part of a value.";
        "getset"       3 [write denyoom fast] ONE_KEY     Data(getset)              "1.0.0" ONE_WRITE "Stores a value and returns the one before.";
        "incr"         2 [write denyoom fast] ONE_KEY     Data(|scope, arguments| add(scope, arguments, 1))
            "1.0.0" ONE_WRITE "Adds one to an integer, which begins at 0.";
        "incrby"       3 [write denyoom fast] ONE_KEY     Data(add_by)              "1.0.0" ONE_WRITE "Adds to an integer, which begins at 0.";
        "incrbyfloat"  3 [write denyoom fast] ONE_KEY     Data(add_float)
            .limited_by_rows(|server| server.options.value_bytes_max < NUMBER_BYTES_MAX && !server.info.has_whole_steps())
            "2.6.0" ONE_WRITE "Adds to a number with a fraction, which begins at 0.";
        "lcs"         -3 [readonly]           TWO_KEYS    Data(longest_subsequence).limited_by_rows(|_| true)
            "7.0.0" "O(N*M) with values of N and M bytes" "Finds the longest common subsequence of two values.";
        "mget"        -2 [readonly fast]      ALL_KEYS    Data(mget)                "1.0.0" "O(N) with N keys" "Reads several values.";
        "mset"        -3 [write denyoom]      EVERY_OTHER Data(|scope, arguments| mset(scope, arguments, false))
            "1.0.1" "O(N) with N keys" "Stores several values at once.";
        "msetnx"      -3 [write denyoom]      EVERY_OTHER Data(|scope, arguments| mset(scope, arguments, true))
            "1.0.1" "O(N) with N keys" "Stores several values at once if none of the keys exists.";
        "psetex"       4 [write denyoom]      ONE_KEY     Data(|scope, arguments| set_expiring(scope, arguments, IN_MILLISECONDS, "psetex"))
            "2.6.0" ONE_WRITE "Stores a value that expires in some milliseconds.";
        "set"         -3 [write denyoom]      ONE_KEY     Data(set)                 "1.0.0" ONE_WRITE "Stores a value.";
        "setex"        4 [write denyoom]      ONE_KEY     Data(|scope, arguments| set_expiring(scope, arguments, IN_SECONDS, "setex"))
            "2.0.0" ONE_WRITE "Stores a value that expires in some seconds.";
        "setnx"        3 [write denyoom fast] ONE_KEY     Data(setnx)               "1.0.0" ONE_WRITE "Stores a value if the key holds none.";
        "setrange"     4 [write denyoom]      ONE_KEY     Data(set_range)           "2.2.0" ONE_WRITE "Overwrites a part of a value.";
        "strlen"       2 [readonly fast]      ONE_KEY     Data(|scope, arguments| read(scope, arguments, LENGTH))
            "2.2.0" ONE_READ "Tells the length of a value in bytes.";
        "substr"       4 [readonly]           ONE_KEY     Data(get_range)           "1.0.0" ONE_READ "Reads a part of a value.";
    }
};

/// Maximum length of the text of a floating-point number; longer strings are not numbers.
const NUMBER_BYTES_MAX: usize = 5 * 1024;

/// The maximum length of a string in Redis.
const REDIS_VALUE_BYTES_MAX: u64 = 512 << 20;

fn get_range(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (start, end) = (integer(arguments, 2)?, integer(arguments, 3)?);
    read(scope, arguments, ReplyWriter::Part { start, end })
}

fn set(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let asked = ValueOptions::read(arguments, 3, true)?;
    let expiry = match asked.time {
        Time::Absent | Time::Never => Expiry::Never,
        Time::Keep => Expiry::Keep,
        Time::Given(text, format) => positive_time(text, format, "set")?,
    };
    let ValueOptions { condition, return_previous, .. } = asked;
    let reply = if return_previous { PREVIOUS } else { ReplyWriter::Write(stored) };
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 2)?);
    Ok(Plan::write(Write::Put { key, value, condition, return_previous, expiry }, reply))
}

/// `SETEX` and `PSETEX`; `command` is the name in lower case.
fn set_expiring(
    scope: Scope<'_>,
    arguments: &Arguments,
    format: TimeFormat,
    command: &str,
) -> Result<Plan, CommandError> {
    let expiry = positive_time(arguments.get(2), format, command)?;
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 3)?);
    let condition = Condition::Always;
    let write = Write::Put { key, value, condition, return_previous: false, expiry };
    Ok(Plan::write(write, ReplyWriter::Write(stored)))
}

fn setnx(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 2)?);
    let (condition, expiry) = (Condition::IfAbsent, Expiry::Never);
    let write = Write::Put { key, value, condition, return_previous: false, expiry };
    Ok(Plan::write(write, ReplyWriter::Write(is_stored)))
}

fn getset(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 2)?);
    let (condition, expiry) = (Condition::Always, Expiry::Never);
    let write = Write::Put { key, value, condition, return_previous: true, expiry };
    Ok(Plan::write(write, PREVIOUS))
}

fn getdel(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    Ok(Plan::write(Write::Take { key: key(scope, arguments, 1)? }, PREVIOUS))
}

/// `MSET` and, with `if_all_absent`, `MSETNX`.
fn mset(
    scope: Scope<'_>,
    arguments: &Arguments,
    if_all_absent: bool,
) -> Result<Plan, CommandError> {
    if arguments.len().is_multiple_of(2) {
        return Err(CommandError::arity(if if_all_absent { "msetnx" } else { "mset" }));
    }
    let mut changes = Vec::with_capacity(arguments.len() / 2);
    for index in (1..arguments.len()).step_by(2) {
        let (key, value) = (key(scope, arguments, index)?, value(scope, arguments, index + 1)?);
        changes.push(BatchChange::Put { key, value });
    }
    let reply = ReplyWriter::Write(if if_all_absent { is_stored } else { all_stored });
    Ok(Plan::write(Write::Batch { changes, if_all_absent }, reply))
}

fn add(scope: Scope<'_>, arguments: &Arguments, delta: i64) -> Result<Plan, CommandError> {
    let write = Write::Add { key: key(scope, arguments, 1)?, delta };
    Ok(Plan::write(write, ReplyWriter::Write(number)))
}

fn add_by(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    add(scope, arguments, integer(arguments, 2)?)
}

fn subtract_by(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let delta = integer(arguments, 2)?
        .checked_neg()
        .ok_or(CommandError::fixed("ERR decrement would overflow"))?;
    add(scope, arguments, delta)
}

/// The shard checks whether the stored value and `delta` are numbers.
fn add_float(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (key, delta) = (key(scope, arguments, 1)?, value(scope, arguments, 2)?);
    if delta.len() > NUMBER_BYTES_MAX {
        return Err(CommandError::NOT_A_FLOAT);
    }
    Ok(Plan::write(Write::AddFloat { key, delta }, ReplyWriter::Write(number)))
}

fn append(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 2)?);
    Ok(Plan::write(Write::Append { key, value }, ReplyWriter::Write(number)))
}

fn set_range(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let offset = u64::try_from(integer(arguments, 2)?)
        .map_err(|_| CommandError::fixed("ERR offset is out of range"))?;
    let (key, value) = (key(scope, arguments, 1)?, value(scope, arguments, 3)?);
    if value.is_empty() {
        // An empty value changes nothing, so only read the length.
        return Ok(Plan::Single { operation: Operation::Get { key }, reply: LENGTH });
    }
    let end = offset.saturating_add(value.len() as u64);
    if end > REDIS_VALUE_BYTES_MAX {
        return Err(CommandError::VALUE_TOO_LARGE);
    }
    if end > scope.options.value_bytes_max as u64 {
        return Err(Limit::GrownValue.into());
    }
    Ok(Plan::write(Write::SetRange { key, offset, value }, ReplyWriter::Write(number)))
}

fn getex(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let asked = ValueOptions::read(arguments, 2, false)?;
    let key = key(scope, arguments, 1)?;
    let expiry = match asked.time {
        Time::Absent | Time::Keep => {
            let operation = Operation::Get { key };
            return Ok(Plan::Single { operation, reply: ReplyWriter::Value });
        }
        Time::Never => Expiry::Never,
        Time::Given(text, format) => positive_time(text, format, "getex")?,
    };
    let write =
        Write::Expire { key, expiry, condition: ExpireCondition::Always, return_value: true };
    Ok(Plan::write(write, PREVIOUS))
}

fn mget(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    Ok(Plan::Compound(Compound::GetMany(keys_from(scope, arguments, 1)?)))
}

/// `LCS`
fn longest_subsequence(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let options = LcsOptions::read(arguments, 3)?;
    let keys = vec![key(scope, arguments, 1)?, key(scope, arguments, 2)?];
    Ok(Plan::Compound(Compound::Lcs { keys, options }))
}

/// Replies with the length of the value, or 0 if the key is absent.
const LENGTH: ReplyWriter = ReplyWriter::Row(|row, replies| {
    replies.integer(super::reply::string(row)?.map_or(0, |row| row.value.len() as i64));
    Ok(())
});

/// Replies with the key's previous value, or null.
const PREVIOUS: ReplyWriter = ReplyWriter::Write(|result, replies| {
    match outcome(result)? {
        WriteOutcome::Put { previous, .. } => optional(previous, replies),
        WriteOutcome::Taken(row) | WriteOutcome::Expired { entry: row, .. } => {
            optional(row, replies);
        }
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
});

/// `OK` if the value was written, else null.
fn stored(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match outcome(result)? {
        WriteOutcome::Put { written: true, .. } => replies.ok(),
        WriteOutcome::Put { written: false, .. } => replies.null(),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// 1 if the values were written, else 0.
fn is_stored(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match outcome(result)? {
        WriteOutcome::Put { written, .. } | WriteOutcome::Batch { written, .. } => {
            replies.integer(i64::from(written));
        }
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// Replies `OK` to `MSET`.
fn all_stored(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match outcome(result)? {
        WriteOutcome::Batch { .. } => replies.ok(),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

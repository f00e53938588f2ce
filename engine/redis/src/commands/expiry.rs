//! When keys expire: `EXPIRE`, `TTL` and their variants, `PERSIST`.

use super::arguments::{key, read};
use super::command::{Command, ONE_KEY, ONE_READ, ONE_WRITE, commands};
use super::plan::Plan;
use super::reply::{ReplyWriter, WriteResult, outcome};
use super::times::{
    AT_MILLISECOND, AT_SECOND, IN_MILLISECONDS, IN_SECONDS, TimeFormat, any_time, now_ms,
};
use crate::codec::{Arguments, Replies};
use crate::database::Scope;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::{Entry, ExpireCondition, Expiry, Write, WriteOutcome};

/// Milliseconds in the unit of a reply.
const MILLISECOND: u64 = 1;
const SECOND: u64 = 1000;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "expire"      -3 [write fast]    ONE_KEY Data(|scope, arguments| expire(scope, arguments, IN_SECONDS, "expire"))
            "1.0.0" ONE_WRITE "Lets a key expire in some seconds.";
        "expireat"    -3 [write fast]    ONE_KEY Data(|scope, arguments| expire(scope, arguments, AT_SECOND, "expireat"))
            "1.2.0" ONE_WRITE "Lets a key expire at a time in seconds.";
        "expiretime"   2 [readonly fast] ONE_KEY Data(|scope, arguments| read(scope, arguments, ReplyWriter::Row(expires_at::<SECOND>)))
            "7.0.0" ONE_READ "Tells at which second a key expires.";
        "persist"      2 [write fast]    ONE_KEY Data(persist) "2.2.0" ONE_WRITE "Lets a key stay.";
        "pexpire"     -3 [write fast]    ONE_KEY Data(|scope, arguments| expire(scope, arguments, IN_MILLISECONDS, "pexpire"))
            "2.6.0" ONE_WRITE "Lets a key expire in some milliseconds.";
        "pexpireat"   -3 [write fast]    ONE_KEY Data(|scope, arguments| expire(scope, arguments, AT_MILLISECOND, "pexpireat"))
            "2.6.0" ONE_WRITE "Lets a key expire at a time in milliseconds.";
        "pexpiretime"  2 [readonly fast] ONE_KEY Data(|scope, arguments| read(scope, arguments, ReplyWriter::Row(expires_at::<MILLISECOND>)))
            "7.0.0" ONE_READ "Tells at which millisecond a key expires.";
        "pttl"         2 [readonly fast] ONE_KEY Data(|scope, arguments| read(scope, arguments, ReplyWriter::Row(time_left::<MILLISECOND>)))
            "2.6.0" ONE_READ "Tells in how many milliseconds a key expires.";
        "ttl"          2 [readonly fast] ONE_KEY Data(|scope, arguments| read(scope, arguments, ReplyWriter::Row(time_left::<SECOND>)))
            "1.0.0" ONE_READ "Tells in how many seconds a key expires.";
    }
};

/// `EXPIRE` and its variants; `command` is the name in lower case.
fn expire(
    scope: Scope<'_>,
    arguments: &Arguments,
    format: TimeFormat,
    command: &str,
) -> Result<Plan, CommandError> {
    let condition = expire_condition(arguments)?;
    let expiry = any_time(arguments.get(2), format, command)?;
    let key = key(scope, arguments, 1)?;
    Ok(change(key, expiry, condition))
}

fn persist(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let key = key(scope, arguments, 1)?;
    Ok(change(key, Expiry::Never, ExpireCondition::Always))
}

fn expire_condition(arguments: &Arguments) -> Result<ExpireCondition, CommandError> {
    let (mut none, mut some, mut greater, mut less) = (false, false, false, false);
    for option in arguments.iter_from(3) {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is("nx") {
            none = true;
        } else if is("xx") {
            some = true;
        } else if is("gt") {
            greater = true;
        } else if is("lt") {
            less = true;
        } else {
            return Err(CommandError::request([b"ERR Unsupported option ", option].concat()));
        }
    }
    if none && (some || greater || less) {
        return Err(CommandError::fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if greater && less {
        return Err(CommandError::fixed(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    Ok(match (none, some, greater, less) {
        (true, ..) => ExpireCondition::IfNone,
        // A key without an expiry lives forever, so no time is greater.
        (_, _, true, _) => ExpireCondition::IfGreater,
        (_, true, _, true) => ExpireCondition::IfSomeAndLess,
        (_, _, _, true) => ExpireCondition::IfLess,
        (_, true, ..) => ExpireCondition::IfSome,
        _ => ExpireCondition::Always,
    })
}

fn change(key: Bytes, expiry: Expiry, condition: ExpireCondition) -> Plan {
    let write = Write::Expire { key, expiry, condition, return_value: false };
    Plan::write(write, ReplyWriter::Write(has_changed))
}

/// Replies 1 if the key's expiry was changed, else 0.
fn has_changed(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match outcome(result)? {
        WriteOutcome::Expired { changed, .. } => replies.integer(i64::from(changed)),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// The time until the key expires; -1 if it does not, -2 without such a key.
fn time_left<const UNIT: u64>(
    row: Option<Entry>,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    replies.integer(row.map_or(-2, |row| {
        // Leaders of earlier releases do not send `left_ms`, so fall back to this node's clock.
        let left_ms = |at: u64| row.left_ms.unwrap_or_else(|| at.saturating_sub(now_ms()));
        row.expires_at_ms.map_or(-1, |at| in_units(left_ms(at), UNIT))
    }));
    Ok(())
}

/// The time when the key expires; -1 if it does not, -2 without such a key.
fn expires_at<const UNIT: u64>(
    row: Option<Entry>,
    replies: &mut Replies<'_>,
) -> Result<(), CommandError> {
    let at = |row: Entry| row.expires_at_ms.map_or(-1, |at| in_units(at, UNIT));
    replies.integer(row.map_or(-2, at));
    Ok(())
}

/// Converts milliseconds to `unit`, rounding to the nearest as Redis does.
fn in_units(ms: u64, unit: u64) -> i64 {
    i64::try_from(ms.saturating_add(unit / 2) / unit).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_as_redis_rounds_them() {
        assert_eq!(in_units(10_499, SECOND), 10);
        assert_eq!(in_units(10_500, SECOND), 11);
        assert_eq!(in_units(10_099, MILLISECOND), 10_099);
    }
}

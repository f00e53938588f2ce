//! Hashes: `HSET`, `HGET` and the other commands on fields with values.
//!
//! A field is an item of [`BY_NAME`]. Its stored value consists of a length byte, a big-endian
//! sequence number of that length, and the client's value. The sequence number keeps the insertion
//! order, in which Redis returns small hashes; the collection's head stores the last one issued.
//! Once the hash has outgrown Redis's compact encoding, values are written without a sequence
//! number.

use super::joined::Joined;
use super::random::{WithValues, random_elements};
use super::scan::{BY_NAME, in_order, key_of_name, name_of, scan};
use super::sizes::{check_items, check_strings};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::codec::{Replies, parse_integer};
use crate::commands::command::{Command, ONE_KEY, commands};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::CommandFailure;
use flotilla_shard::collection::{Item, Kind};
use flotilla_shard::machine::Float;

/// Redis's default of `hash-max-listpack-entries`.
const COMPACT_FIELDS_MAX: u64 = 512;
/// Redis's default of `hash-max-listpack-value`.
const COMPACT_BYTES_MAX: usize = 64;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "hash" {
        "hdel"         -3 [write fast]         ONE_KEY Call(hdel)         "2.0.0" "O(log N) for each field" "Removes fields from a hash.";
        "hexists"       3 [readonly fast]      ONE_KEY Call(hexists)      "2.0.0" "O(log N)" "Returns whether a hash has a field.";
        "hget"          3 [readonly fast]      ONE_KEY Call(hget)         "2.0.0" "O(log N)" "Returns the value of a field.";
        "hgetall"       2 [readonly]           ONE_KEY Call(hgetall)      "2.0.0" "O(N)" "Returns all fields of a hash with their values.";
        "hincrby"       4 [write denyoom fast] ONE_KEY Call(hincrby)      "2.0.0" "O(log N)" "Adds an integer to the value of a field.";
        "hincrbyfloat"  4 [write denyoom fast] ONE_KEY Call(hincrbyfloat) "2.6.0" "O(log N)" "Adds a number to the value of a field.";
        "hkeys"         2 [readonly]           ONE_KEY Call(hkeys)        "2.0.0" "O(N)" "Returns all fields of a hash.";
        "hlen"          2 [readonly fast]      ONE_KEY Call(hlen)         "2.0.0" "O(1)" "Returns the number of fields of a hash.";
        "hmget"        -3 [readonly fast]      ONE_KEY Call(hmget)        "2.0.0" "O(log N) for each field" "Returns the values of fields.";
        "hmset"        -4 [write denyoom fast] ONE_KEY Call(hmset)        "2.0.0" "O(log N) for each field" "Sets fields of a hash.";
        "hrandfield"   -2 [readonly]           ONE_KEY Call(hrandfield)   "6.2.0" "O(log N) for each field" "Returns random fields of a hash.";
        "hscan"        -3 [readonly]           ONE_KEY Call(hscan)        "2.8.0" "O(log N + COUNT)" "Iterates over the fields of a hash.";
        "hset"         -4 [write denyoom fast] ONE_KEY Call(hset)         "2.0.0" "O(log N) for each field" "Sets fields of a hash.";
        "hsetnx"        4 [write denyoom fast] ONE_KEY Call(hsetnx)       "2.0.0" "O(log N)" "Sets a field unless it exists.";
        "hstrlen"       3 [readonly fast]      ONE_KEY Call(hstrlen)      "3.2.0" "O(log N)" "Returns the length of the value of a field.";
        "hvals"         2 [readonly]           ONE_KEY Call(hvals)        "2.0.0" "O(N)" "Returns all values of a hash.";
    }
};

/// Splits a field's stored value into its insertion sequence number and the client's value.
fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    let parts = stored.split_first().and_then(|(&bytes, rest)| rest.split_at_checked(bytes.into()));
    parts.unwrap_or_default()
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub fn client_value(stored: &Bytes) -> Bytes {
    stored.slice(stored.len() - split(stored).1.len()..)
}

pub fn in_order_of_insertion(items: &mut [Item]) {
    items.sort_by_key(|item| number(split(&item.value).0));
}

/// The value of a field.
pub fn get(hash: &Collection<'_>, field: &[u8]) -> Result<Option<Bytes>, RunError> {
    Ok(hash.get(BY_NAME, &key_of_name(field))?.as_ref().map(client_value))
}

/// Sets a field; true if it is new.
pub fn put(hash: &mut Collection<'_>, field: &[u8], value: &[u8]) -> Result<bool, RunError> {
    let key = key_of_name(field);
    let with_place = |place: &[u8]| Joined::of(&[&[place.len() as u8], place, value]);
    let stored = match hash.encoding() {
        0 => match hash.get(BY_NAME, &key)? {
            Some(before) => with_place(split(&before).0),
            None => with_place(next_place(hash)),
        },
        _ => with_place(&[]),
    };
    let is_new = hash.put(BY_NAME, &key, &stored)?.is_none();
    // As in Redis, writing the same value counts as a change for `WATCH`.
    hash.touch();
    let is_long = field.len().max(value.len()) > COMPACT_BYTES_MAX;
    if hash.encoding() == 0 && (is_long || hash.len(BY_NAME) > COMPACT_FIELDS_MAX) {
        hash.set_encoding(1);
    }
    Ok(is_new)
}

/// Issues the insertion sequence number of a new field, in big-endian without leading zeros.
fn next_place<'h>(hash: &'h mut Collection<'_>) -> &'h [u8] {
    let next = number(hash.meta()).saturating_add(1);
    let place = next.to_be_bytes()[next.leading_zeros() as usize / 8..].to_vec();
    hash.set_meta(place);
    hash.meta()
}

/// Sets the pairs from argument 2 on; returns the number of new fields.
fn set_pairs(run: &mut Run<'_>, name: &str) -> Result<i64, RunError> {
    let arguments = run.arguments;
    if !arguments.len().is_multiple_of(2) {
        return Err(CommandError::arity(name).into());
    }
    let key = run.key(1)?;
    let mut hash = run.open(&key, Kind::Hash)?;
    let mut added = 0;
    for index in (2..arguments.len()).step_by(2) {
        added += i64::from(put(&mut hash, arguments.get(index), arguments.get(index + 1))?);
    }
    run.notify(b'h', "hset", &key);
    run.save(hash)?;
    Ok(added)
}

fn hset(run: &mut Run<'_>) -> RunResult {
    let added = set_pairs(run, "hset")?;
    run.replies().integer(added);
    Ok(())
}

fn hmset(run: &mut Run<'_>) -> RunResult {
    set_pairs(run, "hmset")?;
    run.replies().ok();
    Ok(())
}

fn hsetnx(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let mut hash = run.open(&key, Kind::Hash)?;
    let is_new = get(&hash, run.arguments.get(2))?.is_none();
    if is_new {
        put(&mut hash, run.arguments.get(2), run.arguments.get(3))?;
        run.notify(b'h', "hset", &key);
    }
    run.replies().integer(is_new.into());
    run.save(hash)
}

fn hincrby(run: &mut Run<'_>) -> RunResult {
    const NOT_AN_INTEGER: CommandError = CommandError::fixed("ERR hash value is not an integer");
    let increment = run.integer(3)?;
    let key = run.key(1)?;
    let mut hash = run.open(&key, Kind::Hash)?;
    let before = match get(&hash, run.arguments.get(2))? {
        Some(value) => parse_integer(&value).ok_or(NOT_AN_INTEGER)?,
        None => 0,
    };
    let sum = before.checked_add(increment);
    let sum = sum.ok_or_else(|| CommandError::of_failure(CommandFailure::Overflow))?;
    put(&mut hash, run.arguments.get(2), sum.to_string().as_bytes())?;
    run.notify(b'h', "hincrby", &key);
    run.replies().integer(sum);
    run.save(hash)
}

fn hincrbyfloat(run: &mut Run<'_>) -> RunResult {
    const NOT_A_FLOAT: CommandError = CommandError::fixed("ERR hash value is not a float");
    let increment = Float::parse(run.arguments.get(3)).ok_or(CommandError::NOT_A_FLOAT)?;
    if increment.to_text().is_none() {
        return Err(CommandError::fixed("ERR value is NaN or Infinity").into());
    }
    let key = run.key(1)?;
    let mut hash = run.open(&key, Kind::Hash)?;
    let before = match get(&hash, run.arguments.get(2))? {
        Some(value) => Float::parse(&value).ok_or(NOT_A_FLOAT)?,
        None => Float::ZERO,
    };
    let sum = before.add(&increment).to_text();
    let sum = sum.ok_or_else(|| CommandError::of_failure(CommandFailure::NotFinite))?;
    put(&mut hash, run.arguments.get(2), sum.as_bytes())?;
    run.notify(b'h', "hincrbyfloat", &key);
    run.replies().bulk(sum.as_bytes());
    run.save(hash)
}

fn hdel(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let mut hash = run.open(&key, Kind::Hash)?;
    let mut removed = 0;
    for field in run.arguments.iter_from(2) {
        removed += i64::from(hash.remove(BY_NAME, &key_of_name(field))?.is_some());
    }
    if removed > 0 {
        run.notify(b'h', "hdel", &key);
    }
    run.replies().integer(removed);
    run.save(hash)
}

/// Replies with the value of each field from argument 2 on.
fn hget(run: &mut Run<'_>) -> RunResult {
    let hash = run.open(&run.key(1)?, Kind::Hash)?;
    for field in run.arguments.iter_from(2) {
        match get(&hash, field)? {
            Some(value) => run.replies().bulk(&value),
            None => run.replies().null(),
        }
        run.check()?;
    }
    Ok(())
}

fn hmget(run: &mut Run<'_>) -> RunResult {
    let fields = run.arguments.len() - 2;
    run.replies().array(fields);
    hget(run)
}

fn named_value(run: &Run<'_>) -> Result<Option<Bytes>, RunError> {
    get(&run.open(&run.key(1)?, Kind::Hash)?, run.arguments.get(2))
}

fn hexists(run: &mut Run<'_>) -> RunResult {
    let exists = named_value(run)?.is_some();
    run.replies().integer(exists.into());
    Ok(())
}

fn hstrlen(run: &mut Run<'_>) -> RunResult {
    let bytes = named_value(run)?.map_or(0, |value| value.len());
    run.replies().integer(bytes as i64);
    Ok(())
}

fn hlen(run: &mut Run<'_>) -> RunResult {
    let fields = run.open(&run.key(1)?, Kind::Hash)?.len(BY_NAME);
    run.replies().integer(fields as i64);
    Ok(())
}

fn write_field(replies: &mut Replies<'_>, item: &Item) {
    replies.bulk(name_of(item));
}

fn write_value(replies: &mut Replies<'_>, item: &Item) {
    replies.bulk(split(&item.value).1);
}

/// Replies with these parts of every field: as an array of one part, or as a map of two.
fn write_all(run: &mut Run<'_>, parts: &[fn(&mut Replies<'_>, &Item)]) -> RunResult {
    let hash = run.open(&run.key(1)?, Kind::Hash)?;
    let fields = hash.len(BY_NAME) as usize;
    if parts.len() == 1 {
        check_strings(run, fields as u64)?;
        run.replies().array(fields);
    } else {
        check_items(run, &hash, BY_NAME, fields as u64)?;
        run.replies().map(fields);
    }
    for item in in_order(&hash, in_order_of_insertion)? {
        let item = item?;
        parts.iter().for_each(|write| write(&mut run.replies(), &item));
        run.check()?;
    }
    Ok(())
}

fn hkeys(run: &mut Run<'_>) -> RunResult {
    write_all(run, &[write_field])
}

fn hvals(run: &mut Run<'_>) -> RunResult {
    write_all(run, &[write_value])
}

fn hgetall(run: &mut Run<'_>) -> RunResult {
    write_all(run, &[write_field, write_value])
}

fn hrandfield(run: &mut Run<'_>) -> RunResult {
    let values = WithValues { word: "withvalues", write: write_value };
    random_elements(run, Kind::Hash, in_order_of_insertion, Some(values))
}

fn hscan(run: &mut Run<'_>) -> RunResult {
    scan(run, Kind::Hash, in_order_of_insertion, Some(|item| client_value(&item.value)))
}

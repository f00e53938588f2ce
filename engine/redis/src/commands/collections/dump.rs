//! `DUMP` and `RESTORE`: a value of any type as a [payload](crate::rdb) that Redis also reads and writes.
//!
//! `RESTORE` reads its payload twice. The first pass checks it against the limits, so that nothing is built for a value that
//! would be refused. The key changes only after the second pass has succeeded.

use super::lists::ELEMENTS;
use super::scan::{BY_NAME, BY_SCORE, in_order, name_of};
use super::sizes::reserve;
use super::sorted_sets::SortedSet;
use super::{hashes, sets, streams};
use crate::call::{Collection, Run, RunError, RunResult, StoredValue};
use crate::commands::command::{Command, ONE_KEY, commands};
use crate::error::CommandError;
use crate::limit::Limit;
use crate::rdb::{self, Item, Payload, PayloadWriter, Sink, Type};
use bytes::Bytes;
use flotilla_shard::{Expiry, Kind};

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "dump"     2 [readonly]      ONE_KEY Call(dump).since_format_20()    "2.6.0" "O(N)" "Returns the value of a key in serialized form.";
        "restore" -4 [write denyoom] ONE_KEY Call(restore).since_format_20() "2.6.0" "O(N log N)" "Creates a key from a serialized value.";
    }
    "server" {
        "restore-asking" -4 [write denyoom asking] ONE_KEY Call(restore).since_format_20()
            "3.0.0" "O(N log N)" "As RESTORE; MIGRATE sends it from a Redis Cluster.";
    }
};

/// What a call can write, unless the limit on values is higher.
const RESTORED_BYTES_MAX: usize = 32 << 20;
/// The least that an item takes in a page besides its bytes.
const ITEM_OVERHEAD_BYTES: usize = 2;

const BAD_FORMAT: CommandError = CommandError::fixed("ERR Bad data format");

impl From<rdb::Error> for RunError {
    fn from(error: rdb::Error) -> RunError {
        RunError::Error(match error {
            rdb::Error::Checksum | rdb::Error::Version(_) => {
                CommandError::fixed("ERR DUMP payload version or checksum are wrong")
            }
            _ => BAD_FORMAT,
        })
    }
}

fn dump(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let found = match run.find(&key)? {
        StoredValue::Absent => {
            run.replies().null();
            return Ok(());
        }
        StoredValue::String(value) => {
            return reply(run, Type::String, |sink| sink(Item::Element(&value)));
        }
        StoredValue::Collection(found) => found,
    };
    let bytes_max = run.scope.options.reply_bytes_max;
    if payload_bytes_min(&found) > bytes_max as u64 {
        return Err(Limit::Dump { bytes_max }.into());
    }
    match found.kind() {
        Kind::Hash => reply(run, Type::Hash, |sink| {
            in_order(&found, hashes::in_order_of_insertion)?.try_for_each(|item| {
                let item = item?;
                let value = hashes::client_value(&item.value);
                sink(Item::Field { name: name_of(&item), value: &value, expires_at_ms: None })
            })
        }),
        Kind::Set => reply(run, Type::Set, |sink| {
            in_order(&found, sets::ascending)?
                .try_for_each(|item| sink(Item::Element(name_of(&item?))))
        }),
        Kind::SortedSet => reply(run, Type::SortedSet, |sink| {
            let set = SortedSet::of(found);
            set.range(0..set.len(), false).try_for_each(|scored| {
                scored.and_then(|it| sink(Item::Scored { member: &it.member, score: it.score }))
            })
        }),
        Kind::List | Kind::String => reply(run, Type::List, |sink| {
            let mut items = found.items(ELEMENTS, 0..found.len(ELEMENTS), false);
            items.try_for_each(|item| sink(Item::Element(&item?.value)))
        }),
        Kind::Stream => reply(run, Type::Stream, |sink| streams::dump::items(key, found, sink)),
    }
}

/// A lower bound on the size of a collection's payload, for which no page is read.
fn payload_bytes_min(collection: &Collection<'_>) -> u64 {
    // Only pages have the hash of a name, and the length of an empty key or value.
    let (tree, saved_bytes) = match collection.kind() {
        Kind::Hash | Kind::Set => (BY_NAME, 6),
        Kind::SortedSet => (BY_SCORE, 2),
        Kind::List | Kind::String => (ELEMENTS, 1),
        // Entries share the names of their fields, so only their framing is certain.
        Kind::Stream => return 10 * collection.len(ELEMENTS),
    };
    collection.bytes_of(tree).saturating_sub(saved_bytes * collection.len(tree))
}

/// Replies with the payload of `items`. It is written straight into the reply, where its memory is accounted for.
fn reply(
    run: &mut Run<'_>,
    of: Type,
    items: impl FnOnce(Sink<'_, RunError>) -> RunResult,
) -> RunResult {
    let (start, bytes_max) = (run.out.len(), run.scope.options.reply_bytes_max);
    let mut writer = PayloadWriter::begin(of, run.out);
    items(&mut |item| {
        writer.push(item, run.out);
        if writer.bytes(run.out) > bytes_max {
            return Err(Limit::Dump { bytes_max }.into());
        }
        run.check()
    })?;
    writer.finish(run.out);
    let header = format!("${}\r\n", run.out.len() - start);
    run.out.extend_from_slice(header.as_bytes());
    run.out[start..].rotate_right(header.len());
    run.out.extend_from_slice(b"\r\n");
    run.check()
}

/// The options of `RESTORE`. `IDLETIME` and `FREQ` are only checked, since no key is ever evicted.
#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
}

impl Options {
    fn read(run: &Run<'_>) -> Result<Options, RunError> {
        let (mut options, mut index) = (Options::default(), 4);
        let (mut has_idle_time, mut has_frequency) = (false, false);
        while index < run.arguments.len() {
            let has_value = index + 1 < run.arguments.len();
            if run.is(index, "replace") {
                options.replaces = true;
            } else if run.is(index, "absttl") {
                options.is_absolute = true;
            } else if run.is(index, "idletime") && has_value && !has_frequency {
                (has_idle_time, index) = (true, index + 1);
                if run.integer(index)? < 0 {
                    return refuse("ERR Invalid IDLETIME value, must be >= 0");
                }
            } else if run.is(index, "freq") && has_value && !has_idle_time {
                (has_frequency, index) = (true, index + 1);
                if u8::try_from(run.integer(index)?).is_err() {
                    return refuse("ERR Invalid FREQ value, must be >= 0 and <= 255");
                }
            } else {
                return Err(CommandError::SYNTAX.into());
            }
            index += 1;
        }
        Ok(options)
    }
}

fn refuse<T>(text: &'static str) -> Result<T, RunError> {
    Err(CommandError::fixed(text).into())
}

fn restore(run: &mut Run<'_>) -> RunResult {
    let (options, key, arguments) = (Options::read(run)?, run.key(1)?, run.arguments);
    let exists = |run: &Run<'_>| run.find(&key).map(|it| !matches!(it, StoredValue::Absent));
    let existed = exists(run)?;
    if existed && !options.replaces {
        return refuse("BUSYKEY Target key name already exists.");
    }
    let expiry = match run.integer(2)? {
        ..0 => return refuse("ERR Invalid TTL value, must be >= 0"),
        0 => None,
        ms if options.is_absolute => Some(Expiry::At(ms as u64)),
        // Redis refuses no time here. The bound keeps the expiry within an `i64`.
        ms => Some(Expiry::After(ms.min(i64::MAX / 2) as u64)),
    };
    let payload = Payload::open(arguments.get(3))?;
    reserve_for(run, &payload)?;
    check(run, &payload)?;
    store(run, &key, &payload)?;
    if let Some(expiry) = expiry {
        run.expire(&key, expiry)?;
    }
    if exists(run)? {
        // Redis reports a key as new even if it replaces another.
        if existed {
            run.notify(b'n', "new", &key);
        }
        run.notify(b'g', "restore", &key);
    } else if existed {
        run.notify(b'g', "del", &key);
    }
    run.replies().ok();
    Ok(())
}

fn restored_bytes_max(run: &Run<'_>) -> usize {
    RESTORED_BYTES_MAX.max(run.scope.options.value_bytes_max + ITEM_OVERHEAD_BYTES)
}

/// Reserves the memory that decompression may need, unless a trial shows that the value is small.
fn reserve_for(run: &Run<'_>, payload: &Payload<'_>) -> RunResult {
    const SMALL_BYTES_MAX: usize = 256 << 10;
    let bytes = payload.decompressed_bytes_max().min(restored_bytes_max(run));
    let mut fits =
        |item: Item<'_>| if item == Item::TooLarge { Err(BAD_FORMAT.into()) } else { run.check() };
    if bytes <= SMALL_BYTES_MAX || payload.read(SMALL_BYTES_MAX, &mut fits).is_ok() {
        return Ok(());
    }
    reserve(bytes)
}

/// Checks that the value is well-formed, not empty, and within the limits.
fn check(run: &Run<'_>, payload: &Payload<'_>) -> RunResult {
    let (mut total, bytes_max) = (0, restored_bytes_max(run));
    payload.read::<RunError>(bytes_max, &mut |item| {
        // Some items are stored in two trees.
        let (longest, copies) = match item {
            Item::TooLarge => return Err(Limit::Restore { bytes_max }.into()),
            Item::Foreign(_) => {
                return Err(Limit::Unrestorable("an array or a value of a module").into());
            }
            Item::Field { expires_at_ms: Some(_), .. } => {
                return Err(Limit::Unrestorable("expiries of hash fields").into());
            }
            Item::Field { name, value, .. } => (name.len().max(value.len()), 1),
            Item::Element(name) | Item::Group { name, .. } => (name.len(), 1),
            Item::Scored { member: name, .. } | Item::Consumer { name, .. } => (name.len(), 2),
            Item::Entry { strings, .. } => {
                (strings.iter().map(|it| it.len()).max().unwrap_or(0), 1)
            }
            Item::Last { .. } => (0, 1),
            Item::Pending { .. } => (0, 2),
        };
        let value_bytes_max = run.scope.options.value_bytes_max;
        if longest > value_bytes_max {
            return Err(Limit::Value { bytes: longest, bytes_max: value_bytes_max }.into());
        }
        total += copies * (item.bytes() + ITEM_OVERHEAD_BYTES);
        if total > bytes_max { Err(Limit::Restore { bytes_max }.into()) } else { run.check() }
    })?;
    if total == 0 { Err(BAD_FORMAT.into()) } else { Ok(()) }
}

/// Replaces any value of `key`, and its expiry, by the value of a payload that has been checked.
fn store(run: &mut Run<'_>, key: &Bytes, payload: &Payload<'_>) -> RunResult {
    let kind = match payload.value_type().ok_or(BAD_FORMAT)? {
        Type::String => {
            return payload.read(restored_bytes_max(run), &mut |item| match item {
                Item::Element(value) => {
                    run.put_string(key, Bytes::copy_from_slice(value), Expiry::Never)
                }
                _ => Err(BAD_FORMAT.into()),
            });
        }
        Type::SortedSet => {
            let mut set = SortedSet::of(run.create(key, Kind::SortedSet));
            add_each(run, payload, |item| match item {
                Item::Scored { member, score } if set.score(member)?.is_none() => {
                    set.put(member, score, None).map(|()| true)
                }
                _ => Ok(false),
            })?;
            return set.save(run);
        }
        Type::Stream => {
            let mut stream = streams::dump::RestoredStream::new(run, key)?;
            add_each(run, payload, |item| stream.add(item))?;
            return stream.save(run);
        }
        Type::List => Kind::List,
        Type::Set => Kind::Set,
        Type::Hash => Kind::Hash,
    };
    let mut collection = run.create(key, kind);
    add_each(run, payload, |item| add(&mut collection, item))?;
    run.save(collection)
}

/// Passes each item to `add`, which returns false if the item is a duplicate.
fn add_each(
    run: &Run<'_>,
    payload: &Payload<'_>,
    mut add: impl FnMut(Item<'_>) -> Result<bool, RunError>,
) -> RunResult {
    payload.read(restored_bytes_max(run), &mut |item| {
        if add(item)? { run.check() } else { Err(BAD_FORMAT.into()) }
    })
}

fn add(collection: &mut Collection<'_>, item: Item<'_>) -> Result<bool, RunError> {
    match item {
        Item::Field { name, value, .. } => hashes::put(collection, name, value),
        Item::Element(member) if collection.kind() == Kind::Set => sets::add(collection, member),
        Item::Element(element) => collection.insert_at(ELEMENTS, u64::MAX, element).map(|()| true),
        _ => Ok(false),
    }
}

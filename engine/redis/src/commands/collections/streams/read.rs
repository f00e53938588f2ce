//! `XREAD` and `XREADGROUP`.
//!
//! A request that finds nothing changes nothing, so that it can be repeated while its client waits.
//! A request without `COUNT` returns a backlog in [portions](Portion).

use super::groups::{Group, PendingEntry, advance};
use super::id::Id;
use super::no_key_or_group;
use super::portion::Portion;
use super::stream::{Stream, first};
use crate::call::{Blocking, Run, RunError, RunResult, StoredValue};
use crate::codec::Protocol;
use crate::commands::collections::arguments::timeout_ms;
use crate::commands::collections::sizes::{check_reply, check_stored};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::Kind;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// An internal option that marks the attempts of a blocked request after the first. Redis has
/// different errors for a client that has waited.
const WAITED: &str = "flotilla.waited";

/// The most entries of a stream that a client gets after it has waited, unless it gave a `COUNT`.
const COUNT_AFTER_WAITING: u64 = 1000;

/// An entry takes at least this much of a reply, even if it was deleted.
const DELIVERED_BYTES_MIN: u64 = 16;

/// A pending entry takes this much of a page, in the order of its group alone.
const PENDING_BYTES: u64 = 50;

const KEY_GONE: CommandError = CommandError::fixed("UNBLOCKED the stream key no longer exists");
const GROUP_GONE: CommandError =
    CommandError::fixed("NOGROUP the consumer group this client was blocked on no longer exists");
const UNBALANCED: CommandError = CommandError::fixed(
    "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
);
const LAST_ID_IN_GROUP: CommandError = CommandError::fixed(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
     this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
     just return an empty result set.",
);
const NEW_WITHOUT_GROUP: CommandError = CommandError::fixed(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
     <consumer> option.",
);

/// The arguments of `GROUP`.
struct GroupMember {
    group: Bytes,
    consumer: Bytes,
}

#[derive(Default)]
struct Options {
    member: Option<GroupMember>,
    count: Option<u64>,
    blocks: bool,
    timeout: Option<Duration>,
    skips_pending: bool,
    has_waited: bool,
    /// The argument indexes of the keys. They are followed by the same number of ids.
    keys: Range<usize>,
}

impl Options {
    fn parse(run: &Run<'_>, is_of_group: bool) -> Result<Options, RunError> {
        let arguments = run.arguments;
        let (mut options, mut index) = (Options::default(), 1);
        while options.keys.is_empty() {
            let following = arguments.len().saturating_sub(index + 1);
            if run.is(index, "block") && following > 0 {
                refuse_in_script(run)?;
                (options.blocks, options.timeout) = (true, timeout_ms(arguments.get(index + 1))?);
                index += 2;
            } else if run.is(index, "count") && following > 0 {
                let count = run.integer(index + 1)?;
                options.count = (count > 0).then_some(count as u64);
                index += 2;
            } else if run.is(index, "streams") && following > 0 {
                if following % 2 == 1 {
                    return Err(UNBALANCED.into());
                }
                options.keys = index + 1..index + 1 + following / 2;
            } else if run.is(index, "group") && following >= 2 {
                needs_group(is_of_group, "GROUP")?;
                let (group, consumer) = (arguments.share(index + 1), arguments.share(index + 2));
                options.member = Some(GroupMember { group, consumer });
                index += 3;
            } else if run.is(index, "noack") {
                needs_group(is_of_group, "NOACK")?;
                options.skips_pending = true;
                index += 1;
            } else if run.is(index, WAITED) {
                options.has_waited = true;
                index += 1;
            } else {
                return Err(CommandError::SYNTAX.into());
            }
        }
        if is_of_group && options.member.is_none() {
            return Err(CommandError::fixed("ERR Missing GROUP option for XREADGROUP").into());
        }
        Ok(options)
    }

    /// The most entries from one stream.
    fn count(&self) -> u64 {
        self.count.unwrap_or(if self.has_waited { COUNT_AFTER_WAITING } else { u64::MAX })
    }
}

fn refuse_in_script(run: &Run<'_>) -> Result<(), CommandError> {
    if !run.is_in_script() {
        return Ok(());
    }
    let name = String::from_utf8_lossy(run.arguments.get(0));
    let text = format!("ERR {name} command is not allowed with BLOCK option from scripts");
    Err(CommandError::request(text))
}

fn needs_group(is_of_group: bool, option: &str) -> Result<(), CommandError> {
    if is_of_group {
        return Ok(());
    }
    Err(CommandError::request(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    )))
}

/// The streams that a request has opened, by name, since a request may name a key twice.
type Streams<'a> = BTreeMap<Bytes, Stream<'a>>;

/// The part of an `XREAD` or `XREADGROUP` request that concerns one stream.
struct StreamRead {
    name: Bytes,
    /// Entries with greater ids are read. In a group, [`Id::MAX`] stands for `>`.
    after: Id,
}

/// The entries of one stream that go into the reply.
enum Selection {
    Ranks(Range<u64>),
    Listed(Vec<Id>),
}

pub fn xread(run: &mut Run<'_>) -> RunResult {
    read(run, false)
}

pub fn xreadgroup(run: &mut Run<'_>) -> RunResult {
    read(run, true)
}

fn read(run: &mut Run<'_>, is_of_group: bool) -> RunResult {
    let options = Options::parse(run, is_of_group)?;
    let (mut streams, mut stream_reads) = (Streams::new(), Vec::new());
    for index in options.keys.clone() {
        let name = run.arguments.share(index);
        if !streams.contains_key(&name) {
            streams.insert(name.clone(), open(run, &options, index)?);
        }
        let id = run.arguments.get(index + options.keys.len());
        stream_reads.push(StreamRead { after: parse_id(id, &streams[&name], is_of_group)?, name });
    }
    // A script or transaction may go on to delete what it seems to have read in full.
    let may_cut = options.count.is_none() && !run.is_in_script() && !run.effects.is_in_transaction;
    let (mut portion, mut parts) = (may_cut.then(|| Portion::new(run, is_of_group)), Vec::new());
    for StreamRead { name, after } in &stream_reads {
        let stream = streams.get_mut(name).expect("each key was opened");
        let part = match &options.member {
            Some(member) => deliver(run, &options, member, stream, *after, portion.as_mut())?,
            None => Some(behind(stream, *after, &options, portion.as_mut())?)
                .filter(|ranks| !ranks.is_empty())
                .map(Selection::Ranks),
        };
        parts.extend(part.map(|part| (name, part)));
        run.check()?;
    }
    if parts.is_empty() {
        if options.blocks {
            block(run, &options, &stream_reads);
        }
        run.replies().null_array();
        return Ok(());
    }
    write_parts(run, &streams, parts)?;
    // Save only after the reply is written: if it is too large, the entries must not count as
    // delivered.
    if is_of_group { streams.into_values().try_for_each(|stream| stream.save(run)) } else { Ok(()) }
}

/// Opens the stream at `index`, and checks that it has the group of the request.
fn open<'a>(run: &Run<'a>, options: &Options, index: usize) -> Result<Stream<'a>, RunError> {
    let stream = if options.has_waited {
        // A key of another type has replaced the stream: that counts as its absence.
        let key = run.key(index)?;
        let trees = match run.find(&key)? {
            StoredValue::Collection(trees) if trees.kind() == Kind::Stream => trees,
            _ if options.member.is_some() => return Err(KEY_GONE.into()),
            _ => run.create(&key, Kind::Stream),
        };
        Stream::of(key, trees)?
    } else {
        Stream::open(run, index)?
    };
    let Some(GroupMember { group, .. }) = &options.member else { return Ok(stream) };
    if stream.group(group.clone())?.is_some() {
        return Ok(stream);
    }
    if options.has_waited {
        return Err(GROUP_GONE.into());
    }
    let key = run.arguments.get(index);
    Err(no_key_or_group(key, group, " in XREADGROUP with GROUP option").into())
}

fn parse_id(text: &[u8], stream: &Stream<'_>, is_of_group: bool) -> Result<Id, CommandError> {
    match (text, is_of_group) {
        (b"$", true) => Err(LAST_ID_IN_GROUP),
        (b"$", false) => Ok(stream.metadata.last_id),
        (b">", true) => Ok(Id::MAX),
        (b">", false) => Err(NEW_WITHOUT_GROUP),
        _ => Id::parse(text),
    }
}

/// The ranks of the entries after `id`, up to the request's count.
fn behind(
    stream: &Stream<'_>,
    id: Id,
    options: &Options,
    portion: Option<&mut Portion>,
) -> Result<Range<u64>, RunError> {
    let ranks = first(stream.rank_behind(id)?..stream.length(), options.count());
    match portion {
        Some(portion) => stream.admitted(ranks, portion),
        None => Ok(ranks),
    }
}

/// Delivers to a consumer the entries that are new to its group, or its own pending entries with
/// ids greater than `after`.
fn deliver(
    run: &mut Run<'_>,
    options: &Options,
    member: &GroupMember,
    stream: &mut Stream<'_>,
    after: Id,
    portion: Option<&mut Portion>,
) -> Result<Option<Selection>, RunError> {
    let mut group = stream.group(member.group.clone())?.ok_or(GROUP_GONE)?;
    if let Some(start) = after.next() {
        return deliver_again(run, options, member, stream, &group, start, portion).map(Some);
    }
    let ranks = behind(stream, group.last_id, options, portion)?;
    if ranks.is_empty() {
        return Ok(None);
    }
    let count = ranks.end - ranks.start;
    check_reply(run, count * DELIVERED_BYTES_MIN)?;
    if !options.skips_pending {
        check_stored(run, count * PENDING_BYTES)?;
    }
    let owner = stream.see_consumer(run, &group, &member.consumer)?;
    let delivered_ms = run.now_ms();
    for id in stream.ids(ranks.clone())? {
        advance(stream, &mut group, id);
        if !options.skips_pending {
            stream.put_pending(&group, PendingEntry { id, owner, delivered_ms, deliveries: 1 })?;
        }
        run.check()?;
    }
    stream.put_group(&group)?;
    Ok(Some(Selection::Ranks(ranks)))
}

fn deliver_again(
    run: &mut Run<'_>,
    options: &Options,
    member: &GroupMember,
    stream: &mut Stream<'_>,
    group: &Group,
    start: Id,
    mut portion: Option<&mut Portion>,
) -> Result<Selection, RunError> {
    let owner = stream.see_consumer(run, group, &member.consumer)?;
    let mut range = stream.pending_between(group, Some(owner), start, Id::MAX)?;
    range.ranks = first(range.ranks, options.count());
    match &mut portion {
        // An empty history would tell the consumer that none of its entries is pending.
        Some(portion) => portion.admit_next(),
        None => check_reply(run, (range.ranks.end - range.ranks.start) * DELIVERED_BYTES_MIN)?,
    }
    let (mut ids, mut existing) = (Vec::new(), Vec::new());
    for pending in stream.pending_in(group, &range) {
        let pending = pending?;
        let fields = stream.fields(pending.id)?;
        if let Some(portion) = &mut portion
            && !portion.admits(pending.id, fields.as_deref())?
        {
            break;
        }
        ids.push(pending.id);
        existing.extend(fields.map(|_| pending));
        check_stored(run, existing.len() as u64 * PENDING_BYTES)?;
    }
    for pending in existing {
        let (delivered_ms, deliveries) = (run.now_ms(), pending.deliveries.wrapping_add(1));
        stream.put_pending(group, PendingEntry { delivered_ms, deliveries, ..pending })?;
        run.check()?;
    }
    Ok(Selection::Listed(ids))
}

fn write_parts(
    run: &mut Run<'_>,
    streams: &Streams<'_>,
    parts: Vec<(&Bytes, Selection)>,
) -> RunResult {
    let is_map = run.protocol == Protocol::Resp3;
    if is_map {
        run.replies().map(parts.len());
    } else {
        run.replies().array(parts.len());
    }
    for (name, part) in parts {
        if !is_map {
            run.replies().array(2);
        }
        run.replies().bulk(name);
        match part {
            Selection::Ranks(ranks) => streams[name].write_range(run, ranks, false)?,
            Selection::Listed(ids) => streams[name].write_listed(run, &ids)?,
        }
    }
    Ok(())
}

/// Blocks the client. For later attempts, each `$` is replaced by the id that it means now.
fn block(run: &mut Run<'_>, options: &Options, stream_reads: &[StreamRead]) {
    let arguments = (!options.has_waited).then(|| {
        let mut all: Vec<Bytes> =
            (0..run.arguments.len()).map(|at| run.arguments.share(at)).collect();
        for (id, stream_read) in all[options.keys.end..].iter_mut().zip(stream_reads) {
            if *id == "$" {
                *id = stream_read.after.to_string().into();
            }
        }
        all.insert(1, Bytes::from_static(WAITED.as_bytes()));
        all
    });
    run.block(Blocking { timeout: options.timeout, arguments });
}

//! `XADD`, `XDEL` and `XSETID`: adding and deleting entries, and setting a stream's last id.

use super::id::{Id, NewId};
use super::record::encode_fields;
use super::stream::Stream;
use super::trim::Trim;
use crate::call::{Run, RunResult};
use crate::error::CommandError;
use crate::error_text::{STREAM_ID_TOO_SMALL, STREAM_IDS_EXHAUSTED};

fn refuse(text: &'static str) -> RunResult {
    Err(CommandError::fixed(text).into())
}

pub fn xadd(run: &mut Run<'_>) -> RunResult {
    let arguments = run.arguments;
    let (mut trim, mut creates, mut wanted, mut index) = (Trim::default(), true, None, 2);
    while wanted.is_none() && index < arguments.len() {
        if let Some(next) = trim.read_option(run, index)? {
            index = next;
            continue;
        }
        if run.is(index, "nomkstream") {
            creates = false;
        } else {
            wanted = Some(NewId::parse(arguments.get(index))?);
        }
        index += 1;
    }
    trim.check(false)?;
    let strings = arguments.len() - index;
    let wanted = wanted.filter(|_| strings > 0 && strings.is_multiple_of(2));
    let wanted = wanted.ok_or_else(|| CommandError::arity("xadd"))?;
    if wanted == NewId::Exactly(Id::ZERO) {
        return refuse("ERR The ID specified in XADD must be greater than 0-0");
    }
    let mut stream = Stream::open(run, 1)?;
    if !stream.exists() && !creates {
        run.replies().null();
        return Ok(());
    }
    if stream.metadata.last_id == Id::MAX {
        return refuse(STREAM_IDS_EXHAUSTED);
    }
    let Some(id) = wanted.after(stream.metadata.last_id, run.now_ms()) else {
        return refuse(STREAM_ID_TOO_SMALL);
    };
    let fields = encode_fields(strings, arguments.iter_from(index));
    stream.append(id, &fields)?;
    stream.notify(run, "xadd");
    trim.apply(run, &mut stream, fields.len())?;
    id.write(&mut run.replies());
    stream.save(run)
}

pub fn xdel(run: &mut Run<'_>) -> RunResult {
    let mut stream = Stream::open(run, 1)?;
    let mut deleted = 0;
    if stream.exists() {
        for id in run.arguments.iter_from(2) {
            deleted += i64::from(stream.delete(Id::parse(id)?)?);
        }
    }
    run.replies().integer(deleted);
    if deleted == 0 {
        return Ok(());
    }
    stream.notify(run, "xdel");
    stream.save(run)
}

pub fn xsetid(run: &mut Run<'_>) -> RunResult {
    let arguments = run.arguments;
    let id = Id::parse(arguments.get(2))?;
    let (mut entries_added, mut max_deleted_id) = (None, Id::ZERO);
    for index in (3..arguments.len()).step_by(2) {
        let has_value = index + 1 < arguments.len();
        if has_value && run.is(index, "entriesadded") {
            let added = run.integer(index + 1)?;
            if added < 0 {
                return refuse("ERR entries_added must be positive");
            }
            entries_added = Some(added);
        } else if has_value && run.is(index, "maxdeletedid") {
            max_deleted_id = Id::parse(arguments.get(index + 1))?;
            if id < max_deleted_id {
                return refuse(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                );
            }
        } else {
            return Err(CommandError::SYNTAX.into());
        }
    }
    let mut stream = Stream::open(run, 1)?;
    if !stream.exists() {
        return Err(CommandError::NO_SUCH_KEY.into());
    }
    if stream.newest()?.is_some_and(|(newest, _)| id < newest) {
        return refuse("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    if entries_added.is_some_and(|added| (added as u64) < stream.length()) {
        return refuse(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    let metadata = &mut stream.metadata;
    metadata.last_id = id;
    metadata.entries_added = entries_added.unwrap_or(metadata.entries_added);
    if max_deleted_id != Id::ZERO {
        metadata.max_deleted_id = max_deleted_id;
    }
    run.replies().ok();
    stream.notify(run, "xsetid");
    stream.save(run)
}

//! `FLOTILLA.RANGE`: reads rows in key order, with their values.
//!
//! Invariants:
//!
//! * A reply contains all rows between the requested start and the returned next key that the user
//!   may read. It may contain fewer rows than requested, even none, although more follow.
//! * Each page is a linearizable read of one shard; the pages of a reply are not one snapshot.
//! * Keys are left out only if the client permits it, and only those of a whole shard, which the
//!   reply names.
//! * A key that is hidden from the user is never revealed, neither as the next key nor as a shard
//!   boundary.
//!
//! What is absent: cursors in the server's memory. The next position is a key, which is valid at
//! any node and at any time.

use super::answer::CompoundAnswer;
use super::arguments::integer;
use super::command::{Command, NO_KEYS, commands};
use super::filtered_scan::{
    FilteredPage, PageFailure, read_filtered, restrict_ranges, restricted_user,
};
use super::partial::unavailable_shard;
use super::plan::{Compound, Plan, RangeRead};
use crate::acl::User;
use crate::backend::Backend;
use crate::codec::Arguments;
use crate::context::ServerContext;
use crate::database::Scope;
use crate::error::CommandError;
use crate::error_text::EXCEEDS_LIMIT;
use bytes::Bytes;
use flotilla_router::PageOptions;
use flotilla_shard::KeyRange;
use std::sync::Arc;
use std::time::Instant;

/// Default number of rows in a reply.
const ROWS_DEFAULT: i64 = 100;

/// Maximum number of rows in a reply.
const ROWS_MAX: i64 = 10_000;

/// A reply ends after the row with which its keys and values reach this many bytes.
const BYTES_MAX: usize = 1 << 20;

/// Maximum number of pages for one reply, so that it ends soon even over many empty shards.
const PAGES_MAX: u32 = 64;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "flotilla.range" -3 [readonly] NO_KEYS Data(range).of_all_shards().not_in_scripts() "7.0.0" "O(N) with N rows read" "Reads rows in the order of their keys.";
    }
};

/// `FLOTILLA.RANGE start end [LIMIT rows | COUNT] [PARTIAL]`
fn range(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let start = bound(scope, arguments, 1)?;
    let end = bound(scope, arguments, 2)?;
    let (mut rows, mut is_partial, mut counts) = (None, false, false);
    let mut index = 3;
    while index < arguments.len() {
        let option = arguments.get(index);
        if option.eq_ignore_ascii_case(b"partial") {
            is_partial = true;
            index += 1;
        } else if option.eq_ignore_ascii_case(b"count") {
            counts = true;
            index += 1;
        } else if option.eq_ignore_ascii_case(b"limit") && index + 1 < arguments.len() {
            rows = Some(integer(arguments, index + 1)?);
            index += 2;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if rows.is_some_and(|rows| rows < 1) {
        return Err(CommandError::fixed("ERR the limit must be positive"));
    }
    let ranges = scope.database.keys_between(start, (!end.is_empty()).then_some(end));
    match (counts, rows, scope.viewer) {
        (false, ..) => {}
        (true, Some(_), _) => return Err(CommandError::SYNTAX),
        // Counts of small ranges would reveal hidden keys.
        (true, _, Some(_)) => {
            return Err(CommandError::fixed(
                "NOPERM COUNT is only for users who may know all keys",
            ));
        }
        _ if is_partial => return Ok(Plan::Compound(Compound::CountPartial(ranges))),
        _ => return Ok(Plan::Compound(Compound::Count(ranges, None))),
    }
    let rows_max = rows.unwrap_or(ROWS_DEFAULT).min(ROWS_MAX) as u32;
    let (database, viewer) = (scope.database, scope.viewer.cloned());
    let read = RangeRead { database, ranges, rows_max, is_partial, viewer };
    Ok(Plan::Compound(Compound::Range(read)))
}

/// The argument at `index` as a bound: a key, or the position directly after one.
fn bound(scope: Scope<'_>, arguments: &Arguments, index: usize) -> Result<Bytes, CommandError> {
    let (bytes, bytes_max) = (arguments.get(index).len(), scope.options.key_bytes_max + 1);
    if bytes > bytes_max {
        return Err(CommandError::request(format!(
            "ERR the bound of {bytes} bytes {EXCEEDS_LIMIT} {bytes_max}"
        )));
    }
    Ok(arguments.share(index))
}

pub async fn run_range<B: Backend>(
    context: Arc<ServerContext<B>>,
    read: RangeRead,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    if let Some(user) = restricted_user(&read.viewer) {
        return run_limited(&context.backend, &read, user, deadline).await;
    }
    let RangeRead { database, mut ranges, mut rows_max, is_partial, viewer } = read;
    let mut missing = None;
    let mut rows = Vec::new();
    let mut bytes_left = BYTES_MAX;
    let (mut pages, late) = (0, super::filtered_scan::halfway_to(deadline));
    while rows_max > 0
        && bytes_left > 0
        && pages < PAGES_MAX
        && (pages == 0 || Instant::now() < late)
        && let Some(range) = ranges.take(false)
    {
        let bytes_max = bytes_left as u64;
        let options = PageOptions { rows_max, bytes_max, reverse: false, keys_only: false };
        let page = match context.backend.page(range.clone(), options, deadline).await {
            Ok(page) => page,
            // Earlier pages may have used up the time, so leave it to the next request to find out
            // whether the shard is unavailable.
            Err(_) if is_partial && pages > 0 => {
                ranges.put_back(Some(range), false);
                break;
            }
            Err(error) => {
                let shard = unavailable_shard(&context.backend, &range.start, &error);
                let Some(shard) = shard.filter(|_| is_partial) else {
                    return Err(CommandError::of_route(&error, false));
                };
                ranges.put_back(Some(range), false);
                ranges.skip(&shard);
                missing = Some(shard);
                break;
            }
        };
        pages += 1;
        rows_max = rows_max.saturating_sub(page.rows.len() as u32);
        for (key, entry) in page.rows {
            bytes_left = bytes_left.saturating_sub(key.len() + entry.value.len());
            let key = database.shown(key);
            if viewer.as_ref().is_none_or(|user| user.may_read(&key, "flotilla.range")) {
                rows.push((key, entry));
            }
        }
        ranges.put_back(page.rest, false);
    }
    let next = ranges.start().map(|next| database.shown(next.clone()));
    Ok(CompoundAnswer::Rows { next, rows, missing })
}

/// As `run_range`, for a user whose ACL rules hide some keys.
async fn run_limited(
    backend: &impl Backend,
    read: &RangeRead,
    user: &User,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let RangeRead { database, rows_max, is_partial, .. } = *read;
    let mut ranges = restrict_ranges(read.ranges.clone(), database, Some(user));
    let bytes_max = BYTES_MAX as u64;
    let options = PageOptions { rows_max, bytes_max, reverse: false, keys_only: false };
    let FilteredPage { mut rows, mut next, failure } =
        read_filtered(backend, database, user, ranges.clone(), options, deadline).await;
    let mut missing = None;
    // If some rows were read, return them, and leave it to the next request to find out whether the
    // shard is unavailable.
    if let Some(PageFailure { error, range, was_late }) =
        failure.filter(|_| !is_partial || rows.is_empty())
    {
        let shard =
            unavailable_shard(backend, &range.start, &error).filter(|_| is_partial && !was_late);
        let Some(end) = shard.and_then(|shard| shard.clip(&range)).map(|gap| gap.end) else {
            return Err(CommandError::of_route(&error, false));
        };
        let border = end.clone().filter(|_| end != range.end);
        if border.is_some_and(|border| !user.may_know(&database.shown(border))) {
            return Err(CommandError::fixed(
                "NOPERM a shard does not respond, and this user may not know the key at which it ends: retry \
                 later, or ask as a user who may know all keys",
            ));
        }
        let gap = KeyRange { start: next.unwrap_or_default(), end };
        ranges.skip(&gap);
        (next, missing) = (ranges.start().cloned(), Some(gap));
    }
    rows.retain(|(key, _)| user.may_read(key, "flotilla.range"));
    Ok(CompoundAnswer::Rows { next: next.map(|next| database.shown(next)), rows, missing })
}

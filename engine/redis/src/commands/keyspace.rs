//! Commands on all keys of a database: `SCAN`, `KEYS`, `DBSIZE` and the like.

use super::answer::CompoundAnswer;
use super::arguments::integer;
use super::command::{Command, NO_KEYS, commands};
use super::filtered_scan::{
    FilteredPage, halfway_to, read_filtered, restrict_ranges, restricted_user,
};
use super::partial::{missing_shards_error, unavailable_shard};
use super::plan::{CallAction, Compound, KeysForm, Plan, Scan, Viewer};
use crate::acl::User;
use crate::backend::Backend;
use crate::codec::Arguments;
use crate::context::ServerContext;
use crate::cursor::{self, CursorServer as _};
use crate::database::{Database, KeyRanges, Scope};
use crate::error::CommandError;
use crate::glob::Glob;
use bytes::Bytes;
use flotilla_router::{PageOptions, RouteError};
use flotilla_shard::KeyRange;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of keys that one `SCAN` request reads, regardless of its `COUNT`.
const SCAN_KEYS_MAX: i64 = 10_000;

/// Approximate size of the keys in one page of a scan.
const SCAN_PAGE_BYTES: u64 = 1 << 20;

/// Maximum number of pages for one `SCAN` request, so that it ends soon even over many empty
/// shards.
const SCAN_PAGES_MAX: u32 = 64;

/// Number of keys in one page of `KEYS`.
const PAGE_KEYS: u32 = 4096;

/// How long keys are matched against a pattern before the task yields.
const MATCHING_TURN: Duration = Duration::from_millis(1);

/// Up to this number of keys, `RANDOMKEY` chooses uniformly.
const RANDOM_KEYS: u32 = 128;

/// How many random picks `RANDOMKEY` makes before it scans for the first key that is visible to the
/// user.
const RANDOM_TRIES: u32 = 16;

/// Maximum number of refinements of `RANDOMKEY`, each by one more byte of the keys.
const RANDOM_DEPTH: u32 = 64;

/// One refinement of `RANDOMKEY` lists keys for at most this part of the time that is left.
const RANDOM_TIME_PARTS: u32 = 32;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "server" {
        "dbsize"    1 [readonly fast] NO_KEYS Data(|scope, _| Ok(Plan::Compound(Compound::Count(scope.database.keys(), scope.viewer.cloned()))))
            .of_all_shards().in_scripts(|_, _| keys_in_script(None, KeysForm::Count))
            "1.0.0" "O(N) with N keys: they are counted" "Counts the keys.";
        "flushall" -1 [write]         NO_KEYS Data(|_, arguments| flush(KeyRanges::all(), arguments)).of_all_shards().not_in_scripts()
            "1.0.0" "O(N) with N shards" "Removes all keys of all databases.";
        "flushdb"  -1 [write]         NO_KEYS Data(|scope, arguments| flush(scope.database.keys(), arguments)).of_all_shards().not_in_scripts()
            "1.0.0" "O(N) with N shards" "Removes all keys of the database.";
    }
    "generic" {
        "keys"       2 [readonly] NO_KEYS Data(keys).of_all_shards().in_scripts(|_, arguments| keys_in_script(Some(Glob::new(arguments.get(1))), KeysForm::List))
            "1.0.0" "O(N) with N keys" "Lists all keys that match a pattern.";
        "randomkey"  1 [readonly] NO_KEYS Data(|scope, _| Ok(Plan::Compound(Compound::RandomKey(scope.database, scope.viewer.cloned()))))
            .of_all_shards().in_scripts(|_, _| keys_in_script(None, KeysForm::Random))
            "1.0.0" "O(1): a few reads of groups" "Returns some key.";
        "scan"      -2 [readonly] NO_KEYS Stateful(|request| Ok(Plan::Compound(Compound::Scan(scan(request.scope(), request.arguments)?))))
            .in_scripts(|scope, arguments| scan(scope, arguments).map(CallAction::Scan))
            "2.8.0" "O(COUNT) for each call" "Lists keys, some at a time.";
    }
};

fn flush(ranges: KeyRanges, arguments: &Arguments) -> Result<Plan, CommandError> {
    let known = match arguments.len() {
        1 => true,
        2 => ["sync", "async"]
            .iter()
            .any(|mode| arguments.get(1).eq_ignore_ascii_case(mode.as_bytes())),
        _ => false,
    };
    if known { Ok(Plan::Compound(Compound::Clear(ranges))) } else { Err(CommandError::SYNTAX) }
}

fn scan(scope: Scope<'_>, arguments: &Arguments) -> Result<Scan, CommandError> {
    let cursor = parse_cursor(arguments.get(1))?;
    let mut pattern = None;
    let mut count = 10;
    let mut kind = None;
    let mut index = 2;
    while index < arguments.len() {
        if index + 1 == arguments.len() {
            return Err(CommandError::SYNTAX);
        }
        let option = arguments.get(index);
        if option.eq_ignore_ascii_case(b"count") {
            count = integer(arguments, index + 1)?;
            if count < 1 {
                return Err(CommandError::SYNTAX);
            }
        } else if option.eq_ignore_ascii_case(b"match") {
            pattern = Some(Glob::new(arguments.get(index + 1)));
        } else if option.eq_ignore_ascii_case(b"type") {
            kind = Some(Bytes::from(arguments.get(index + 1).to_ascii_lowercase()));
        } else {
            return Err(CommandError::SYNTAX);
        }
        index += 2;
    }
    let rows_max = count.min(SCAN_KEYS_MAX) as u32;
    Ok(Scan {
        database: scope.database,
        cursor,
        pattern,
        kind,
        rows_max,
        viewer: scope.viewer.cloned(),
    })
}

/// Parses a cursor as Redis does: an unsigned number with an optional plus sign; an empty string is
/// 0.
pub fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    const INVALID: CommandError = CommandError::fixed("ERR invalid cursor");
    let digits = text.strip_prefix(b"+").unwrap_or(text);
    if text.is_empty() {
        return Ok(0);
    }
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(INVALID);
    }
    let digits = std::str::from_utf8(digits).map_err(|_| INVALID)?;
    digits.parse().map_err(|_| INVALID)
}

fn keys(scope: Scope<'_>, arguments: &Arguments) -> Result<Plan, CommandError> {
    let pattern = Glob::new(arguments.get(1));
    let (database, viewer) = (scope.database, scope.viewer.cloned());
    Ok(Plan::Compound(Compound::Keys { database, pattern, viewer }))
}

fn keys_in_script(pattern: Option<Glob>, form: KeysForm) -> Result<CallAction, CommandError> {
    Ok(CallAction::Keys { pattern, form })
}

pub async fn run_scan<B: Backend>(
    context: Arc<ServerContext<B>>,
    scan: Scan,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let Scan { database, cursor, pattern, kind, rows_max, viewer } = scan;
    let user = restricted_user(&viewer);
    let owner = user.filter(|_| context.has_owners());
    let prefix = pattern.as_ref().map(Glob::literal_prefix).unwrap_or_default();
    let mut ranges = restrict_ranges(database.keys_with(&prefix), database, user);
    if cursor != 0 {
        ranges.skip_to(&position(&context, cursor, owner, deadline).await?);
    }
    let FilteredPage { rows, next, failure } = match user {
        Some(user) => {
            let options = page_options(rows_max, false);
            read_filtered(&context.backend, database, user, ranges, options, deadline).await
        }
        None => read_all(&context, database, ranges, rows_max, deadline).await?,
    };
    if let Some(unread) = failure {
        return Err(CommandError::of_route(&unread.error, false));
    }
    let found =
        rows.into_iter().filter(|(_, row)| kind.as_ref().is_none_or(|it| it == row.kind.name()));
    let mut keys: Vec<Bytes> = found.map(|(key, _)| key).collect();
    if let Some(pattern) = &pattern {
        keys = matching(keys, pattern, deadline).await?;
    }
    let cursor =
        next.map_or(0, |next| context.server.cursors.issue(&cursor::position(owner, &next)));
    Ok(CompoundAnswer::ScannedKeys { cursor, keys })
}

/// The next rows of a scan, for a user who may see all keys.
async fn read_all<B: Backend>(
    context: &ServerContext<B>,
    database: Database,
    mut ranges: KeyRanges,
    mut rows_max: u32,
    deadline: Instant,
) -> Result<FilteredPage, CommandError> {
    let (mut rows, mut pages, late) = (Vec::new(), 0, halfway_to(deadline));
    while rows_max > 0
        && pages < SCAN_PAGES_MAX
        && (pages == 0 || Instant::now() < late)
        && let Some(range) = ranges.take(false)
    {
        let (found, rest) = page_of_rows(context, range, None, rows_max, false, deadline).await?;
        ranges.put_back(rest, false);
        pages += 1;
        rows_max = rows_max.saturating_sub(found.len() as u32);
        rows.extend(found.into_iter().map(|(key, row)| (database.shown(key), row)));
    }
    Ok(FilteredPage { rows, next: ranges.start().cloned(), failure: None })
}

/// Resolves a `SCAN` cursor, which another node may have issued, to the next key. If `owner` is
/// set, the cursors of other users count as unknown.
async fn position<B: Backend>(
    context: &ServerContext<B>,
    cursor: u64,
    owner: Option<&User>,
    deadline: Instant,
) -> Result<Bytes, CommandError> {
    let found = match (context.server.cursors.resume(cursor), cursor::issuer(cursor)) {
        (None, Some(issuer)) => context.backend.position(cursor, issuer, deadline).await,
        (here, _) => here,
    };
    found.and_then(|found| cursor::next_key(owner, &found)).ok_or_else(|| unknown_cursor(cursor))
}

/// The error for a cursor without a position.
pub fn unknown_cursor(cursor: u64) -> CommandError {
    let text = format!(
        "ERR cursor {cursor} is not known here: the node that issued it cannot be asked, has been \
         restarted since, or issued it too long ago; begin again with cursor 0"
    );
    CommandError::request(text)
}

/// All matching keys of a database, if they fit into a reply.
pub async fn run_keys<B: Backend>(
    context: Arc<ServerContext<B>>,
    database: Database,
    pattern: Glob,
    viewer: Viewer,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let bytes_max = context.server.options.reply_bytes_max;
    let mut keys: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    let user = restricted_user(&viewer);
    let mut ranges = restrict_ranges(database.keys_with(&pattern.literal_prefix()), database, user);
    while let Some(range) = ranges.take(false) {
        let (found, rest) = page_of_keys(&context, range, user, PAGE_KEYS, false, deadline).await?;
        ranges.put_back(rest, false);
        let found = found.into_iter().map(|key| database.shown(key));
        let found = found.filter(|key| user.is_none_or(|user| user.may_know(key)));
        for key in matching(found, &pattern, deadline).await? {
            bytes += key.len() + size_of::<Bytes>();
            keys.push(key);
        }
        if bytes > bytes_max {
            return Err(CommandError::request(format!(
                "ERR the keys exceed the limit of {bytes_max} bytes in one reply; use SCAN"
            )));
        }
    }
    Ok(CompoundAnswer::Keys(keys))
}

/// The `keys` that match `pattern`. Long keys may take milliseconds each, so the task yields in
/// between.
async fn matching(
    keys: impl IntoIterator<Item = Bytes>,
    pattern: &Glob,
    deadline: Instant,
) -> Result<Vec<Bytes>, CommandError> {
    let mut matching = Vec::new();
    let mut begun = Instant::now();
    for key in keys {
        if pattern.matches(&key) {
            matching.push(key);
        }
        let now = Instant::now();
        if now > deadline {
            return Err(CommandError::of_route(
                &RouteError::Timeout { maybe_committed: false },
                false,
            ));
        }
        if now - begun > MATCHING_TURN {
            tokio::task::yield_now().await;
            begun = Instant::now();
        }
    }
    Ok(matching)
}

async fn page_of_keys<B: Backend>(
    context: &ServerContext<B>,
    range: KeyRange,
    user: Option<&User>,
    rows_max: u32,
    reverse: bool,
    deadline: Instant,
) -> Result<(Vec<Bytes>, Option<KeyRange>), CommandError> {
    let (rows, rest) = page_of_rows(context, range, user, rows_max, reverse, deadline).await?;
    Ok((rows.into_iter().map(|(key, _)| key).collect(), rest))
}

fn page_options(rows_max: u32, reverse: bool) -> PageOptions {
    PageOptions { rows_max, bytes_max: SCAN_PAGE_BYTES, reverse, keys_only: true }
}

/// Reads one page of rows without their values, and returns the rest of the range. The rows are not
/// filtered: a restricted `user` only keeps shard boundaries out of the error.
async fn page_of_rows<B: Backend>(
    context: &ServerContext<B>,
    range: KeyRange,
    user: Option<&User>,
    rows_max: u32,
    reverse: bool,
    deadline: Instant,
) -> Result<(Vec<(Bytes, flotilla_shard::Entry)>, Option<KeyRange>), CommandError> {
    let options = page_options(rows_max, reverse);
    let start = range.start.clone();
    let page = context.backend.page(range, options, deadline).await.map_err(|error| {
        match unavailable_shard(&context.backend, &start, &error).filter(|_| !reverse) {
            Some(shard) => missing_shards_error(&error, &[shard], user),
            None => CommandError::of_route(&error, false),
        }
    })?;
    Ok((page.rows, page.rest))
}

/// Up to `keys_max` keys from the start of `ranges`, or from the end if `reverse`, and whether
/// these are all.
async fn some_keys<B: Backend>(
    context: &ServerContext<B>,
    mut ranges: KeyRanges,
    user: Option<&User>,
    keys_max: u32,
    reverse: bool,
    deadline: Instant,
) -> Result<(Vec<Bytes>, bool), CommandError> {
    // Listing keys reads their values, which may be large.
    let late =
        Instant::now() + deadline.saturating_duration_since(Instant::now()) / RANDOM_TIME_PARTS;
    let mut keys = Vec::new();
    while let Some(range) = ranges.take(reverse) {
        let missing = keys_max - keys.len() as u32;
        if missing == 0 || !keys.is_empty() && Instant::now() > late {
            return Ok((keys, false));
        }
        let (found, rest) = page_of_keys(context, range, user, missing, reverse, deadline).await?;
        keys.extend(found);
        ranges.put_back(rest, reverse);
    }
    Ok((keys, true))
}

/// A random key. While there are too many keys, their range is split at a random value of the first
/// differing byte, and the search continues in one part.
async fn random_key<B: Backend>(
    context: &ServerContext<B>,
    database: Database,
    user: Option<&User>,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let mut range = KeyRange::whole();
    let (mut chosen, late) = (None, halfway_to(deadline));
    for _ in 0..RANDOM_DEPTH {
        let ask = |range, keys_max, reverse| {
            let ranges = restrict_ranges(database.clip(range), database, user);
            some_keys(context, ranges, user, keys_max, reverse, deadline)
        };
        let (mut keys, all) = ask(range.clone(), RANDOM_KEYS, false).await?;
        if keys.is_empty() {
            // All keys were removed meanwhile, or there were none.
            break;
        }
        if all {
            chosen = Some(keys.swap_remove(rand::random_range(0..keys.len())));
            break;
        }
        let first = keys.swap_remove(0);
        let last = ask(range.clone(), 1, true).await?.0.pop().unwrap_or_else(|| first.clone());
        let shared = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        let border = border(&first, &last, shared).into();
        let (part, reverse) = if rand::random() {
            (KeyRange { start: border, end: range.end }, false)
        } else {
            (KeyRange { start: range.start, end: Some(border) }, true)
        };
        let key = ask(part, 1, reverse).await?.0.pop().unwrap_or(first);
        let prefix = key.get(..=shared).map(<[u8]>::to_vec);
        chosen = Some(key);
        // Without another byte, this key is the common prefix of all others.
        let Some(prefix) = prefix.filter(|_| Instant::now() < late) else { break };
        range = KeyRange::prefix(prefix);
    }
    Ok(CompoundAnswer::Key(chosen.map(|key| database.shown(key))))
}

/// A random key that is visible to the user. If few keys are, the choice is not uniform.
pub async fn random_visible_key<B: Backend>(
    context: Arc<ServerContext<B>>,
    database: Database,
    viewer: Viewer,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let user = restricted_user(&viewer);
    let Some(viewer) = user else { return random_key(&context, database, None, deadline).await };
    for _ in 0..RANDOM_TRIES {
        let chosen = random_key(&context, database, user, deadline).await?;
        let is_found = match &chosen {
            CompoundAnswer::Key(Some(key)) => viewer.may_know(key),
            _ => true,
        };
        if is_found {
            return Ok(chosen);
        }
    }
    let mut ranges = restrict_ranges(database.keys(), database, user);
    while let Some(range) = ranges.take(false) {
        let (found, rest) = page_of_keys(&context, range, user, PAGE_KEYS, false, deadline).await?;
        ranges.put_back(rest, false);
        let mut found = found.into_iter().map(|key| database.shown(key));
        if let Some(key) = found.find(|key| viewer.may_know(key)) {
            return Ok(CompoundAnswer::Key(Some(key)));
        }
    }
    Ok(CompoundAnswer::Key(None))
}

/// A random split point between the keys `first` and `last`: their common prefix of `shared` bytes,
/// followed by a random byte.
fn border(first: &[u8], last: &[u8], shared: usize) -> Vec<u8> {
    let at = |key: &[u8]| key.get(shared).copied().unwrap_or(0);
    let byte = rand::random_range(at(first)..=at(last).max(at(first)));
    [&first[..shared], &[byte]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_as_redis_reads_them() {
        for (text, cursor) in
            [("0", 0), ("", 0), ("+0", 0), ("007", 7), ("18446744073709551615", u64::MAX)]
        {
            assert_eq!(parse_cursor(text.as_bytes()), Ok(cursor), "{text}");
        }
        for text in ["x", " 1", "1 ", "0x1", "+", "-", "18446744073709551616"] {
            let error = parse_cursor(text.as_bytes()).unwrap_err();
            assert_eq!(&*error.text, b"ERR invalid cursor", "{text}");
        }
    }
}

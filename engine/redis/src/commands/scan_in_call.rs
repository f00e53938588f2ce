//! `SCAN` in a script or transaction: one step on the rows of the call, with the cursors of any other `SCAN`.
//!
//! A step that finds enough keys in one shard does not touch the next, so it needs no transaction across shards.

use super::filtered_scan::{restrict_ranges, restricted_user};
use super::keyspace::unknown_cursor;
use super::plan::Scan;
use crate::backend::Backend;
use crate::call::{Execution, RunError, RunResult};
use crate::codec::Replies;
use crate::context::ServerContext;
use crate::cursor::{self, CursorServer, Cursors};
use crate::database::KeyRanges;
use crate::glob::Glob;
use crate::info::UserScoping;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::calls::deadline;
use flotilla_shard::machine::OverlayError;
use flotilla_shard::{KeyRange, pages};
use futures_util::future::BoxFuture;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long a call waits for the node that has issued a cursor.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

impl<B: Backend> CursorServer for ServerContext<B> {
    fn cursors(&self) -> &Cursors {
        &self.server.cursors
    }

    fn has_owners(&self) -> bool {
        matches!(self.server.info.user_scoping(), UserScoping::On { .. })
    }

    fn ask_issuer(&self, cursor: u64, issuer: u64) -> BoxFuture<'static, Option<Bytes>> {
        Box::pin(self.backend.position(cursor, issuer, Instant::now() + LOOKUP_TIMEOUT))
    }
}

/// Executes one step of a scan.
pub fn execute(execution: &mut Execution<'_>, scan: &Scan, replies: &mut Replies<'_>) -> RunResult {
    let user = restricted_user(&scan.viewer);
    let prefix = scan.pattern.as_ref().map(Glob::literal_prefix).unwrap_or_default();
    let mut ranges = restrict_ranges(scan.database.keys_with(&prefix), scan.database, user);
    let Some((server, runtime)) = execution.scans.server() else {
        // A node without a Redis server has no cursors. All keys at once are a valid last step of any scan.
        write(replies, 0, &list(execution, scan, ranges, u32::MAX)?.0);
        return Ok(());
    };
    let owner = user.filter(|_| server.has_owners());
    if scan.cursor != 0 {
        let found = position(&*server, &runtime, scan.cursor, execution.until)?;
        let start = found.and_then(|found| cursor::next_key(owner, &found));
        ranges.skip_to(&start.ok_or_else(|| unknown_cursor(scan.cursor))?);
        execution.scans.note_used(scan.cursor, server.cursors());
    }
    let (keys, next) = list(execution, scan, ranges, scan.rows_max)?;
    let next = next.map(|next| cursor::position(owner, &next));
    write(replies, next.map_or(0, |next| execution.scans.issue(&next, server.cursors())), &keys);
    Ok(())
}

fn write(replies: &mut Replies<'_>, cursor: u64, keys: &[Bytes]) {
    replies.array(2);
    replies.bulk(cursor.to_string().as_bytes());
    replies.array(keys.len());
    keys.iter().for_each(|key| replies.bulk(key));
}

/// The position of a cursor. If another node has issued it, the call's thread waits for that node, at most `until` then.
fn position(
    server: &dyn CursorServer,
    runtime: &Handle,
    cursor: u64,
    until: Instant,
) -> Result<Option<Bytes>, RunError> {
    let asked = match (server.cursors().resume(cursor), cursor::issuer(cursor)) {
        (None, Some(issuer)) => server.ask_issuer(cursor, issuer),
        (here, _) => return Ok(here),
    };
    let (sender, answer) = mpsc::sync_channel(1);
    runtime.spawn(async move { sender.try_send(asked.await) });
    match answer.recv_timeout(until.saturating_duration_since(Instant::now())) {
        Err(RecvTimeoutError::Timeout) => Err(OverlayError::TooLong.into()),
        found => Ok(found.ok().flatten()),
    }
}

/// The matching keys among the first `count` of `ranges` that the user may see, and the stored key to continue from.
fn list(
    execution: &Execution<'_>,
    scan: &Scan,
    mut ranges: KeyRanges,
    mut count: u32,
) -> Result<(Vec<Bytes>, Option<Bytes>), RunError> {
    let (overlay, bytes_max) = (&*execution.overlay, execution.options.reply_bytes_max);
    let (mut keys, mut bytes, mut last) = (Vec::new(), 0, Bytes::new());
    while let Some(range) = ranges.take(false) {
        let here = overlay.range().clip(&range).filter(|here| here.start == range.start);
        let part = match here {
            None if count == 0 => return Ok((keys, Some(KeyRange::successor(&last)))),
            here => here.unwrap_or_else(|| range.clone()),
        };
        let mut visit = |stored: &Bytes| -> Result<bool, RunError> {
            if deadline::has_passed(execution.until) {
                return Err(OverlayError::TooLong.into());
            }
            let key = scan.database.shown(stored.clone());
            if scan.viewer.as_ref().is_some_and(|user| !user.may_know(&key)) {
                return Ok(true);
            }
            let Some(left) = count.checked_sub(1) else { return Ok(false) };
            (count, last) = (left, stored.clone());
            if scan.pattern.as_ref().is_some_and(|pattern| !pattern.matches(&key)) {
                return Ok(true);
            }
            if let Some(name) = &scan.kind {
                let found = overlay.value(&pages::alias(stored.clone()))?;
                if found.is_none_or(|(kind, _)| name != kind.name()) {
                    return Ok(true);
                }
            }
            bytes += key.len();
            keys.push(key);
            if bytes > bytes_max { Err(Limit::ListedKeys { bytes_max }.into()) } else { Ok(true) }
        };
        let mut goes_on = Ok(true);
        overlay.keys(&part, |stored| {
            goes_on = visit(stored);
            matches!(goes_on, Ok(true))
        })?;
        if !goes_on? {
            return Ok((keys, Some(KeyRange::successor(&last))));
        }
        ranges.put_back(Some(range), false);
        ranges.skip(&part);
    }
    Ok((keys, None))
}

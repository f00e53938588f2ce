//! The sizes of results: refusing those that must exceed a limit before they are computed, and replying with those whose
//! length is not known in advance.
//!
//! Invariant: every size that leads to a refusal is a lower bound, so no result that would fit is refused.

use crate::call::{Collection, Run, RunResult};
use crate::codec::Replies;
use crate::limit::Limit;
use flotilla_shard::calls::LARGE_REPLY_BYTES;
use flotilla_shard::calls::allowance::{allows_reply, allows_work};
use flotilla_shard::collection::Tree;
use flotilla_shard::machine::OverlayError;
use flotilla_shard::{ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES};

/// The size of the empty string in a reply.
const STRING_BYTES_MIN: u64 = 6;

/// What most items take in a reply beyond their size in a page.
const ITEM_FRAMING_BYTES: u64 = 32;

/// The bytes by which the reply may still grow.
pub fn reply_room(run: &Run<'_>) -> u64 {
    run.scope.options.reply_bytes_max.saturating_sub(run.out.len()) as u64
}

/// Fails if the reply cannot take `bytes` more.
pub fn check_reply(run: &Run<'_>, bytes: u64) -> RunResult {
    let bytes_max = run.scope.options.reply_bytes_max;
    if bytes > reply_room(run) { Err(Limit::Reply { bytes_max }.into()) } else { Ok(()) }
}

/// As [`check_reply`], for `count` items. If they are large, takes their memory in one piece. A buffer that grows, or whose
/// run ends for lack of memory, leaves blocks that the allocator keeps for a while, and that no budget counts.
pub fn reserve_reply(run: &mut Run<'_>, bytes: u64, count: u64) -> RunResult {
    check_reply(run, bytes)?;
    if bytes > LARGE_REPLY_BYTES as u64 {
        if !allows_reply(run.out.len() + bytes as usize) {
            return Err(OverlayError::TooLong.into());
        }
        let expected = (bytes + (count * ITEM_FRAMING_BYTES).min(bytes)).min(reply_room(run));
        run.out.reserve(expected as usize);
    }
    Ok(())
}

/// Fails if the reply cannot take `count` strings.
pub fn check_strings(run: &Run<'_>, count: u64) -> RunResult {
    check_reply(run, count.saturating_mul(STRING_BYTES_MIN))
}

/// Fails if the reply cannot take `count` items of a tree whose items are no smaller in a reply than in a page.
pub fn check_items(
    run: &mut Run<'_>,
    source: &Collection<'_>,
    tree: Tree,
    count: u64,
) -> RunResult {
    if count > 1 && count == source.len(tree) {
        reserve_reply(run, source.bytes_of(tree), count)?;
    }
    check_strings(run, count)
}

/// Fails if no log entry can hold `bytes`.
pub fn check_stored(run: &Run<'_>, bytes: u64) -> RunResult {
    let of_value = run.scope.options.value_bytes_max as u64 + ENTRY_OVERHEAD_BYTES;
    if bytes > ENTRY_BYTES_MAX.max(of_value) { Err(OverlayError::TooLarge.into()) } else { Ok(()) }
}

/// Takes from the node's budget the `bytes` that the command keeps in memory in all. Without room, the call starts again later.
pub fn reserve(bytes: usize) -> RunResult {
    if allows_work(bytes) { Ok(()) } else { Err(OverlayError::TooLong.into()) }
}

/// An array or set in a reply, whose header is put before its elements once they are written and counted.
pub struct Uncounted {
    start: usize,
    pub count: usize,
}

impl Uncounted {
    pub fn begin(run: &Run<'_>) -> Uncounted {
        Uncounted { start: run.out.len(), count: 0 }
    }

    pub fn end_array(self, run: &mut Run<'_>) -> RunResult {
        self.end(run, |replies, count| replies.array(count))
    }

    pub fn end_set(self, run: &mut Run<'_>) -> RunResult {
        self.end(run, |replies, count| replies.set(count))
    }

    fn end(self, run: &mut Run<'_>, write_header: fn(&mut Replies<'_>, usize)) -> RunResult {
        let end = run.out.len();
        write_header(&mut run.replies(), self.count);
        let header_bytes = run.out.len() - end;
        run.out[self.start..].rotate_right(header_bytes);
        run.check()
    }
}

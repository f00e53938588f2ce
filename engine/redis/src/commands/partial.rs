//! Commands on all keys while some shards are unavailable: partial counts, and errors that name the missing key ranges.
//!
//! Invariant: a partial result is never returned as if it were complete. The client has to ask for one with `PARTIAL`.

use super::answer::CompoundAnswer;
use super::filtered_scan::restricted_user;
use super::plan::Viewer;
use crate::acl::User;
use crate::backend::Backend;
use crate::context::ServerContext;
use crate::database::KeyRanges;
use crate::error::CommandError;
use flotilla_router::RouteError;
use flotilla_shard::KeyRange;
use futures_util::future::{FutureExt, join_all};
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of key ranges that an error names.
const NAMED_MAX: usize = 8;

/// The key range of the shard that holds `key`, if `error` says that the shard does not respond.
pub fn unavailable_shard(
    backend: &impl Backend,
    key: &[u8],
    error: &RouteError,
) -> Option<KeyRange> {
    let is_silent = matches!(error, RouteError::NoLeader { .. } | RouteError::Timeout { .. });
    is_silent.then(|| backend.shard_range(key)).flatten()
}

/// The error of a read that needs the unavailable `shards`: it names their ranges and suggests
/// `PARTIAL`. Shard boundaries reveal key names, so a `restricted_user` gets only the plain
/// `error`.
pub fn missing_shards_error(
    error: &RouteError,
    shards: &[KeyRange],
    restricted_user: Option<&User>,
) -> CommandError {
    let mut error = CommandError::of_route(error, false);
    if restricted_user.is_some() {
        return error;
    }
    let name = |shard: &KeyRange| {
        let end = shard.end.as_deref().unwrap_or_default();
        format!("from \"{}\" to \"{}\"", shard.start.escape_ascii(), end.escape_ascii())
    };
    let mut named: Vec<String> = shards.iter().take(NAMED_MAX).map(name).collect();
    if shards.len() > NAMED_MAX {
        named.push(format!("of {} more shards", shards.len() - NAMED_MAX));
    }
    let advice = format!(
        ". Missing are the keys {}. FLOTILLA.RANGE \"\" \"\" PARTIAL reads the others, and counts them with COUNT",
        named.join(", ")
    );
    error.text.to_mut().extend(advice.bytes());
    error
}

/// Counts the keys of all shards concurrently. If `is_partial`, shards that do not respond are
/// skipped and listed in the result.
pub fn count<B: Backend>(
    context: Arc<ServerContext<B>>,
    mut ranges: KeyRanges,
    viewer: Viewer,
    is_partial: bool,
    deadline: Instant,
) -> impl Future<Output = Result<CompoundAnswer, CommandError>> + Send + use<B> {
    let backend = &context.backend;
    let (mut starts, mut counts) = (Vec::new(), Vec::new());
    while let Some(range) = ranges.take(false) {
        let own = backend.shard_range(&range.start).and_then(|shard| shard.clip(&range));
        let own = own.unwrap_or_else(|| range.clone());
        ranges.put_back(Some(range), false);
        ranges.skip(&own);
        starts.push(own.start.clone());
        counts.push(backend.count(own, deadline).boxed());
    }
    async move {
        let (mut keys, mut missing, mut failure) = (0, Vec::new(), None);
        for (start, count) in starts.into_iter().zip(join_all(counts).await) {
            match count {
                Ok(count) => keys += count,
                Err(error) => {
                    let shard = unavailable_shard(&context.backend, &start, &error);
                    missing.push(shard.ok_or_else(|| CommandError::of_route(&error, false))?);
                    failure.get_or_insert(error);
                }
            }
        }
        // Several key ranges of a database may lie in one shard.
        missing.dedup();
        match failure {
            _ if is_partial => Ok(CompoundAnswer::Counted { keys, missing }),
            Some(error) => Err(missing_shards_error(&error, &missing, restricted_user(&viewer))),
            None => Ok(CompoundAnswer::Number(keys)),
        }
    }
}

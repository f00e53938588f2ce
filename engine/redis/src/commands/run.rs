//! Executes requests that need more than a single operation.
//!
//! The parts of a request run concurrently on their shards; only a transaction is a single write.

use super::answer::{CompoundAnswer, CompoundFuture};
use super::keyspace::{random_visible_key, run_keys, run_scan};
use super::lcs::{self, LcsOptions};
use super::management::{acl, notifications};
use super::multi_key::{count_existing, read_many, watch};
use super::plan::Compound;
use super::pubsub::{self, publish};
use super::range::run_range;
use super::scripts::run_known_scripts;
use super::transaction::run_transaction;
use super::{cluster, partial};
use crate::backend::Backend;
use crate::context::ServerContext;
use crate::error::CommandError;
use crate::key_count::database_lines;
use bytes::Bytes;
use flotilla_shard::Kind;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Executes `compound`. Its operations are started before this returns, except those that depend on
/// earlier results.
pub fn run_compound<B: Backend>(
    context: &Arc<ServerContext<B>>,
    compound: Compound,
    deadline: Instant,
) -> CompoundFuture {
    let write = compound.is_write();
    let failed = move |error| CommandError::of_route(&error, write);
    let (backend, server) = (&context.backend, &context.server);
    let context = context.clone();
    match compound {
        Compound::GetMany(keys) => Box::pin(read_many(context, keys, deadline)),
        Compound::CountExisting(keys) => Box::pin(count_existing(context, keys, deadline)),
        Compound::Delete(keys) => {
            let asked = backend.delete_many(keys, deadline);
            Box::pin(async move { asked.await.map(CompoundAnswer::Number).map_err(failed) })
        }
        Compound::Scan(scan) => Box::pin(run_scan(context, scan, deadline)),
        Compound::Range(read) => Box::pin(run_range(context, read, deadline)),
        Compound::Count(ranges, viewer) => {
            Box::pin(partial::count(context, ranges, viewer, false, deadline))
        }
        Compound::CountPartial(ranges) => {
            Box::pin(partial::count(context, ranges, None, true, deadline))
        }
        Compound::Keys { database, pattern, viewer } => {
            Box::pin(run_keys(context, database, pattern, viewer, deadline))
        }
        Compound::RandomKey(database, viewer) => {
            Box::pin(random_visible_key(context, database, viewer, deadline))
        }
        Compound::Users(change) => Box::pin(acl::run_change(context, change, deadline)),
        Compound::Notifications(it) => Box::pin(notifications::run_request(context, it, deadline)),
        Compound::Lcs { keys, options } => Box::pin(run_lcs(context, keys, options, deadline)),
        Compound::Watch(keys) => Box::pin(watch(context, keys, deadline)),
        Compound::Transaction(plan) => run_transaction(context, *plan, deadline),
        Compound::Info(info) => {
            let (counter, page_timeout) =
                (server.key_counter.clone(), server.options.request_timeout);
            let lines = database_lines(counter, backend.clone(), info.keys_estimate, page_timeout);
            Box::pin(async move { Ok(CompoundAnswer::Text(info.text + &lines.await)) })
        }
        Compound::Wait(replicas) => {
            Box::pin(std::future::ready(Ok(CompoundAnswer::Number(replicas))))
        }
        Compound::KnownScripts(request) => Box::pin(run_known_scripts(context, request, deadline)),
        Compound::Publish(message) => {
            let sent = publish(&context, message, deadline);
            Box::pin(async move { Ok(CompoundAnswer::Number(sent.await)) })
        }
        Compound::Cluster(request) => Box::pin(cluster::ask(context, request, deadline).map(Ok)),
        Compound::Pubsub(question, viewer) => {
            Box::pin(pubsub::ask(context, question, viewer, deadline).map(Ok))
        }
        Compound::Clear(ranges) => {
            let asked = ranges.into_iter().map(|range| backend.delete_range(range, deadline));
            let asked = try_join_all(asked);
            Box::pin(async move { asked.await.map(|_| CompoundAnswer::Done).map_err(failed) })
        }
    }
}

async fn run_lcs<B: Backend>(
    context: Arc<ServerContext<B>>,
    keys: Vec<Bytes>,
    options: LcsOptions,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let asked = context.backend.get_many(keys, deadline);
    let found = asked.await.map_err(|error| CommandError::of_route(&error, false))?;
    if found.iter().flatten().any(|entry| entry.kind != Kind::String) {
        return Err(lcs::NO_STRINGS);
    }
    let values: Vec<Bytes> =
        found.into_iter().map(|entry| entry.map_or_else(Bytes::new, |e| e.value)).collect();
    let [a, b] = &values[..] else { return Err(CommandError::unexpected_answer()) };
    let (a, b) = (a.clone(), b.clone());
    let find = move || lcs::find(&a, &b, options);
    blocking(context.server.slow_requests.clone(), find).await?.map(CompoundAnswer::Lcs)
}

/// Runs slow work on a blocking thread, one request at a time. The work runs in its own task: a
/// connection whose client reads no replies may stop polling this future, and must not hold the
/// permit meanwhile.
pub async fn blocking<T: Send + 'static>(
    slow_requests: Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CommandError> {
    // Dropping the future before the permit is acquired cancels the work.
    let mut done = JoinSet::new();
    done.spawn(async move {
        let turn = slow_requests.acquire_owned().await.expect("the semaphore is never closed");
        let work = move || {
            let _turn = turn;
            work()
        };
        tokio::task::spawn_blocking(work).await
    });
    match done.join_next().await {
        Some(Ok(Ok(result))) => Ok(result),
        _ => Err(CommandError::interrupted()),
    }
}

/// As [`detached`], but if the client disconnects, the work goes on only until `limit`.
pub fn detached_until(
    limit: Instant,
    work: impl Future<Output = Result<CompoundAnswer, CommandError>> + Send + 'static,
) -> CompoundFuture {
    let (mut sender, done) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let abandoned = async {
            sender.closed().await;
            tokio::time::sleep_until(limit.into()).await;
        };
        tokio::select! {
            biased;
            () = abandoned => {}
            result = work => drop(sender.send(result)),
        }
    });
    Box::pin(async move { done.await.unwrap_or_else(|_| Err(CommandError::interrupted())) })
}

/// Runs a request to completion in its own task, even if its client disconnects.
pub fn detached(
    work: impl Future<Output = Result<CompoundAnswer, CommandError>> + Send + 'static,
) -> CompoundFuture {
    let done = tokio::spawn(work);
    Box::pin(async move { done.await.unwrap_or_else(|_| Err(CommandError::interrupted())) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn abandoned_work_ends_only_after_its_limit() {
        for (seconds, is_abandoned, is_finished) in
            [(3600, true, true), (0, false, true), (0, true, false)]
        {
            let (sender, finished) = oneshot::channel();
            let work = async move {
                if !is_finished {
                    std::future::pending::<()>().await;
                }
                // The timer of a limit that has passed must get its chance to fire.
                tokio::time::sleep(Duration::from_millis(5)).await;
                sender.send(()).unwrap();
                Err(CommandError::interrupted())
            };
            let done = detached_until(Instant::now() + Duration::from_secs(seconds), work);
            let _awaited = (!is_abandoned).then_some(done);
            let ended = tokio::time::timeout(Duration::from_secs(60), finished).await.unwrap();
            assert_eq!(ended.is_ok(), is_finished);
        }
    }
}

//! Sparing the keyspace events that no client of any node would receive.
//!
//! While notifications are on, each node surveys the subscriptions of all nodes every second. A
//! request whose events have no subscriber stays a plain operation, and such events of calls are
//! not sent.
//!
//! Invariant: a subscription is confirmed only when all connected nodes have dropped their survey,
//! and have answered the requests that relied on it. A client that subscribes and then reads a key
//! thus misses no write. The wait ends after [`RELIANCE_MAX`].

use super::command::Request;
use super::plan::{Compound, Plan, Subscription};
use crate::backend::Backend;
use crate::context::{ServerContext, ServerState};
use crate::node_questions::{Question, counts_of, interests_of};
use crate::pubsub::{EventFilter, Interest, RELIANCE_MAX, may_receive_events};
use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::cluster::rpc::{RpcError, Topic};
use flotilla_shard::{Expiry, FORMAT_20, NodeId, Operation, Write};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// The first pause before a subscription is announced again. Each further one is a quarter longer.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(2);

/// Keeps this node's knowledge of all subscriptions up to date. Never returns.
pub async fn survey(router: &Router, server: &ServerState) {
    let (audience, setting) = (&server.subscriptions.audience, &server.notifications.setting);
    let (mut changes, mut others) = (setting.subscribe(), BTreeMap::new());
    loop {
        if !setting.classes().is_on() {
            audience.forget();
            _ = changes.changed().await;
            continue;
        }
        // Nodes of earlier releases announce no subscriptions.
        if router.cluster().has_format(FORMAT_20) {
            let generation = audience.generation();
            let is_complete = ask_others(router, &mut others).await;
            let own = server.subscriptions.event_interests();
            let filter = EventFilter::new(&others.values().flatten().chain(&own).collect());
            audience.learn(generation, filter.filter(|_| is_complete));
        }
        sleep(SURVEY_INTERVAL).await;
    }
}

/// Updates the subscriptions of the `others`. A node that is not connected keeps its last ones, for
/// when it returns. False if a connected node has not answered.
async fn ask_others(router: &Router, others: &mut BTreeMap<NodeId, Vec<Interest>>) -> bool {
    let (question, deadline) = (Question::Audience.encode(), Instant::now() + SURVEY_INTERVAL);
    let answers = router.broadcast_rpc(Topic::Redis, question, deadline).await;
    let (mut before, mut is_complete) = (std::mem::take(others), true);
    for (node, answer) in answers {
        let interests = match answer {
            Ok(answer) => interests_of(answer),
            Err(RpcError::Unserved) => Vec::new(),
            Err(error) => {
                is_complete &= error == RpcError::Unconnected;
                before.remove(&node).unwrap_or_default()
            }
        };
        others.insert(node, interests);
    }
    is_complete
}

/// What must finish before `change` is confirmed, if anything. The future does nothing until it is
/// polled, which must be after the change is made.
pub fn announcement<B: Backend>(
    context: &Arc<ServerContext<B>>,
    change: &Subscription,
) -> Option<BoxFuture<'static, ()>> {
    if !change.begins || !change.names.iter().any(|it| may_receive_events(it, change.is_pattern)) {
        return None;
    }
    Some(Box::pin(announce(context.clone())))
}

async fn announce<B: Backend>(context: Arc<ServerContext<B>>) {
    let Some(router) = context.backend.router() else { return };
    let audience = &context.server.subscriptions.audience;
    let surveys = context.server.notifications.setting.classes().is_on()
        && router.cluster().has_format(FORMAT_20);
    // Another node may learn of the setting or the upgrade before this one.
    if !surveys && !audience.is_surveyed.load(Ordering::SeqCst) {
        audience.forget();
        return;
    }
    let is_done = |answer: Result<Bytes, RpcError>| match answer {
        Ok(answer) => counts_of(&answer) != [1],
        Err(error) => error != RpcError::Late,
    };
    let (deadline, mut pause) = (Instant::now() + RELIANCE_MAX, ANNOUNCE_PAUSE);
    while Instant::now() < deadline {
        let is_done_here = audience.forget();
        let answers =
            router.broadcast_rpc(Topic::Redis, Question::Subscribed.encode(), deadline).await;
        if is_done_here && answers.into_iter().all(|(_, answer)| is_done(answer)) {
            return;
        }
        sleep(pause).await;
        pause += pause / 4;
    }
}

/// True if `plan` can run as it is, because nobody would receive its events.
pub fn omits_events(request: &mut Request<'_>, plan: &Plan) -> bool {
    let server = request.server;
    let classes = server.notifications.setting.classes();
    let (reliance, audience) = (&mut request.connection.reliance, &server.subscriptions.audience);
    let (event, keys) = match plan {
        Plan::Single { operation: Operation::Write(write), .. } => {
            return reliance.omits(audience, |filter| ignores_write(filter, write));
        }
        Plan::Compound(Compound::Delete(keys)) => ("del", &keys[..]),
        _ if !classes.wants(b'm') => return false,
        Plan::Single { operation: Operation::Get { key }, .. } => {
            ("keymiss", std::slice::from_ref(key))
        }
        Plan::Compound(Compound::GetMany(keys)) => ("keymiss", &keys[..]),
        _ => return false,
    };
    reliance.omits(audience, |filter| {
        filter.ignores_events(&[event]) && keys.iter().all(|key| filter.ignores_key(key))
    })
}

/// True if nobody would receive any event that `call::events` may derive from `write`.
fn ignores_write(filter: &EventFilter, write: &Write) -> bool {
    let events: &[&'static str] = match write {
        Write::Put { expiry: Expiry::At(_), .. } => &["set", "new", "expire", "expired"],
        Write::Put { expiry: Expiry::After(_), .. } => &["set", "new", "expire"],
        Write::Put { .. } | Write::Batch { .. } => &["set", "new"],
        Write::Add { .. } => &["incrby", "new"],
        Write::AddFloat { .. } => &["incrbyfloat", "new"],
        Write::Append { .. } => &["append", "new"],
        Write::SetRange { .. } => &["setrange", "new"],
        Write::Delete { .. } | Write::Take { .. } => &["del"],
        Write::Expire { .. } => &["expire", "persist", "del"],
        _ => return false,
    };
    let mut is_ignored = filter.ignores_events(events);
    write.for_each_key(|key| is_ignored = is_ignored && filter.ignores_key(key));
    is_ignored
}

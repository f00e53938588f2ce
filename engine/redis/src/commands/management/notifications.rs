//! Turning keyspace notifications on and off for the cluster, and the tasks that a server runs for them.
//!
//! What is absent: the events (`notifications`).

use crate::backend::Backend;
use crate::commands::answer::CompoundAnswer;
use crate::commands::audience;
use crate::commands::plan::{Compound, NotificationsRequest, Plan};
use crate::context::{ServerContext, ServerState};
use crate::error::CommandError;
use crate::node_questions::Question;
use crate::notifications::classes::Classes;
use crate::notifications::{expiry_feed, key_feed};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a node broadcasts `notify-keyspace-events`, for nodes that have missed a change.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Refuses keyspace notifications and client tracking while the node is loading or the cluster's
/// upgrade is incomplete.
pub fn check_available(server: &ServerState) -> Result<(), CommandError> {
    match &server.loading {
        Some(reason) => Err(CommandError::loading(reason)),
        None if server.info.has_notifications() => Ok(()),
        None => Err(CommandError::fixed(flotilla_shard::until_upgraded!(
            "ERR notifications and tracking wait"
        ))),
    }
}

/// The plan of `CONFIG SET notify-keyspace-events`; `None` if there is nothing to do.
pub fn plan_change(server: &ServerState, classes: Classes) -> Result<Option<Plan>, CommandError> {
    let known = server.notifications.setting.get();
    let is_same = known.classes == classes;
    // If `notify-keyspace-events` was ever stored, store even an unchanged value: this node's copy
    // may be stale.
    if is_same && known.version == 0 {
        return Ok(None);
    }
    check_available(server)?;
    let request = NotificationsRequest::Set { classes, is_same };
    Ok(Some(Plan::Compound(Compound::Notifications(request))))
}

/// Stores and broadcasts a new `notify-keyspace-events`, if the request has one, and waits until
/// the feeds have started.
pub async fn run_request<B: Backend>(
    context: Arc<ServerContext<B>>,
    request: NotificationsRequest,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let hub = &context.server.notifications;
    let router = context.backend.router();
    let router = router.ok_or(CommandError::fixed("ERR this server cannot watch its keys"))?;
    if let NotificationsRequest::Set { classes, .. } = request {
        let stored = hub.setting.store(router, classes, deadline).await;
        let stored = stored.map_err(|error| CommandError::of_route(&error, true))?;
        router.ask_others(Question::Setting(stored).encode(), deadline).await;
    }
    hub.feeds_started().await;
    Ok(CompoundAnswer::Done)
}

/// Keeps this node's copy of `notify-keyspace-events` up to date, and runs the feeds.
/// Never returns.
pub async fn serve<B: Backend>(context: &ServerContext<B>) {
    let Some(router) = context.backend.router() else { return std::future::pending().await };
    let hub = &context.server.notifications;
    let announce = async {
        let mut setting = hub.setting.subscribe();
        while setting.wait_for(|setting| setting.version > 0).await.is_ok() {
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
            let question = Question::Setting(hub.setting.get()).encode();
            router.ask_others(question, Instant::now() + ANNOUNCE_INTERVAL).await;
        }
    };
    let subscriptions = &context.server.subscriptions;
    tokio::join!(
        hub.setting.follow(router),
        announce,
        expiry_feed::run(router, hub, subscriptions),
        key_feed::run(router, hub),
        audience::survey(router, &context.server)
    );
}

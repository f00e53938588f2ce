//! New groups get their numbers from the meta group, and groups that have ended are listed there: see [`GroupList`].
//!
//! Nodes do not persist the group list, and it is not broadcast. A node reads it when it knows of a
//! group that owns no keys in its shard map.

use super::{replica_cleanup, requests};
use crate::cluster::meta_row::{MetaRow, MetaRowError};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metadata::group_list::{self, GroupList};
use crate::router::Router;
use flotilla_shard::{FORMAT_19, GroupId, META_GROUP};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::ControlFlow::Continue;
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROW: MetaRow<GroupList> =
    MetaRow::new(group_list::ROW, GroupList::to_bytes, GroupList::decode).internal();

/// Minimum and maximum interval between checks for ended groups. The minimum applies just after the
/// shard map has changed. Checks never stop, because an order to create a replica may arrive long
/// after its group has ended.
const CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(30)];

/// Reserves `count` group ids, and returns the first.
pub(super) async fn reserve_groups(
    core: &Arc<RouterCore>,
    count: u64,
    deadline: Instant,
) -> Result<GroupId, RouteError> {
    // Until the list exists no key has moved, so a map with all keys has all groups.
    core.refresh();
    while !core.map.load().covers_all_keys() {
        if core.environment.now() >= deadline {
            return Err(RouteError::NoLeader { group: None });
        }
        requests::pause(core, core.options.backoff_max).await?;
    }
    let mapped = core.map.load().pieces().iter().map(|piece| piece.descriptor.group.0).max();
    let above = mapped.unwrap_or(0) + 1;
    let list =
        change_groups(core, |list| list.next = list.next.max(above) + count, deadline).await?;
    Ok(GroupId(list.next - count))
}

/// Records in the meta group that `group`, which can no longer own any key, has ended.
pub(crate) async fn end_group(core: &Arc<RouterCore>, group: GroupId) -> Result<(), RouteError> {
    change_groups(core, |list| list.end(group), requests::step_deadline(core)).await.map(drop)
}

/// Updates the group list after a quorum loss: skips the ids from `next` on that lost nodes may
/// have used, and unmarks the `living` groups as ended.
pub(crate) async fn renew_groups(
    core: &Arc<RouterCore>,
    next: u64,
    living: &[GroupId],
    deadline: Instant,
) -> Result<GroupList, RouteError> {
    // The meta group may have been recovered from a replica with an older list.
    let known = core.cluster.group_list();
    change_groups(core, |list| list.begin_era(&known, next, living), deadline).await
}

async fn change_groups(
    core: &Arc<RouterCore>,
    change: impl Fn(&mut GroupList),
    deadline: Instant,
) -> Result<GroupList, RouteError> {
    let change = |stored: Option<GroupList>| {
        stored.iter().for_each(|list| learn_groups(core, list));
        let mut list = stored.unwrap_or_default();
        change(&mut list);
        Continue::<Infallible, _>(list)
    };
    // If a retried write is applied twice, some ids are skipped.
    let router = Router { core: core.clone() };
    let Continue(list) = ROW.update(&router, deadline, change).await.map_err(route_error)?;
    learn_groups(core, &list);
    Ok(list)
}

/// Reads the group list from the meta group, and processes the groups that have ended.
pub(crate) async fn read_groups(
    core: &Arc<RouterCore>,
    deadline: Instant,
) -> Result<(), RouteError> {
    let router = Router { core: core.clone() };
    if let Some(row) = ROW.read(&router, deadline).await.map_err(route_error)? {
        learn_groups(core, &row.value);
    }
    Ok(())
}

/// Forgets the groups that have ended, and deletes their local replicas.
fn learn_groups(core: &Arc<RouterCore>, list: &GroupList) {
    core.cluster.receive_groups(list);
    replica_cleanup::end_replicas(core);
}

/// Reads the group list if a check is due and some known group may have ended.
pub(super) fn check_for_ended_groups(core: &Arc<RouterCore>, now: Instant) {
    if !core.cluster.has_format(FORMAT_19) {
        return;
    }
    let (mut last, changed_at) = (core.handovers.checked_at.lock(), *core.map_changed_at.lock());
    let unchanged = now.saturating_duration_since(changed_at);
    let interval = (unchanged / 2).clamp(CHECK_INTERVALS[0], CHECK_INTERVALS[1]);
    if last.is_some_and(|at| now < at + interval) {
        return;
    }
    let present = core.lanes.descriptors();
    let mut known: BTreeSet<GroupId> = present.iter().map(|shard| shard.group).collect();
    known.extend(core.cluster.groups());
    known.remove(&META_GROUP);
    core.learn(present);
    for piece in core.map.load().pieces() {
        known.remove(&piece.descriptor.group);
    }
    *last = Some(now);
    // Run only one read at a time. It is tracked like a handover task, under the meta group's id.
    if !known.is_empty() && core.handovers.running.lock().insert(META_GROUP) {
        let owned = core.clone();
        core.spawn(async move {
            // Ignore errors: the next check retries.
            let _ = read_groups(&owned, requests::step_deadline(&owned)).await;
            owned.handovers.running.lock().remove(&META_GROUP);
        });
    }
}

fn route_error(error: MetaRowError) -> RouteError {
    match error {
        MetaRowError::Route(error) => error,
        MetaRowError::Decode(error) => RouteError::Corrupt(format!("the list of groups: {error}")),
    }
}

//! `/overview`, `/slow` and `/events`: what the whole cluster does, and why it is slow.
//!
//! | file | subject |
//! | --- | --- |
//! | `overview` | one second of all nodes, put together |
//! | `findings` | what is remarkable in it, in words |
//! | `lists` | the slow requests and the events of all nodes |
//! | `keys` | hides keys from those who may only watch |
//!
//! The JSON is stable for scripts: fields may be added, and the sentences may change.

mod findings;
mod keys;
mod lists;
mod overview;
#[cfg(test)]
mod tests;

pub use super::measuring::{ClientActivity, DiskView, SnapshotView};
pub use findings::meaning_of;
pub use lists::{EventView, EventsView, SlowRequestView, SlowView, StepView};
pub use overview::{HotKeyView, NodeOverview, Overview, ShardOverview, VerdictView};

use axum::routing::get;
use axum::{Extension, Json, Router};

use super::cluster::{Asker, NotOpen, Topic};
use super::guard::SeesKeys;

/// The kinds of events.
pub const EVENT_KINDS: [&str; 9] = flotilla_shard::diagnosis::EventKind::NAMES;

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let routes = Router::new().route("/overview", get(overview));
    routes.route("/slow", get(slow)).route("/events", get(events))
}

async fn overview(
    Extension(asker): Extension<Asker>,
    Extension(sees): Extension<SeesKeys>,
) -> Result<Json<Overview>, NotOpen> {
    let gathered = asker.gather(Topic::Activity).await?;
    let overview = tokio::task::spawn_blocking(move || {
        let overview = Overview::of(gathered, sees);
        Overview { findings: findings::of(&overview), ..overview }
    });
    overview.await.map(Json).map_err(|_| NotOpen)
}

async fn slow(
    Extension(asker): Extension<Asker>,
    Extension(sees): Extension<SeesKeys>,
) -> Result<Json<SlowView>, NotOpen> {
    Ok(Json(SlowView::of(asker.gather(Topic::Slow).await?, sees)))
}

async fn events(Extension(asker): Extension<Asker>) -> Result<Json<EventsView>, NotOpen> {
    Ok(Json(EventsView::of(asker.gather(Topic::Events).await?)))
}

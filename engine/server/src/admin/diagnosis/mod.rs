//! `/overview`, `/slow` and `/events`: what the whole cluster does, and why it is slow.
//!
//! | file | subject |
//! | --- | --- |
//! | `overview` | combines a one-second measurement of all nodes |
//! | `thresholds` | detects the problems that only these statistics show |
//! | `borders` | detects borders that cut contended transactions |
//! | `lists` | the slow requests and the events of all nodes |
//! | `redaction` | hides keys from read-only users |
//!
//! The JSON is stable for scripts: fields may be added, and the sentences may change.

mod borders;
mod lists;
mod overview;
mod redaction;
#[cfg(test)]
mod tests;
pub(crate) mod thresholds;

pub use super::problems::wording::meaning_of;
pub use super::telemetry::activity::{ClientActivity, DiskView, SnapshotView};
pub use lists::{EventView, EventsView, SlowRequestView, SlowView, StepView};
pub use overview::{HotKeyView, NodeOverview, Overview, ShardOverview, VerdictView};

use std::sync::Arc;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Extension, Json, Router};
use bytes::Bytes;

use self::overview::Diagnosis;
use super::access::guard::SeesKeys;
use super::cluster::{AdminRpc, NotOpen, Topic};
use super::single_flight::SharedResult;

/// The kinds of events.
pub const EVENT_KINDS: [&str; 9] = flotilla_shard::diagnosis::EventKind::NAMES;

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let routes =
        Router::new().route("/overview", get(overview).layer(Extension(Overviews::default())));
    routes.route("/slow", get(slow)).route("/events", get(events))
}

/// The shared JSON of an overview in two variants: with keys redacted to digests, and with plain
/// keys.
type Overviews = Arc<SharedResult<[Bytes; 2]>>;

/// Serves `/overview`. Combining thousands of shards is slow, so concurrent callers share one
/// result.
async fn overview(
    Extension(asker): Extension<AdminRpc>,
    Extension(overviews): Extension<Overviews>,
    Extension(SeesKeys(sees)): Extension<SeesKeys>,
) -> Result<impl IntoResponse, NotOpen> {
    let both = |gathered| {
        let diagnosis = Diagnosis::of(gathered);
        [false, true].map(|sees| {
            let json = serde_json::to_vec(&diagnosis.clone().shown(SeesKeys(sees)));
            Bytes::from(json.expect("the keys of its maps are text"))
        })
    };
    let work = async {
        let gathered = asker.gather(Topic::Activity).await.ok()?;
        tokio::task::spawn_blocking(move || both(gathered)).await.ok()
    };
    let both = overviews.next(work).await.ok_or(NotOpen)?;
    Ok(([(CONTENT_TYPE, "application/json")], both[usize::from(sees)].clone()))
}

async fn slow(
    Extension(asker): Extension<AdminRpc>,
    Extension(sees): Extension<SeesKeys>,
) -> Result<Json<SlowView>, NotOpen> {
    Ok(Json(SlowView::of(asker.gather(Topic::Slow).await?, sees)))
}

async fn events(Extension(asker): Extension<AdminRpc>) -> Result<Json<EventsView>, NotOpen> {
    Ok(Json(EventsView::of(asker.gather(Topic::Events).await?)))
}

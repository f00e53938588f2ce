//! Scripted runs that reproduce bugs of the product, independently of any seed.

use std::time::Duration;

use flotilla_router::cluster::handover::SplitAt;

use super::clients::embedded::table::key_of;
use super::judges::{Rule, Violation};
use super::world::stage::{A, SHARDS, Stage};

/// Syncs take longer than a router waits for the first step of a split, so it repeats that step until
/// the split has ended.
///
/// # Errors
///
/// If the split is not reported as done.
pub fn a_split_ends_before_its_first_reply() -> Result<(), Violation> {
    let mut stage = Stage::with(|options| {
        options.disk_stall_max = Duration::from_secs(10);
        options.election_timeout = Duration::from_secs(2);
    })?;
    stage.set_sync_max(Duration::from_millis(600));
    let split = stage.start(0, |it| async move {
        let deadline = it.deadline + Duration::from_secs(60);
        Some(it.router.split(SHARDS[0], SplitAt::Key(key_of(A)), deadline).await)
    });
    for _ in 0..30 {
        stage.wait(1000)?;
    }
    stage.set_sync_max(Duration::from_millis(1));
    stage.finish(&split)?.map(drop).map_err(|error| {
        let text = format!("there are {} shards, and the split says: {error}", stage.shards());
        Violation::new(Rule::Linearizability, text)
    })
}

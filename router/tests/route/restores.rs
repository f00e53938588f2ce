//! Restoring a backup into the running cluster.

use crate::route::world::{World, late};
use flotilla_router::backup::restore::RestoreError;
use flotilla_shard::KeyRange;

#[tokio::test]
async fn a_restore_that_is_refused_closes_no_keys() {
    let world = World::new(&["h", "p"]);
    world.shared.lock().rows.insert("z".into(), "its shard is the last one".into());
    let refused = world.router(1).begin_restore(7, &KeyRange::whole(), late()).await;
    assert_eq!(refused, Err(RestoreError::HasKeys));
    let shared = world.shared.lock();
    let writes = shared.seen.iter().filter(|seen| seen.operation.is_write());
    assert_eq!(writes.count(), 0, "nothing was changed in any shard");
}

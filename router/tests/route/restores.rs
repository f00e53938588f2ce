//! Restoring a backup into the running cluster.

use crate::route::world::{World, late};
use flotilla_router::RouteError;
use flotilla_router::backup::restore::RestoreError;
use flotilla_shard::{FORMAT_19, KeyRange, Kind, Operation, RestoreStep, Row, Write};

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

/// A leader of an earlier release would store the head, and could not read it.
#[tokio::test]
async fn a_head_with_chores_is_not_sent_to_a_cluster_below_format_20() {
    let world = World::new(&[]);
    world.router(1).cluster().note_risen(FORMAT_19);
    // A list of one empty element, with page 1 as its litter.
    let head = [&[0x80; 17][..], &[1, 0, 3, 0, 0, 0], &[0, 7, 0, 0, 4, 0, 1, 1, 2, 2]].concat();
    let row = Row { version: 1, flags: Kind::List as u8, expires_at_ms: None, value: head.into() };
    let step = Box::new(RestoreStep::Rows(vec![("list".into(), row)]));
    let write = Write::Restore { restore: 1, range: KeyRange::whole(), step };
    let refused = world.router(1).start(Operation::Write(write), late()).await;
    assert!(
        matches!(&refused, Err(RouteError::Unfit(why)) if why.contains("upgrade finish")),
        "{refused:?}"
    );
    assert!(world.shared.lock().seen.is_empty());
}

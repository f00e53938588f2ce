//! Scan cursors that another node issued.

use super::world::World;
use bytes::Bytes;
use flotilla_router::cluster::redis_rpc::{CursorPositions, issuer_bits};
use flotilla_shard::NodeId;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A node that has issued one cursor.
struct One(u64);

impl CursorPositions for One {
    fn position(&self, cursor: u64) -> Option<Bytes> {
        (cursor == self.0).then(|| Bytes::from("next"))
    }
}

#[tokio::test]
async fn the_issuer_resolves_its_cursor() {
    let world = World::new(&[]);
    for node in 1..=3 {
        world.router(node).share_positions(Arc::new(One(node as u64 * 100)));
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    let ask =
        |cursor, issuer| world.router(1).position(cursor, issuer_bits(NodeId(issuer)), deadline);
    assert_eq!(ask(200, 2).await, Some(Bytes::from("next")));
    let asked = (0..100).map(|_| ask(300, 3));
    let answers = futures_util::future::join_all(asked).await;
    assert!(answers.iter().all(|answer| answer.as_deref() == Some(b"next")));
    // The issuer has dropped the cursor; there is no such node; a node does not query itself.
    for (cursor, issuer) in [(201, 2), (200, 3), (400, 4), (100, 1)] {
        assert_eq!(ask(cursor, issuer).await, None, "{cursor}");
    }
    world.network.cut(NodeId(1), NodeId(2));
    let asked = tokio::spawn(ask(200, 2));
    tokio::task::yield_now().await;
    world.network.heal(NodeId(1), NodeId(2));
    assert_eq!(asked.await.unwrap(), Some(Bytes::from("next")), "the connection is back");
    world.network.leave(NodeId(2));
    assert_eq!(ask(200, 2).await, None, "the issuer is gone");
}

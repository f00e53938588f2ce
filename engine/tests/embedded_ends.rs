//! The shutdown of an engine: notifications of subscribers, and the start of its successor.

use crate::kit::{builder_in, eventually_async, free_addresses, open_engine};
use flotilla::{Engine, Error, NodeState, Status};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;

fn directory() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Waits until the channel closes, and returns the last status.
async fn last(mut statuses: watch::Receiver<Status>) -> Status {
    while statuses.changed().await.is_ok() {}
    statuses.borrow().clone()
}

#[tokio::test]
async fn subscribers_are_notified_that_the_engine_was_shut_down() {
    let directory = directory();
    let db = open_engine(directory.path()).await;
    let mut statuses = db.subscribe();
    let running = statuses.wait_for(|status| status.is_ready()).await.unwrap().clone();
    assert_eq!((running.state, db.status().shards_led()), (NodeState::Running, 1));
    db.shutdown().await.unwrap();
    let late = db.subscribe();
    for status in [last(statuses).await, last(late).await, db.status()] {
        assert_eq!(status.state, NodeState::Stopped);
        assert!(status.state.is_over() && !status.is_ready() && status.shards_led() == 0);
    }
}

#[tokio::test]
async fn subscribers_are_notified_of_the_end_also_when_the_last_handle_is_dropped() {
    let directory = directory();
    let db = builder_in(directory.path()).replicas(3).lanes(1).start().await.unwrap();
    let statuses = db.subscribe();
    drop(db);
    let status = last(statuses).await;
    assert_eq!((status.state, status.connected), (NodeState::Stopped, vec![]));
}

#[tokio::test]
async fn subscribers_are_notified_why_a_node_stopped_itself() {
    let directory = directory();
    let build = builder_in(directory.path()).value_bytes_max(1 << 20);
    let db = build.segment_bytes(3 << 20).disk_reserve_bytes(0).start().await.unwrap();
    let statuses = db.subscribe();
    let failed = tokio::spawn({
        let db = db.clone();
        async move { db.failed().await }
    });
    // A later journal file cannot be created, because a folder has its name.
    std::fs::create_dir(directory.path().join("journal/0000000000000003.segment")).unwrap();
    eventually_async("a write fails", async || db.put("a", vec![0; 1 << 20]).await.is_err()).await;
    let reason = failed.await.unwrap();
    let status = last(statuses).await;
    assert_eq!(status.state, NodeState::Failed { reason });
    assert!(!status.is_ready());
    let _ = db.shutdown().await;
    assert_eq!(db.status().state, status.state, "why it stopped is still known");
}

#[tokio::test]
async fn a_program_may_keep_a_borrowed_status() {
    let directory = directory();
    let db = builder_in(directory.path()).replicas(3).lanes(1).start().await.unwrap();
    let statuses = db.subscribe();
    let borrowed = statuses.borrow();
    db.put("a", "1").await.unwrap();
    let mut others = db.subscribe();
    assert!(others.borrow_and_update().shards.len() == 1);
    db.shutdown().await.unwrap();
    assert_eq!(db.status().state, NodeState::Stopped);
    assert!(!borrowed.state.is_over(), "it stays as it was");
    drop(borrowed);
    for statuses in [statuses, others] {
        assert_eq!(last(statuses).await.state, NodeState::Stopped);
    }
}

/// A shutdown continues if its call is dropped, and the next call waits for it.
#[tokio::test]
async fn a_shutdown_ends_the_engine_also_when_its_call_is_dropped() {
    let directory = directory();
    let db = open_engine(directory.path()).await;
    let _ = tokio::time::timeout(Duration::ZERO, db.shutdown()).await;
    db.shutdown().await.unwrap();
    assert_eq!(db.status().state, NodeState::Stopped);
}

/// A node that listens, alone in its cluster.
async fn listening(directory: &Path, address: SocketAddr) -> Result<Engine, Error> {
    let build = builder_in(directory).node_id(1).peers([(1, address.to_string())]);
    build.listen(address).start().await
}

#[tokio::test]
async fn directory_and_port_of_a_dropped_engine_can_be_had_at_once() {
    let (one, two) = (directory(), directory());
    let [reserved] = free_addresses();
    let listener = TcpListener::bind(reserved).unwrap();
    let address = listener.local_addr().unwrap();
    let taken = listening(one.path(), address).await.unwrap_err();
    assert!(matches!(&taken, Error::Options(_)), "{taken}");
    assert_eq!(taken.io_kind(), Some(std::io::ErrorKind::AddrInUse));
    drop(listener);
    for directory in [&one, &one, &two, &one] {
        let db = listening(directory.path(), address).await.unwrap();
        db.put("a", "1").await.unwrap();
        drop(db);
    }
    let db = listening(one.path(), address).await.unwrap();
    assert_eq!(db.get("a").await.unwrap().as_deref(), Some(&b"1"[..]));
    let held = Engine::open(one.path()).await.unwrap_err();
    assert_eq!(held, Error::DirectoryInUse { directory: one.path().to_owned() });
    db.shutdown().await.unwrap();
}

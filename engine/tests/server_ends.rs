//! The shutdown of a server whose checkpoints lag behind: nothing is lost, and the next process
//! waits for the directory.
#![cfg(feature = "server")]

use crate::kit::REQUEST_TIMEOUT;
use flotilla::server::process::{Listeners, RunningNode};
use flotilla::settings::{Settings, Size};
use std::net::TcpListener;
use std::path::Path;

const ROUNDS: u64 = 4;
const WRITERS: u64 = 8;
const KEYS: u64 = 250;

async fn start(directory: &Path) -> RunningNode {
    let socket = || TcpListener::bind("127.0.0.1:0").unwrap();
    let mut settings = Settings::default();
    settings.data_dir = directory.to_owned();
    // With small memtables a checkpoint is nearly always running.
    settings.storage.memtable_bytes = Size::mib(1);
    let listeners = Listeners::bound(None, socket(), socket());
    RunningNode::start(&settings, listeners).await.unwrap()
}

fn value(writer: u64, key: u64, round: u64) -> Vec<u8> {
    let length = 1000 + (writer * 31 + key * 17 + round) % 5000;
    vec![(writer + key + round) as u8; length as usize]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_server_that_ends_while_rows_are_merged_loses_none() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..=ROUNDS {
        let node = start(directory.path()).await;
        let db = node.engine().with_timeout(REQUEST_TIMEOUT);
        for writer in (0..WRITERS).filter(|_| round > 0) {
            for key in 0..KEYS {
                let found = db.get(format!("{writer}-{key}")).await.unwrap();
                let found = found.unwrap_or_else(|| panic!("{writer}-{key} is lost"));
                assert!(found == value(writer, key, round - 1), "{writer}-{key} is old");
            }
        }
        let writing = (0..WRITERS).map(|writer| {
            let db = db.clone();
            tokio::spawn(async move {
                for key in 0..KEYS {
                    db.put(format!("{writer}-{key}"), value(writer, key, round)).await.unwrap();
                }
            })
        });
        for writer in writing.collect::<Vec<_>>() {
            writer.await.unwrap();
        }
        node.stop().await.unwrap();
    }
}

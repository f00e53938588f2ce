//! A directory in which a large shard has split twice without copying rows. The first split has ended, and its halves
//! share a table. The second has written its gift, which the new shard has not adopted yet.
//!
//! A lock holds the second split back until the writer has closed the router. The writer then gives the keys itself.

use super::collections::PAGED;
use super::expected::{Expected, OK, bulk};
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::transactions::Steps;
use super::writer::Writer;
use super::{check_archive, releases_with};
use crate::kit::{eventually_async, such_that};
use crate::released::history::{Write, YEAR_2100, put};
use crate::released::write::Folder;
use flotilla_engine::host::Host;
use flotilla_shard::{
    GiftState, Handover, HandoverOutcome, HandoverRole, HandoverStep, Origin, WriteOutcome,
};
use std::path::Path;

const NAME: &str = "gifts";

/// The first keys of the second split's half, and of the first one's.
const OFFERED: &str = "offered";
const SHARED: &str = "shared";

async fn write_rows(writer: &mut Writer) {
    // A shard adopts tables from 32 MiB on.
    for n in 0..40 {
        writer.write([put(format!("bulk/{n:02}"), vec![0; 1_000_000])]).await;
    }
    // Each half must keep most of its bytes in the shared table, or a merge would rewrite them.
    writer.write([put(format!("{SHARED}/bulk"), vec![0; 150_000])]).await;
    for (part, rows) in [("kept", 300), (OFFERED, 10), (SHARED, 10)] {
        writer.write((0..rows).map(|n| put(format!("{part}/{n}"), "before"))).await;
        let key = format!("{part}/expires").into();
        writer.write([Write::Put(key, "in 2100".into(), Some(YEAR_2100))]).await;
        writer.create(Collection::new(Type::Hash, format!("{part}/collection"), PAGED));
        let Expected { change, undo, .. } = &mut writer.written.expected;
        change.ask(format!("SET {part}/0 writable"), OK);
        undo.ask(format!("GET {part}/0"), bulk("writable"));
    }
    writer.node.checkpoint().await;
}

/// Takes the second split as far as its gift. `None` if the router has withdrawn it, which it does after a second.
async fn offer(node: &Node) -> Option<Handover> {
    let lock = Steps::new(node, 1, OFFERED, u32::MAX);
    lock.lock(&[OFFERED.to_owned()], Vec::new()).await;
    let expected = eventually_async("a new shard expects the keys", async || {
        let shards = node.db.lanes().unwrap().descriptors();
        let new = shards.iter().filter(|it| it.group != flotilla_shard::META_GROUP);
        match node.state(new.map(|it| it.group).max()?).await.role {
            HandoverRole::Taking(handover) if handover.range.start == OFFERED => Some(*handover),
            _ => None,
        }
    });
    let handover = tokio::select! {
        ended = node.db.split(OFFERED) => panic!("the lock has not held the split back: {ended:?}"),
        handover = expected => handover,
    };
    node.close_router().await;
    lock.abort().await;
    let give = flotilla_shard::Write::Handover(Box::new(HandoverStep::GiveWhole(handover.clone())));
    let outcome = node.submit(handover.giver.group, Origin::default(), give).await;
    node.checkpoint().await;
    (outcome == WriteOutcome::Handover(HandoverOutcome::Done)).then_some(handover)
}

fn assert_stored(stored: &Stored, open: &Handover) {
    let [giver, adopter] = ["", SHARED].map(|key| stored.shard_of(key.as_bytes()));
    assert!(matches!(adopter.meta.handovers.gift, GiftState::Adopted(_)));
    assert_eq!(adopter.meta.handovers.role, HandoverRole::Idle);
    let [own, other] = [giver, adopter].map(|shard| &shard.state.extents);
    let shares = own.iter().any(|own| other.iter().any(|other| other.table == own.table));
    assert!(shares, "{own:?}, {other:?}");

    assert!(giver.meta.handovers.role.gives(open));
    assert_eq!(stored.group(open.taker).unwrap().meta.handovers.gift, GiftState::Expected);
    assert_eq!(stored.gifts(), [open.taker]);
}

/// Returns false, and stores nothing, if the second split was withdrawn.
async fn try_to_write(name: &Path) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).shards(1)).await;
    // Otherwise the planner might merge the new shards again.
    writer.node.db.pause_placement().await.unwrap();
    write_rows(&mut writer).await;
    writer.node.db.split(SHARED).await.unwrap();
    let open = offer(&writer.node).await;
    let written = writer.halt().await;
    let Some(open) = open else { return false };
    assert_stored(&Stored::of(directory.path()), &open);
    written.save(directory.path(), name).await;
    true
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |node| {
        eventually_async("the gift is adopted", async || {
            such_that(node.db.shards().await.unwrap(), |shards| {
                shards.iter().all(|shard| shard.gives_to.or(shard.takes_from).is_none())
                    && shards.iter().map(|it| it.range.start.clone()).eq(["", OFFERED, SHARED])
            })
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    let attempt = async || try_to_write(&release.join(NAME)).await;
    eventually_async("the router is closed before it withdraws", attempt).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("gifts.tar.gz") {
        check(&release).await;
    }
}

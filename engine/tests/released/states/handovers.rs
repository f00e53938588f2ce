//! A directory with splits and merges in progress. In each handover, the destination shard has some
//! keys, the source shard still serves some, and the piece between them has left the source but has
//! not arrived.
//!
//! The router moves the first piece, and a lock blocks the second. Then the writer closes the
//! router, releases the lock, and makes the source shard give up one more piece. `handovers.shards`
//! has the first keys of all shards after the handovers have ended.

use super::collections::PAGED;
use super::expected::{Expected, OK, bulk};
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::transactions::Steps;
use super::writer::Writer;
use super::{CHECKPOINT, JOURNAL, check_archive, releases_with};
use crate::kit::{DEADLINE, eventually_async, such_that};
use crate::released::history::{put, word};
use crate::released::read_lines;
use crate::released::write::Folder;
use flotilla_engine::host::Host;
use flotilla_router::handover::SplitAt;
use flotilla_shard::{
    GroupId, Handover, HandoverOutcome, HandoverRole, HandoverStep, KeyRange, Origin, Write,
    WriteOutcome,
};
use std::fs;
use std::path::Path;
use std::time::Instant;

const NAME: &str = "handovers";

/// The number of keys that each handover moves. The router's first piece has 16 keys, from either
/// end.
const KEYS: u32 = 40;

/// The number of the key whose lock holds the second piece back.
const LOCKED: u32 = 20;

/// One split or merge. Keys that sort before `PREFIX/moves` stay in their shard.
struct Move {
    prefix: String,
    is_merge: bool,
}

impl Move {
    fn new(place: &str, is_merge: bool) -> Move {
        let prefix = format!("{place}/{}", if is_merge { "merge" } else { "split" });
        Move { prefix, is_merge }
    }

    /// Where the merge removes a boundary, and the split adds one.
    fn boundary(&self) -> String {
        format!("{}/moves", self.prefix)
    }

    fn key(&self, n: u32) -> String {
        format!("{}/{n:02}", self.boundary())
    }

    /// Writes strings, and a collection with pages into each of the three parts.
    async fn prepare(&self, writer: &mut Writer) {
        let keys = (0..KEYS).map(|n| self.key(n)).chain([format!("{}/kept", self.prefix)]);
        writer.write(keys.map(|key| put(key, "before"))).await;
        for (n, kind) in [(2, Type::Hash), (LOCKED, Type::List), (KEYS - 3, Type::Set)] {
            writer.create(Collection::new(kind, self.key(n) + "/collection", PAGED));
            let Expected { change, undo, .. } = &mut writer.written.expected;
            change.ask(format!("SET {} writable", self.key(n)), OK);
            undo.ask(format!("GET {}", self.key(n)), bulk("writable"));
        }
    }

    /// Starts the handover, and returns when the destination shard has the first piece.
    async fn begin<'n>(&self, node: &'n Node, session: u64) -> (Steps<'n>, Handover) {
        let lock = Steps::new(node, session, &self.key(LOCKED), u32::MAX);
        lock.lock(&[self.key(LOCKED)], Vec::new()).await;
        let giver = node.shard_of(self.boundary().as_bytes());
        let (router, deadline) = (node.db.router(), Instant::now() + DEADLINE);
        let order = async {
            if self.is_merge {
                return router.merge(giver, node.shard_of(self.prefix.as_bytes()), deadline).await;
            }
            router.split(giver, SplitAt::Key(self.boundary().into()), deadline).await.map(drop)
        };
        let begun = eventually_async("the taker has the first piece", async || {
            let HandoverRole::Giving(handover) = node.state(giver).await.role else { return None };
            let taken = range(node, handover.taker).await.clip(&handover.range);
            taken.map(|_| *handover)
        });
        tokio::select! {
            ended = order => panic!("the lock has not held the handover back: {ended:?}"),
            handover = begun => (lock, handover),
        }
    }

    /// Makes the source shard give up the keys around the `LOCKED` key. Asserts that the handover's
    /// range is then in three parts: the source's, the destination's, and one in transit.
    async fn give_next_piece(&self, node: &Node, handover: &Handover) {
        let KeyRange { start, end } = handover.range.clone();
        let given = match handover.is_downward {
            true => KeyRange::new(self.key(LOCKED - 5), end),
            false => KeyRange::new(start, Some(self.key(LOCKED + 5).into())),
        };
        let give = Write::Handover(Box::new(HandoverStep::Give(handover.clone(), given)));
        let outcome = node.submit(handover.giver.group, Origin::default(), give).await;
        assert_eq!(outcome, WriteOutcome::Handover(HandoverOutcome::Done));

        assert!(node.state(handover.giver.group).await.role.gives(handover));
        assert!(node.state(handover.taker).await.role.takes(handover));
        let ranges = [range(node, handover.giver.group).await, range(node, handover.taker).await];
        assert!(ranges.iter().all(|range| range.clip(&handover.range).is_some()), "{ranges:?}");
        assert!(!ranges.iter().any(|range| range.contains(self.key(LOCKED).as_bytes())));
    }
}

async fn range(node: &Node, group: GroupId) -> KeyRange {
    node.state(group).await.report.descriptor.range
}

/// Asserts that the store knows of a handover if, and only if, it began before the checkpoint.
fn assert_stored(stored: &Stored, moved: &Move, handover: &Handover) {
    let role =
        |group| stored.group(group).map(|it| it.meta.handovers.role.clone()).unwrap_or_default();
    let roles = [role(handover.giver.group).gives(handover), role(handover.taker).takes(handover)];
    assert_eq!(roles, [moved.prefix.starts_with(CHECKPOINT); 2], "{}", moved.prefix);
}

async fn write(name: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let moves = [CHECKPOINT, JOURNAL].map(|place| [true, false].map(|it| Move::new(place, it)));
    let moves = moves.as_flattened();
    // Each move has shards of its own.
    let boundaries = |has_merged: bool| {
        let inner = moves.iter().filter(|it| it.is_merge != has_merged).map(Move::boundary);
        let mut keys: Vec<String> = moves.iter().map(|it| it.prefix.clone()).chain(inner).collect();
        keys.sort();
        keys
    };
    let mut writer =
        Writer::start(Node::builder(directory.path()).split_at(boundaries(false))).await;
    // Otherwise the planner might merge the new shards again.
    writer.node.db.pause_placement().await.unwrap();
    for moved in moves {
        moved.prepare(&mut writer).await;
    }

    let (node, mut begun) = (&writer.node, Vec::new());
    for (moved, session) in moves.iter().zip(1..) {
        if moved.prefix.starts_with(JOURNAL) && moved.is_merge {
            node.checkpoint().await;
        }
        begun.push(moved.begin(node, session).await);
    }
    node.close_router().await;
    let mut handovers = Vec::new();
    for (moved, (lock, handover)) in moves.iter().zip(begun) {
        lock.abort().await;
        moved.give_next_piece(node, &handover).await;
        handovers.push(handover);
    }
    let written = writer.halt().await;

    let stored = Stored::of(directory.path());
    moves.iter().zip(&handovers).for_each(|(it, handover)| assert_stored(&stored, it, handover));
    let first_keys = [String::new()].into_iter().chain(boundaries(true));
    let lines: String = first_keys.map(|key| word(key.as_bytes()) + "\n").collect();
    fs::write(name.with_extension("shards"), lines).unwrap();
    written.save(directory.path(), name).await;
}

async fn check(release: &Path) {
    let name = release.join(NAME);
    let first_keys = read_lines(&name.with_extension("shards"));
    check_archive(&name, async |node| {
        eventually_async("all handovers have ended", async || {
            such_that(node.db.shards().await.unwrap(), |shards| {
                shards.iter().all(|shard| shard.gives_to.or(shard.takes_from).is_none())
                    && shards.iter().map(|shard| word(&shard.range.start)).eq(first_keys.clone())
            })
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("handovers.tar.gz") {
        check(&release).await;
    }
}

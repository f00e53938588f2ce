//! A directory with the pages of deleted collections, which the leader has not swept yet.
//!
//! `dead-pages.count` has the number of these pages.

use super::collections::PAGED;
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{check_archive, releases_with};
use crate::kit::{eventually_async, such_that};
use crate::released::write::Folder;
use crate::released::{metric, read_lines};
use std::fs;
use std::path::Path;

const NAME: &str = "dead-pages";

/// The metric that counts dead pages when a sweep finds them, before their removal is logged.
const SWEPT: &str = "flotilla_shard_swept_pages_total";

/// Writes the directory. Returns false, and stores nothing, if a sweep ran between a deletion and
/// the stop. No setting disables sweeps, but they are ten seconds apart.
async fn try_to_write(name: &Path) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).shards(1)).await;
    writer.create(Collection::new(Type::Hash, "living", PAGED));
    writer.create(Collection::new(Type::List, "old-name", PAGED));
    writer.create(Collection::new(Type::Set, "deleted-in-journal", PAGED));
    writer.create(Collection::new(Type::SortedSet, "deleted-in-checkpoint", PAGED));
    writer.delete("deleted-in-checkpoint");
    writer.node.checkpoint().await;
    writer.delete("deleted-in-journal");
    // The pages of a renamed collection would seem dead if its first page still named the old key.
    writer.rename("old-name", "new-name");
    let db = writer.node.db.clone();
    let written = writer.halt().await;
    if metric(&db, SWEPT) > 0.0 {
        return false;
    }

    let stored = Stored::of(directory.path());
    let [living, renamed, deleted] =
        ["living", "old-name", "deleted-in-journal"].map(|key| stored.pages(key).unwrap().len());
    let dead = stored.shard_of(b"living").pages().len() - living - renamed;
    assert!(stored.row("deleted-in-checkpoint").is_none());
    assert!(living > 0 && renamed > 0 && deleted > 0 && dead > deleted);
    fs::write(name.with_extension("count"), format!("{dead}\n")).unwrap();
    written.save(directory.path(), name).await;
    true
}

async fn check(release: &Path) {
    let name = release.join(NAME);
    let dead: f64 = read_lines(&name.with_extension("count"))[0].parse().unwrap();
    check_archive(&name, async |node| {
        let swept = async || such_that(metric(&node.db, SWEPT), |swept| *swept >= dead);
        eventually_async("the dead pages are swept", swept).await;
    })
    .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    let attempt = async || try_to_write(&release.join(NAME)).await;
    eventually_async("the node stops before it sweeps", attempt).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("dead-pages.tar.gz") {
        check(&release).await;
    }
}

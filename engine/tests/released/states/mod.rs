//! Data directories in states that puts and deletes alone do not produce, and backups.
//!
//! Each kind has a writer, which asserts that its directory has the state that it is named for, and a check, which
//! runs over every release that has the kind. Writers may use the internals of their own version. Checks use only what
//! programs and Redis clients use, and take all expectations from the folder of the release.
//!
//! | file | subject |
//! | --- | --- |
//! | `collections`, `dead_pages`, `transactions`, `handovers`, `meta_group`, `levels`, `gifts`, `chores`, `own_logic`, `backups` | the kinds |
//! | `node` | the engine that writes or opens a directory |
//! | `writer` | writes, and the record of their expected results |
//! | `model` | the requests that write a collection, and the replies that it must give |
//! | `expected` | expected replies as scripts |
//! | `stored` | reads the store of a stopped node |

mod backups;
mod chores;
mod collections;
mod dead_pages;
mod expected;
mod gifts;
mod handovers;
mod levels;
mod meta_group;
mod model;
mod node;
mod own_logic;
mod stored;
mod transactions;
mod writer;

use super::{archive, check_rows, check_whole, finish_upgrade, read_lines, releases, rows};
use expected::Expected;
use flotilla::Consistency;
use node::Node;
use std::path::{Path, PathBuf};

/// The prefix of keys that were written before the last checkpoint of their directory.
const CHECKPOINT: &str = "checkpoint";

/// The prefix of keys that are only in the journal.
const JOURNAL: &str = "journal";

/// The releases that have this file or folder. A test in `files` notices if one has lost it.
fn releases_with(name: &str) -> Vec<PathBuf> {
    releases().into_iter().filter(|release| release.join(name).exists()).collect()
}

/// Opens a copy of the directory `NAME.tar.gz`, where `name` is a path without an extension: see [`check_directory`].
async fn check_archive(name: &Path, settle: impl AsyncFnOnce(&Node)) {
    let copy = tempfile::tempdir().unwrap();
    archive::unpack(&name.with_extension("tar.gz"), copy.path());
    check_directory(copy.path(), name, settle).await;
}

/// Opens `directory` twice and compares it with `NAME.rows` and `NAME.script`. Between the two starts this version
/// writes to it and upgrades it. `settle` waits for what the node must do by itself after the first start.
async fn check_directory(directory: &Path, name: &Path, settle: impl AsyncFnOnce(&Node)) {
    let expected = Expected::read(&name.with_extension("script"));
    let place = |step: &str| format!("{}, {step}", name.display());

    let node = Node::open(directory).await;
    check_rows(&node.db, &read_lines(&name.with_extension("rows")), &place("first start")).await;
    settle(&node).await;
    node.run(&place("content at the first start"), &expected.content);
    node.run(&place("change"), &expected.change);
    finish_upgrade(&node.db).await;
    let changed = rows(&node.db, Consistency::Linearizable).await.unwrap();
    check_whole(&node.db, &place("first start"));
    node.stop().await;

    let node = Node::open(directory).await;
    check_rows(&node.db, &changed, &place("second start")).await;
    node.run(&place("undo"), &expected.undo);
    node.run(&place("content at the second start"), &expected.content);
    check_whole(&node.db, &place("second start"));
    node.stop().await;
}

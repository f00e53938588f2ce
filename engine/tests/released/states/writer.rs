//! Writes to a new node and records the data that the node must contain afterwards. Only the
//! versions of rows are read back.

use super::expected::{Expected, OK, Script, integer};
use super::model::Collection;
use super::node::Node;
use crate::released::history::{self, Write};
use crate::released::{archive, finish_upgrade, rows, write};
use flotilla::{Builder, Consistency};
use std::fs;
use std::path::Path;

/// The suffix of keys that hold a HyperLogLog. Its bytes are read back; its count is expected in
/// the script.
pub const HYPERLOGLOG: &str = "/hyperloglog";

pub struct Writer {
    pub node: Node,
    pub written: Written,
}

/// The writes that a node has acknowledged.
#[derive(Default)]
pub struct Written {
    /// The writes of strings, in order.
    pub strings: Vec<Write>,
    /// The collections that exist.
    pub collections: Vec<Collection>,
    /// Expected replies that follow from neither `strings` nor `collections`.
    pub expected: Expected,
}

impl Writer {
    /// Starts a new cluster, and waits until it has the newest format.
    pub async fn start(builder: Builder) -> Writer {
        let node = Node::start(builder).await;
        finish_upgrade(&node.db).await;
        Writer { node, written: Written::default() }
    }

    /// Runs the requests that `build` adds to a script.
    pub fn run(&self, build: impl FnOnce(&mut Script)) {
        let mut script = Script::default();
        build(&mut script);
        self.node.run("write", &script);
    }

    /// Writes different keys, all at the same time.
    pub async fn write(&mut self, writes: impl IntoIterator<Item = Write>) {
        let writes: Vec<Write> = writes.into_iter().collect();
        let calls = writes.iter().map(|one| write::call(&self.node.db, one));
        futures_util::future::try_join_all(calls).await.unwrap();
        self.written.strings.extend(writes);
    }

    pub fn create(&mut self, collection: Collection) {
        self.run(|script| collection.create(script));
        self.written.collections.push(collection);
    }

    /// Removes an element from the collection at `key`, and adds some.
    pub fn edit(&mut self, key: &str) {
        let mut collection = self.take(key);
        self.run(|script| collection.edit(script));
        self.written.collections.push(collection);
    }

    pub fn rename(&mut self, key: &str, to: &str) {
        let mut collection = self.remove_by_request(key, &format!("RENAME {key} {to}"), OK);
        collection.key = to.to_owned();
        self.written.collections.push(collection);
    }

    pub fn delete(&mut self, key: &str) {
        self.remove_by_request(key, &format!("DEL {key}"), &integer(1));
    }

    /// Sends a request after which `key` is absent.
    fn remove_by_request(&mut self, key: &str, request: &str, reply: &str) -> Collection {
        let collection = self.take(key);
        self.run(|script| _ = collection.select(script).ask(request, reply));
        let content = &mut self.written.expected.content;
        collection.select(content).ask(format!("EXISTS {key}"), integer(0)).connect();
        collection
    }

    fn take(&mut self, key: &str) -> Collection {
        let collections = &mut self.written.collections;
        collections.remove(collections.iter().position(|it| it.key == key).unwrap())
    }

    /// Stops the node without a checkpoint.
    pub async fn halt(self) -> Written {
        self.node.halt().await;
        self.written
    }
}

impl Written {
    /// Packs `directory` as `NAME.tar.gz`, and stores its expectations. This opens the directory,
    /// and so changes it.
    pub async fn save(&self, directory: &Path, name: &Path) {
        archive::pack(directory, &name.with_extension("tar.gz"));
        let node = Node::open(directory).await;
        self.save_expectations(&node, name).await;
        node.stop().await;
    }

    /// Writes `NAME.script`, and `NAME.rows` with the versions that `node` has.
    pub async fn save_expectations(&self, node: &Node, name: &Path) {
        let found = rows(&node.db, Consistency::Linearizable).await.unwrap();
        let known = found.iter().filter(|row| !row.contains(&format!("{HYPERLOGLOG} ")));
        let without_versions: Vec<&str> =
            known.map(|row| row.rsplit_once(' ').unwrap().0).collect();
        assert_eq!(without_versions, history::left(&self.strings));
        let lines: String = found.into_iter().map(|row| row + "\n").collect();
        fs::write(name.with_extension("rows"), lines).unwrap();

        let mut expected = self.expected.clone();
        self.collections.iter().for_each(|collection| collection.expect(&mut expected));
        expected.write(&name.with_extension("script"));
    }
}

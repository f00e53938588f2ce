//! A single embedded node with a Redis port, which writes a checkpoint only on request.

use super::expected::Script;
use crate::kit::{DEADLINE, builder_in, eventually_async, serve_redis, start_engine};
use crate::released::{metric, write};
use crate::resp::script::{self, Server};
use flotilla::server::resp::RespServer;
use flotilla::{Builder, Engine};
use flotilla_engine::host::Host;
use flotilla_shard::{
    Answer, Consistency, GroupId, HandoverAnswer, HandoverQuery, HandoverState, Lanes, Operation,
    Origin, Reply, Request, Write, WriteOutcome,
};
use std::path::Path;
use std::time::Instant;

pub struct Node {
    pub db: Engine,
    server: RespServer,
}

impl Node {
    /// The node's settings. With one lane, the router's tasks and all replicas run on one thread.
    pub fn builder(directory: &Path) -> Builder {
        let builder = write::small(builder_in(directory));
        builder.memtable_bytes(64 << 20).lanes(1)
    }

    pub async fn open(directory: &Path) -> Node {
        Node::start(Node::builder(directory)).await
    }

    pub async fn start(builder: Builder) -> Node {
        let db = start_engine(builder).await;
        Node { server: serve_redis(&db, 100), db }
    }

    /// Runs a script, and fails unless all replies are as expected.
    pub fn run(&self, name: &str, script: &Script) {
        let server = Server { address: self.server.address(), is_flotilla: true };
        let (_, problems) = script::run(name, &script.text(), &server);
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }

    fn lanes(&self) -> &Lanes {
        self.db.lanes().unwrap()
    }

    /// Moves all that was written so far into the store, and nothing that is written afterwards.
    pub async fn checkpoint(&self) {
        let completed = || metric(&self.db, "flotilla_store_checkpoints_total");
        let before = completed();
        self.lanes().freeze_all();
        self.pass_all_replicas().await;
        eventually_async("the checkpoint is complete", async || {
            completed() > before && metric(&self.db, "flotilla_store_frozen_memtables") == 0.0
        })
        .await;
    }

    /// Shuts the router down, so that no transaction is resolved and no handover continues, however
    /// long the writer takes. Only [`Node::submit`] still reaches the shards.
    pub async fn close_router(&self) {
        self.db.router().shutdown();
        self.pass_all_replicas().await;
    }

    /// Returns when every shard has handled the events and requests that were sent to it before.
    async fn pass_all_replicas(&self) {
        for shard in self.lanes().statuses() {
            self.state(shard.group).await;
        }
    }

    /// The shard that has `key`.
    pub fn shard_of(&self, key: &[u8]) -> GroupId {
        let shards = self.lanes().statuses();
        shards.iter().find(|shard| shard.range.contains(key)).unwrap().group
    }

    /// The range of a shard, and its role in handovers.
    pub async fn state(&self, group: GroupId) -> HandoverState {
        match self.ask(group, Origin::default(), Operation::Handover(HandoverQuery::State)).await {
            Answer::Handover(HandoverAnswer::State(state)) => *state,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a write to a shard as a router would.
    pub async fn submit(&self, group: GroupId, origin: Origin, write: Write) -> WriteOutcome {
        match self.ask(group, origin, Operation::Write(write)).await {
            Answer::Written(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Repeats the request while it is refused: the shard may have no leader yet, or a newer epoch.
    async fn ask(&self, group: GroupId, origin: Origin, operation: Operation) -> Answer {
        eventually_async("the shard answers", async || {
            let shards = self.lanes().descriptors();
            let epoch = shards.iter().find(|shard| shard.group == group).unwrap().epoch;
            let ((sender, answer), now) = (tokio::sync::oneshot::channel(), Instant::now());
            self.lanes().submit(Request {
                group,
                epoch,
                operation: operation.clone(),
                consistency: Consistency::Linearizable,
                origin,
                deadline: now + DEADLINE,
                entered: now,
                sent: now,
                permit: self.db.router().budget().carry_on(None, 0),
                reply: Reply::Oneshot(sender),
            });
            answer.await.unwrap()
        })
        .await
    }

    /// Stops with a last checkpoint.
    pub async fn stop(self) {
        self.server.shutdown().await;
        self.db.shutdown().await.unwrap();
    }

    /// Stops without a checkpoint, as a crash does.
    pub async fn halt(self) {
        self.server.shutdown().await;
        self.lanes().halt("the directory is complete");
        self.db.shutdown().await.unwrap();
    }
}

//! Connections over an in-memory pipe, with a backend whose results the test can delay.

mod fake;
mod golden;
mod limits;
mod many;
mod model;
mod ordering;

mod pipelined;
mod range;
mod shedding;
mod stopping;
mod transactions;
mod users;

use crate::acl::AccessControl;
use crate::clients::transaction::QueueMemory;
use crate::commands::declared_keys::uses_only_declared_keys;
use crate::connection::{Connection, Shutdown};
use crate::context::{ServerContext, ServerState};
use crate::cursor::Cursors;
use crate::flow_control::large_requests::LargeRequests;
use crate::flow_control::throttle::RefusedConnections;
use crate::info::{ServerFacts, ServerInfo, ServerStart};
use crate::lua::cache::ScriptCache;
use crate::metrics::RespMetrics;
use crate::node_questions::OwnEndpoint;
use crate::options::RespOptions;
use fake::Fake;
use flotilla_shard::NodeId;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub struct NoFacts;

impl ServerInfo for NoFacts {
    fn facts(&self) -> ServerFacts {
        ServerFacts::default()
    }

    /// The fake backend has no interpreter.
    fn has_calls(&self) -> bool {
        false
    }
}

fn context(fake: Fake, options: RespOptions, loading: Option<String>) -> Arc<ServerContext<Fake>> {
    let budget = flotilla_shard::Budget::new(64 << 20);
    let server = ServerState {
        has_full_order: false,
        slow_commands: crate::clients::slowlog::SlowCommands::new(Arc::default()),
        queue_memory: QueueMemory::new(&budget, &options),
        cursors: Arc::new(Cursors::new(NodeId(0), 1, options.cursors_max)),
        options,
        protection: Default::default(),
        access: AccessControl::new(NoFacts.users(), None),
        refused_logins: Default::default(),
        http_requests: Default::default(),
        metrics: RespMetrics::register(&prometheus::Registry::new()).expect("fresh registry"),
        clients: Arc::default(),
        loading,
        info: Arc::new(NoFacts),
        start: ServerStart { started: Instant::now(), run_id: String::new() },
        key_counter: Default::default(),
        subscriptions: Default::default(),
        notifications: Default::default(),
        endpoint: Arc::new(OwnEndpoint {
            mode: None,
            local: "127.0.0.1:1".parse().expect("an address"),
            info: Arc::new(NoFacts),
        }),
        local_address: "127.0.0.1:1".parse().expect("an address"),
        large_requests: Arc::new(LargeRequests::new(&budget)),
        budget,
        slow_requests: Arc::new(tokio::sync::Semaphore::new(1)),
        scripts: ScriptCache::new(uses_only_declared_keys),
        refused: Arc::new(RefusedConnections::new(1)),
    };
    Arc::new(ServerContext { backend: fake, server })
}

/// The client end of a connection, on a single-threaded runtime without clocks or sockets.
struct Client {
    stream: DuplexStream,
    fake: Fake,
    stop: watch::Sender<Shutdown>,
    context: Arc<ServerContext<Fake>>,
    served: JoinHandle<()>,
}

impl Client {
    /// A client whose pipe holds `pipe_bytes` each way.
    fn connect(fake: Fake, options: RespOptions, pipe_bytes: usize) -> Client {
        Client::of(context(fake, options, None), pipe_bytes)
    }

    /// A client of a server with this context.
    fn of(context: Arc<ServerContext<Fake>>, pipe_bytes: usize) -> Client {
        let (stream, far) = tokio::io::duplex(pipe_bytes);
        let (stop, stopping) = watch::channel(Shutdown::Not);
        let entry = context
            .server
            .clients
            .enter(context.server.local_address, context.server.local_address);
        let connection = Connection::new(context.clone(), far, entry);
        let served = tokio::spawn(async move { drop(connection.run(stopping).await) });
        Client { stream, fake: context.backend.clone(), stop, context, served }
    }

    fn new(fake: Fake) -> Client {
        Client::connect(fake, RespOptions::default(), 1 << 20)
    }

    /// Sends `input` and lets the connection process it as far as possible.
    async fn send(&mut self, input: impl AsRef<[u8]>) {
        self.stream.write_all(input.as_ref()).await.expect("the connection reads");
        settle().await;
    }

    /// Receives exactly `expected`.
    async fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let mut got = vec![0; expected.len()];
        let mut filled = 0;
        while filled < got.len() {
            match self.stream.read(&mut got[filled..]).await.expect("the pipe works") {
                0 => break,
                bytes => filled += bytes,
            }
        }
        assert_eq!(got[..filled].escape_ascii().to_string(), expected.escape_ascii().to_string());
    }

    /// Expects the end of the stream, with no bytes before it.
    async fn expect_end(mut self) {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest).await.expect("the pipe works");
        assert_eq!(rest.escape_ascii().to_string(), "");
        self.served.await.expect("the connection did not panic");
        assert_eq!(self.context.server.clients.len(), 0);
        assert_eq!(self.context.server.metrics.connections.get(), 0);
    }
}

/// Runs all other tasks until they wait: all run on this thread, and none waits for a clock.
async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

fn block_on(future: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime")
        .block_on(future);
}

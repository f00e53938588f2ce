//! Redis servers for tests: on one engine or on three in this process, and a real Redis to compare them with.

use super::{
    Client, Process, REQUEST_TIMEOUT, TestCluster, borders_or, builder_in, free_addresses, port_of,
};
use flotilla::server::resp::{RespServer, StartError};
use flotilla::{Bytes, Engine};
use flotilla_engine::host::Host;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use tempfile::TempDir;
use tokio::runtime::Runtime;

fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a free port")
}

/// The switch with which served engines lead as if they were built without the feature `server`.
pub const PASS_BACK: &str = "TEST_PASS_BACK";

fn apply_switch(engine: &Engine) {
    if let Some(scripts) = std::env::var_os(PASS_BACK).and(engine.scripts()) {
        scripts.pass_back_redis_calls();
    }
}

/// Serves an engine to Redis clients on a free port.
pub fn serve_redis(engine: &Engine, connections_max: usize) -> RespServer {
    apply_switch(engine);
    RespServer::start(engine.clone(), listener(), connections_max).expect("the server starts")
}

/// One engine with its Redis server.
pub struct Served {
    pub runtime: Runtime,
    pub engine: Engine,
    pub server: RespServer,
    _directory: TempDir,
}

impl Served {
    /// With four shards, which begin at the lowest key and at `c`, `k` and `n`, or as
    /// [`borders_or`] says.
    pub fn start(connections_max: usize) -> Served {
        Served::start_in(
            tempfile::tempdir().unwrap(),
            borders_or(&["c", "k", "n"]),
            connections_max,
        )
    }

    /// For thousands of writes in a row: starts shards at `borders`, in a memory file system if
    /// there is one, where fsync takes no time.
    pub fn in_memory(borders: &[&'static str]) -> Served {
        Served::divided_at(borders.iter().copied())
    }

    /// As [`Served::in_memory`], for borders that are computed.
    pub fn divided_at(borders: impl IntoIterator<Item = impl Into<Bytes>>) -> Served {
        let borders = borders.into_iter().map(Into::into).collect();
        Served::start_in(super::directory_in_memory(), borders, 100)
    }

    fn start_in(directory: TempDir, borders: Vec<Bytes>, connections_max: usize) -> Served {
        let runtime = Runtime::new().unwrap();
        // Otherwise a busy machine would add entries to `SLOWLOG`.
        let builder = builder_in(&directory).slow_after(REQUEST_TIMEOUT * 2);
        let engine = runtime.block_on(builder.split_at(borders).start()).unwrap();
        let server = serve_redis(&engine, connections_max);
        Served { runtime, engine, server, _directory: directory }
    }

    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    pub fn client(&self) -> Client {
        Client::connect(self.address())
    }

    /// Stops the server and the engine. Skips notifying connected clients, which would take
    /// seconds.
    pub fn stop(self) {
        drop(self.server);
        self.runtime.block_on(self.engine.shutdown()).expect("the engine stops");
    }
}

/// The three founders of a [`TestCluster`] as engines, each with its Redis server.
pub struct ServedCluster {
    pub runtime: Runtime,
    pub nodes: Vec<Engine>,
    pub servers: Vec<RespServer>,
    _cluster: TestCluster,
}

impl ServedCluster {
    /// Starts a cluster whose shards begin at the lowest key and at each key of `split_at`.
    pub fn start(split_at: &[&'static str]) -> ServedCluster {
        ServedCluster::start_with(split_at, |node, listener| RespServer::start(node, listener, 100))
    }

    /// Like [`ServedCluster::start`], but starts each Redis server with `serve`.
    pub fn start_with(
        split_at: &[&'static str],
        serve: impl Fn(Engine, TcpListener) -> Result<RespServer, StartError>,
    ) -> ServedCluster {
        let (runtime, cluster) = (Runtime::new().unwrap(), TestCluster::new(3));
        let nodes = runtime.block_on(cluster.start_all(|it| it.split_at(split_at.iter().copied())));
        nodes.iter().for_each(apply_switch);
        let servers = nodes.iter().map(|node| serve(node.clone(), listener()).unwrap()).collect();
        ServedCluster { runtime, nodes, servers, _cluster: cluster }
    }

    /// A client of the node at this index in `nodes`.
    pub fn client(&self, place: usize) -> Client {
        Client::connect(self.servers[place].address())
    }

    /// A client of each node.
    pub fn clients(&self) -> Vec<Client> {
        (0..self.servers.len()).map(|place| self.client(place)).collect()
    }

    /// Stops the last node. Skips notifying its clients, which would take seconds.
    pub fn stop_last(&mut self) {
        drop(self.servers.pop());
        self.runtime.block_on(self.nodes.pop().unwrap().shutdown()).expect("the node stops");
    }

    /// Stops all nodes without notifying their clients.
    pub fn stop(self) {
        drop(self.servers);
        self.runtime.block_on(super::shut_down(self.nodes));
    }
}

/// The `redis-server` that `REDIS_SERVER` names, without persistence. Killed when dropped.
pub struct RealRedis {
    pub address: String,
    _process: Process,
    _directory: TempDir,
}

impl RealRedis {
    pub fn start() -> RealRedis {
        let program = std::env::var("REDIS_SERVER").expect("REDIS_SERVER names a redis-server");
        let (directory, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
        let mut command = Command::new(program);
        command.args(["--port", port_of(&address), "--bind", "127.0.0.1"]);
        command.args(["--save", "", "--appendonly", "no", "--dir"]).arg(directory.path());
        // `SORT … ALPHA` compares by the locale.
        let process = Process::start(command.env("LC_ALL", "C"));
        Client::await_connection(&address);
        RealRedis { address, _process: process, _directory: directory }
    }
}

/// The stored form of `key` in a Redis database other than 0.
pub fn in_database(database: u8, key: &[u8]) -> Vec<u8> {
    [b"\xff\xffredis", &[database][..], key].concat()
}

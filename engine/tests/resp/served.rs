//! An engine of four shards with its Redis server on a free port.

use flotilla::Engine;
use flotilla::server::resp::RespServer;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;
use tempfile::TempDir;

/// Long enough that none is reached because other tests keep the machine busy. Shorter than that of clients.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Served {
    pub runtime: tokio::runtime::Runtime,
    pub engine: Engine,
    pub server: RespServer,
    _directory: TempDir,
}

impl Served {
    pub fn start(connections_max: usize) -> Served {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Served::start_in(directory, &["c", "k", "n"], connections_max)
    }

    /// For thousands of writes in a row: with these shards, and where syncs take no time, if the
    /// system has such a place.
    pub fn in_memory(borders: &[&'static str]) -> Served {
        const MEMORY: &str = "/dev/shm";
        let has_room =
            rustix::fs::statvfs(MEMORY).is_ok_and(|it| it.f_bavail * it.f_frsize > 2 << 30);
        let directory = if has_room { tempfile::tempdir_in(MEMORY) } else { tempfile::tempdir() };
        Served::start_in(directory.expect("a temporary directory"), borders, 100)
    }

    fn start_in(directory: TempDir, borders: &[&'static str], connections_max: usize) -> Served {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let engine = runtime
            .block_on(
                Engine::builder(directory.path())
                    .split_at(borders.iter().copied())
                    .request_timeout(REQUEST_TIMEOUT)
                    // Else a busy machine would decide what `SLOWLOG` says.
                    .slow_after(REQUEST_TIMEOUT * 2)
                    .start(),
            )
            .expect("the engine starts");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let server = RespServer::start(engine.clone(), listener, connections_max)
            .expect("the server starts");
        Served { runtime, engine, server, _directory: directory }
    }

    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Ends it without telling clients that are still connected, which takes seconds.
    pub fn stop(self) {
        let Served { runtime, engine, server, _directory } = self;
        drop(server);
        runtime.block_on(engine.shutdown()).expect("the engine stops");
    }
}

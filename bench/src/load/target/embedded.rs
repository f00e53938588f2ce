//! The engine inside this process, through its public API: with replicas of its own, or as a client
//! of servers.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::Context as _;
use bytes::Bytes;
use flotilla::{Cas, Engine, Error, Expect, WriteBatch};
use futures_util::stream::{FuturesUnordered, Stream};
use prometheus::core::Collector as _;
use tempfile::TempDir;

use super::{BoxFuture, Completion, Description, Operation, Outcome, Reason, Session, Target};
use crate::load::scratch::scratch_directory;

/// An engine in this process.
pub struct EmbeddedTarget {
    engine: Engine,
    data: Data,
    /// The temporary data directory, removed when the target is dropped.
    _fresh: Option<TempDir>,
}

/// Where an engine's data is.
enum Data {
    /// In replicas within this process.
    Here { replicas: u64 },
    /// On servers with these process ids; `replication` describes their copies.
    Servers { processes: Vec<u32>, replication: String },
}

impl EmbeddedTarget {
    /// Opens a new engine with `replicas` replicas and, if given, `shards` shards, in a new
    /// directory within `parent`.
    ///
    /// # Errors
    ///
    /// If the engine does not open.
    pub async fn fresh(
        replicas: u64,
        shards: Option<u32>,
        parent: Option<&Path>,
    ) -> anyhow::Result<EmbeddedTarget> {
        let directory = scratch_directory("flotilla-bench-", parent)?;
        let target = EmbeddedTarget::open(replicas, shards, directory.path()).await?;
        Ok(EmbeddedTarget { _fresh: Some(directory), ..target })
    }

    /// Opens the engine in `directory`. Existing data is used, and kept afterwards.
    ///
    /// # Errors
    ///
    /// If the engine does not open.
    pub async fn open(
        replicas: u64,
        shards: Option<u32>,
        directory: &Path,
    ) -> anyhow::Result<EmbeddedTarget> {
        let mut builder = Engine::builder(directory).replicas(replicas);
        if let Some(shards) = shards {
            builder = builder.shards(shards);
        }
        let engine = builder.start().await.context("the engine does not open")?;
        Ok(EmbeddedTarget { engine, data: Data::Here { replicas }, _fresh: None })
    }

    /// Connects an engine without data to the servers with the peer addresses `peers` and the ids
    /// `processes`. `replication` describes their copies.
    ///
    /// # Errors
    ///
    /// If the servers cannot be reached.
    pub async fn client_of(
        peers: &[SocketAddr],
        processes: Vec<u32>,
        replication: String,
    ) -> anyhow::Result<EmbeddedTarget> {
        let addresses: Vec<String> = peers.iter().map(ToString::to_string).collect();
        let engine = Engine::connect(addresses).await.context("the engine does not connect")?;
        Ok(EmbeddedTarget { engine, data: Data::Servers { processes, replication }, _fresh: None })
    }

    /// The engine.
    pub fn engine(&self) -> &Engine {
        &self.engine
    }
}

impl Target for EmbeddedTarget {
    fn describe(&self) -> Description {
        let (kind, replication) = match &self.data {
            Data::Here { replicas: 1 } => ("embedded", "1 replica in this process".to_owned()),
            Data::Here { replicas } => {
                ("embedded", format!("{replicas} replicas in this process, majority"))
            }
            Data::Servers { replication, .. } => ("client", replication.clone()),
        };
        Description {
            name: format!("flotilla {kind}"),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            replication,
            durability: "journal synced before each acknowledgement".to_owned(),
            reads: "linearizable".to_owned(),
        }
    }

    fn processes(&self) -> Vec<u32> {
        match &self.data {
            Data::Here { .. } => vec![std::process::id()],
            Data::Servers { processes, .. } => processes.clone(),
        }
    }

    fn wakeups(&self) -> Option<u64> {
        let Data::Here { .. } = self.data else { return None };
        let families = self.engine.collector("measured").collect();
        let wakeups = families.iter().filter(|it| it.name() == "flotilla_shard_wakeups_total");
        let metrics = wakeups.flat_map(|family| family.get_metric());
        Some(metrics.map(|metric| metric.get_counter().get_value() as u64).sum())
    }

    fn takes_batches(&self) -> bool {
        true
    }

    fn connect<'a>(&'a self, _client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>> {
        Box::pin(async move {
            let engine = self.engine.clone();
            Ok(Box::new(EmbeddedSession { engine, calls: FuturesUnordered::new() })
                as Box<dyn Session>)
        })
    }

    fn shutdown<'a>(&'a self) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { self.engine.shutdown().await.context("the engine does not close") })
    }
}

struct EmbeddedSession {
    engine: Engine,
    calls: FuturesUnordered<BoxFuture<'static, Completion>>,
}

impl Session for EmbeddedSession {
    fn submit(&mut self, tag: u64, operation: Operation) {
        let engine = self.engine.clone();
        self.calls.push(Box::pin(async move {
            let is_write = operation.is_write();
            let outcome = match call(&engine, operation).await {
                Ok(outcome) => outcome,
                Err(error) => refused(&error, is_write),
            };
            Completion { tag, outcome }
        }));
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        let had = done.len();
        while let Poll::Ready(Some(completion)) = Pin::new(&mut self.calls).poll_next(context) {
            done.push(completion);
        }
        match done.len() > had {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}

async fn call(engine: &Engine, operation: Operation) -> Result<Outcome, Error> {
    // Copy keys and values: they are slices of large buffers, which the engine would otherwise keep
    // alive.
    let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    Ok(match operation {
        Operation::Get { key } => Outcome::read(engine.get(&key).await?),
        Operation::Put { key, value } => {
            engine.put_bytes(own(&key), own(&value)).await?;
            Outcome::WRITTEN
        }
        Operation::PutMany { pairs } => {
            let mut batch = WriteBatch::new();
            for (key, value) in &pairs {
                batch.put(key, value);
            }
            engine.write(batch).await?;
            Outcome::WRITTEN
        }
        Operation::Delete { key } => {
            engine.delete(&key).await?;
            Outcome::WRITTEN
        }
        Operation::Scan { start, limit } => {
            let mut scan = engine.scan(start.to_vec()..).limit(u64::from(limit));
            let mut rows = 0;
            while let Some(row) = scan.next().await {
                row?;
                rows += 1;
            }
            Outcome::scanned(rows)
        }
        Operation::ReadModifyWrite { key, value } => {
            let read = match engine.get(&key).await {
                Ok(read) => read,
                Err(error) => return Ok(refused(&error, false)),
            };
            engine.put_bytes(own(&key), own(&value)).await?;
            Outcome::read(read)
        }
        Operation::CompareAndSwap { key, old, new } => {
            let expect = old.as_deref().map_or(Expect::Absent, Expect::Value);
            match engine.compare_and_swap(&key, expect, Some(own(&new))).await? {
                Cas::Swapped { .. } => Outcome::read(Some(new)),
                Cas::Mismatch { .. } => Outcome::read(None),
            }
        }
    })
}

/// The outcome that an error implies.
fn refused(error: &Error, is_write: bool) -> Outcome {
    let reason: Reason = match error {
        Error::Timeout { .. } => "timed out".into(),
        Error::NoLeader { .. } => "no leader".into(),
        Error::Busy { .. } => "busy".into(),
        Error::DiskFull => "disk full".into(),
        Error::Shutdown => "shut down".into(),
        other => other.to_string().into(),
    };
    Outcome::lost(is_write && error.maybe_committed(), reason)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::load::target::OperationKind;

    #[tokio::test]
    async fn the_engine_supports_all_kinds_of_operations() {
        let target = EmbeddedTarget::fresh(1, Some(2), None).await.unwrap();
        assert!(OperationKind::ALL.iter().all(|kind| target.refuses(*kind).is_none()));
        let mut session = target.connect(0).await.unwrap();
        let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"v"));
        let (other, new) = (Bytes::from_static(b"l"), Bytes::from_static(b"w"));
        let put = Operation::Put { key: key.clone(), value: value.clone() };
        let read = Outcome::read(Some(value.clone()));
        let swap = |old| Operation::CompareAndSwap { key: other.clone(), old, new: new.clone() };
        let pairs = vec![(key.clone(), new.clone()), (other.clone(), value.clone())];
        let cases = [
            (Operation::Get { key: key.clone() }, Outcome::read(None)),
            (put, Outcome::WRITTEN),
            (Operation::Get { key: key.clone() }, read.clone()),
            (Operation::ReadModifyWrite { key: key.clone(), value: new.clone() }, read),
            (swap(None), Outcome::read(Some(new.clone()))),
            (swap(Some(value.clone())), Outcome::read(None)),
            (Operation::PutMany { pairs }, Outcome::WRITTEN),
            (Operation::Scan { start: key.clone(), limit: 5 }, Outcome::scanned(2)),
            (Operation::Delete { key: key.clone() }, Outcome::WRITTEN),
            (Operation::Scan { start: key, limit: 5 }, Outcome::scanned(1)),
        ];
        for (operation, want) in cases {
            let mut done = Vec::new();
            session.submit(7, operation.clone());
            poll_fn(|context| session.poll(context, &mut done)).await;
            assert_eq!(done, [Completion { tag: 7, outcome: want }], "{operation:?}");
        }
        target.shutdown().await.unwrap();
        session.submit(8, Operation::Get { key: other });
        let mut done = Vec::new();
        poll_fn(|context| session.poll(context, &mut done)).await;
        assert_eq!(done[0].outcome, Outcome::NoEffect("shut down".into()));
    }
}

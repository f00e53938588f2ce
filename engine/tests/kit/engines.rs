//! Engines in this process, with a request timeout that a busy machine does not reach, and with captured logs.

use super::{eventually_async, prepare_process, such_that};
use flotilla::{BlockingEngine, Builder, Engine, Status};
use futures_util::future::{join_all, try_join_all};
use std::path::Path;
use std::time::Duration;

/// The request timeout of test engines. It is shorter than [`super::DEADLINE`], so that a client
/// gets the node's error and not a timeout of its own.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// [`Engine::builder`] for tests.
pub fn builder_in(directory: impl AsRef<Path>) -> Builder {
    prepare_process();
    Engine::builder(directory.as_ref()).request_timeout(REQUEST_TIMEOUT)
}

/// [`Builder::temporary`] for tests.
pub fn temporary_builder() -> Builder {
    prepare_process();
    Builder::temporary().request_timeout(REQUEST_TIMEOUT)
}

/// [`Engine::open`] for tests.
pub async fn open_engine(directory: impl AsRef<Path>) -> Engine {
    prepare_process();
    Engine::open(directory.as_ref()).await.unwrap().with_timeout(REQUEST_TIMEOUT)
}

/// [`BlockingEngine::open`] for tests.
pub fn open_blocking(directory: impl AsRef<Path>) -> BlockingEngine {
    prepare_process();
    BlockingEngine::open(directory.as_ref()).unwrap().with_timeout(REQUEST_TIMEOUT)
}

/// Starts an engine that must not fail to start.
pub async fn start_engine(builder: Builder) -> Engine {
    builder.start().await.unwrap()
}

/// Starts nodes concurrently, because each may wait for the others.
pub async fn start_together(builders: impl IntoIterator<Item = Builder>) -> Vec<Engine> {
    try_join_all(builders.into_iter().map(Builder::start)).await.unwrap()
}

/// Shuts engines down concurrently. None may have failed.
pub async fn shut_down(engines: impl IntoIterator<Item = Engine>) {
    let ends = engines.into_iter().map(async |engine| engine.shutdown().await);
    join_all(ends).await.into_iter().for_each(Result::unwrap);
}

/// Waits until each of `nodes` has shards, and sees a leader and three voters in all of them.
pub async fn await_three_copies(nodes: &[Engine]) {
    let is_whole = |status: &Status| {
        !status.shards.is_empty()
            && status
                .shards
                .iter()
                .all(|it| !it.suspect && it.leader.is_some() && it.nodes.len() == 3)
    };
    eventually_async("all shards have a leader and three sound replicas", async || {
        let statuses: Vec<Status> = nodes.iter().flat_map(Engine::statuses).collect();
        such_that(statuses, |statuses| statuses.iter().all(is_whole))
    })
    .await;
}

/// Replaces the directory `to` by a copy of `from`, whose node may be running.
pub fn copy_directory(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &to);
        } else if let Err(error) = std::fs::copy(entry.path(), to) {
            // A running node replaces small files by renaming temporary ones.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
        }
    }
}

/// All files below `directory`.
pub fn files(directory: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: std::path::PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.flat_map(below).collect()
}

/// The sum of a counter or a gauge over all its labels, or of the observations of a histogram.
pub fn metric_sum(db: &Engine, name: &str) -> f64 {
    let families = db.registry().gather();
    let series = families.iter().find(|it| it.name() == name).unwrap().get_metric().iter();
    let values = series.flat_map(|it| {
        [
            it.get_counter().get_value(),
            it.get_gauge().get_value(),
            it.get_histogram().get_sample_sum(),
        ]
    });
    values.sum()
}

//! A job queue over HTTP: leases, retries, dead letters, and a graceful shutdown. It has no mutex, and may be killed at any
//! moment.
//!
//! ```text
//! cargo run --example job_queue -- ./jobs 127.0.0.1:8080
//! curl -X PUT localhost:8080/jobs/17 -d 'send mail'   # the same id is taken once
//! curl -X POST localhost:8080/take                    # {"id":17,"lease":1767…,"attempt":1,"work":"send mail"}
//! curl -X POST localhost:8080/done/17/1767…           # or /failed/17/1767…; 409: the lease is over
//! curl localhost:8080/counts
//! ```
//!
//! Each open job has one row in `due`, keyed by the time from which a worker may take it. Taking
//! the job moves the row to the end of the lease. So that time also identifies the lease, and the
//! job of a dead worker becomes due again by itself.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use flotilla::typed::Typed;
use flotilla::{Engine, Error, Expect, Keyspace, WriteBatch};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

const LEASE_MS: u64 = 3_000;
const RETRY_MS: u64 = 100;
const ATTEMPTS_MAX: u32 = 5;

#[derive(Clone)]
struct Queue {
    db: Engine,
    work: Typed<u64, String>,
    /// Maps due time and job id to the number of attempts so far.
    due: Typed<(u64, u64), u32>,
    /// Jobs that have ended: `done` or `dead`.
    ended: Typed<u64, String>,
    counts: Keyspace,
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

impl Queue {
    /// A batch that removes the job's row under `time`. It succeeds only for the first worker that
    /// writes it.
    fn claim(&self, time: u64, id: u64, attempts: u32) -> WriteBatch {
        let (mut batch, row) = (WriteBatch::new(), self.due.key(&(time, id)));
        batch.require(&row, Expect::Value(attempts.to_string().as_bytes())).delete(&row);
        batch
    }

    async fn end(&self, mut claim: WriteBatch, id: u64, how: &str) -> Result<(), Error> {
        claim.put(self.ended.key(&id), how);
        claim.add(self.counts.key("open"), -1).add(self.counts.key(how), 1);
        self.db.write(claim).await.map(drop)
    }

    /// Leases a job that is due, if there is one.
    async fn lease(&self) -> Result<Option<Value>, Error> {
        let mut due = self.due.scan(..(now_ms() + 1, 0)).limit(64);
        while let Some(((time, id), attempts)) = due.next().await.transpose()? {
            let (mut claim, lease) = (self.claim(time, id, attempts), now_ms() + LEASE_MS);
            let leased = if attempts < ATTEMPTS_MAX {
                claim.put(self.due.key(&(lease, id)), (attempts + 1).to_string());
                self.db.write(claim).await.map(|_| true)
            } else {
                self.end(claim, id, "dead").await.map(|()| false)
            };
            match leased {
                Ok(true) => {
                    let (work, attempt) = (self.work.get(&id).await?, attempts + 1);
                    return Ok(Some(
                        json!({ "id": id, "lease": lease, "attempt": attempt, "work": work }),
                    ));
                }
                // The job has used up its attempts, or another worker was faster.
                Ok(false) | Err(Error::Unmet { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns the claim of a worker's lease, and its attempt number. The claim fails if another
    /// worker has taken the job over.
    async fn held(&self, id: u64, lease: u64) -> Result<(WriteBatch, u32), Error> {
        let attempt = self.due.get(&(lease, id)).await?.unwrap_or_default();
        Ok((self.claim(lease, id, attempt), attempt))
    }
}

async fn add(
    State(queue): State<Queue>,
    Path(id): Path<u64>,
    work: String,
) -> Result<StatusCode, Failure> {
    let (mut batch, row) = (WriteBatch::new(), queue.work.key(&id));
    batch.require(&row, Expect::Absent).put(&row, work).put(queue.due.key(&(now_ms(), id)), "0");
    batch.add(queue.counts.key("open"), 1);
    match queue.db.write(batch).await {
        Err(Error::Unmet { .. }) => Ok(StatusCode::OK),
        written => Ok(written.map(|_| StatusCode::CREATED)?),
    }
}

/// Leases a job. If none is due, waits up to a second for a new job or an expiring lease.
async fn take(State(queue): State<Queue>) -> Result<Response, Failure> {
    let mut job = queue.lease().await?;
    if job.is_none() {
        let mut watch = queue.due.keyspace().watch(..).await?;
        job = queue.lease().await?;
        if job.is_none() {
            let _ = tokio::time::timeout(Duration::from_secs(1), watch.next()).await;
            job = queue.lease().await?;
        }
    }
    Ok(job.map_or(StatusCode::NO_CONTENT.into_response(), |job| Json(job).into_response()))
}

async fn done(
    State(queue): State<Queue>,
    Path((id, lease)): Path<(u64, u64)>,
) -> Result<(), Failure> {
    Ok(queue.end(queue.held(id, lease).await?.0, id, "done").await?)
}

async fn failed(
    State(queue): State<Queue>,
    Path((id, lease)): Path<(u64, u64)>,
) -> Result<(), Failure> {
    let (mut claim, attempt) = queue.held(id, lease).await?;
    claim.put(queue.due.key(&(now_ms() + (RETRY_MS << attempt), id)), attempt.to_string());
    Ok(queue.db.write(claim).await.map(drop)?)
}

async fn counts(State(queue): State<Queue>) -> Result<Json<Value>, Failure> {
    let names = ["open", "done", "dead"];
    let values = queue.db.get_many(names.map(|name| queue.counts.key(name))).await?;
    let number = |at: usize| {
        values[at].as_ref().and_then(|text| serde_json::from_slice(text).ok()).unwrap_or(0_u64)
    };
    let (due, ended) =
        (queue.due.keyspace().count(..).await?, queue.ended.keyspace().count(..).await?);
    Ok(Json(
        json!({ "open": number(0), "done": number(1), "dead": number(2), "due_rows": due, "ended_rows": ended }),
    ))
}

struct Failure(Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self.0 {
            Error::Unmet { .. } => (StatusCode::CONFLICT, "the lease is over".to_owned()),
            error => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
        .into_response()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: job_queue DIRECTORY ADDRESS";
    let (directory, address) = std::env::args().nth(1).zip(std::env::args().nth(2)).ok_or(usage)?;
    // One shard would do. The split keys show that the code does not depend on shard boundaries.
    let borders = ["counts/done", "counts/open", "due/", "ended/", "f", "work/", "x"];
    let db = Engine::builder(directory).split_at(borders).start().await?;
    let (work, due) = (db.keyspace("work").typed(), db.keyspace("due").typed());
    let (ended, counts_of) = (db.keyspace("ended").typed(), db.keyspace("counts"));
    let routes = Router::new()
        .route("/jobs/{id}", put(add))
        .route("/take", post(take))
        .route("/done/{id}/{lease}", post(done))
        .route("/failed/{id}/{lease}", post(failed))
        .route("/counts", get(counts))
        .with_state(Queue { db: db.clone(), work, due, ended, counts: counts_of });

    #[cfg(windows)]
    let (mut term, mut interrupt) =
        (tokio::signal::windows::ctrl_close()?, tokio::signal::windows::ctrl_c()?);
    #[cfg(unix)]
    let (mut term, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    let stop = async move {
        tokio::select! { _ = term.recv() => {}, _ = interrupt.recv() => {} }
    };
    axum::serve(listener, routes).with_graceful_shutdown(stop).await?;
    Ok(db.shutdown().await?)
}

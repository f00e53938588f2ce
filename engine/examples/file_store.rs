//! The metadata of a file service over HTTP: files in volumes, an index by id, the bytes that each volume uses, and moves between
//! volumes. It has no mutex, and may be killed at any moment.
//!
//! ```text
//! cargo run --example file_store -- ./files 127.0.0.1:8080
//! curl -X PUT localhost:8080/files/a/17/4096     # file 17 has 4096 bytes, in volume a
//! curl -X POST localhost:8080/move/17/b          # 507 if that has no room
//! curl localhost:8080/volumes/b?5                # its bytes, and a page of its files behind file 5
//! curl -X DELETE localhost:8080/files/17
//! curl localhost:8080/check                      # do files, index and counters agree?
//! ```

use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use flotilla::typed::{Typed, Value as _};
use flotilla::{Engine, Error, Keyspace, Transaction};
use serde_json::{Value, json};
use std::collections::BTreeMap;
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

const VOLUME_BYTES_MAX: i64 = 1 << 40;

#[derive(Clone)]
struct Store {
    db: Engine,
    /// Maps volume and file id to the file's size.
    files: Typed<(String, u64), u32>,
    /// Maps a file id to its volume.
    index: Typed<u64, String>,
    used: Keyspace,
}

type Reply<T> = Result<T, (StatusCode, String)>;

fn failure(error: Error) -> (StatusCode, String) {
    let is_full = matches!(error, Error::Overflow { .. });
    let status =
        if is_full { StatusCode::INSUFFICIENT_STORAGE } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, error.to_string())
}

impl Store {
    /// Takes the file out of its volume, and returns its size.
    async fn remove(&self, tx: &Transaction, id: u64) -> Result<Option<u32>, Error> {
        let Some(volume) = tx.get(self.index.key(&id)).await? else { return Ok(None) };
        let row = self.files.key(&(String::from_utf8_lossy(&volume).into_owned(), id));
        let size = u32::decode(&tx.get(&row).await?.unwrap_or_default());
        let size = size.map_err(|why| Error::WrongType { key: row.clone(), why })?;
        tx.delete(row);
        tx.delete(self.index.key(&id));
        tx.add(self.used.key(volume), -i64::from(size)).await?;
        Ok(Some(size))
    }

    /// Adds a file to a volume. An error, such as a full volume, rolls back the whole transaction.
    async fn insert(
        &self,
        tx: &Transaction,
        id: u64,
        volume: &str,
        size: u32,
    ) -> Result<(), Error> {
        if tx.add(self.used.key(volume), size.into()).await? > VOLUME_BYTES_MAX {
            return Err(Error::Overflow { key: self.used.key(volume) });
        }
        tx.put(self.files.key(&(volume.to_owned(), id)), size.encode());
        tx.put(self.index.key(&id), volume);
        Ok(())
    }

    /// Compares files, index and counters as of one moment.
    async fn check(&self) -> Result<Value, Error> {
        let moment = self.db.snapshot(..).await?;
        let (mut sums, mut files, mut agree) = (BTreeMap::<String, i64>::new(), 0, true);
        let mut rows = moment.scan(self.files.keyspace().range(..));
        while let Some(mut row) = rows.next().await.transpose()? {
            row.key = row.key.split_off("files/".len());
            let ((volume, id), size) = self.files.decode(&row)?;
            agree &= moment.get(self.index.key(&id)).await?.is_some_and(|it| it == volume);
            *sums.entry(volume).or_default() += i64::from(size);
            files += 1;
        }
        let (mut index, mut indexed) = (moment.scan_prefix("index/"), 0);
        while index.next().await.transpose()?.is_some() {
            indexed += 1;
        }
        let mut counters = moment.scan_prefix("used/");
        while let Some(row) = counters.next().await.transpose()? {
            let sum = sums.remove(&*String::from_utf8_lossy(&row.key["used/".len()..]));
            agree &= row.value == sum.unwrap_or(0).to_string();
        }
        Ok(json!({ "files": files, "agree": agree && files == indexed && sums.is_empty() }))
    }
}

async fn store_file(
    State(store): State<Store>,
    Path((volume, id, size)): Path<(String, u64, u32)>,
) -> Reply<()> {
    let (store, volume) = (&store, &volume);
    let replace = |tx| async move {
        store.remove(&tx, id).await?;
        store.insert(&tx, id, volume, size).await
    };
    store.db.transaction(replace).await.map_err(failure)
}

async fn move_file(
    State(store): State<Store>,
    Path((id, volume)): Path<(u64, String)>,
) -> Reply<StatusCode> {
    let (store, volume) = (&store, &volume);
    let shift = |tx| async move {
        let Some(size) = store.remove(&tx, id).await? else { return Ok(StatusCode::NOT_FOUND) };
        store.insert(&tx, id, volume, size).await.map(|()| StatusCode::OK)
    };
    store.db.transaction(shift).await.map_err(failure)
}

async fn delete_file(State(store): State<Store>, Path(id): Path<u64>) -> Reply<StatusCode> {
    let store = &store;
    let removed = store.db.transaction(|tx| async move { store.remove(&tx, id).await }).await;
    Ok(if removed.map_err(failure)?.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND })
}

async fn list_volume(
    State(store): State<Store>,
    Path(volume): Path<String>,
    uri: Uri,
) -> Reply<Json<Value>> {
    let mut rows = store.files.scan_prefix(&volume).limit(1000);
    if let Some(id) = uri.query().and_then(|id| id.parse().ok()) {
        rows = rows.after(&(volume.clone(), id));
    }
    let mut files = Vec::new();
    while let Some(((_, id), size)) = rows.next().await.transpose().map_err(failure)? {
        files.push(json!({ "id": id, "size": size }));
    }
    let used = store.used.get(&volume).await.map_err(failure)?;
    let used = used.and_then(|text| i64::decode(&text).ok()).unwrap_or(0);
    Ok(Json(json!({ "used": used, "files": files })))
}

async fn check(State(store): State<Store>) -> Reply<Json<Value>> {
    store.check().await.map(Json).map_err(failure)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: file_store DIRECTORY ADDRESS";
    let (directory, address) = std::env::args().nth(1).zip(std::env::args().nth(2)).ok_or(usage)?;
    // One shard would do. The split keys show that the code does not depend on shard boundaries.
    let borders = ["files/b", "files/c", "files/d", "index/", "used/", "used/b", "used/c"];
    let db = Engine::builder(directory).split_at(borders).start().await?;
    let (files, index) = (db.keyspace("files").typed(), db.keyspace("index").typed());
    let routes = Router::new()
        .route("/files/{volume}/{id}/{size}", put(store_file))
        .route("/files/{id}", delete(delete_file))
        .route("/move/{id}/{volume}", post(move_file))
        .route("/volumes/{volume}", get(list_volume))
        .route("/check", get(check))
        .with_state(Store { db: db.clone(), files, index, used: db.keyspace("used") });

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

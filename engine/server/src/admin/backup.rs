//! `/backup`: the rows of all shards as of one moment, for `flotilla backup`.
//!
//! The client requests one chunk after the other, so it sets the pace, and a lost connection costs
//! one chunk. After a minute without requests the pinned rows are released. Like `/nodes`, the
//! route accepts only JSON, by POST.
//!
//! What is absent: the format of backups; the client writes the files.

use std::collections::HashMap;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, KeyRange, Reader, Writer, rows_of};
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::admin_node::AdminNode;
use super::client::{self, AdminError};
use super::digest::{DIGEST_BYTES, PARAMETER, digest, parameter_in};
use super::file_system::file_system_of;
use super::refuse;
use flotilla_engine::backup::{BackupError, PinnedChunk, Source, SourceShard};
use flotilla_engine::host::{BackupPointSource, Host};
use flotilla_engine::splits::{escape_key, parse_key};

/// Maximum number of open backups, including recently interrupted ones.
const OPEN_MAX: usize = 16;

/// How long the rows are kept without a request.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Timeout for the first response: the node may need several attempts to take a backup point.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(45);

/// Timeout for reporting that a backup is complete.
const DONE_TIMEOUT: Duration = Duration::from_secs(5);

/// Clocks that differ by more than this cannot both be right.
#[doc(hidden)]
pub const CLOCKS_APART_MAX: Duration = Duration::from_secs(600);

/// Attempts to read a record or a chunk over connections that break. `READ_PAUSE` is the time between them.
const READ_ATTEMPTS: u32 = 6;
const READ_PAUSE: Duration = Duration::from_millis(200);

/// The body of a POST to `/backup`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "lowercase", deny_unknown_fields)]
#[non_exhaustive]
pub enum BackupOrder {
    /// Takes a backup point, which pins the rows as of one moment. The response is a
    /// [`BackupView`].
    Begin,
    /// Like `Begin`, but without the shards that have no quorum. Takes longer.
    #[serde(rename = "begin-partial")]
    BeginPartial,
    /// Reads the encoded metadata of a shard.
    Record {
        /// [`BackupView::backup`].
        backup: String,
        /// The position of the shard in [`BackupView::shards`].
        shard: usize,
    },
    /// Reads a chunk of a shard's rows.
    Rows {
        /// [`BackupView::backup`].
        backup: String,
        /// The position of the shard in [`BackupView::shards`].
        shard: usize,
        /// The last key of the previous chunk, with `\xNN` escapes.
        after: Option<String>,
        /// Rows with a lower version are only counted.
        since: u64,
    },
    /// Keep-alive: the pinned rows are still needed.
    Keep {
        /// [`BackupView::backup`].
        backup: String,
    },
    /// Reports that the backup is complete and durable.
    Done {
        /// [`BackupView::backup`].
        backup: String,
    },
    /// Releases the pinned rows.
    End {
        /// [`BackupView::backup`].
        backup: String,
    },
    /// Releases the pinned rows of one shard. Releases before 0.2.4 refuse it.
    Release {
        /// [`BackupView::backup`].
        backup: String,
        /// The position of the shard in [`BackupView::shards`].
        shard: usize,
    },
}

/// The response to the start of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupView {
    /// Identifies the backup in later requests.
    pub backup: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// Identifies the cluster, in hex.
    pub cluster_id: String,
    /// The time of the backup point, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// How long writes were held back to take the backup point, in milliseconds. 0 from earlier
    /// releases.
    #[serde(default)]
    pub held_ms: u64,
    /// The shards in key order.
    pub shards: Vec<BackupShardView>,
    /// Identifies the disk of the node that responds; `null` if unknown.
    pub disk: Option<String>,
    /// As `disk`, but the same for all subvolumes and overlays of a file system; `null` from earlier releases.
    #[serde(default)]
    pub file_system: Option<String>,
    /// The list of users in base64; `null` if there are none, or from earlier releases.
    #[serde(default)]
    pub users: Option<String>,
    /// The indexes in `shards` of the shards without a quorum, which are empty in this backup.
    #[serde(default)]
    pub missing: Vec<usize>,
    /// True if the node ends records and rows with their count and checksum when it is asked at `/backup?digest`.
    /// False from earlier releases.
    #[serde(default)]
    pub states_digests: bool,
}

/// A shard of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupShardView {
    /// The first key, with `\xNN` escapes.
    pub start: String,
    /// The exclusive end of the key range; `null` for the last shard.
    pub end: Option<String>,
    /// The version counter.
    pub version: u64,
    /// Estimated number of keys in the shard.
    pub keys_estimate: u64,
}

/// The backups that clients read from this node.
#[derive(Default)]
pub(super) struct Backups {
    open: Mutex<HashMap<String, OpenBackup>>,
}

struct OpenBackup {
    source: Arc<BackupPointSource>,
    used: Instant,
}

pub(super) async fn order(
    backups: Arc<Backups>,
    node: Arc<dyn AdminNode>,
    uri: Uri,
    order: BackupOrder,
) -> Response {
    let respond = |body: Bytes, count_rows: RowCounter| {
        if parameter_in(&uri).is_none() {
            return Ok(binary(body));
        }
        let stated = digest(count_rows(&body).map_err(BackupError::Damaged)?, &body);
        Ok(binary([&body[..], stated.as_bytes()].concat().into()))
    };
    let done = match order {
        BackupOrder::Begin => {
            backups.begin(&*node, false).await.map(|view| Json(view).into_response())
        }
        BackupOrder::BeginPartial => {
            backups.begin(&*node, true).await.map(|view| Json(view).into_response())
        }
        BackupOrder::Record { backup, shard } => match backups.source(&backup, shard) {
            Ok(source) => {
                let record = source.read_record(shard).await.map_err(BackupError::from);
                record.and_then(|record| respond(record, |_| Ok(0)))
            }
            Err(error) => Err(error),
        },
        BackupOrder::Rows { backup, shard, after, since } => {
            let after = after.as_deref().map(parse_key).transpose();
            let Ok(after) = after else {
                return refuse(StatusCode::BAD_REQUEST, "`after` is not a key with \\xNN escapes");
            };
            match backups.source(&backup, shard) {
                Ok(source) => {
                    let chunk =
                        source.read_chunk(shard, after, since).await.map_err(BackupError::from);
                    chunk.and_then(|chunk| respond(encode(&chunk), rows_in_chunk))
                }
                Err(error) => Err(error),
            }
        }
        BackupOrder::Keep { backup } => {
            backups.source(&backup, 0).map(|_| StatusCode::NO_CONTENT.into_response())
        }
        BackupOrder::Done { backup } => backups.source(&backup, 0).map(|source| {
            if source.missing().is_empty() {
                node.backed_up(source.created());
            }
            StatusCode::NO_CONTENT.into_response()
        }),
        BackupOrder::Release { backup, shard } => backups.source(&backup, shard).map(|source| {
            tokio::spawn(async move { source.release(shard).await });
            StatusCode::NO_CONTENT.into_response()
        }),
        BackupOrder::End { backup } => {
            backups.open.lock().remove(&backup);
            Ok(StatusCode::NO_CONTENT.into_response())
        }
    };
    done.unwrap_or_else(|error| refused(&error))
}

pub(super) fn refused(error: &BackupError) -> Response {
    let code = match error.is_passing() {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::CONFLICT,
    };
    refuse(code, &error.to_string())
}

fn binary(body: Bytes) -> Response {
    ([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response()
}

impl Backups {
    async fn begin(
        self: &Arc<Self>,
        node: &dyn AdminNode,
        is_partial: bool,
    ) -> Result<BackupView, BackupError> {
        let engine = node.engine().ok_or_else(|| {
            BackupError::Node("the node has not opened its data yet, or is stopping".to_owned())
        })?;
        if self.open.lock().len() >= OPEN_MAX {
            let text = format!("{OPEN_MAX} backups are being read from this node: try again later");
            return Err(BackupError::Node(text));
        }
        let source = match is_partial {
            true => engine.take_partial_cut().await?,
            false => engine.take_cut().await?,
        };
        let is_missing = |(at, shard): (usize, &SourceShard)| {
            source.missing().contains(&shard.range).then_some(at)
        };
        let backup = format!("{:016x}", rand::random::<u64>());
        let view = BackupView {
            backup: backup.clone(),
            cluster_name: source.cluster_name().to_owned(),
            cluster_id: format!("{:016x}", source.cluster_id()),
            created_ms: milliseconds(source.created()),
            held_ms: source.held().as_millis() as u64,
            shards: source.shards().iter().map(BackupShardView::of).collect(),
            disk: disk_of(engine.directory()),
            file_system: file_system_of(engine.directory()),
            users: source.users().map(|users| STANDARD.encode(users)),
            missing: source.shards().iter().enumerate().filter_map(is_missing).collect(),
            states_digests: true,
        };
        let open = OpenBackup { source: Arc::new(source), used: Instant::now() };
        self.open.lock().insert(backup.clone(), open);
        tokio::spawn(release_when_idle(Arc::downgrade(self), backup));
        Ok(view)
    }

    fn source(&self, backup: &str, shard: usize) -> Result<Arc<BackupPointSource>, BackupError> {
        let mut open = self.open.lock();
        let found = open.get_mut(backup).ok_or_else(|| {
            BackupError::Node("the backup has ended, because no requests came: begin again".into())
        })?;
        if shard >= found.source.shards().len() {
            let text = format!("there are only {} shards", found.source.shards().len());
            return Err(BackupError::Refused(text));
        }
        found.used = Instant::now();
        Ok(found.source.clone())
    }
}

/// Releases a backup once it has been idle for `IDLE_MAX`.
async fn release_when_idle(backups: Weak<Backups>, backup: String) {
    loop {
        tokio::time::sleep(IDLE_MAX / 4).await;
        let Some(backups) = backups.upgrade() else { return };
        let mut open = backups.open.lock();
        match open.get(&backup) {
            // A chunk read in flight counts as use.
            Some(found)
                if found.used.elapsed() < IDLE_MAX || Arc::strong_count(&found.source) > 1 => {}
            Some(_) => {
                tracing::warn!(
                    "a backup was given up: its client has not sent requests for a minute"
                );
                open.remove(&backup);
                return;
            }
            None => return,
        }
    }
}

impl BackupShardView {
    fn of(shard: &SourceShard) -> BackupShardView {
        BackupShardView {
            start: escape_key(&shard.range.start),
            end: shard.range.end.as_ref().map(|end| escape_key(end)),
            version: shard.version,
            keys_estimate: shard.keys_estimate,
        }
    }

    fn to_shard(&self) -> Option<SourceShard> {
        let start = parse_key(&self.start).ok()?;
        let end = self.end.as_deref().map(parse_key).transpose().ok()?;
        let (version, keys_estimate) = (self.version, self.keys_estimate);
        Some(SourceShard { range: KeyRange { start, end }, version, keys_estimate })
    }
}

fn encode(chunk: &PinnedChunk) -> Bytes {
    let mut buffer = BytesMut::with_capacity(chunk.rows.len() + 64);
    let mut out = Writer::new(&mut buffer);
    out.u64(chunk.older);
    out.u64(chunk.digest);
    out.bool(chunk.last.is_some());
    chunk.last.iter().for_each(|last| out.bytes(last));
    buffer.extend_from_slice(&chunk.rows);
    buffer.freeze()
}

fn decode(body: Bytes) -> Result<PinnedChunk, DecodeError> {
    let mut input = Reader::new(body);
    let (older, digest) = (input.u64()?, input.u64()?);
    let last = if input.bool()? { Some(input.bytes()?) } else { None };
    Ok(PinnedChunk { older, digest, last, rows: input.rest() })
}

/// Counts the rows in the body of a response, or says why they cannot be read.
type RowCounter = fn(&Bytes) -> Result<usize, String>;

fn rows_in_chunk(body: &Bytes) -> Result<usize, String> {
    let chunk = decode(body.clone()).map_err(|error| error.to_string())?;
    Ok(rows_of(&chunk.rows)?.len())
}

fn milliseconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Identifies the file system of `path` among those of all machines, until the machine restarts. `None` if the
/// operating system does not say.
pub fn disk_of(path: &Path) -> Option<String> {
    #[cfg(target_os = "linux")]
    {
        use std::os::unix::fs::MetadataExt;
        let existing = path.ancestors().find_map(|path| match path.as_os_str().is_empty() {
            true => std::fs::metadata(".").ok(),
            false => std::fs::metadata(path).ok(),
        })?;
        let machine = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        Some(format!("{}/{}", machine.trim(), existing.dev()))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = path;
        None
    }
}

/// True if two paths of this machine are known to be on the same disk.
#[doc(hidden)]
pub fn share_disk(one: &Path, other: &Path) -> bool {
    is_on(one, &disk_of(other), &file_system_of(other))
}

fn is_on(path: &Path, disk: &Option<String>, file_system: &Option<String>) -> bool {
    (disk.is_some() && *disk == disk_of(path))
        || (file_system.is_some() && *file_system == file_system_of(path))
}

/// The rows of a running cluster, read through the admin port of one of its nodes. Calls block.
#[derive(Debug)]
pub struct RemoteSource {
    address: String,
    timeout: Duration,
    view: BackupView,
    shards: Vec<SourceShard>,
    missing: Vec<KeyRange>,
    /// The time of the backup point by the clock of this machine.
    begun: SystemTime,
    /// The number of shards that were released; `None` if all stay pinned.
    released: Option<usize>,
    /// Dropping this stops the keep-alive thread.
    _keeper: Sender<()>,
}

impl RemoteSource {
    /// Takes a backup point through the node at `address`. `timeout` applies to each later request.
    ///
    /// # Errors
    ///
    /// [`BackupError::Node`] if the node does not respond, or fails temporarily;
    /// [`BackupError::Refused`] if retrying cannot help.
    pub fn begin(address: &str, timeout: Duration) -> Result<RemoteSource, BackupError> {
        RemoteSource::begin_with(&BackupOrder::Begin, address, timeout)
    }

    /// As [`RemoteSource::begin`], without the shards that have no majority.
    ///
    /// # Errors
    ///
    /// As [`RemoteSource::begin`].
    pub fn begin_partial(address: &str, timeout: Duration) -> Result<RemoteSource, BackupError> {
        RemoteSource::begin_with(&BackupOrder::BeginPartial, address, timeout)
    }

    fn begin_with(
        order: &BackupOrder,
        address: &str,
        timeout: Duration,
    ) -> Result<RemoteSource, BackupError> {
        let body = ask_for(address, order, timeout.max(BEGIN_TIMEOUT))?;
        let invalid = || BackupError::Refused(format!("the response of {address} is invalid"));
        let view: BackupView = serde_json::from_slice(&body).map_err(|_| invalid())?;
        let shards = view.shards.iter().map(BackupShardView::to_shard).collect::<Option<Vec<_>>>();
        let shards = shards.ok_or_else(invalid)?;
        let missing = view.missing.iter().map(|at| Some(shards.get(*at)?.range.clone()));
        let missing = missing.collect::<Option<_>>().ok_or_else(invalid)?;
        let keeper = keep(address.to_owned(), view.backup.clone())?;
        let address = address.to_owned();
        Ok(RemoteSource {
            address,
            timeout,
            view,
            shards,
            missing,
            begun: SystemTime::now(),
            released: None,
            _keeper: keeper,
        })
    }

    /// Releases each shard once a later one is read, so that its node can free old files.
    #[doc(hidden)]
    #[must_use]
    pub fn releasing_shards(mut self) -> RemoteSource {
        self.released = Some(0);
        self
    }

    /// The time of the backup point by the clocks of the node and of this machine, if they are far apart.
    #[doc(hidden)]
    pub fn differing_clocks(&self) -> Option<[SystemTime; 2]> {
        let apart = Duration::from_millis(self.view.created_ms.abs_diff(milliseconds(self.begun)));
        (apart > CLOCKS_APART_MAX).then(|| [self.time_of_node(), self.begun])
    }

    fn time_of_node(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.view.created_ms)
    }

    fn release_before(&mut self, at: usize) {
        while let Some(shard) = self.released.filter(|shard| *shard < at) {
            self.released = Some(shard + 1);
            // After a failure the rows stay pinned until the end.
            let order = BackupOrder::Release { backup: self.view.backup.clone(), shard };
            let _ = ask_for(&self.address, &order, self.timeout.min(DONE_TIMEOUT));
        }
    }

    /// How long writes were held back to take the backup point.
    pub fn held(&self) -> Duration {
        Duration::from_millis(self.view.held_ms)
    }

    /// Reports that the backup is complete and durable, for the node's backup age metric. Errors
    /// are ignored: earlier releases lack that metric, and the backup is not affected.
    pub fn report_done(&self) {
        // Earlier releases would count a partial backup.
        if !self.missing.is_empty() {
            return;
        }
        let order = BackupOrder::Done { backup: self.view.backup.clone() };
        let _ = ask_for(&self.address, &order, self.timeout.min(DONE_TIMEOUT));
    }

    /// True if `path` is on the same disk as the data of the node that responds.
    pub fn shares_disk_with(&self, path: &Path) -> bool {
        is_on(path, &self.view.disk, &self.view.file_system)
    }

    /// Reads a record or a chunk, and repeats the request until the response is known to be whole.
    fn read(&self, order: &BackupOrder, count_rows: RowCounter) -> Result<Bytes, BackupError> {
        let mut unconfirmed = None;
        for _ in 0..READ_ATTEMPTS {
            match self.read_once(order, count_rows) {
                Ok((body, true)) => return Ok(body),
                // Pinned rows do not change, so a second response shows whether the first was cut.
                Ok((body, false)) if unconfirmed.as_ref() == Some(&body) => return Ok(body),
                Ok((body, false)) => unconfirmed = Some(body),
                Err(RequestError::Broken) => std::thread::sleep(READ_PAUSE),
                Err(RequestError::Failed(error)) => return Err(error),
            }
        }
        Err(broken(&self.address))
    }

    /// The body of one response, and whether a digest or a length shows that it is whole.
    fn read_once(
        &self,
        order: &BackupOrder,
        count_rows: RowCounter,
    ) -> Result<(Bytes, bool), RequestError> {
        let has_digest = self.view.states_digests;
        let path = if has_digest { format!("/backup?{PARAMETER}") } else { "/backup".to_owned() };
        let response =
            exchange(&self.address, &path, &client::Body::Json(&json_of(order)), self.timeout)?;
        let is_proved = has_digest || !response.is_close_delimited();
        let mut body = Bytes::from(response.body);
        let stated = has_digest.then(|| body.split_off(body.len().saturating_sub(DIGEST_BYTES)));
        // A node sends only rows that it has checked, so these were altered on their way.
        let rows = count_rows(&body).map_err(|_| RequestError::Broken)?;
        match stated.is_none_or(|stated| stated == digest(rows, &body)) {
            true => Ok((body, is_proved)),
            false => Err(RequestError::Broken),
        }
    }
}

impl Source for RemoteSource {
    fn cluster_name(&self) -> &str {
        &self.view.cluster_name
    }

    fn cluster_id(&self) -> u64 {
        u64::from_str_radix(&self.view.cluster_id, 16).unwrap_or(0)
    }

    /// A date in the future would pass to all later backups of a folder, so in doubt it is the earlier one.
    fn created(&self) -> SystemTime {
        self.differing_clocks().map_or(self.time_of_node(), |[node, own]| node.min(own))
    }

    fn is_read_once(&self) -> bool {
        self.released.is_some()
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn missing(&self) -> &[KeyRange] {
        &self.missing
    }

    fn users(&self) -> Option<Bytes> {
        STANDARD.decode(self.view.users.as_ref()?).ok().map(Bytes::from)
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        let backup = self.view.backup.clone();
        self.read(&BackupOrder::Record { backup, shard: at }, |_| Ok(0))
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        self.release_before(at);
        let (backup, after) = (self.view.backup.clone(), after.map(|after| escape_key(&after)));
        let order = BackupOrder::Rows { backup, shard: at, after, since };
        let body = self.read(&order, rows_in_chunk)?;
        decode(body).map_err(|error| BackupError::Damaged(error.to_string()))
    }
}

impl Drop for RemoteSource {
    fn drop(&mut self) {
        // Best effort: otherwise the node releases the rows after a minute.
        let order = BackupOrder::End { backup: self.view.backup.clone() };
        let _ = ask_for(&self.address, &order, Duration::from_secs(1));
    }
}

/// Sends keep-alives until the returned sender is dropped, so that the rows stay pinned even for a
/// slow reader.
fn keep(address: String, backup: String) -> std::io::Result<Sender<()>> {
    let (sender, ended) = channel();
    std::thread::Builder::new().name("backup-keeper".to_owned()).spawn(move || {
        while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(IDLE_MAX / 3) {
            // If the node cannot be reached, the next chunk request reports why.
            let _ = ask_for(&address, &BackupOrder::Keep { backup: backup.clone() }, IDLE_MAX / 6);
        }
    })?;
    Ok(sender)
}

fn ask_for(address: &str, order: &BackupOrder, timeout: Duration) -> Result<Bytes, BackupError> {
    ask(address, "/backup", &client::Body::Json(&json_of(order)), timeout)
}

fn json_of(order: &BackupOrder) -> String {
    serde_json::to_string(order).expect("an order has no maps")
}

/// Sends a request about backups to the admin port of a node.
pub(super) fn ask(
    address: &str,
    path: &str,
    body: &client::Body<'_>,
    timeout: Duration,
) -> Result<Bytes, BackupError> {
    match exchange(address, path, body, timeout) {
        Ok(response) => Ok(response.body.into()),
        Err(RequestError::Broken) => Err(broken(address)),
        Err(RequestError::Failed(error)) => Err(error),
    }
}

/// Why a request about backups has no usable response.
enum RequestError {
    /// The response did not arrive whole. The next connection may do better.
    Broken,
    Failed(BackupError),
}

fn broken(address: &str) -> BackupError {
    BackupError::Node(format!(
        "the connection to {address} broke before a whole response had arrived: check that it is an admin port, and \
         any proxy or tunnel on the way"
    ))
}

fn exchange(
    address: &str,
    path: &str,
    body: &client::Body<'_>,
    timeout: Duration,
) -> Result<client::Response, RequestError> {
    let response = client::send(address, path, body, timeout);
    Err(RequestError::Failed(match client::successful(response, timeout) {
        Ok(response) if !is_cut_json(&response) => return Ok(response),
        Ok(_) | Err(AdminError::Broken(_) | AdminError::Gateway(_)) => {
            return Err(RequestError::Broken);
        }
        Err(error) if error.is_unanswered() => {
            BackupError::Node(format!("no answer from {address}: {error}. Is that its admin port?"))
        }
        Err(AdminError::UnknownPath(_)) => BackupError::Refused(format!(
            "the release of the node at {address} cannot do that: install the newer one"
        )),
        Err(AdminError::Unavailable(reason)) => BackupError::Node(reason),
        Err(error) => BackupError::Refused(error.to_string()),
    }))
}

fn is_cut_json(response: &client::Response) -> bool {
    response.code == 200
        && response.header("content-type") == Some("application/json")
        && serde_json::from_slice::<IgnoredAny>(&response.body).is_err_and(|it| it.is_eof())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_survive_their_way() {
        for last in [None, Some(Bytes::from("\0key"))] {
            let chunk = PinnedChunk { rows: Bytes::from("rows"), older: 7, digest: u64::MAX, last };
            let bytes = encode(&chunk);
            assert_eq!(decode(bytes.clone()), Ok(chunk));
            assert!(decode(bytes.slice(..16)).is_err());
        }
    }

    #[test]
    fn a_missing_path_is_on_the_disk_of_its_folder() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("not/there");
        assert_eq!(disk_of(&missing), disk_of(directory.path()));
        #[cfg(target_os = "linux")]
        assert!(disk_of(Path::new("relative")).is_some());
    }
}

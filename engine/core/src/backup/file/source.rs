//! The source of a backup's rows: the replicas that have pinned them at the backup point.

use super::BackupError;
use super::format::milliseconds;
use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::backup::point::{BackupPoint, BackupPointError};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::{GroupId, KeyRange};
use flotilla_storage::store::{PinnedChunk, RowsCheck};
use std::collections::BTreeSet;
use std::time::Duration;
use std::time::{Instant, SystemTime};

/// Bytes of rows in one chunk, unless a row is larger.
pub(crate) const CHUNK_BYTES: u32 = 1 << 20;

/// A shard as of the backup point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceShard {
    /// The shard's key range.
    pub range: KeyRange,
    /// The shard's version counter.
    pub version: u64,
    /// Estimated number of keys in the shard.
    pub keys_estimate: u64,
}

/// A consistent snapshot of all shards, from which a backup is written. Calls block.
pub trait Source {
    /// The name of the cluster.
    fn cluster_name(&self) -> &str;

    /// Identifies the cluster.
    fn cluster_id(&self) -> u64;

    /// The time of the snapshot.
    fn created(&self) -> SystemTime;

    /// The shards in key order.
    fn shards(&self) -> &[SourceShard];

    /// The key ranges of shards that have no replica left. These shards are empty in this source.
    fn missing(&self) -> &[KeyRange] {
        &[]
    }

    /// The encoded list of users; `None` if the cluster has only its initial user.
    fn users(&self) -> Option<Bytes> {
        None
    }

    /// True if reading a shard releases those before it.
    #[doc(hidden)]
    fn is_read_once(&self) -> bool {
        false
    }

    /// The encoded metadata of the shard with index `at`.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the snapshot is no longer available.
    fn record(&mut self, at: usize) -> Result<Bytes, BackupError>;

    /// The next chunk of the shard with index `at`, starting after the key `after`. Rows with a
    /// version below `since` are left out, and reported only by their count and digest.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the snapshot is no longer available.
    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError>;
}

/// A `Source` that reads the rows pinned by a backup point of a running cluster.
#[derive(Debug)]
pub struct BackupPointSource {
    cut: BackupPoint,
    cluster_id: u64,
    cluster_name: String,
    created: SystemTime,
    /// All shards in key order, including the missing shards, which are empty.
    shards: Vec<SourceShard>,
    /// For each of `shards`: its index in the backup point or, for a missing shard, new encoded
    /// metadata.
    places: Vec<Result<usize, Bytes>>,
    missing: Vec<KeyRange>,
    users: Option<Bytes>,
}

impl BackupPointSource {
    pub(crate) async fn begin(
        router: &Router,
        cluster_id: u64,
        cluster_name: &str,
        remaining: Option<&BTreeSet<GroupId>>,
        deadline: Instant,
    ) -> Result<BackupPointSource, BackupPointError> {
        let Some(users) = router.cluster().users().list() else {
            // Without the user list, a cluster restored from this backup would admit every client.
            let text = "this node does not know the users of the cluster yet";
            return Err(BackupPointError::Void(text.to_owned()));
        };
        let users = (users.version > 0).then(|| users.to_bytes());
        let cut = router.take_cut_of(remaining, deadline).await?;
        let created = SystemTime::now();
        let kept = cut.shards().iter().enumerate().map(|(at, (descriptor, pinned))| {
            let (version, keys_estimate) = (pinned.version, pinned.keys_estimate);
            (SourceShard { range: descriptor.range.clone(), version, keys_estimate }, Ok(at))
        });
        let empty = cut.missing().iter().map(|descriptor| {
            let range = descriptor.range.clone();
            // Sessions may have written to the lost shard, so their retries must be refused.
            let sessions = SessionTable::refusing(milliseconds(created));
            let meta = ShardMeta { sessions, ..ShardMeta::new(descriptor.clone()) };
            (SourceShard { range, version: 0, keys_estimate: 0 }, Err(meta.encode()))
        });
        let mut all: Vec<_> = kept.chain(empty).collect();
        all.sort_by(|(one, _), (other, _)| one.range.start.cmp(&other.range.start));
        let (shards, places) = all.into_iter().unzip();
        Ok(BackupPointSource {
            missing: cut.missing().iter().map(|shard| shard.range.clone()).collect(),
            cut,
            cluster_id,
            cluster_name: cluster_name.to_owned(),
            created,
            shards,
            places,
            users,
        })
    }

    /// How long writes were held back to take the backup point.
    pub fn held(&self) -> Duration {
        self.cut.held()
    }

    /// Releases the rows of the shard with index `at`, which cannot be read afterwards.
    #[doc(hidden)]
    pub async fn release(&self, at: usize) {
        if let Ok(place) = self.places[at] {
            self.cut.release(place).await;
        }
    }

    /// As [`Source::record`], without blocking.
    pub async fn read_record(&self, at: usize) -> Result<Bytes, BackupPointError> {
        match &self.places[at] {
            Ok(place) => self.cut.record(*place).await,
            Err(first) => Ok(first.clone()),
        }
    }

    /// As [`Source::chunk`], without blocking.
    pub async fn read_chunk(
        &self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupPointError> {
        match &self.places[at] {
            Ok(place) => self.cut.chunk(*place, after, since, CHUNK_BYTES).await,
            Err(_) => {
                let digest = RowsCheck::default().digest();
                Ok(PinnedChunk { rows: Bytes::new(), older: 0, digest, last: None })
            }
        }
    }
}

impl Source for BackupPointSource {
    fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    fn created(&self) -> SystemTime {
        self.created
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn missing(&self) -> &[KeyRange] {
        &self.missing
    }

    fn users(&self) -> Option<Bytes> {
        self.users.clone()
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        Ok(crate::background::wait(self.read_record(at))?)
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        Ok(crate::background::wait(self.read_chunk(at, after, since))?)
    }
}

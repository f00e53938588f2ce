//! Where the rows of a backup come from: the replicas that keep them.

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

/// A shard at the moment of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceShard {
    /// Its keys.
    pub range: KeyRange,
    /// Its version counter.
    pub version: u64,
    /// About how many keys it has.
    pub keys_estimate: u64,
}

/// The rows of all shards as of one moment. Calls block.
pub trait Source {
    /// The name of the cluster.
    fn cluster_name(&self) -> &str;

    /// Identifies the cluster.
    fn cluster_id(&self) -> u64;

    /// The moment.
    fn created(&self) -> SystemTime;

    /// The shards in key order.
    fn shards(&self) -> &[SourceShard];

    /// The keys of shards that have no rows anywhere; these shards are empty here.
    fn missing(&self) -> &[KeyRange] {
        &[]
    }

    /// The encoded list of users; `None`: there are none but the first one.
    fn users(&self) -> Option<Bytes> {
        None
    }

    /// The record of the shard `at` this position.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if it cannot be had any more.
    fn record(&mut self, at: usize) -> Result<Bytes, BackupError>;

    /// Rows of the shard `at` this position behind the key `after`, and the number and digest of those among
    /// them with a version below `since`.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if they cannot be had any more.
    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError>;
}

/// The rows that the cluster of a router keeps.
#[derive(Debug)]
pub struct BackupPointSource {
    cut: BackupPoint,
    cluster_id: u64,
    cluster_name: String,
    created: SystemTime,
    /// With the missing ones, which are empty.
    shards: Vec<SourceShard>,
    /// Where each of them is in the cut; else its first record.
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
            // A restored cluster would let everyone in.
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
            // Sessions may have written there.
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

    /// How long writes waited.
    pub fn held(&self) -> Duration {
        self.cut.held()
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

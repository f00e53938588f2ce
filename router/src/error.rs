//! Errors of routed requests.

use flotilla_shard::{GroupId, Refusal};
use std::time::Duration;

/// The admin port passes errors on only as text, so commands of all releases look for these words.
const NO_LEADER_OF_SHARD: &str = "no leader of shard";

/// Why a request failed, after all possible retries.
///
/// The engine's public error has the same variants, and takes their messages and classification
/// from this type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The deadline passed, or the reply was lost.
    #[error("timed out{}", if *maybe_committed {
        "; the write may or may not have taken effect"
    } else {
        " without any effect; it may be retried"
    })]
    Timeout {
        /// If false, the request certainly had no effect. If true, the outcome is unknown, and the
        /// write may still take effect.
        maybe_committed: bool,
    },
    /// No leader of the shard was found before the deadline. The request had no effect.
    #[error("{} was found in time; it may be retried", match group {
        Some(group) => format!("{NO_LEADER_OF_SHARD} {group}"),
        None => "no leader of the key's shard".to_owned(),
    })]
    NoLeader {
        /// The shard; `None` if the map does not cover the key.
        group: Option<GroupId>,
    },
    /// The node or shard had no capacity for the request before the deadline. The request had no
    /// effect.
    #[error("busy: retry after {retry_after:?}")]
    Busy {
        /// A suggested pause before the next attempt.
        retry_after: Duration,
    },
    /// The keys of a read lie in several shards, or those of a write do while the cluster still has
    /// the format of an older release. The request had no effect.
    #[error(
        "{}", flotilla_shard::until_upgraded!("the keys of an atomic batch lie in more than one shard, which is refused")
    )]
    CrossShard,
    /// A write over several shards took effect in some of them. In others it failed or has an
    /// unknown outcome.
    #[error("done in part of the shards only; in another: {cause}")]
    Partial {
        /// The error of one of the shards in which the write did not succeed.
        cause: Box<RouteError>,
    },
    /// The request exceeds a size limit, and had no effect.
    #[error("{bytes} bytes are more than the {bytes_max} allowed")]
    TooLarge {
        /// Size of the request.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The caller's session starts more than a day after now. This call had no effect, but a node with
    /// another clock may have executed the same write before.
    #[error(
        "the session's birth lies {ahead_ms} ms ahead of this node's clock; it is told in \
         milliseconds since 1970"
    )]
    FutureSession {
        /// How many milliseconds the session's start is ahead of this node's clock.
        ahead_ms: u64,
    },
    /// The caller already used this request id (session and sequence number) for a write of another
    /// kind. This call had no effect.
    #[error(
        "this session's sequence is taken by an earlier write of another kind; each write needs its own"
    )]
    NameTaken,
    /// The storage of the queried node cannot be read at present.
    #[error("storage: {0}")]
    Storage(String),
    /// Stored bytes fail their checksum, or the shard's only replica is damaged or has lost votes or entries
    /// that it had acknowledged. Waiting does not help.
    #[error("corrupt data: {0}")]
    Corrupt(String),
    /// The disk of the shard's leader is full, so it serves only reads and deletions. The request
    /// had no effect.
    #[error(
        "the disk of the shard's leader is full, or has less free than its reserve: only reads and deletes are served \
         (no deletes while a snapshot of the file system holds their space); free some space, or lower the setting \
         storage.disk_reserve"
    )]
    DiskFull,
    /// A backup is being restored into the requested keys. The request had no effect.
    #[error("{}", Refusal::Restoring)]
    Restoring,
    /// This node serves no clients. The text says why, and what to do. The request had no effect.
    #[error("{0}")]
    Unfit(String),
    /// This node is stopping. The request had no effect.
    #[error("the node is shutting down")]
    Shutdown,
    /// A parcel had no effect, and its requests are sent alone. No caller gets this error.
    #[doc(hidden)]
    #[error("the requests of the parcel must be sent alone")]
    Dissolved,
}

impl RouteError {
    /// The error for a request that the cluster's current format does not support.
    pub(crate) fn older_format() -> RouteError {
        let text = flotilla_shard::until_upgraded!(
            "watches, scans in transactions, and batches with conditions, expiries, counters or ranges are refused"
        );
        RouteError::Unfit(format!("{text}, or `Engine::upgrade`"))
    }

    /// True if the request may have taken effect, or still may.
    pub fn maybe_committed(&self) -> bool {
        matches!(
            self,
            RouteError::Timeout { maybe_committed: true }
                | RouteError::Partial { .. }
                | RouteError::FutureSession { .. }
        )
    }

    /// True if `text`, an error of another process, quotes [`RouteError::NoLeader`] for a known shard.
    #[doc(hidden)]
    pub fn quotes_no_leader(text: &str) -> bool {
        text.contains(NO_LEADER_OF_SHARD)
    }

    /// True if the request had no effect and may succeed later, so that it can safely be repeated.
    pub fn is_retryable(&self) -> bool {
        match self {
            RouteError::Timeout { maybe_committed } => !maybe_committed,
            RouteError::NoLeader { .. } | RouteError::Busy { .. } | RouteError::Restoring => true,
            RouteError::CrossShard
            | RouteError::Partial { .. }
            | RouteError::TooLarge { .. }
            | RouteError::FutureSession { .. }
            | RouteError::NameTaken
            | RouteError::Storage(_)
            | RouteError::Corrupt(_)
            | RouteError::Unfit(_)
            | RouteError::DiskFull
            | RouteError::Dissolved
            | RouteError::Shutdown => false,
        }
    }

    /// True if an operation that carries several requests had no effect, and some of them may succeed alone.
    #[doc(hidden)]
    pub fn may_spare_parts(&self) -> bool {
        matches!(
            self,
            RouteError::CrossShard
                | RouteError::TooLarge { .. }
                | RouteError::Restoring
                | RouteError::Corrupt(_)
                | RouteError::Storage(_)
                | RouteError::Unfit(_)
                | RouteError::DiskFull
                | RouteError::Dissolved
        )
    }

    /// True if the same node may serve the request later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            RouteError::Busy { .. }
                | RouteError::Storage(_)
                | RouteError::Corrupt(_)
                | RouteError::DiskFull
                | RouteError::Restoring
        )
    }

    /// The error for a refusal that no other replica could avoid; `None` if the request should be sent
    /// elsewhere.
    pub(crate) fn of_final(refusal: &Refusal) -> Option<RouteError> {
        Some(match refusal {
            Refusal::Busy { retry_after } => RouteError::Busy { retry_after: *retry_after },
            Refusal::TooLarge { bytes, bytes_max } => {
                RouteError::TooLarge { bytes: *bytes, bytes_max: *bytes_max }
            }
            Refusal::Storage(text) => RouteError::Storage(text.clone()),
            Refusal::Corrupt(text) => RouteError::Corrupt(text.clone()),
            Refusal::DiskFull => RouteError::DiskFull,
            Refusal::Restoring => RouteError::Restoring,
            Refusal::Locked => RouteError::Busy { retry_after: Duration::from_secs(1) },
            Refusal::NotLeader { .. }
            | Refusal::EpochMismatch { .. }
            | Refusal::GroupNotFound
            | Refusal::OutOfRange { .. }
            | Refusal::Timeout { .. }
            | Refusal::Suspect
            | Refusal::Damaged
            | Refusal::Shutdown => return None,
        })
    }
}

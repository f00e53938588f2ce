//! Results of calls: values with their versions, rows, and the outcome of a compare-and-swap.

use crate::error::Error;
use crate::error::unexpected;
use bytes::Bytes;
use flotilla_shard::{Answer, Budget, CommandFailure, Kind, WriteOutcome, detach_value};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The version of a value: identifies the write that stored it.
///
/// Two values of one key with the same version are identical, and a later value has a higher
/// version, even after a deletion, so a version can serve as a fencing token. Only restoring a
/// backup brings earlier versions back. Versions of different keys are unrelated.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let etag = db.put("page", "1")?.to_string();
/// let version = flotilla::Version::from(etag.parse::<u64>().unwrap());
/// assert!(db.put_with("page", "2", &flotilla::PutOptions::new().if_version(version))?.is_some());
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub(crate) u64);

impl Version {
    /// The version that a transaction sees for its own writes. No condition on it holds.
    pub const PENDING: Version = Version(flotilla_shard::Guard::NEVER);
}

impl From<u64> for Version {
    fn from(number: u64) -> Version {
        Version(number)
    }
}

impl From<Version> for u64 {
    fn from(version: Version) -> u64 {
        version.0
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// A value with its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The stored bytes.
    pub value: Bytes,
    /// The version of the value.
    pub version: Version,
    /// Time of expiry; `None`: never.
    pub expires_at: Option<SystemTime>,
}

impl Entry {
    /// Converts an entry for the caller, who may keep it for long: its memory no longer counts against
    /// `budget`.
    pub(crate) fn to_keep(entry: flotilla_shard::Entry, budget: &Budget) -> Entry {
        let value = detach_value(entry.value, budget);
        Entry::from(flotilla_shard::Entry { value, ..entry })
    }
}

/// Fails with `Error::WrongType` if the entry of `key` is a Redis collection rather than a plain
/// value.
pub(crate) fn check_string(key: &[u8], entry: Option<&flotilla_shard::Entry>) -> Result<(), Error> {
    match entry.map_or(Kind::String, |entry| entry.kind) {
        Kind::String => Ok(()),
        kind => Err(Error::of_collection(key, Some(kind))),
    }
}

impl From<flotilla_shard::Entry> for Entry {
    fn from(entry: flotilla_shard::Entry) -> Entry {
        let expires_at = entry.expires_at_ms.map(time_of);
        Entry { value: entry.value, version: Version(entry.version), expires_at }
    }
}

/// The time `ms` milliseconds after the Unix epoch, or the latest time that the system can represent.
pub(crate) fn time_of(ms: u64) -> SystemTime {
    /// The times of Windows end in the year 30828.
    const FAR: Duration = Duration::from_secs(910_000_000_000);
    UNIX_EPOCH.checked_add(Duration::from_millis(ms)).unwrap_or(UNIX_EPOCH + FAR)
}

/// Milliseconds since the Unix epoch; 0 for earlier times.
pub(crate) fn ms_of(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A row of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The stored bytes.
    pub value: Bytes,
    /// The version of the value.
    pub version: Version,
    /// Time of expiry; `None`: never.
    pub expires_at: Option<SystemTime>,
}

impl KeyValue {
    pub(crate) fn of(key: Bytes, Entry { value, version, expires_at }: Entry) -> KeyValue {
        KeyValue { key, value, version, expires_at }
    }
}

/// The condition of a compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect<'a> {
    /// The key must be absent.
    Absent,
    /// The value must consist of exactly these bytes.
    Value(&'a [u8]),
    /// The value must have this version.
    Version(Version),
}

impl Expect<'_> {
    pub(crate) fn to_shard(self) -> flotilla_shard::Expect {
        match self {
            Expect::Absent => flotilla_shard::Expect::Absent,
            Expect::Value(value) => flotilla_shard::Expect::Value(Bytes::copy_from_slice(value)),
            Expect::Version(version) => flotilla_shard::Expect::Version(version.0),
        }
    }
}

/// The outcome of a compare-and-swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cas {
    /// The condition held, and the value was replaced or deleted.
    Swapped {
        /// The version of the new value, or of the deletion.
        version: Version,
    },
    /// The condition did not hold. Without effect.
    Mismatch {
        /// The present value; `None`: the key is absent.
        current: Option<Entry>,
    },
}

impl Cas {
    pub(crate) fn of(key: &[u8], answer: Answer) -> Result<Cas, Error> {
        if matches!(answer, Answer::Written(WriteOutcome::Failed(CommandFailure::WrongType))) {
            return Err(Error::of_collection(key, None));
        }
        match outcome_of(answer)? {
            WriteOutcome::Swap { swapped: true, version, .. } => {
                Ok(Cas::Swapped { version: Version(version) })
            }
            WriteOutcome::Swap { swapped: false, current, .. } => {
                check_string(key, current.as_ref())?;
                Ok(Cas::Mismatch { current: current.map(Entry::from) })
            }
            other => unexpected(&other),
        }
    }

    /// True if the condition held and the write took effect.
    pub fn is_swapped(&self) -> bool {
        matches!(self, Cas::Swapped { .. })
    }
}

/// The outcome of a write, or the error if it committed without effect.
pub(crate) fn outcome_of(answer: Answer) -> Result<WriteOutcome, Error> {
    match answer {
        Answer::Written(WriteOutcome::Failed(failure)) => Err(Error::of_failure(&failure)),
        Answer::Written(outcome) => Ok(outcome),
        other => unexpected(&other),
    }
}

//! Options of single calls, and the limits for keys and values.
//!
//! Each option states its default. The options of a call are structs with a `Default`, so that new options
//! break no caller.

use crate::entry::{Version, ms_of};
use flotilla_shard::{Consistency, Expiry};
use std::time::{Duration, Instant, SystemTime};

/// Default limit for the length of a key: 4 KiB.
pub const KEY_BYTES_MAX: u64 = 4 << 10;

/// Default limit for the length of a value: 8 MiB.
pub const VALUE_BYTES_MAX: u64 = 8 << 20;

/// Upper limit for `value_bytes_max`: 60 MiB, because a message between nodes has at most 64 MiB.
pub const VALUE_BYTES_LIMIT: u64 = 60 << 20;

/// Default timeout of a call: 5 seconds.
///
/// This is several times longer than the election of a leader, so that a failover looks like a slow call
/// and not like an error.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The timeout; `None`: the engine's request timeout.
    pub timeout: Option<Duration>,
    /// The required consistency. Default: linearizable.
    pub consistency: Consistency,
}

impl ReadOptions {
    /// The default options.
    pub fn new() -> ReadOptions {
        ReadOptions::default()
    }

    /// Sets the timeout.
    pub fn timeout(mut self, timeout: Duration) -> ReadOptions {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the consistency. Weaker ones allow the replica on this node to answer with older data, without
    /// a message to another node: see [`Consistency`].
    pub fn consistency(mut self, consistency: Consistency) -> ReadOptions {
        self.consistency = consistency;
        self
    }
}

/// Options of a put.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutOptions {
    /// The condition for writing the value. Default: none.
    pub condition: PutCondition,
    /// The version that the present value must have. Default: any.
    pub version: Option<Version>,
    /// The expiry of the value. Default: never.
    pub expiry: PutExpiry,
    /// The timeout; `None`: the engine's request timeout.
    pub timeout: Option<Duration>,
}

impl PutOptions {
    /// The default options: write in any case, without expiry.
    pub fn new() -> PutOptions {
        PutOptions::default()
    }

    /// Writes only if the key is absent.
    pub fn if_absent(mut self) -> PutOptions {
        self.condition = PutCondition::IfAbsent;
        self
    }

    /// Writes only if the key is present.
    pub fn if_present(mut self) -> PutOptions {
        self.condition = PutCondition::IfPresent;
        self
    }

    /// Writes only if the present value has this version.
    pub fn if_version(mut self, version: Version) -> PutOptions {
        self.version = Some(version);
        self
    }

    /// Lets the value expire `ttl` after the shard's leader has received the call.
    pub fn expires_in(mut self, ttl: Duration) -> PutOptions {
        self.expiry = PutExpiry::In(ttl);
        self
    }

    /// Lets the value expire at `time`. A time in the past deletes the key.
    pub fn expires_at(mut self, time: SystemTime) -> PutOptions {
        self.expiry = PutExpiry::At(time);
        self
    }

    /// Keeps the expiry of the previous value.
    pub fn keep_expiry(mut self) -> PutOptions {
        self.expiry = PutExpiry::Keep;
        self
    }

    /// Sets the timeout.
    pub fn timeout(mut self, timeout: Duration) -> PutOptions {
        self.timeout = Some(timeout);
        self
    }
}

/// The condition for a put to write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PutCondition {
    /// No condition.
    #[default]
    Always,
    /// The key is absent.
    IfAbsent,
    /// The key is present.
    IfPresent,
}

/// The expiry of a value. Times have a precision of one millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutExpiry {
    /// Never.
    #[default]
    Never,
    /// At the time at which the previous value would have expired.
    Keep,
    /// At this time.
    At(SystemTime),
    /// This long after the shard's leader has received the call.
    In(Duration),
}

/// Just under a millisecond; added to round times up to whole milliseconds.
const ALMOST_MS: Duration = Duration::from_nanos(999_999);

impl PutExpiry {
    pub(crate) fn to_shard(self) -> Expiry {
        match self {
            PutExpiry::Never => Expiry::Never,
            PutExpiry::Keep => Expiry::Keep,
            // Round up, so that no value expires early.
            PutExpiry::At(time) => Expiry::At(ms_of(time.checked_add(ALMOST_MS).unwrap_or(time))),
            PutExpiry::In(ttl) => {
                let ms = ttl.saturating_add(ALMOST_MS).as_millis();
                Expiry::After(u64::try_from(ms).unwrap_or(u64::MAX))
            }
        }
    }
}

/// Timeouts are capped at this, since the clock's range is limited.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The deadline of a call with this timeout.
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(WAIT_MAX)
}

/// Limits for the size of keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a key in bytes; the minimum is 1.
    pub key_bytes_max: u64,
    /// Maximum length of a value in bytes; the minimum is 0.
    pub value_bytes_max: u64,
}

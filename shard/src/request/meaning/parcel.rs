//! Parcels: operations that carry the independent requests of several callers. From format 21 on.
//!
//! No caller must wait for the key of another. So a replica refuses a parcel with `DISSOLVED` where it would let another
//! operation wait: for a lock, for the disk, or for an entry that decides an expiry. The router then sends each request alone.
//!
//! A parcel is a batch, an atomic write or a read of several keys that has a mark. The mark is not logged.

use std::time::Duration;

use bytes::Bytes;

use crate::command::Write;
use crate::request::{Consistency, Operation, Request};

/// A number that no caller uses as a limit.
const MARK: u64 = u64::from_be_bytes(*b"\0\0parcel");

#[doc(hidden)]
impl Consistency {
    /// Marks a write as a parcel. Writes have no other use for their consistency.
    pub const PARCEL: Consistency = Consistency::Stale { max_lag: Duration::from_millis(MARK) };
}

impl Operation {
    /// The parcel with a get of each of `keys`.
    #[doc(hidden)]
    pub fn parcel_of_gets(keys: Vec<Bytes>) -> Operation {
        Operation::GetWithin { keys, bytes_max: MARK, keys_only: false }
    }

    /// The number of reads of callers that this read stands for.
    pub(crate) fn reads(&self) -> usize {
        match self {
            Operation::GetWithin { keys, bytes_max: MARK, .. } => keys.len(),
            _ => 1,
        }
    }

    pub(crate) fn is_parcel_of_gets(&self) -> bool {
        matches!(self, Operation::GetWithin { bytes_max: MARK, .. })
    }
}

impl Request {
    /// The number of requests of callers that this one stands for.
    pub(crate) fn items(&self) -> usize {
        match &self.operation {
            Operation::Write(Write::Batch { changes, .. }) if self.is_parcel_of_writes() => {
                changes.len()
            }
            Operation::Write(Write::Atomic { steps, .. }) if self.is_parcel_of_writes() => {
                steps.len()
            }
            other => other.reads(),
        }
    }

    pub(crate) fn is_parcel_of_writes(&self) -> bool {
        self.consistency == Consistency::PARCEL && self.operation.is_write()
    }
}

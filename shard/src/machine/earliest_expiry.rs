//! A lower bound for the expiry times of a replica's rows, until which no search for expired rows is needed.
//!
//! Writes lower the bound. Only a complete pass through the rows raises it, to the earliest expiry that
//! the pass has met or that was written since it *began*: a write may land behind the pass. So a pass
//! can be abandoned at any time.
//!
//! The bound is not stored, differs between replicas, and has no influence on the outcome of a command.

/// Times of the shard's clock; `u64::MAX` if no row expires.
pub(crate) struct EarliestExpiry {
    bound_ms: u64,
    /// The earliest expiry that was noted since the last pass began.
    noted_ms: u64,
}

impl EarliestExpiry {
    /// The bound for rows that have not been read.
    pub(super) fn new(may_expire: bool) -> EarliestExpiry {
        let bound_ms = if may_expire { 0 } else { u64::MAX };
        EarliestExpiry { bound_ms, noted_ms: bound_ms }
    }

    /// No row expires before this time. `None` if no row expires at all.
    pub(crate) fn bound_ms(&self) -> Option<u64> {
        (self.bound_ms < u64::MAX).then_some(self.bound_ms)
    }

    /// Notes the expiry time of a row that was written or met. 0 stands for unknown rows.
    pub(crate) fn note(&mut self, at_ms: Option<u64>) {
        if let Some(at_ms) = at_ms {
            self.bound_ms = self.bound_ms.min(at_ms);
            self.noted_ms = self.noted_ms.min(at_ms);
        }
    }

    pub(crate) fn begin_pass(&mut self) {
        self.noted_ms = u64::MAX;
    }

    pub(crate) fn complete_pass(&mut self) {
        self.bound_ms = self.noted_ms;
    }
}

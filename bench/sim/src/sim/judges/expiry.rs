//! Checks that a transaction has judged expiry at one time, which had come when it committed.
//!
//! What is absent: clocks. The rows of one log entry expire in the order of their times to live, whatever a clock does.

use super::{Rule, Violation};

/// What a committed transaction has seen of rows that one entry wrote, and that nobody has written since.
#[derive(Clone, Debug)]
pub struct ExpiringRead {
    /// The time to live of each row.
    pub ttls_ms: Vec<u64>,
    /// Whether the transaction found each row.
    pub found: Vec<bool>,
    /// Whether a read after the commit found each row.
    pub found_later: Vec<bool>,
}

impl ExpiringRead {
    /// Checks that the transaction has seen a state that existed.
    pub fn judge(&self) -> Result<(), Violation> {
        let rows = || 0..self.ttls_ms.len();
        for absent in rows().filter(|row| !self.found[*row]) {
            let is_due = |row: &usize| self.ttls_ms[*row] <= self.ttls_ms[absent];
            let text = if let Some(row) = rows().filter(is_due).find(|row| self.found[*row]) {
                format!("a transaction found row {row}, but row {absent} expired: {self:?}")
            } else if self.found_later[absent] {
                format!("row {absent} had expired for a transaction, and reappeared: {self:?}")
            } else {
                continue;
            };
            return Err(Violation::new(Rule::Serializability, text));
        }
        Ok(())
    }
}

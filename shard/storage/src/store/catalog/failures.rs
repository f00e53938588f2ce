//! Counts failures to write the redb file, to decide when the file's content is the cause.

use std::collections::BTreeMap;

use crate::GroupId;
use crate::store::error::StoreError;

/// Number of consecutive failures caused by the file's content after which the file is rewritten.
/// It is reopened after each failure.
const FAILURES_MAX: u32 = 3;
/// Consecutive failures after which a file that cannot even be read is rewritten. Higher than
/// `FAILURES_MAX`, because that rewrite loses all rows.
const UNREADABLE_FAILURES_MAX: u32 = 10;
/// Number of further failures after which a failed rewrite of the file is retried.
const FAILURES_BETWEEN: u32 = 8;

/// Number of failed reads after which a rewrite of the file counts a shard as lost and no longer
/// reads it: redb refuses all reads after a page that cannot be read.
pub(super) const READ_FAILURES_MAX: u32 = 2;

/// Number of failed reads of each shard, by generation.
pub(crate) type Unreadable = BTreeMap<(GroupId, u64), u32>;

/// Counts failures to write the file, to decide when its content is the cause and it must be
/// rewritten.
#[derive(Debug, Default)]
pub(crate) struct FileFailures {
    /// Consecutive commits and openings that failed because of the file's content.
    failures: u32,
    /// Number of failures at which the next rewrite is due.
    retry_at: u32,
    rewrites: u32,
    /// Shards that could not be read during a rewrite.
    pub(crate) unreadable: Unreadable,
}

impl FileFailures {
    /// Counts a commit that succeeded or failed.
    pub(crate) fn note(&mut self, result: &Result<(), StoreError>) {
        match result {
            Ok(()) => self.clear(),
            Err(_) => self.note_opening(result),
        }
    }

    /// Counts a commit that was refused because of newly found damaged pages.
    pub(crate) fn note_damage(&mut self) {
        self.failures += 1;
    }

    /// Counts the result of opening the file. Success does not reset the count, because it says
    /// nothing about later commits.
    pub(crate) fn note_opening(&mut self, result: &Result<(), StoreError>) {
        match result {
            // Counted even if the damage may be that of a single shard: if that is confirmed, the
            // counter is reset.
            Err(error) if error.is_of_whole_file() || error.is_structural() => self.failures += 1,
            // A successful opening and these errors do not count as failures: no write was
            // attempted.
            Ok(())
            | Err(StoreError::Import { .. } | StoreError::Closed { .. } | StoreError::Reopened) => {
            }
            // The disk has failed or is full, so the file's content is not the cause.
            Err(_) => self.clear(),
        }
    }

    /// Resets the failures.
    pub(crate) fn clear(&mut self) {
        (self.failures, self.retry_at) = (0, 0);
    }

    /// Adds shards that were already unreadable before the rewrite: they get only one more attempt.
    /// Returns all shards with failed reads.
    pub(crate) fn add_unreadable(&mut self, shards: Vec<(GroupId, u64)>) -> Unreadable {
        for shard in shards {
            let failures = self.unreadable.entry(shard).or_default();
            *failures = (*failures).max(READ_FAILURES_MAX - 1);
        }
        self.unreadable.clone()
    }

    /// Makes the next failure trigger another rewrite. Called when a rewrite failed but has
    /// identified a shard to leave out.
    pub(crate) fn retry_soon(&mut self) {
        self.retry_at = self.failures + 1;
    }

    /// Records that the file was rewritten. If that did not help, the next rewrite waits for more
    /// failures.
    pub(crate) fn rewritten(&mut self) {
        self.clear();
        self.rewrites += 1;
        self.unreadable.clear();
    }

    /// True if the file should be rewritten now.
    pub(crate) fn should_rewrite(&mut self, is_readable: bool) -> bool {
        let enough = if is_readable { FAILURES_MAX } else { UNREADABLE_FAILURES_MAX };
        if self.failures < self.retry_at.max(enough << self.rewrites.min(8)) {
            return false;
        }
        self.retry_at = self.failures + FAILURES_BETWEEN;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn only_failures_in_a_row_that_the_file_is_to_blame_for_count() {
        let panicked = || {
            let message = "index out of bounds".to_owned();
            let source = StoreError::Panicked { doing: "commit", message };
            Err(StoreError::UnknownOutcome { source: Arc::new(source) })
        };
        let disk = || {
            let error = io::Error::from(io::ErrorKind::StorageFull);
            Err(StoreError::database("commit", redb::Error::Io(error)))
        };
        let shard = || {
            let (table, what) = ("rows".to_owned(), "damaged".to_owned());
            Err(StoreError::Corrupt { group: GroupId(1), table, what })
        };
        let closed = || Err(StoreError::Closed { why: "it could not be opened".to_owned() });
        let calls = |notes: &[Result<(), StoreError>], is_readable| {
            let mut failures = FileFailures::default();
            notes.iter().for_each(|note| failures.note(note));
            failures.should_rewrite(is_readable)
        };
        assert!(calls(&[panicked(), panicked(), panicked()], true));
        assert!(calls(&[panicked(), closed(), shard(), closed(), panicked()], true));
        assert!(!calls(&[panicked(), panicked()], true));
        assert!(
            !calls(&[panicked(), panicked(), disk(), panicked()], true),
            "the disk failed in between"
        );
        assert!(
            !calls(&[panicked(), panicked(), Ok(()), panicked()], true),
            "a commit succeeded in between"
        );
        let many: Vec<_> = (0..UNREADABLE_FAILURES_MAX).map(|_| panicked()).collect();
        assert!(!calls(&many[1..], false), "an unreadable file waits longer");
        assert!(calls(&many, false));

        let mut failures = FileFailures::default();
        [shard(), shard()].iter().for_each(|note| failures.note(note));
        // Damage of both shards was confirmed.
        failures.clear();
        let after = |notes: u32, failures: &mut FileFailures| {
            (0..notes).for_each(|_| failures.note(&panicked()));
            failures.note_opening(&Ok(()));
            failures.should_rewrite(true)
        };
        assert!(after(FAILURES_MAX, &mut failures), "successful openings do not reset the count");
        assert!(!after(FAILURES_BETWEEN - 1, &mut failures), "the next attempt waits");
        assert!(after(1, &mut failures));
        failures.rewritten();
        assert!(!after(FAILURES_MAX, &mut failures), "the last rewrite did not help");
        assert!(after(FAILURES_MAX, &mut failures));
    }
}

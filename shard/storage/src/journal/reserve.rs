//! Methods with which the journal's owner manages the reserve file, which holds space for a full
//! disk.

use super::core::Journal;
use super::error::JournalError;

impl Journal {
    /// Sets whether the journal should keep a reserve file; initially `true`. Takes effect with the
    /// next [`Journal::tend_reserve`].
    pub fn want_reserve(&mut self, wanted: bool) {
        self.segments.reserve.want(wanted);
    }

    /// Creates the reserve file, or deletes it together with the spare segments, according to
    /// [`Journal::want_reserve`]. Call this periodically: nothing else creates the reserve.
    ///
    /// # Errors
    ///
    /// As for [`Journal::write`], but a disk without space is not an error:
    /// [`JournalStats::full`](crate::journal::JournalStats::full) reports it.
    pub fn tend_reserve(&mut self) -> Result<(), JournalError> {
        self.check_running()?;
        let result = self.segments.tend_reserve();
        self.stop_on_error(result).map(|_| ())
    }

    /// Call this while a round waits for disk space. Deletes the reserve file and the spare
    /// segments if no reserve is wanted, or if even allocated space cannot be written. On
    /// copy-on-write file systems only free space helps.
    ///
    /// # Errors
    ///
    /// As for [`Journal::tend_reserve`].
    pub fn yield_reserve(&mut self) -> Result<(), JournalError> {
        self.check_running()?;
        let result = self.segments.yield_reserve();
        self.stop_on_error(result)
    }

    /// True if [`Journal::tend_reserve`] has something to do.
    pub fn is_reserve_amiss(&self) -> bool {
        self.segments.reserve.is_amiss()
    }
}

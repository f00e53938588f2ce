//! Writes that treat all values alike: removing, moving, expiring.

use super::collections::PageTransfer;
use super::execution::{Execution, MissingRows, ResolvedExpiry, failed, is_collection};
use crate::command::{CommandFailure, Entry, ExpireCondition, Expiry, WriteOutcome};
use bytes::Bytes;

impl Execution<'_> {
    pub(super) fn delete_keys(&mut self, keys: &[Bytes]) -> Result<WriteOutcome, MissingRows> {
        let mut missing = Vec::new();
        let mut doomed: Vec<&Bytes> = Vec::with_capacity(keys.len());
        for key in keys {
            match self.present(key) {
                Ok(Some(_)) => doomed.push(key),
                Ok(None) => {}
                Err(MissingRows(keys)) => missing.extend(keys),
            }
        }
        if !missing.is_empty() {
            return Err(MissingRows(missing));
        }
        doomed.sort_unstable();
        doomed.dedup();
        let count = doomed.len() as u64;
        let version = if doomed.is_empty() { self.version_before() } else { self.version };
        doomed.into_iter().for_each(|key| self.delete(key));
        Ok(WriteOutcome::Deleted { version, count })
    }

    pub(super) fn take(&mut self, key: &Bytes) -> Result<WriteOutcome, MissingRows> {
        let taken = self.present(key)?;
        if is_collection(taken.as_ref()) {
            return failed(CommandFailure::WrongType);
        }
        if taken.is_some() {
            self.delete(key);
        }
        Ok(WriteOutcome::Taken(taken))
    }

    pub(super) fn rename(
        &mut self,
        from: &Bytes,
        to: &Bytes,
        only_if_absent: bool,
    ) -> Result<WriteOutcome, MissingRows> {
        let Some(source) = self.present(from)? else {
            return failed(CommandFailure::NoSuchKey);
        };
        let version = self.version_before();
        if from == to {
            return Ok(WriteOutcome::Renamed { version, renamed: !only_if_absent });
        }
        if only_if_absent && self.present(to)?.is_some() {
            return Ok(WriteOutcome::Renamed { version, renamed: false });
        }
        if let Some(failure) = self.put_moved_or_copied(from, &source, to, false)? {
            return failed(failure);
        }
        self.delete(from);
        Ok(WriteOutcome::Renamed { version: self.version, renamed: true })
    }

    pub(super) fn copy(
        &mut self,
        from: &Bytes,
        to: &Bytes,
        replace: bool,
    ) -> Result<WriteOutcome, MissingRows> {
        let source = self.present(from)?;
        let taken = !replace && self.present(to)?.is_some();
        match source {
            Some(source) if !taken && from != to => {
                if let Some(failure) = self.put_moved_or_copied(from, &source, to, true)? {
                    return failed(failure);
                }
                Ok(WriteOutcome::Copied { version: self.version, copied: true })
            }
            _ => Ok(WriteOutcome::Copied { version: self.version_before(), copied: false }),
        }
    }

    /// Gives `to` the value of another key, with its expiry and its pages.
    fn put_moved_or_copied(
        &mut self,
        from: &Bytes,
        source: &Entry,
        to: &Bytes,
        copies: bool,
    ) -> Result<Option<CommandFailure>, MissingRows> {
        match self.transfer_pages(from, source, to, copies)? {
            PageTransfer::Value(value) => self.put_keeping(to, value, Some(source))?,
            PageTransfer::TooLarge => return Ok(Some(CommandFailure::TooLarge)),
            PageTransfer::Broken => {
                // Consume a version, as the write did on replicas where the page was intact.
                self.takes_version = true;
                if self.has_read_damaged_row() {
                    self.lost_keys.borrow_mut().insert(to.clone());
                }
                return Ok(Some(CommandFailure::RowDamaged));
            }
        }
        Ok(None)
    }

    pub(super) fn expire(
        &mut self,
        key: &Bytes,
        expiry: Expiry,
        condition: ExpireCondition,
        return_value: bool,
    ) -> Result<WriteOutcome, MissingRows> {
        let Some(current) = self.present(key)? else {
            return Ok(WriteOutcome::Expired { version: 0, changed: false, entry: None });
        };
        if return_value && is_collection(Some(&current)) {
            return failed(CommandFailure::WrongType);
        }
        let expires = self.expires(expiry, Some(&current));
        let changed = match expiry {
            Expiry::Keep => false,
            Expiry::Never => current.expires_at_ms.is_some(),
            Expiry::At(_) | Expiry::After(_) => {
                // An expiry in the past is earlier than that of any existing key.
                let new = if let ResolvedExpiry::At(at_ms) = expires { at_ms } else { 0 };
                let old = current.expires_at_ms;
                match condition {
                    ExpireCondition::Always => true,
                    ExpireCondition::IfNone => old.is_none(),
                    ExpireCondition::IfSome => old.is_some(),
                    ExpireCondition::IfGreater => old.is_some_and(|old| new > old),
                    ExpireCondition::IfLess => old.is_none_or(|old| new < old),
                    ExpireCondition::IfSomeAndLess => old.is_some_and(|old| new < old),
                }
            }
        };
        let mut version = current.version;
        if changed {
            self.put_derived(key, current.value.clone(), expires, Some(&current))?;
            version = self.version;
        }
        let entry = return_value.then_some(current);
        Ok(WriteOutcome::Expired { version, changed, entry })
    }

    /// Counts and removes the keys that are absent at the command's timestamp, whether stored or
    /// not. Replicas differ in which expired rows they still store, but the outcome and the version
    /// must not differ.
    pub(super) fn reap(&mut self, keys: &[Bytes]) -> Result<WriteOutcome, MissingRows> {
        let mut gone = Vec::with_capacity(keys.len());
        for key in keys {
            if self.present(key)?.is_none() {
                gone.push(key);
            }
        }
        gone.sort_unstable();
        gone.dedup();
        let count = gone.len() as u64;
        gone.into_iter().for_each(|key| self.delete(key));
        Ok(WriteOutcome::Reaped { count })
    }
}

//! The rows as one run of a procedure sees them.
//!
//! Invariant: a run sees only rows of one moment. Under locks the overlay shows a key that is not locked yet as absent, so
//! the run is interrupted before it learns that.

use crate::batch::of_sum;
use crate::engine::{RESERVED, put_of, version_of_put};
use crate::entry::{Entry, Version, check_string, time_of};
use crate::error::{Error, unexpected};
use crate::keys::Keys;
use crate::options::{Limits, PutOptions};
use bytes::Bytes;
use flotilla_shard::calls::deadline;
use flotilla_shard::machine::{Overlay, OverlayError, READ_BYTES_MAX};
use flotilla_shard::{BatchChange, KeyRange, Step, StepOutcome, Write, WriteOutcome, pages};
use std::fmt;
use std::time::{Instant, SystemTime};

/// The most keys that a scan lists between two checks of its limits.
const PAGE_KEYS_MAX: usize = 16_384;

/// All rows, with the writes that a [`Procedure`](crate::Procedure) has made so far.
///
/// Each method fails like that of [`Engine`](crate::Engine) if a key or a value is unfit. It fails with
/// [`Error::Conflict`] if this run cannot go on, for example because it has to wait for a lock. Pass errors on with `?`: the
/// engine then runs the procedure again, or tells the caller.
pub struct Rows<'a> {
    overlay: &'a mut Overlay,
    limits: Limits,
    until: Instant,
    is_read_only: bool,
    read_bytes: usize,
    interruption: Option<OverlayError>,
}

impl<'a> Rows<'a> {
    pub(super) fn new(
        overlay: &'a mut Overlay,
        limits: Limits,
        until: Instant,
        is_read_only: bool,
    ) -> Rows<'a> {
        Rows { overlay, limits, until, is_read_only, read_bytes: 0, interruption: None }
    }

    pub(super) fn into_interruption(self) -> Option<OverlayError> {
        self.interruption
    }

    /// The value of `key`.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        Ok(self.get_many([key])?.pop().flatten())
    }

    /// The value of `key` with its version and expiry. What this run has written has [`Version::PENDING`].
    ///
    /// Only a commit assigns versions, so calls that read the version of a key and write it cannot share one.
    pub fn get_entry(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        let key = self.key(key.as_ref())?;
        let entry = self.read(std::slice::from_ref(&key))?.pop().flatten();
        Ok(entry.map(|entry| match self.overlay.needs_version(&key) {
            true => entry,
            false => Entry { version: Version::PENDING, ..entry },
        }))
    }

    /// The values of `keys`, in their order. Under locks this costs one round trip for all undeclared keys.
    pub fn get_many<K: AsRef<[u8]>>(
        &mut self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let keys = keys.into_iter().map(|key| self.key(key.as_ref()));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        Ok(self.read(&keys)?.into_iter().map(|entry| Some(entry?.value)).collect())
    }

    /// The first `rows_max` keys of `range` with their values.
    ///
    /// A procedure that scans and writes delays the other writes of its shard. Under locks all keys of the range are
    /// listed, so keep it narrow.
    pub fn scan<Kind>(
        &mut self,
        range: impl Keys<Kind>,
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (mut range, mut rows) = (range.into_range(), Vec::new());
        let bytes = range.start.len().max(range.end.as_ref().map_or(0, Bytes::len)) as u64;
        if bytes > self.limits.key_bytes_max + 1 {
            return Err(Error::InvalidKey { bytes, bytes_max: self.limits.key_bytes_max });
        }
        while rows.len() < rows_max && !range.is_empty() {
            let (mut keys, wanted) = (Vec::new(), PAGE_KEYS_MAX.min(rows_max - rows.len()));
            self.access(|overlay| {
                overlay.keys(&range, |key| {
                    keys.push(pages::alias(key.clone()));
                    keys.len() < wanted
                })
            })?;
            for (key, entry) in keys.iter().zip(self.read(&keys)?) {
                rows.extend(entry.map(|entry| (pages::into_unaliased(key.clone()), entry.value)));
            }
            let Some(last) = keys.get(wanted - 1) else { break };
            range.start = KeyRange::successor(pages::unaliased(last));
        }
        Ok(rows)
    }

    /// Sets `key` to `value`, without expiry.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.put_with(key, value, &PutOptions::default()).map(drop)
    }

    /// Sets `key` to `value` with the condition and expiry of `options`. Returns false if the condition does not hold.
    pub fn put_with(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<bool, Error> {
        let (key, value) = (self.key(key.as_ref())?, value.as_ref());
        let (bytes, bytes_max) = (value.len() as u64, self.limits.value_bytes_max);
        if bytes > bytes_max {
            return Err(Error::TooLarge { bytes, bytes_max });
        }
        match put_of(key.clone(), Bytes::copy_from_slice(value), options) {
            Some(write) => Ok(version_of_put(self.write(&key, write)?).is_some()),
            None => Ok(false),
        }
    }

    /// Removes `key`, if it is there.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        let key = self.key(key.as_ref())?;
        let changes = vec![BatchChange::Delete { key: key.clone() }];
        self.write(&key, Write::Batch { changes, if_all_absent: false }).map(drop)
    }

    /// Adds `number` to the counter `key`, as [`Engine::add`](crate::Engine::add) does, and returns the sum.
    pub fn add(&mut self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, Error> {
        let key = self.key(key.as_ref())?;
        match self.write(&key, Write::Add { key: key.clone(), delta: number })? {
            WriteOutcome::Number(sum) => Ok(sum),
            other => unexpected(&other),
        }
    }

    /// The time by which this run judges expiry. It does not advance during the run.
    pub fn now(&self) -> SystemTime {
        time_of(self.overlay.client_now_ms())
    }

    /// Checks `key`, and returns it as requests carry it.
    fn key(&self, key: &[u8]) -> Result<Bytes, Error> {
        let (bytes, bytes_max) = (key.len() as u64, self.limits.key_bytes_max);
        if bytes == 0 || bytes > bytes_max {
            return Err(Error::InvalidKey { bytes, bytes_max });
        }
        if pages::is_reserved(key) {
            return Err(Error::InvalidArgument(RESERVED.to_owned()));
        }
        Ok(pages::alias(Bytes::copy_from_slice(key)))
    }

    fn read(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Error> {
        let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), self.read_bytes);
        self.access(|overlay| {
            for key in keys {
                let entry = match overlay.execute(Step::Get { key: key.clone() })? {
                    StepOutcome::Value(entry) => entry,
                    other => unexpected(&other),
                };
                bytes += key.len() + entry.as_ref().map_or(0, |it| it.value.len());
                if bytes > READ_BYTES_MAX {
                    return Err(OverlayError::TooLarge);
                }
                found.push(entry);
            }
            Ok(())
        })?;
        self.read_bytes = bytes;
        for (key, entry) in keys.iter().zip(&found) {
            check_string(pages::unaliased(key), entry.as_ref())?;
        }
        Ok(found.into_iter().map(|entry| entry.map(Entry::from)).collect())
    }

    fn write(&mut self, key: &Bytes, write: Write) -> Result<WriteOutcome, Error> {
        if self.is_read_only {
            return Err(Error::InvalidArgument("a READ_ONLY procedure must not write".to_owned()));
        }
        match self.access(|overlay| overlay.execute(Step::Write(write)))? {
            StepOutcome::Written(WriteOutcome::Failed(failure)) => Err(of_sum(&failure, key)),
            StepOutcome::Written(outcome) => Ok(outcome),
            other => unexpected(&other),
        }
    }

    /// Uses the overlay, unless the run is interrupted.
    fn access<T>(
        &mut self,
        step: impl FnOnce(&mut Overlay) -> Result<T, OverlayError>,
    ) -> Result<T, Error> {
        self.interruption = Some(match self.interruption.take() {
            Some(earlier) => earlier,
            None if deadline::has_passed(self.until) => OverlayError::TooLong,
            None => match step(self.overlay) {
                Ok(_) if self.overlay.lacks_locks() => {
                    OverlayError::Unread("a key is not locked yet".to_owned())
                }
                Ok(result) => return Ok(result),
                Err(error) => error,
            },
        });
        Err(Error::Conflict { attempts: 1 })
    }
}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}

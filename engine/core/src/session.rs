//! Idempotent writes with request ids that the program chooses, so that another process can retry
//! them.
//!
//! The engine gives each write a request id, and retries it while the call waits. It cannot do so
//! once the calling process has died. A program that stores the request id (`SessionName` and
//! `WriteName`) before each call can retry the call later. It then gets the result of the first
//! call, or an error if that is no longer known.
//!
//! Invariant: a write of such a session is sent only with the request id that the program gave.
//!
//! What is absent: choosing and storing the request ids.

use crate::batch::WriteBatch;
use crate::engine::{Engine, outcome_of, put_of, version_of_put};
use crate::entry::{Cas, Expect, Version, ms_of};
use crate::error::{Error, unexpected};
use crate::options::PutOptions;
use bytes::Bytes;
use flotilla_shard::{Answer, Expiry, Operation, Origin, Write, WriteOutcome};
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime};

/// Idempotent writes: any process that knows their request ids (session name and write name) can
/// retry them.
///
/// A call with a request id that was used before is deduplicated: it has no further effect, and
/// returns the result of the first call. If the shard no longer has that result, it returns
/// [`Error::Forgotten`]. Writes of one session may run concurrently and in any order.
///
/// # Examples
///
/// ```
/// # use flotilla_engine as flotilla;
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let directory = tempfile::tempdir().unwrap();
/// # let db = flotilla::Engine::open(directory.path()).await?;
/// use flotilla::{SessionName, WriteName};
///
/// let session = SessionName::new();
/// let name = WriteName { sequence: 1, lowest_unacknowledged: 1 };
/// // ... store `session` and `name`, then:
/// let version = db.session(session).put(name, "order/17", "shipped").await?;
/// db.put("order/17", "returned").await?;
/// // Later, without knowing whether that call took effect:
/// assert_eq!(db.session(session).put(name, "order/17", "shipped").await?, version);
/// assert_eq!(db.get("order/17").await?.as_deref(), Some(&b"returned"[..]));
/// # db.shutdown().await
/// # }).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    pub(crate) engine: Engine,
    name: SessionName,
}

impl Session {
    pub(crate) fn new(engine: Engine, name: SessionName) -> Session {
        Session { engine, name }
    }

    /// The name of the session.
    pub fn name(&self) -> SessionName {
        self.name
    }

    /// As [`Engine::put`]. Dropping the future does not cancel the write; retry it with the same
    /// `name`.
    ///
    /// # Errors
    ///
    /// As [`Engine::put`]; also [`Error::Forgotten`], [`Error::BadSequence`], [`Error::FutureSession`] and
    /// [`Error::NameTaken`].
    pub async fn put(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        let version = self.put_with(name, key, value, &PutOptions::default()).await?;
        Ok(version.expect("an unconditional put writes"))
    }

    /// As [`Engine::put_with`]. Dropping the future does not cancel the write; retry it with the
    /// same `name`.
    ///
    /// # Errors
    ///
    /// As [`Session::put`].
    pub async fn put_with(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> Result<Option<Version>, Error> {
        let key = self.engine.copy_key(key.as_ref())?;
        self.engine.check_value(value.as_ref())?;
        let value = Bytes::copy_from_slice(value.as_ref());
        let Some(write) = put_of(key, value, options) else { return Ok(None) };
        Ok(version_of_put(self.change(name, write, options.timeout).await?))
    }

    /// As [`Engine::delete`]. Dropping the future does not cancel the write; retry it with the same
    /// `name`.
    ///
    /// # Errors
    ///
    /// As [`Engine::delete`], and those of [`Session::put`].
    pub async fn delete(&self, name: WriteName, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = self.engine.copy_key(key.as_ref())?;
        let write = Write::Delete { keys: vec![key] };
        match self.change(name, write, None).await? {
            WriteOutcome::Deleted { count, .. } => Ok(count > 0),
            other => unexpected(&other),
        }
    }

    /// As [`Engine::compare_and_swap`]. Dropping the future does not cancel the write; retry it
    /// with the same `name`.
    ///
    /// # Errors
    ///
    /// As [`Engine::compare_and_swap`], and those of [`Session::put`].
    pub async fn compare_and_swap(
        &self,
        name: WriteName,
        key: impl AsRef<[u8]>,
        expect: Expect<'_>,
        new: Option<Bytes>,
    ) -> Result<Cas, Error> {
        let key = self.engine.copy_key(key.as_ref())?;
        if let Expect::Value(value) = expect {
            self.engine.check_stored_value(value)?;
        }
        if let Some(value) = &new {
            self.engine.check_value(value)?;
        }
        let expect = expect.to_shard();
        let write = Write::CompareAndSwap { key: key.clone(), expect, new, expiry: Expiry::Never };
        Cas::of(&key, self.send(name, write, None).await?)
    }

    /// As [`Engine::write`]. Dropping the future does not cancel the write; retry it with the same
    /// `name`.
    ///
    /// # Errors
    ///
    /// As [`Engine::write`], and those of [`Session::put`].
    pub async fn write(&self, name: WriteName, mut batch: WriteBatch) -> Result<Version, Error> {
        batch.name(self.name, name);
        self.engine.write(batch).await
    }

    pub(crate) async fn change(
        &self,
        name: WriteName,
        write: Write,
        timeout: Option<Duration>,
    ) -> Result<WriteOutcome, Error> {
        outcome_of(self.send(name, write, timeout).await?)
    }

    pub(crate) async fn send(
        &self,
        name: WriteName,
        write: Write,
        timeout: Option<Duration>,
    ) -> Result<Answer, Error> {
        let WriteName { sequence, lowest_unacknowledged } = name;
        if sequence == 0 || lowest_unacknowledged > sequence {
            return Err(Error::BadSequence { sequence, lowest_unacknowledged });
        }
        let origin = Origin {
            session: self.name.id.get(),
            session_born_ms: ms_of(self.name.born),
            sequence,
            lowest_unacknowledged,
        };
        let deadline = self.engine.deadline(timeout);
        let operation = Operation::Write(write);
        Ok(self.engine.router().start_as(origin, operation, deadline).await?)
    }
}

/// Identifies a session: a unique random number and its time of creation. To retry a call, the
/// program needs both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionName {
    /// A number that identifies the session, best chosen at random.
    pub id: NonZeroU64,
    /// Time of creation. Shards drop sessions that were unused for an hour, or earlier if there are
    /// thousands. After that they refuse unknown sessions that are as old as a dropped one.
    pub born: SystemTime,
}

impl SessionName {
    /// Creates a name from a random number and the present time.
    pub fn new() -> SessionName {
        SessionName { id: rand::random(), born: SystemTime::now() }
    }
}

impl Default for SessionName {
    fn default() -> SessionName {
        SessionName::new()
    }
}

/// Identifies one write within its session. Together with the `SessionName` it is the write's
/// request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteName {
    /// The sequence number, from 1. Use each for one write only, on whatever key, and reuse it only
    /// to retry that write.
    pub sequence: u64,
    /// The caller promises not to retry writes with a lower sequence number, so that shards may
    /// drop their results. At most `sequence`. Starts at 1, and grows as results arrive.
    pub lowest_unacknowledged: u64,
}

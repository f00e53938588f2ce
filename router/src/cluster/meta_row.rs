//! Typed access to a row of the meta group, with an optimistic read-modify-write.
//!
//! Several nodes may change the same row at the same time. [`MetaRow::update`] reads the row, computes the new value, and
//! writes it with a compare-and-swap on the row's version. If another writer was faster, it starts again.
//!
//! What is absent: caching, and telling other nodes about a change. The owner of each row does that.

use crate::error::RouteError;
use crate::route::pending::Pending;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{
    Answer, DecodeError, Expect, Expiry, Operation, Origin, Reader, Write, WriteOutcome,
};
use std::ops::ControlFlow;
use std::time::Instant;

/// A row of the meta group that holds a `T`.
#[derive(Debug)]
pub struct MetaRow<T> {
    key: &'static [u8],
    encode: fn(&T) -> Bytes,
    decode: fn(&mut Reader) -> Result<T, DecodeError>,
    is_internal: bool,
}

/// The content of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowValue<T> {
    /// The decoded value.
    pub value: T,
    /// The version of the row, which [`MetaRow::compare_and_swap`] compares.
    pub version: u64,
}

/// Why a row could not be read or updated.
#[derive(Debug, thiserror::Error)]
pub enum MetaRowError {
    /// The meta group cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The row's bytes are invalid. Nothing was written.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

impl<T> MetaRow<T> {
    /// The row with this key and encoding. Its requests are admitted and retried like those of clients.
    pub const fn new(
        key: &'static [u8],
        encode: fn(&T) -> Bytes,
        decode: fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> MetaRow<T> {
        MetaRow { key, encode, decode, is_internal: false }
    }

    /// Makes the requests internal ones: they never wait for admission, continue while the node stops, and use no session.
    /// A write that is retried may then conflict with its own first attempt, so an update may be applied twice.
    #[must_use]
    pub const fn internal(self) -> MetaRow<T> {
        MetaRow { is_internal: true, ..self }
    }

    /// Reads the row linearizably. `None`: it does not exist.
    ///
    /// # Errors
    ///
    /// [`MetaRowError`].
    pub async fn read(
        &self,
        router: &Router,
        deadline: Instant,
    ) -> Result<Option<RowValue<T>>, MetaRowError> {
        let get = Operation::Get { key: Bytes::from_static(self.key) };
        let Answer::Value(Some(row)) = self.start(router, get, deadline).await? else {
            return Ok(None);
        };
        let value = (self.decode)(&mut Reader::new(row.value))?;
        Ok(Some(RowValue { value, version: row.version }))
    }

    /// Writes `value` if the row still has `version`, or with `None` if it still does not exist. False: it has changed.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn compare_and_swap(
        &self,
        router: &Router,
        version: Option<u64>,
        value: &T,
        deadline: Instant,
    ) -> Result<bool, RouteError> {
        let swap = Write::CompareAndSwap {
            key: Bytes::from_static(self.key),
            expect: version.map_or(Expect::Absent, Expect::Version),
            new: Some((self.encode)(value)),
            expiry: Expiry::Never,
        };
        let answer = self.start(router, Operation::Write(swap), deadline).await?;
        Ok(matches!(answer, Answer::Written(WriteOutcome::Swap { swapped: true, .. })))
    }

    /// Updates the row atomically. `change` gets the present value, and returns `Continue` with the value to write, or
    /// `Break` to leave the row as it is. It is called again after each conflict. Returns its last result.
    ///
    /// # Errors
    ///
    /// [`MetaRowError`]. The deadline also bounds the number of conflicts.
    pub async fn update<B>(
        &self,
        router: &Router,
        deadline: Instant,
        mut change: impl FnMut(Option<T>) -> ControlFlow<B, T>,
    ) -> Result<ControlFlow<B, T>, MetaRowError> {
        loop {
            let (value, version) =
                self.read(router, deadline).await?.map(|it| (it.value, it.version)).unzip();
            let value = match change(value) {
                ControlFlow::Continue(value) => value,
                unchanged => return Ok(unchanged),
            };
            if self.compare_and_swap(router, version, &value, deadline).await? {
                return Ok(ControlFlow::Continue(value));
            }
        }
    }

    fn start(&self, router: &Router, operation: Operation, deadline: Instant) -> Pending {
        if !self.is_internal {
            return router.start_meta(operation, deadline);
        }
        Pending::step(router.core.clone(), operation, Some(Origin::default()), deadline).for_meta()
    }
}

//! The buffered writes of an attempt: evaluates batches as a shard would, and keeps the resulting rows.

use super::attempt::Attempt;
use super::{PAGE, Queue};
use crate::batch::{self, StepResult, WriteBatch};
use crate::entry::Version;
use crate::error::Error;
use bytes::Bytes;
use flotilla_router::PageOptions;
use flotilla_router::route::transaction::TRANSACTION_BYTES_MAX;
use flotilla_shard::machine::parse_integer;
use flotilla_shard::pages::alias;
use flotilla_shard::{Entry, Expect, Expiry, KeyRange, Kind, NewRow, Requirement};

impl Attempt {
    /// The entry of a key that was read or written.
    pub(super) fn entry(&self, key: &Bytes) -> Option<Entry> {
        let Some(row) = self.written.get(key) else { return self.stored(key).cloned() };
        let expires_at_ms = match row.expiry {
            Expiry::At(at_ms) => Some(at_ms),
            Expiry::After(ms) => {
                Some(self.engine.router().environment().wall_ms().saturating_add(ms))
            }
            Expiry::Keep | Expiry::Never => None,
        };
        let (value, version) = (row.value.clone()?, Version::PENDING.0);
        Some(Entry { value, version, expires_at_ms, left_ms: None, kind: row.kind })
    }

    /// The value of a key that was read or written, unless it is a collection.
    fn string(&self, key: &Bytes) -> Result<Option<&Bytes>, Error> {
        match self.kind(key) {
            Kind::String => Ok(self.value(key)),
            kind => Err(Error::of_collection(key, Some(kind))),
        }
    }

    fn kind(&self, key: &Bytes) -> Kind {
        let own = self.written.get(key).map(|row| row.kind);
        own.or_else(|| Some(self.stored(key)?.kind)).unwrap_or_default()
    }

    /// The bytes of a key that was read or written: its value, or the head of its collection.
    fn value(&self, key: &Bytes) -> Option<&Bytes> {
        match self.written.get(key) {
            Some(row) => row.value.as_ref(),
            None => self.stored(key).map(|entry| &entry.value),
        }
    }

    fn stored(&self, key: &Bytes) -> Option<&Entry> {
        self.read.get(key)?.as_ref()
    }

    /// Buffers what was queued. Fails if this or an earlier batch was refused.
    pub(super) async fn evaluate(&mut self, Queue { batches, fences }: Queue) -> Result<(), Error> {
        fences.into_iter().for_each(|(key, value)| self.read_set.add_fence(key, value));
        if self.refused.is_none() && !batches.is_empty() {
            // This error stays set if the future is dropped after only some of the batches.
            self.refused = Some(Error::Timeout { maybe_committed: false });
            // Boxed, so that the futures of reads stay small.
            let written = Box::pin(async {
                for batch in batches {
                    self.write(batch, false).await?;
                }
                Ok(())
            });
            self.refused = written.await.err();
        }
        self.refused.clone().map_or(Ok(()), Err)
    }

    /// Checks the batch's conditions, and buffers its writes. Keys to delete are read only if
    /// `with_results` is set.
    pub(super) async fn write(
        &mut self,
        batch: WriteBatch,
        with_results: bool,
    ) -> Result<Vec<StepResult>, Error> {
        self.engine.check_batch(&batch)?;
        if batch.name.is_some() {
            let words = "a batch in a transaction can have no name: require a key that the transaction writes";
            return Err(Error::InvalidArgument(words.to_owned()));
        }
        let reads = |step: &&batch::Step| match step {
            batch::Step::Row(row) => {
                row.expiry == Expiry::Keep || with_results && row.value.is_none()
            }
            _ => true,
        };
        let read = batch.steps.iter().filter(reads).filter_map(batch::Step::key);
        self.fetch(batch.requirements.iter().map(|it| &it.key).chain(read).collect()).await?;
        if let Some(unmet) = batch.requirements.iter().find(|it| !self.meets(it)) {
            return Err(Error::Unmet { key: unmet.key.clone() });
        }
        let mut results = Vec::with_capacity(batch.len());
        for step in batch.steps {
            results.push(self.step(step).await?);
        }
        Ok(results)
    }

    async fn step(&mut self, step: batch::Step) -> Result<StepResult, Error> {
        let present = step.key().and_then(|key| self.value(key)).cloned();
        Ok(match step {
            batch::Step::Row(NewRow { key, value, expiry, .. }) => {
                let deleted = value.is_none().then_some(StepResult::Deleted(present.is_some()));
                self.set(key, value, expiry);
                deleted.unwrap_or(StepResult::Stored)
            }
            batch::Step::Add(key, number) => {
                let before = self.string(&key)?.map_or(Some(0), |text| parse_integer(text));
                let before = before.ok_or_else(|| Error::NotANumber { key: key.clone() })?;
                let sum = before
                    .checked_add(number)
                    .ok_or_else(|| Error::Overflow { key: key.clone() })?;
                self.set(key, Some(sum.to_string().into()), Expiry::Keep);
                StepResult::Sum(sum)
            }
            batch::Step::Expire(_, _) if present.is_none() => StepResult::Expires(false),
            batch::Step::Expire(key, expiry) => {
                let kind = self.kind(&key);
                self.set_of_kind(key, present, kind, expiry);
                StepResult::Expires(true)
            }
            batch::Step::DeleteRange(range) => {
                self.delete_range(range).await?;
                StepResult::Cleared
            }
        })
    }

    async fn delete_range(&mut self, range: KeyRange) -> Result<(), Error> {
        let options = PageOptions { keys_only: true, ..PAGE };
        let (mut rest, mut bytes) = (Some(range), 0);
        while let Some(range) = rest.filter(|range| !range.is_empty()) {
            let page = self.page(range, options, self.deadline(), false).await?;
            for (key, _) in page.rows {
                bytes += key.len() as u64;
                self.set(key, None, Expiry::Never);
            }
            let bytes_max = TRANSACTION_BYTES_MAX as u64;
            if bytes > bytes_max {
                return Err(Error::TooLarge { bytes, bytes_max });
            }
            rest = page.rest;
        }
        Ok(())
    }

    fn set(&mut self, key: Bytes, value: Option<Bytes>, expiry: Expiry) {
        self.set_of_kind(key, value, Kind::String, expiry);
    }

    fn set_of_kind(&mut self, key: Bytes, value: Option<Bytes>, kind: Kind, mut expiry: Expiry) {
        // As in a shard, a value that expires at once is absent for the following steps.
        let is_gone = match expiry {
            Expiry::At(at_ms) => at_ms <= self.engine.router().environment().wall_ms(),
            other => other == Expiry::After(0),
        };
        if expiry == Expiry::Keep {
            let stored = || self.stored(&key)?.expires_at_ms.map(Expiry::At);
            let own = self.written.get(&key).map(|own| own.expiry);
            expiry = own.or_else(stored).unwrap_or(Expiry::Never);
        }
        let (value, expiry, kind) =
            if is_gone { (None, Expiry::Never, Kind::String) } else { (value, expiry, kind) };
        self.written.insert(key.clone(), NewRow { key: alias(key), value, expiry, kind });
    }

    fn meets(&self, Requirement { key, expect }: &Requirement) -> bool {
        match expect {
            None => self.value(key).is_some(),
            Some(Expect::Absent) => self.value(key).is_none(),
            Some(Expect::Value(value)) => self.string(key) == Ok(Some(value)),
            // A key that the attempt has written has no version yet.
            Some(Expect::Version(version)) => {
                !self.written.contains_key(key)
                    && self.stored(key).is_some_and(|it| it.version == *version)
            }
        }
    }
}

//! Batches of writes that take effect together or not at all.

use crate::entry::Expect;
use crate::options::{PutCondition, PutOptions};
use bytes::Bytes;
use flotilla_shard::{BatchChange, Expiry, NewRow, Requirement, Write};

/// Writes that [`Engine::write`](crate::Engine::write) applies atomically, in order, in whichever shards their keys lie.
///
/// If a key occurs more than once, its last write counts. Conditions are about the rows before the batch: if one does not
/// hold, nothing is written. Keys and sizes are checked when the batch is written.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let mut batch = flotilla::WriteBatch::new();
/// batch.put("account/1", "90").put("account/2", "110").delete("transfer/7");
/// batch.require("transfer/7", flotilla::Expect::Value(b"open"));
/// assert_eq!(batch.len(), 3);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    pub(crate) rows: Vec<NewRow>,
    pub(crate) requirements: Vec<Requirement>,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Adds a write that stores `value` under `key`. Copies both.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut WriteBatch {
        self.put_with(key, value, &PutOptions::default())
    }

    /// Adds a write that stores `value` under `key`, without copying.
    pub fn put_bytes(&mut self, key: Bytes, value: Bytes) -> &mut WriteBatch {
        self.rows.push(NewRow { key, value: Some(value), expiry: Expiry::Never });
        self
    }

    /// As [`WriteBatch::put`], with the expiry of `options`. Their condition is one of the whole batch; their timeout is
    /// not used.
    pub fn put_with(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> &mut WriteBatch {
        let key = Bytes::copy_from_slice(key.as_ref());
        if options.condition != PutCondition::Always {
            let is_absent = options.condition == PutCondition::IfAbsent;
            let expect = is_absent.then_some(flotilla_shard::Expect::Absent);
            self.requirements.push(Requirement { key: key.clone(), expect });
        }
        let value = Some(Bytes::copy_from_slice(value.as_ref()));
        self.rows.push(NewRow { key, value, expiry: options.expiry.to_shard() });
        self
    }

    /// Adds the deletion of `key`, which may be absent.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut WriteBatch {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.rows.push(NewRow { key, value: None, expiry: Expiry::Never });
        self
    }

    /// Adds a condition on `key`, which need not be written.
    pub fn require(&mut self, key: impl AsRef<[u8]>, expect: Expect<'_>) -> &mut WriteBatch {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.requirements.push(Requirement { key, expect: Some(expect.to_shard()) });
        self
    }

    /// Number of writes in the batch.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// True if the batch contains no writes.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Without conditions and expiries it is a write that all formats have.
    pub(crate) fn into_write(self) -> Write {
        let WriteBatch { rows, requirements } = self;
        if !requirements.is_empty() || rows.iter().any(|row| row.expiry != Expiry::Never) {
            return Write::Conditional { requirements, rows };
        }
        let change = |NewRow { key, value, .. }| match value {
            Some(value) => BatchChange::Put { key, value },
            None => BatchChange::Delete { key },
        };
        Write::Batch { changes: rows.into_iter().map(change).collect(), if_all_absent: false }
    }
}

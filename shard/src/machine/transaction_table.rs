//! A shard's state for transactions: their locks, the rows that the shard owes to other shards, and
//! when transactions last wrote to it.
//!
//! What is absent: the steps that change it (`transactions`).

use super::locks::{Locks, hash};
use crate::codec;
use crate::codec::{Codec, DecodeError, Reader, Writer};
use crate::command::{Decision, Expiry, Lock, NewRow, Transaction, TransactionId};
use bytes::Bytes;
use flotilla_storage::KeyRange;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Once locks and owed rows reach this size, a shard accepts no more of either. Below it, any
/// amount is accepted, so that large writes do not starve. Part of the format.
const TABLES_BYTES_MAX: usize = 4 << 20;

/// The overhead that is counted for an owed row, on top of its key and value.
const ROW_OVERHEAD_BYTES: usize = 24;

/// Number of hash slots in `RecentWrites`. A reader of a key retries needlessly only if two other
/// keys of its slot were written meanwhile.
const SLOTS: usize = 512;

/// A shard's state for transactions: their locks, and the rows owed to other shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    /// The lock table, shared copy-on-write with running calls.
    locks: Arc<Locks>,
    owed: BTreeMap<TransactionId, OwedRows>,
    owed_bytes: usize,
    /// The shard's version when a transaction last wrote to it; 0 if no transaction has.
    written_at: u64,
}

/// The rows that other shards must receive from a transaction that committed in this shard, its
/// anchor.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OwedRows {
    transaction: Transaction,
    /// The commit's timestamp, from which the rows' times to live count.
    stamp_ms: u64,
    decision: Decision,
}

codec! { struct OwedRows { transaction, stamp_ms, decision } }

/// By key hash: an upper bound on the shard's version when a transaction last wrote the key. Not
/// replicated: a replica that starts assumes that the last transaction wrote all keys.
#[derive(Default)]
pub(super) struct RecentWrites(Option<Box<[Slot]>>);

#[derive(Clone, Copy)]
struct Slot {
    /// The hash of the key that was written last in this slot.
    hash: u64,
    version: u64,
    /// The version bound for all other keys of this slot.
    earlier: u64,
}

impl OwedRows {
    fn bytes(&self) -> usize {
        let rows = &self.decision.rows;
        self.transaction.anchor.len() + rows.payload_len() + (rows.len() + 3) * ROW_OVERHEAD_BYTES
    }
}

impl Transactions {
    /// The locks.
    pub fn locks(&self) -> &Arc<Locks> {
        &self.locks
    }

    /// True if no transaction is unfinished in this shard.
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty() && self.owed.is_empty()
    }

    /// The transactions that hold locks in this shard, or whose rows this shard owes to other
    /// shards.
    pub fn unfinished(&self) -> impl Iterator<Item = &Transaction> {
        self.locks.transactions().chain(self.owed.values().map(|owed| &owed.transaction))
    }

    /// True if no further transaction gets locks.
    pub(super) fn is_full(&self) -> bool {
        self.locks.bytes() + self.owed_bytes >= TABLES_BYTES_MAX
    }

    /// True if the rows of no further transaction can be kept for other shards.
    pub(super) fn owes_too_much(&self) -> bool {
        self.owed_bytes >= TABLES_BYTES_MAX
    }

    pub(super) fn lock(&mut self, lock: &Lock) {
        Arc::make_mut(&mut self.locks).insert(lock);
    }

    /// Releases a transaction's locks; `None` if it had none.
    pub(super) fn unlock(&mut self, id: TransactionId) -> Option<Transaction> {
        self.locks.has(id).then(|| Arc::make_mut(&mut self.locks).remove(id)).flatten()
    }

    pub(super) fn owe(&mut self, transaction: Transaction, stamp_ms: u64, decision: Decision) {
        let mut owed = OwedRows { transaction, stamp_ms, decision };
        // The log entry also has the anchor's own rows, which `owed_bytes` does not count.
        codec::detach(&mut owed.transaction.anchor);
        for row in &mut owed.decision.rows {
            row.value.iter_mut().chain([&mut row.key]).for_each(codec::detach);
        }
        self.owed_bytes += owed.bytes();
        self.owed.insert(owed.transaction.id(), owed);
    }

    /// The rows that other shards still have to receive from a transaction, with the times to live
    /// that remain at `stamp_ms`.
    pub(crate) fn owed(&self, id: TransactionId, stamp_ms: u64) -> Option<Decision> {
        let owed = self.owed.get(&id)?;
        let mut decision = owed.decision.clone();
        for row in &mut decision.rows {
            if let Expiry::After(after_ms) = &mut row.expiry {
                *after_ms = after_ms.saturating_sub(stamp_ms.saturating_sub(owed.stamp_ms));
            }
        }
        Some(decision)
    }

    pub(super) fn forget(&mut self, id: TransactionId) {
        self.owed_bytes -= self.owed.remove(&id).map_or(0, |owed| owed.bytes());
    }

    /// The transactions whose rows are owed, and whose anchors lie outside of `range`.
    pub(crate) fn owed_outside(&self, range: &KeyRange) -> Vec<TransactionId> {
        let outside = self.owed.iter().filter(|(_, it)| !range.contains(&it.transaction.anchor));
        outside.map(|(id, _)| *id).collect()
    }

    /// Drops the locks and owed rows for keys outside `range`: no router would release them in this
    /// shard.
    pub(super) fn keep_within(&mut self, range: &KeyRange) {
        self.locks = Arc::new(self.locks.within(range));
        self.owed_outside(range).into_iter().for_each(|id| self.forget(id));
    }

    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.written_at);
        self.locks.encode(out);
        out.u32(self.owed.len() as u32);
        self.owed.values().for_each(|owed| out.put(owed));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Transactions, DecodeError> {
        let (written_at, locks) = (input.u64()?, Arc::new(Locks::decode(input)?));
        let mut transactions = Transactions { locks, written_at, ..Transactions::default() };
        for OwedRows { transaction, stamp_ms, decision } in input.take::<Vec<_>>()? {
            transactions.owe(transaction, stamp_ms, decision);
        }
        Ok(transactions)
    }
}

impl RecentWrites {
    /// An upper bound on the shard's version when a transaction last wrote one of `keys`.
    pub(super) fn written_at(&self, transactions: &Transactions, keys: &[Bytes]) -> u64 {
        let Some(slots) = &self.0 else { return transactions.written_at };
        let written_at = |hash: u64| {
            let slot = &slots[hash as usize % SLOTS];
            if slot.hash == hash { slot.version } else { slot.earlier }
        };
        keys.iter().map(|key| written_at(hash(key))).max().unwrap_or(0)
    }

    /// Records that transactions may have written any key up to this `version` of the shard.
    pub(super) fn note_all(&mut self, transactions: &mut Transactions, version: u64) {
        (self.0, transactions.written_at) = (None, version);
    }

    /// Records that a transaction has written `rows`, which brought the shard to `version`.
    pub(super) fn note(&mut self, transactions: &mut Transactions, rows: &[NewRow], version: u64) {
        let before = std::mem::replace(&mut transactions.written_at, version);
        let unknown = Slot { hash: 0, version: before, earlier: before };
        let slots = self.0.get_or_insert_with(|| vec![unknown; SLOTS].into());
        for hash in rows.iter().map(|row| hash(&row.key)) {
            let slot = &mut slots[hash as usize % SLOTS];
            let earlier = if slot.hash == hash { slot.earlier } else { slot.version };
            *slot = Slot { hash, version, earlier };
        }
    }
}

//! A sample of a shard's keys and transactions, from which its leader chooses where it splits by load.

use bytes::Bytes;
use flotilla_storage::pages;

/// The most transactions of a sample that write, and again that only read: many reads must not hide a few writes.
const TRANSACTIONS_MAX: u64 = 128;

/// The most keys that are kept of one transaction.
const TRANSACTION_KEYS_MAX: usize = 32;

/// A request whose keys must be read or written atomically. A border between them would cost locks or further reads.
#[derive(Clone, Debug, Default)]
pub struct SampledTransaction {
    /// Its keys in order. Of many, the first that it has used, the lowest and the highest.
    pub keys: Vec<Bytes>,
    /// About the number of all its keys.
    pub load: u64,
    /// False if it has only read.
    pub is_write: bool,
}

impl SampledTransaction {
    pub(crate) fn add(&mut self, key: &[u8]) {
        let (key, count) = (pages::position(key), self.keys.len());
        let Err(at) = self.keys.binary_search_by(|it| it[..].cmp(key)) else { return };
        self.load += 1;
        if count < TRANSACTION_KEYS_MAX {
            self.keys.insert(at, Bytes::copy_from_slice(key));
        } else if at == 0 || at == count {
            self.keys[at.min(count - 1)] = Bytes::copy_from_slice(key);
        }
    }
}

/// The first keys and transactions that a replica has received during some time, and how many there were in all.
#[derive(Debug, Default)]
pub struct LoadSample {
    /// The keys that requests have named.
    pub keys: Vec<Bytes>,
    /// The number of all such keys.
    pub key_count: u64,
    /// The transactions with several keys.
    pub transactions: Vec<SampledTransaction>,
    /// The numbers of all such transactions that only read, and that write.
    pub transaction_counts: [u64; 2],
}

impl LoadSample {
    pub(crate) fn add(&mut self, transaction: SampledTransaction) {
        if transaction.keys.len() > 1 {
            let count = &mut self.transaction_counts[usize::from(transaction.is_write)];
            *count += 1;
            if *count <= TRANSACTIONS_MAX {
                self.transactions.push(transaction);
            }
        }
    }
}

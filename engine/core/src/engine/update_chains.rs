//! Pipelines concurrent updates of one key as a chain. Each update starts from the value that the
//! previous one has sent, and is stored by compare-and-swap on that value. So the updates share a
//! commit, and none has to be retried.
//!
//! A chain is only speculative. Each write has its own condition, so a wrong guess costs a retry,
//! never a wrong result. No update waits for another here, because the other's caller may have
//! stopped polling it.

use crate::entry::Entry;
use bytes::Bytes;
use flotilla_shard::Expect;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Longer values end a chain: the next write would have to carry them as its condition.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The chain of each key that is being updated, with the count of its updates in flight.
#[derive(Default)]
pub(super) struct UpdateChains(Mutex<HashMap<Bytes, (Arc<Mutex<Chain>>, usize)>>);

#[derive(Default)]
struct Chain {
    /// The value that the key will have after the chain's writes, with its version if it is already
    /// stored; `None`: unknown.
    end: Option<(Option<Bytes>, Option<u64>)>,
    /// Incremented whenever `end` changes.
    length: u64,
    /// The chain's generation, incremented whenever it restarts.
    number: u64,
}

/// The value from which an update computes its new value.
pub(super) struct Basis {
    pub(super) value: Option<Bytes>,
    version: Option<u64>,
    length: u64,
    /// The generation of the chain that the value came from.
    pub(super) chain: u64,
}

/// One update's handle to the chain of its key.
pub(super) struct Link<'a> {
    chains: &'a UpdateChains,
    key: Bytes,
    chain: Arc<Mutex<Chain>>,
}

impl UpdateChains {
    pub(super) fn join(&self, key: &Bytes) -> Link<'_> {
        let mut all = self.0.lock();
        let (chain, updates) = all.entry(key.clone()).or_default();
        *updates += 1;
        Link { chains: self, key: key.clone(), chain: chain.clone() }
    }
}

impl Chain {
    fn basis(&self) -> Option<Basis> {
        let (value, version) = self.end.clone()?;
        Some(Basis { value, version, length: self.length, chain: self.number })
    }

    fn end_with_stored(&mut self, stored: Option<Option<Entry>>) {
        self.end = stored.map(|entry| entry.map(|it| (it.value, it.version.0)).unzip());
        self.length += 1;
    }

    fn end_with_sent(&mut self, value: &Option<Bytes>) {
        let is_short = value.as_ref().is_none_or(|value| value.len() <= VALUE_BYTES_MAX);
        self.end = is_short.then(|| (value.clone(), None));
        self.length += 1;
    }
}

impl Basis {
    /// The compare-and-swap condition for a write that was computed from this value.
    pub(super) fn expect(&self) -> Expect {
        match (&self.value, self.version) {
            (None, _) => Expect::Absent,
            (_, Some(version)) => Expect::Version(version),
            (Some(value), None) => Expect::Value(value.clone()),
        }
    }
}

impl Link<'_> {
    /// The end of the chain, if it is known.
    pub(super) fn end(&self) -> Option<Basis> {
        self.chain.lock().basis()
    }

    /// Starts the key's update chain with the `stored` entry, unless another update has already
    /// started the chain. Returns the chain's end, and whether that end is `stored`.
    pub(super) fn offer(&self, stored: Option<Entry>) -> (Basis, bool) {
        let mut chain = self.chain.lock();
        let is_taken = chain.end.is_none();
        if is_taken {
            chain.end_with_stored(Some(stored));
        }
        (chain.basis().expect("it has an end now"), is_taken)
    }

    /// Appends `new` to the chain and calls `send`, unless the chain has advanced since `basis`.
    /// `send` runs under the chain's lock, so writes are sent in chain order.
    pub(super) fn extend<T>(
        &self,
        basis: &Basis,
        new: &Option<Bytes>,
        send: impl FnOnce() -> T,
    ) -> Option<T> {
        let mut chain = self.chain.lock();
        (chain.length == basis.length).then(|| {
            chain.end_with_sent(new);
            send()
        })
    }

    /// Restarts the chain after its generation `number` proved wrong. Only the first update that
    /// notices has an effect; the new generation starts from `stored`, if that is known.
    pub(super) fn restart(&self, number: u64, stored: Option<Option<Entry>>) {
        let mut chain = self.chain.lock();
        if chain.number == number {
            chain.number += 1;
            chain.end_with_stored(stored);
        }
    }

    /// Restarts the chain from `new`, which an update that holds the key's lock is about to store.
    /// Otherwise the other updates would keep failing while any update waits for the lock, and end
    /// up waiting for it themselves.
    pub(super) fn begin_with(&self, new: &Option<Bytes>) {
        let mut chain = self.chain.lock();
        chain.number += 1;
        chain.end_with_sent(new);
    }
}

impl Drop for Link<'_> {
    fn drop(&mut self) {
        let mut all = self.chains.0.lock();
        let (_, updates) = all.get_mut(&self.key).expect("a chain lasts as long as its updates");
        *updates -= 1;
        if *updates == 0 {
            all.remove(&self.key);
        }
    }
}

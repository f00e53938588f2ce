//! Updates of one key that are under way together form a chain: each begins with the value that the one before has sent,
//! and is stored only if the key has that value by then. So they share a commit, and none has to be repeated.
//!
//! A chain is only a guess. Each write has its own condition, so a wrong guess costs an attempt, and never a result. No update
//! waits for another one here: its caller may have stopped polling it.

use crate::entry::Entry;
use bytes::Bytes;
use flotilla_shard::Expect;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Longer values end a chain: the next write would have to carry them as its condition.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// The chains of all keys that are being updated, each with the number of its updates.
#[derive(Default)]
pub(super) struct UpdateChains(Mutex<HashMap<Bytes, (Arc<Mutex<Chain>>, usize)>>);

#[derive(Default)]
struct Chain {
    /// The value that the key will have, and its version if it has it already; `None`: unknown.
    end: Option<(Option<Bytes>, Option<u64>)>,
    /// Grows whenever `end` changes.
    length: u64,
    /// Grows whenever the chain begins anew.
    number: u64,
}

/// The value with which an update begins.
pub(super) struct Basis {
    pub(super) value: Option<Bytes>,
    version: Option<u64>,
    length: u64,
    /// The number of its chain.
    pub(super) chain: u64,
}

/// The part of one update in the chain of its key.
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
    /// The condition of a write that was made from it.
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

    /// Begins the chain with what was read, unless another update was faster. Returns its end, and whether that is `stored`.
    pub(super) fn offer(&self, stored: Option<Entry>) -> (Basis, bool) {
        let mut chain = self.chain.lock();
        let is_taken = chain.end.is_none();
        if is_taken {
            chain.end_with_stored(Some(stored));
        }
        (chain.basis().expect("it has an end now"), is_taken)
    }

    /// Has `send` write `new`, unless the chain has gone on since `basis`. Writes leave in the order of the chain.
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

    /// The chain with this `number` is broken. The first of its updates that notices begins the next one, with what is
    /// `stored` if it knows.
    pub(super) fn mend(&self, number: u64, stored: Option<Option<Entry>>) {
        let mut chain = self.chain.lock();
        if chain.number == number {
            chain.number += 1;
            chain.end_with_stored(stored);
        }
    }

    /// An update that has locked the key is about to store `new`. Without this, all others would fail until no update waits
    /// for the lock, and then wait for it themselves.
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

//! Carts: rows that one write creates, and that expire in pairs while a transaction reads them one after the other.
//!
//! What is absent: the rule for what it may see ([`ExpiringRead`]).

use std::time::Duration;

use bytes::Bytes;
use flotilla_router::route::transaction::{Commit, Footprint, ReadSet};
use flotilla_shard::calls::CallEnd;
use flotilla_shard::calls::procedure::{self, Reply};
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Answer, Expiry, KeyRange, Kind, NewRow, Operation, Write, WriteOutcome};

use super::{PAGE, Program, unless_fault};
use crate::sim::judges::expiry::ExpiringRead;
use crate::sim::random::Random;

/// The name of the procedure that reads a cart.
pub const PROCEDURE: &str = "read-cart";

const PAIRS: u8 = 3;

/// The keys of a cart. The two rows of a pair lie [`PAIRS`] apart.
fn keys_of(cart: &[u8]) -> Vec<Bytes> {
    (0..2 * PAIRS).map(|row| [cart, &[b'0' + row]].concat().into()).collect()
}

impl Program {
    /// Writes a cart, reads it in a transaction, and records what that has seen.
    pub(super) async fn use_cart(self, random: &mut Random) -> Option<()> {
        let cart = format!("00/y{}/", self.history.now());
        let keys = keys_of(cart.as_bytes());
        let shard = || {
            let map = self.router.map();
            let shard = &map.lookup(&keys[0])?.descriptor;
            self.router.is_in_one_shard(&keys).then_some((shard.group, shard.epoch.version))
        };
        let (before, step_ms) = (shard(), random.pick(&[5, 20, 60, 150]));
        let ttls_ms = self.write_cart(&keys, step_ms).await?;

        let pause = random.delay(Duration::ZERO, Duration::from_millis(step_ms / 2));
        let found = match random.below(4) {
            0 => self.call_for_cart(&cart, &keys).await?,
            1 => self.read_cart_optimistically(&keys, pause).await?,
            way => self.read_cart_locked(&keys, pause, way == 2).await?,
        };
        let found_later = self.find_cart(&keys).await?;
        // A split or merge may prolong the lives of the rows in one piece, and not of those in the next.
        if before.is_some() && before == shard() {
            self.history.add_expiring(ExpiringRead { ttls_ms, found, found_later });
            self.history.count("transactions on expiring rows");
        }
        Some(())
    }

    /// Writes a cart whose pairs expire `step_ms` apart, and reads it under locks so slowly that they do so meanwhile.
    pub async fn use_cart_slowly(self, step_ms: u64) -> Option<ExpiringRead> {
        let keys = keys_of(b"00/y/");
        let ttls_ms = self.write_cart(&keys, step_ms).await?;
        let found = self.read_cart_locked(&keys, Duration::from_millis(step_ms), false).await?;
        Some(ExpiringRead { ttls_ms, found, found_later: self.find_cart(&keys).await? })
    }

    /// Returns the time to live of each row.
    async fn write_cart(&self, keys: &[Bytes], step_ms: u64) -> Option<Vec<u64>> {
        let ttls_ms: Vec<u64> =
            (0..2 * PAIRS).map(|row| step_ms * u64::from(1 + row % PAIRS)).collect();
        let rows = keys.iter().zip(&ttls_ms).map(|(key, ttl_ms)| {
            let (value, expiry) = (Some(Bytes::new()), Expiry::After(*ttl_ms));
            NewRow { key: key.clone(), value, expiry, kind: Kind::String }
        });
        let no_reads = ReadSet::default();
        unless_fault(
            self.router.commit_optimistic(&no_reads, rows.collect(), self.deadline).await,
        )?;
        Some(ttls_ms)
    }

    async fn find_cart(&self, keys: &[Bytes]) -> Option<Vec<bool>> {
        let rows = unless_fault(self.router.get_many(keys.to_vec(), self.deadline).await)?;
        Some(rows.iter().map(Option::is_some).collect())
    }

    /// Reads as a closure does in its first run, and under locks after a conflict.
    async fn read_cart_optimistically(&self, keys: &[Bytes], pause: Duration) -> Option<Vec<bool>> {
        let (mut reads, mut found) = (ReadSet::default(), Vec::new());
        for key in keys {
            let entry = unless_fault(self.router.get_many(vec![key.clone()], self.deadline).await)?;
            reads.add_key(key.clone(), entry[0].as_ref());
            found.push(entry[0].is_some());
            self.pause(pause).await?;
        }
        match unless_fault(self.router.commit_optimistic(&reads, Vec::new(), self.deadline).await)?
        {
            Commit::Done(_) => Some(found),
            _ => self.read_cart_locked(keys, pause, true).await,
        }
    }

    /// Reads as a closure does under locks: by a page for each row if it `scans`, and else by a lock for each.
    async fn read_cart_locked(
        &self,
        keys: &[Bytes],
        pause: Duration,
        scans: bool,
    ) -> Option<Vec<bool>> {
        let ranges = keys.iter().filter(|_| scans).map(KeyRange::only).collect();
        let reading =
            |key: &Bytes| Footprint { reads: [key.clone()].into(), ..Footprint::default() };
        let first = Footprint { ranges, ..reading(&keys[0]) };
        let mut locks = unless_fault(self.router.coordinate(first, false, self.deadline).await)?;
        'attempts: loop {
            unless_fault(locks.lock().await)?;
            let mut found = Vec::new();
            for key in keys {
                found.push(if scans {
                    !unless_fault(locks.page(&KeyRange::only(key), PAGE).await)?.rows.is_empty()
                } else {
                    unless_fault(locks.extend(reading(key)).await)?;
                    let Some(locked) = locks.rows() else { continue 'attempts };
                    locked.rows[key].is_some()
                });
                self.pause(pause).await?;
            }
            if unless_fault(locks.commit(Vec::new()).await)? {
                return Some(found);
            }
        }
    }

    async fn call_for_cart(&self, cart: &str, keys: &[Bytes]) -> Option<Vec<bool>> {
        let call = procedure::call(PROCEDURE, keys[..1].to_vec(), cart.as_bytes());
        let call = self.router.start(Operation::Write(Write::Call(Box::new(call))), self.deadline);
        let Answer::Written(WriteOutcome::Called { reply }) = unless_fault(call.await)? else {
            return None;
        };
        match Reply::decode(reply) {
            Some(Reply::Output(found)) => Some(found.iter().map(|byte| *byte == 1).collect()),
            other => panic!("{other:?} is not the content of a cart"),
        }
    }
}

/// Runs the procedure, which returns a byte for each row. Under locks it needs a round for each.
pub fn run(cart: &[u8], overlay: &mut Overlay) -> CallEnd {
    let read = |key: &Bytes| match overlay.value(key)? {
        _ if overlay.lacks_locks() => Err(OverlayError::Unread(String::new())),
        value => Ok(u8::from(value.is_some())),
    };
    let found: Result<Bytes, OverlayError> = keys_of(cart).iter().map(read).collect();
    procedure::conclude(overlay, false, found.map(Reply::Output))
}

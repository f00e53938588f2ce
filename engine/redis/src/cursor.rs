//! Positions of the scans that clients have open on this node.
//!
//! For clients a cursor is a number, but keys are ordered bytes, so the node stores the next key of
//! each cursor that it issues. Clients may use a cursor at any node: its upper bits identify the
//! issuing node, which is queried for the position. The bits below them are drawn at random when
//! the node starts: a cursor from before a restart is unknown and refused, because guessing would
//! silently skip keys.
//!
//! Invariants:
//!
//! * A cursor is never 0, which begins and ends scans. It is below 2^53, so clients that keep
//!   numbers as doubles can hold it.
//! * At most `cursors_max` positions are stored; the least recently used one is dropped first.
//! * Using a cursor does not remove it: a client that lost a response may repeat the request.
//! * Cursors can be guessed. So for a user with hidden keys the position is stored with its owner,
//!   and such a user cannot continue anyone else's scan: the keys returned would reveal that scan's
//!   position. Calls know the rights of their user but not the name, so there users with equal rights count as one.
//!
//! What is absent: patterns and counts, which clients send with each request, and the RPC to other
//! nodes (the router's `cluster::redis_rpc`).

use crate::acl::User;
use bytes::Bytes;
use flotilla_router::cluster::redis_rpc::{CursorPositions, ISSUER_BITS, issuer_bits};
use flotilla_router::transport::access::hash;
use flotilla_shard::NodeId;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;

/// Number of bits for a cursor's sequence number. Above them are the random bits of this process
/// run, then those of the node.
const SEQUENCE_BITS: u32 = 31;
const BOOT_BITS: u32 = 12;

/// The prefix of a position that has an owner. No scan position begins with it, since such keys are
/// reserved for the pages of collections.
const OWNED: &[u8] = b"\xff\xffredis\xffcursor";

/// Bytes of the hash of an owner's name, and of the hash of the owner's rights.
const HASH_BYTES: usize = 32;

/// Of the cursors that a call has both issued and used, this many stay valid.
const USED_MAX: usize = 16;

/// The positions of the cursors that this node has issued.
#[derive(Debug)]
pub struct Cursors {
    /// The bits that identify the node and this process run, shifted into place; never 0.
    boot: u64,
    cursors_max: usize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    positions: HashMap<u64, ScanPosition>,
    /// Cursors in order of their last use.
    by_use: BTreeMap<u64, u64>,
    uses: u64,
    sequence: u64,
}

#[derive(Debug)]
struct ScanPosition {
    next: Bytes,
    used: u64,
}

impl Cursors {
    /// An empty table for one run of `node`, identified by the random number `nonce`.
    ///
    /// # Panics
    ///
    /// If `cursors_max` is 0: no scan could ever end.
    pub fn new(node: NodeId, nonce: u64, cursors_max: usize) -> Cursors {
        assert!(cursors_max > 0, "at least one cursor must be stored");
        let boot = nonce % ((1 << BOOT_BITS) - 1) + 1;
        let boot = (issuer_bits(node) << BOOT_BITS | boot) << SEQUENCE_BITS;
        let sequence = nonce >> (64 - SEQUENCE_BITS);
        let table = Mutex::new(Table { sequence, ..Table::default() });
        Cursors { boot, cursors_max, table }
    }

    /// Issues a cursor whose next key is `next`.
    pub fn issue(&self, next: &[u8]) -> u64 {
        // Copied, since `next` may be a slice of a whole page of rows.
        let next = Bytes::copy_from_slice(next);
        let mut table = self.table.lock();
        table.sequence = (table.sequence + 1) % (1 << SEQUENCE_BITS);
        let cursor = self.boot | table.sequence;
        table.forget(cursor);
        if table.positions.len() >= self.cursors_max
            && let Some((_, oldest)) = table.by_use.pop_first()
        {
            table.positions.remove(&oldest);
        }
        table.uses += 1;
        let used = table.uses;
        table.by_use.insert(used, cursor);
        table.positions.insert(cursor, ScanPosition { next, used });
        cursor
    }

    /// The next key of `cursor`; `None` if this node never issued it or has dropped it.
    pub fn resume(&self, cursor: u64) -> Option<Bytes> {
        let table = &mut *self.table.lock();
        let position = table.positions.get_mut(&cursor)?;
        table.by_use.remove(&position.used);
        table.uses += 1;
        position.used = table.uses;
        table.by_use.insert(table.uses, cursor);
        Some(position.next.clone())
    }
}

/// The [`issuer_bits`] of the node that issued `cursor`; `None` if no node can have issued it.
pub fn issuer(cursor: u64) -> Option<u64> {
    let bits = cursor >> (SEQUENCE_BITS + BOOT_BITS);
    (bits < 1 << ISSUER_BITS).then_some(bits)
}

/// The position that is stored for the key `next`, tagged with its owner if it has one.
pub fn position(owner: Option<&User>, next: &[u8]) -> Vec<u8> {
    match owner {
        Some(user) => [OWNED, &hash(&user.name), &hash(&user.describe_rights()), next].concat(),
        None => next.to_vec(),
    }
}

/// The next key of a position; `None` if `owner` is set and does not own it. The user of a call has the empty name.
pub fn next_key(owner: Option<&User>, position: &Bytes) -> Option<Bytes> {
    let Some(tagged) = position.strip_prefix(OWNED) else {
        return owner.is_none().then(|| position.clone());
    };
    let (name, rest) = tagged.split_at_checked(HASH_BYTES)?;
    let (rights, next) = rest.split_at_checked(HASH_BYTES)?;
    let owns = |user: &User| match user.name.is_empty() || name == hash(b"") {
        true => rights == hash(&user.describe_rights()),
        false => name == hash(&user.name),
    };
    owner.is_none_or(owns).then(|| position.slice_ref(next))
}

/// What a `SCAN` within a call needs of the node's Redis server.
pub trait CursorServer: Send + Sync {
    fn cursors(&self) -> &Cursors;

    /// True once all nodes know positions with owners: earlier releases would read the tag as a part of the key.
    fn has_owners(&self) -> bool;

    /// Asks the node with the bits `issuer` for the position of its cursor.
    fn ask_issuer(&self, cursor: u64, issuer: u64) -> BoxFuture<'static, Option<Bytes>>;
}

/// Lets the scripts and transactions that run on a node use the `SCAN` cursors of its Redis server.
#[derive(Debug, Default)]
pub struct CallCursors(Mutex<Option<(Weak<dyn CursorServer>, Handle)>>);

impl CallCursors {
    /// Uses `server`, which runs on `runtime`, until it stops.
    pub(crate) fn attach(&self, server: Arc<dyn CursorServer>, runtime: Handle) {
        *self.0.lock() = Some((Arc::downgrade(&server), runtime));
    }
}

/// The scans of one call.
#[derive(Default)]
pub struct CallScans<'a> {
    pub cursors: Option<&'a CallCursors>,
    last_issued: u64,
    used: VecDeque<u64>,
}

impl CallScans<'_> {
    /// The node's Redis server and its runtime, if there is one.
    pub fn server(&self) -> Option<(Arc<dyn CursorServer>, Handle)> {
        let (server, runtime) = self.cursors?.0.lock().clone()?;
        Some((server.upgrade()?, runtime))
    }

    pub fn issue(&mut self, position: &[u8], cursors: &Cursors) -> u64 {
        self.last_issued = cursors.issue(position);
        self.last_issued
    }

    /// Drops the cursors that a loop in a script has left behind, which would push out those of other clients.
    pub fn note_used(&mut self, cursor: u64, cursors: &Cursors) {
        if cursor == self.last_issued {
            self.used.push_back(cursor);
        }
        if self.used.len() > USED_MAX
            && let Some(oldest) = self.used.pop_front()
        {
            cursors.table.lock().forget(oldest);
        }
    }
}

impl CursorPositions for Cursors {
    fn position(&self, cursor: u64) -> Option<Bytes> {
        self.resume(cursor)
    }
}

impl Table {
    fn forget(&mut self, cursor: u64) {
        if let Some(position) = self.positions.remove(&cursor) {
            self.by_use.remove(&position.used);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_kept_and_may_be_asked_for_again() {
        let cursors = Cursors::new(NodeId(1), 7, 10);
        let (a, b) = (cursors.issue(b"a"), cursors.issue(b"b"));
        assert_ne!(a, b);
        for _ in 0..2 {
            assert_eq!(cursors.resume(a), Some("a".into()));
            assert_eq!(cursors.resume(b), Some("b".into()));
        }
    }

    #[test]
    fn the_one_used_longest_ago_is_forgotten() {
        let cursors = Cursors::new(NodeId(1), 7, 2);
        let (a, b) = (cursors.issue(b"a"), cursors.issue(b"b"));
        assert!(cursors.resume(a).is_some());
        let c = cursors.issue(b"c");
        assert_eq!(cursors.resume(b), None);
        assert!(cursors.resume(a).is_some() && cursors.resume(c).is_some());
        for _ in 0..100 {
            cursors.issue(b"x");
        }
        let table = cursors.table.lock();
        assert_eq!((table.positions.len(), table.by_use.len()), (2, 2));
    }

    #[test]
    fn cursors_of_other_boots_and_nodes_are_foreign() {
        let here = Cursors::new(NodeId(1), 7, 10);
        for (node, nonce) in [(1, 8), (2, 7)] {
            let there = Cursors::new(NodeId(node), nonce, 10);
            let foreign = there.issue(b"a");
            here.issue(b"a");
            assert_eq!(here.resume(foreign), None);
            assert_eq!(issuer(foreign), Some(node));
        }
        assert_eq!(here.resume(0), None);
        assert_eq!(issuer(1 << 53), None);
    }

    #[test]
    fn cursors_fit_a_double_and_are_never_zero() {
        let nonces = [0, 1, (1 << 12) - 1, 1 << 12, u64::MAX, u64::MAX - 1];
        for (node, nonce) in
            [0, 1, 1023, 1024, u64::MAX].into_iter().zip(nonces.into_iter().cycle())
        {
            let cursors = Cursors::new(NodeId(node), nonce, 3);
            for _ in 0..5 {
                let cursor = cursors.issue(b"a");
                assert!(cursor > 0 && cursor < 1 << 53, "{cursor}");
            }
        }
    }
}

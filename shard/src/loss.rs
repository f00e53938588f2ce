//! What a shard loses when its bad blocks are discarded, and the messages by which an operator orders that.
//!
//! ```text
//! caller:   DiscardOrder ─>                    Loss::of ─> HeldRows::discard ─>
//! replica:                 holds writes ─> HeldRows                            checkpoint ─> done
//! ```
//!
//! Dropping the caller's end at any point before the decision releases the writes, and changes nothing.

use crate::collection::{Head, Node};
use bytes::Bytes;
use flotilla_storage::pages::{self, OWNER};
use flotilla_storage::store::{BlockLoss, LostBlock, OlderRows, RowChange, StoreError, View};
use flotilla_storage::{GroupId, KeyRange};
use std::task::Poll;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// The keys that are listed at once in the search for collections.
const KEYS_AT_ONCE: usize = 4096;
/// The keys in one line of the log.
const KEYS_IN_LINE: usize = 100;

/// The cost of discarding the known bad blocks of a shard.
pub struct Loss {
    /// The blocks. The keys that exist only there cannot be named.
    pub blocks: Vec<LostBlock>,
    /// The keys that are deleted, because only an outdated value or a part of their collection is left.
    pub deleted: Vec<Bytes>,
    /// As [`BlockLoss::older_rows`].
    pub older_rows: u64,
    pub(crate) changes: Vec<RowChange>,
}

impl Loss {
    /// `None` without bad blocks. Reads the rows in their ranges, and all keys if pages of collections may be lost.
    ///
    /// # Errors
    ///
    /// If other rows cannot be read.
    pub fn of(view: &View, older: OlderRows) -> Result<Option<Loss>, StoreError> {
        let Some(loss) = view.block_loss(older)? else { return Ok(None) };
        let delete = |key: &Bytes| RowChange::Delete { key: pages::alias(key.clone()) };
        let mut changes = Vec::from_iter(loss.outdated.iter().map(delete));
        let keys = loss.outdated.iter().filter(|key| !pages::range().encloses(key));
        let mut deleted = Vec::from_iter(keys.cloned());
        for (key, number, head) in touched_collections(&loss)? {
            if page(&loss, number, OWNER)?.is_none() {
                // Only through this page does the sweep find the others.
                let (name, value) = (pages::name(&key, number, OWNER), key.clone());
                changes.push(RowChange::Put { key: name, value, flags: 0, expires_at_ms: None });
            }
            if !loss.outdated.contains(&key) && !is_whole(&loss, number, &head)? {
                changes.push(delete(&key));
                deleted.push(key);
            }
        }
        deleted.sort_unstable();
        Ok(Some(Loss { blocks: loss.blocks, deleted, older_rows: loss.older_rows, changes }))
    }
}

/// The key, number and head of each collection that may have had pages in a lost block.
fn touched_collections(loss: &BlockLoss) -> Result<Vec<(Bytes, u128, Bytes)>, StoreError> {
    let is_touched = |pages: KeyRange| loss.blocks.iter().any(|it| it.keys.clip(&pages).is_some());
    let (mut found, mut next) = (Vec::new(), is_touched(pages::range()).then(Bytes::new));
    while let Some(start) = next {
        let keys = loss.rest.keys(KeyRange::new(start, None), KEYS_AT_ONCE)?;
        next = keys.last().map(|(last, _)| KeyRange::successor(last));
        for (key, _) in keys.into_iter().filter(|(_, row)| row.flags != 0) {
            let Some(head) = loss.rest.get(&pages::alias(key.clone()))? else { continue };
            let Some(number) = pages::number_in(&head) else { continue };
            let [first, end] = [OWNER, u64::MAX].map(|page| pages::name(&[], number, page));
            if is_touched(KeyRange::new(first, Some(end))) {
                found.push((key, number, head.value));
            }
        }
    }
    Ok(found)
}

/// A page as it is after the loss.
fn page(loss: &BlockLoss, collection: u128, page: u64) -> Result<Option<Bytes>, StoreError> {
    let stored = pages::name(&[], collection, page);
    Ok(loss.rest.get(&stored)?.filter(|_| !loss.outdated.contains(&stored)).map(|row| row.value))
}

fn is_whole(loss: &BlockLoss, collection: u128, head: &Bytes) -> Result<bool, StoreError> {
    let Some(head) = Head::read(head) else { return Ok(false) };
    let mut left = Vec::from_iter(head.children());
    while let Some(number) = left.pop() {
        let Some(node) = page(loss, collection, number)?.and_then(Node::read) else {
            return Ok(false);
        };
        left.extend(node.children());
    }
    Ok(true)
}

/// Keys as text, for an operator.
pub fn escaped<'k>(keys: impl IntoIterator<Item = &'k Bytes>) -> String {
    let quoted =
        keys.into_iter().map(|key| format!("\"{}\"", pages::unaliased(key).escape_ascii()));
    Vec::from_iter(quoted).join(" ")
}

/// Names `keys` and their `fate` in the log, which may be the only record of a loss.
pub fn log_keys<'k>(group: GroupId, keys: impl IntoIterator<Item = &'k Bytes>, fate: &str) {
    for keys in Vec::from_iter(keys).chunks(KEYS_IN_LINE) {
        let keys = escaped(keys.iter().copied());
        tracing::error!(group = group.0, "the loss is accepted: these keys {fate}: {keys}");
    }
}

/// Asks a replica to hold its writes, so that its bad blocks can be discarded.
pub struct DiscardOrder {
    /// The node is a short-lived copy without clients, whose transactions and handovers may never end.
    pub is_copy: bool,
    /// Gets the rows, or the reason for a refusal, which completes "shard 7 ".
    pub rows: oneshot::Sender<Result<HeldRows, &'static str>>,
}

impl DiscardOrder {
    pub(crate) fn refuse(self, why: &'static str) {
        let _ = self.rows.send(Err(why));
    }

    pub(crate) fn accept(self, view: View) -> Decision {
        let (decision, decided) = oneshot::channel();
        let _ = self.rows.send(Ok(HeldRows { view, decision }));
        Decision(decided)
    }
}

/// The rows of a shard, which takes no writes while this value lives.
pub struct HeldRows {
    /// The rows.
    pub view: View,
    decision: oneshot::Sender<Discard>,
}

/// Tells the caller that its discard is durable.
pub(crate) type Done = oneshot::Sender<()>;

/// The replica's end of [`HeldRows`].
pub(crate) struct Decision(oneshot::Receiver<Discard>);

impl Decision {
    /// Never waits. Ready with `None` if the caller has released the rows.
    pub(crate) fn poll(&mut self) -> Poll<Option<Discard>> {
        match self.0.try_recv() {
            Err(TryRecvError::Empty) => Poll::Pending,
            decided => Poll::Ready(decided.ok()),
        }
    }
}

/// A loss that the caller has accepted.
pub(crate) struct Discard {
    pub(crate) loss: Loss,
    pub(crate) done: Done,
}

impl HeldRows {
    /// Accepts `loss`, which was found in these rows. The receiver is told when that is durable.
    pub fn discard(self, loss: Loss) -> oneshot::Receiver<()> {
        let (done, receiver) = oneshot::channel();
        let _ = self.decision.send(Discard { loss, done });
        receiver
    }
}

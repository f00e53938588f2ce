//! Pushes numbered items to a list and pops them: each must come out once, and in order.

use std::collections::{BTreeSet, VecDeque};

use super::step::{Client, Problem, acknowledged, connection, insist, number_of, numbered_value};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::faults::soak::testbed::SLOTS;
use crate::load::connection::WriteResult;
use crate::load::keys::shard_prefix;
use crate::load::resp::Reply;

/// The length of the list, which thus takes many pages.
const BACKLOG: usize = 500;

/// What the list may hold.
#[derive(Default)]
struct Items {
    acknowledged: VecDeque<u64>,
    pushes_in_doubt: BTreeSet<u64>,
    /// Each of these may have taken one item.
    pops_in_doubt: usize,
    /// The last item that was pushed before the latest of them. None is delayed for a whole turn of the list.
    doubt_until: u64,
}

impl Items {
    /// Checks the result of a pop; `None` if the list was empty.
    fn observe(&mut self, popped: Option<u64>) -> Result<(), String> {
        let skipped = match popped {
            Some(item) if self.pushes_in_doubt.remove(&item) => return Ok(()),
            Some(item) => self
                .acknowledged
                .binary_search(&item)
                .map_err(|_| format!("item {item} is repeated, or was refused"))?,
            None => self.acknowledged.len(),
        };
        let unused = self.pops_in_doubt.checked_sub(skipped);
        self.pops_in_doubt = unused
            .ok_or_else(|| format!("{skipped} items from {} on are lost", self.acknowledged[0]))?;
        self.acknowledged.drain(..skipped + usize::from(popped.is_some()));
        if popped > Some(self.doubt_until) {
            self.pops_in_doubt = 0;
        }
        Ok(())
    }
}

pub struct Queue {
    key: Vec<u8>,
    next: u64,
    items: Items,
    connection: RotatingConnection,
}

impl Queue {
    pub fn new(slot: usize, servers: Servers) -> Queue {
        let key = [&shard_prefix(slot as u32, SLOTS as u32)[..], b"queue"].concat();
        Queue { key, next: 0, items: Items::default(), connection: connection(servers) }
    }

    /// Pops and checks the remaining items.
    pub async fn drain(mut self) -> anyhow::Result<()> {
        // At least the last pop must find the list empty.
        for _ in 0..=self.items.acknowledged.len() + self.items.pushes_in_doubt.len() {
            insist(async || self.pop().await).await?;
        }
        Ok(())
    }

    async fn push(&mut self) -> Result<(), Problem> {
        self.next += 1;
        let command = [b"RPUSH", &self.key[..], &numbered_value(self.next)];
        let is_length = |reply: Reply<'_>| matches!(reply, Reply::Integer(_)).then_some(());
        let (result, _) = self.connection.get().await?.write(&command, is_length).await;
        match result {
            WriteResult::Acknowledged => self.items.acknowledged.push_back(self.next),
            WriteResult::InDoubt(_) => _ = self.items.pushes_in_doubt.insert(self.next),
            WriteResult::Refused(_) => {}
        }
        acknowledged(result)
    }

    async fn pop(&mut self) -> Result<(), Problem> {
        let item = |reply: Reply<'_>| match reply {
            Reply::Bulk(value) => Some(
                value
                    .map(|value| number_of(value).ok_or("an item is damaged".to_owned()))
                    .transpose(),
            ),
            _ => None,
        };
        let (result, popped) =
            self.connection.get().await?.write(&[b"LPOP", &self.key], item).await;
        if matches!(result, WriteResult::InDoubt(_)) {
            self.items.pops_in_doubt += 1;
            self.items.doubt_until = self.next;
        }
        if let Some(Err(problem)) = popped.map(|popped| self.items.observe(popped?)) {
            return Err(Problem::Violation(format!("{}: {problem}", self.key.escape_ascii())));
        }
        acknowledged(result)
    }
}

impl Client for Queue {
    const LOAD: &'static str = "queues";

    async fn step(&mut self) -> Result<(), Problem> {
        if self.items.acknowledged.len() < BACKLOG { self.push().await } else { self.pop().await }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_come_once_and_in_order_unless_a_request_is_in_doubt() {
        let is_right = |pops_in_doubt, pops: &[u64]| {
            let mut items = Items {
                acknowledged: [1, 3, 4].into(),
                pushes_in_doubt: [2].into(),
                doubt_until: 2,
                pops_in_doubt,
            };
            pops.iter().copied().map(Some).chain([None]).all(|item| items.observe(item).is_ok())
        };
        assert!(is_right(0, &[1, 3, 4]) && is_right(0, &[1, 3, 2, 4]) && is_right(1, &[1, 4]));
        for pops in [&[1, 4][..], &[1, 3], &[1, 1, 3, 4], &[1, 2, 2, 3, 4], &[1, 3, 4, 5]] {
            assert!(!is_right(0, pops), "{pops:?}");
        }
        assert!(!is_right(1, &[1, 3]), "the doubt has ended");
        assert!(!is_right(1, &[3]) && !is_right(1, &[3, 1, 4]));
    }
}

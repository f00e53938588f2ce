//! No key expires early or comes back, whatever happens to leaders and to one wall clock.

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use tokio::sync::oneshot::error::TryRecvError;

use super::try_seeds;
use crate::common::{Group, Random, Waiter};

const STEPS: u64 = 6000;

/// Puts a key that expires, and reads it until it is gone.
struct Client {
    id: u64,
    sequence: u64,
    waiter: Option<Waiter>,
    is_read: bool,
    /// When the put was first sent.
    sent_ms: u64,
    ttl_ms: u64,
    is_gone: bool,
}

fn now_ms(group: &Group) -> u64 {
    group.now().time.0 / 1_000_000
}

impl Client {
    fn new(id: u64, now_ms: u64) -> Client {
        let (sent_ms, ttl_ms) = (now_ms, 100);
        Client { id, sequence: 1, waiter: None, is_read: false, sent_ms, ttl_ms, is_gone: false }
    }

    /// Sends a read, or retries the put with the same request id.
    fn send(&mut self, group: &mut Group, random: &mut Random) {
        let n = random.below(3) as u64 + 1;
        let leads =
            |n: &u64| group.members[*n as usize - 1].replica.status().role() == Role::Leader;
        let leader = (1..=3).find(leads).filter(|_| random.below(4) > 0);
        let key = Bytes::from(format!("e{}", self.id));
        let (operation, origin) = if self.is_read {
            (Operation::Get { key }, Origin::default())
        } else {
            let put = Write::Put {
                key,
                value: Bytes::from(self.sequence.to_string()),
                condition: Condition::Always,
                return_previous: false,
                expiry: Expiry::After(self.ttl_ms),
            };
            let (session, sequence, lowest_unacknowledged) =
                (self.id, self.sequence, self.sequence);
            let session_born_ms = u64::MAX;
            let origin = Origin { session, session_born_ms, sequence, lowest_unacknowledged };
            (Operation::Write(put), origin)
        };
        let (timeout, consistency) = (Duration::from_secs(2), Consistency::Linearizable);
        let n = leader.unwrap_or(n);
        self.waiter = Some(group.request_as(n, operation, timeout, origin, consistency));
    }

    fn tend(&mut self, group: &mut Group, random: &mut Random) {
        let Some(waiter) = &mut self.waiter else {
            if random.below(6) == 0 {
                self.send(group, random);
            }
            return;
        };
        let answer = match waiter.try_recv() {
            Err(TryRecvError::Empty) => return,
            answer => answer,
        };
        self.waiter = None;
        let Ok(Ok(answer)) = answer else { return };
        let Client { id, sequence, ttl_ms, .. } = *self;
        match answer {
            Answer::Written(WriteOutcome::Put { .. }) => {
                (self.is_read, self.is_gone) = (true, false);
            }
            Answer::Value(Some(entry)) => {
                assert_eq!(entry.value, sequence.to_string(), "another value of client {id}");
                assert!(!self.is_gone, "key {sequence} of client {id} has returned");
            }
            Answer::Value(None) => {
                // Clocks may run at slightly different speeds.
                let due_ms = self.sent_ms + ttl_ms - ttl_ms / 50;
                let now_ms = now_ms(group);
                assert!(
                    now_ms + 2 >= due_ms,
                    "key {sequence} of client {id} lived for {} of {ttl_ms} ms",
                    now_ms - self.sent_ms
                );
                if !self.is_gone || random.below(3) > 0 {
                    // Keep reading, to check that the expired key does not come back.
                    self.is_gone = true;
                    return;
                }
                (self.sequence, self.is_read, self.sent_ms) = (sequence + 1, false, now_ms);
                self.ttl_ms = [30, 300, 3000, 20_000][random.below(4)];
            }
            other => panic!("{other:?}"),
        }
    }
}

fn disturb(group: &mut Group, random: &mut Random) {
    let n = random.below(3) as u64 + 1;
    match random.below(900) {
        0..=2 => group.restart(n),
        3 => (1..=3).for_each(|n| group.restart(n)),
        4..=5 => group.cut = vec![NodeId(n)],
        6..=9 => group.cut.clear(),
        10 => group.event(n, Event::Raft(raft::Event::Campaign)),
        11 => group.suspended = Some(n),
        12..=14 => group.suspended = None,
        15..=60 => {
            let ms = [1, 20, 100, 600, 3000][random.below(5)];
            group.pass(Duration::from_millis(ms));
        }
        _ => group.step(random),
    }
}

#[test]
fn no_key_expires_early_or_returns() {
    try_seeds(|seed| {
        let mut random = Random(seed);
        let mut group = Group::new(3);
        group.conditions.wall_behind_ms = Some([0; 2]);
        let leader = group.elect();
        // In some runs, one node's wall clock is behind or ahead of the other two.
        match random.below(3) {
            0 => group.member(1).behind_ms = 900_000,
            1 => (2..=3).for_each(|n| group.member(n).behind_ms = 900_000),
            _ => {}
        }
        group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
        group.settle();
        let start_ms = now_ms(&group);
        let mut clients: Vec<Client> = (1..=4).map(|id| Client::new(id, start_ms)).collect();
        for _ in 0..STEPS {
            disturb(&mut group, &mut random);
            clients.iter_mut().for_each(|client| client.tend(&mut group, &mut random));
        }
        let puts: u64 = clients.iter().map(|client| client.sequence - 1).sum();
        assert!(puts > 0, "no key has expired");
    });
}

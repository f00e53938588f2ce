//! Clients of a schedule: they increment one key and read it.

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use tokio::sync::oneshot::error::TryRecvError;

use crate::common::{Group, Waiter, put};

const TIMEOUT: Duration = Duration::from_secs(2);

struct Read {
    node: u64,
    since_ms: u64,
    /// The last acknowledged value when the read was sent.
    floor: u64,
    waiter: Waiter,
}

#[derive(Default)]
pub struct Clients {
    written: u64,
    acknowledged: u64,
    writes: Vec<(u64, Waiter)>,
    reads: Vec<Read>,
    pub writes_done: u64,
    pub reads_done: u64,
    /// Number of reads that were served in the turn in which they arrived.
    pub leased: u64,
}

impl Clients {
    pub fn write(&mut self, group: &mut Group) -> Event {
        self.written += 1;
        let operation = Operation::Write(put("a", &self.written.to_string()));
        let (request, waiter) = made(group, operation, Consistency::Linearizable);
        self.writes.push((self.written, waiter));
        request
    }

    pub fn read(&mut self, group: &mut Group, node: u64, now_ms: u64) -> Event {
        let (request, waiter) = made(group, get(), Consistency::Linearizable);
        self.reads.push(Read { node, since_ms: now_ms, floor: self.acknowledged, waiter });
        request
    }

    /// Builds a bounded-staleness read, which makes a follower stop relying on lane heartbeats. Its
    /// reply is not checked.
    pub fn read_stale(&mut self, group: &mut Group) -> Event {
        made(group, get(), Consistency::Stale { max_lag: Duration::from_millis(20) }).0
    }

    /// Checks the replies that have arrived.
    pub fn judge(&mut self, now_ms: u64) {
        let mut acknowledged = self.acknowledged;
        self.writes.retain_mut(|(value, waiter)| match waiter.try_recv() {
            Err(TryRecvError::Empty) => true,
            Ok(Ok(_)) => {
                acknowledged = acknowledged.max(*value);
                self.writes_done += 1;
                false
            }
            _ => false,
        });
        self.acknowledged = acknowledged;
        self.reads.retain_mut(|read| match read.waiter.try_recv() {
            Err(TryRecvError::Empty) => true,
            Ok(Ok(Answer::Value(entry))) => {
                let text = entry.map_or("0".into(), |entry| entry.value);
                let value: u64 = std::str::from_utf8(&text).unwrap().parse().expect("a count");
                let Read { node, since_ms, floor, .. } = *read;
                assert!(
                    value >= floor,
                    "at {now_ms} ms node {node} answers {value} to a read of {since_ms} ms, when {floor} was acknowledged"
                );
                self.reads_done += 1;
                self.leased += u64::from(since_ms == now_ms);
                false
            }
            _ => false,
        });
    }
}

fn get() -> Operation {
    Operation::Get { key: Bytes::from_static(b"a") }
}

fn made(group: &mut Group, operation: Operation, consistency: Consistency) -> (Event, Waiter) {
    let (request, waiter) = group.made(operation, TIMEOUT, Origin::default(), consistency);
    (Event::Request(request), waiter)
}

//! The procedure of the embedding programs, test-and-set, and their calls of it.
//!
//! It writes one row, and then fails unless the tested row had the expected value. Its error is the
//! value that it found, so the history shows a false error, a write that was not rolled back, and a
//! second run. A call declares only the tested row; the other may lie in any shard.

use flotilla_shard::calls::CallEnd;
use flotilla_shard::calls::procedure::{self, Reply};
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::{Answer, BatchChange, Operation, Origin, Step, Write, WriteOutcome};

use super::table::key_of;
use super::{Program, unless_fault};
use crate::judge::serializable::{Row, Transaction};
use crate::sim::clients::bank::number;

/// A call that is in the history, with an unknown outcome so far.
#[derive(Clone)]
pub struct TestAndSet {
    number: usize,
    operation: Operation,
    /// The request id, unless the router chooses it.
    origin: Option<Origin>,
}

impl Program {
    /// Prepares a call that gives `row` a new value if `tested` holds.
    pub fn test_and_set(&self, tested: Row, row: usize) -> TestAndSet {
        let value = self.history.now();
        let input = format!("{} {} {row} {value}", tested.0, tested.1.unwrap_or(0));
        let call = procedure::call("test-and-set", vec![key_of(tested.0)], input.as_bytes());
        let number = self.history.begin(vec![tested], vec![(row, Some(value))]);
        TestAndSet {
            number,
            operation: Operation::Write(Write::Call(Box::new(call))),
            origin: None,
        }
    }

    /// Gives `call` a request id, with which any program may repeat it.
    pub fn named(&self, call: TestAndSet) -> TestAndSet {
        let (session, session_born_ms) = (self.history.now(), self.router.environment().wall_ms());
        let origin = Origin { session, session_born_ms, sequence: 1, lowest_unacknowledged: 1 };
        TestAndSet { origin: Some(origin), ..call }
    }

    /// Sends a call without recording its reply, as if that were lost.
    pub async fn send(self, call: TestAndSet) -> Option<Reply> {
        let result = match call.origin {
            Some(origin) => self.router.start_as(origin, call.operation, self.deadline).await,
            None => self.router.start(call.operation, self.deadline).await,
        };
        if call.origin.is_none() && result.as_ref().is_err_and(|error| !error.maybe_committed()) {
            self.history.remove(call.number);
        }
        match unless_fault(result)? {
            Answer::Written(WriteOutcome::Called { reply }) => Reply::decode(reply),
            Answer::Written(WriteOutcome::Failed(_)) => None,
            other => panic!("{other:?} is no reply of a procedure"),
        }
    }

    /// Sends a call, and records its reply. Returns false for the procedure's own error.
    pub async fn call(self, call: TestAndSet) -> Option<bool> {
        let (history, at) = (self.history.clone(), call.number);
        match self.send(call).await? {
            Reply::Output(_) => {
                history.confirm(at);
                history.count("procedures that wrote");
                Some(true)
            }
            Reply::Error(found) => {
                let Transaction { called, mut reads, .. } = history.remove(at);
                reads[0].1 = Some(number(&found).unsigned_abs()).filter(|value| *value > 0);
                let returned = Some(history.now());
                history.add(Transaction { called, returned, reads, writes: Vec::new() });
                history.count("procedures that returned an error");
                Some(false)
            }
            Reply::Failure(why) => panic!("the procedure breaks no rule, but {why}"),
        }
    }
}

/// Runs the procedure, at a leader or under locks.
pub fn run(input: &[u8], overlay: &mut Overlay) -> CallEnd {
    let reply = test_and_set(input, overlay);
    procedure::conclude(overlay, false, reply)
}

fn test_and_set(input: &[u8], overlay: &mut Overlay) -> Result<Reply, OverlayError> {
    let input: Vec<i64> = input.split(|byte| *byte == b' ').map(number).collect();
    let [tested, expected, row, value] = input[..] else {
        unreachable!("clients write four numbers")
    };
    let found = overlay.value(&key_of(tested as usize))?.map_or(0, |(_, value)| number(&value));
    if overlay.lacks_locks() {
        return Err(OverlayError::Unread(String::new()));
    }
    let changes =
        vec![BatchChange::Put { key: key_of(row as usize), value: value.to_string().into() }];
    overlay.execute(Step::Write(Write::Batch { changes, if_all_absent: false }))?;
    let reply = found.to_string().into();
    Ok(if found == expected { Reply::Output(reply) } else { Reply::Error(reply) })
}

//! Scripts that take a while: their results reach the replica late, after others, or never.

use std::time::Instant;

use flotilla_shard::calls::{CallBatch, CallEnd, RunCalls};
use flotilla_shard::machine::Overlay;
use flotilla_shard::*;

use super::clients::number;
use crate::common::{Group, HELD_CALLS, HOLD_CALLS, Random};

/// A call runner that increments `m` if `n` is even, and replies whether it did.
struct IfEven {
    /// The script does not finish before its deadline, if it has one.
    is_slow: bool,
}

impl RunCalls for IfEven {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn run(&self, _: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd {
        if deadline.is_some() && self.is_slow {
            return CallEnd::TooLong;
        }
        let n = match overlay.execute(Step::Get { key: "n".into() }) {
            Ok(StepOutcome::Value(entry)) => entry.map_or(0, |entry| number(&entry.value)),
            other => return CallEnd::Unread(format!("{other:?}")),
        };
        if n % 2 == 1 {
            return CallEnd::Done("no".into());
        }
        match overlay.execute(Step::Write(Write::Add { key: "m".into(), delta: 1 })) {
            Ok(_) => CallEnd::Done("yes".into()),
            Err(error) => CallEnd::Unread(format!("{error:?}")),
        }
    }
}

/// Batches of scripts in progress, each with its node.
#[derive(Default)]
pub struct Scripts(Vec<(u64, CallBatch)>);

impl Scripts {
    pub fn new() -> Scripts {
        HELD_CALLS.take();
        HOLD_CALLS.set(true);
        Scripts::default()
    }

    /// Occasionally completes a random batch of scripts.
    pub fn step(&mut self, group: &mut Group, random: &mut Random) {
        self.0.extend(HELD_CALLS.take());
        if self.0.is_empty() || random.below(8) > 0 {
            return;
        }
        let (n, batch) = self.0.swap_remove(random.below(self.0.len()));
        end(group, n, batch, random.below(3) == 0);
    }

    /// Completes all scripts, including those that start as a result.
    pub fn end_all(&mut self, group: &mut Group) {
        while let Some((n, batch)) = self.0.pop().or_else(|| HELD_CALLS.take().pop()) {
            end(group, n, batch, false);
        }
    }

    /// Drops the scripts of node `n` before it restarts. A running script would keep its store
    /// open.
    pub fn forget(&mut self, n: u64) {
        self.0.extend(HELD_CALLS.take());
        self.0.retain(|(node, _)| *node != n);
    }
}

fn end(group: &mut Group, n: u64, batch: CallBatch, is_slow: bool) {
    if !group.member(n).is_dead {
        let script = IfEven { is_slow };
        group.event(n, batch.perform(&script));
    }
}

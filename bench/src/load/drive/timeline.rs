//! Latencies for each tenth of a second. They show stalls that the percentiles of a whole run hide.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use tokio::time::sleep_until;

use super::client::ThreadState;
use super::{STEP, Timeline};
use crate::load::latency::Latencies;

/// Merges the steps of all threads.
pub(super) struct Steps {
    threads: usize,
    timeline: Arc<Timeline>,
    open: Mutex<BTreeMap<u64, (usize, Latencies)>>,
}

impl Steps {
    pub(super) fn new(threads: usize, timeline: Arc<Timeline>) -> Steps {
        Steps { threads, timeline, open: Mutex::default() }
    }

    /// A thread has ended step `number`. Each thread ends every step, in order.
    fn ended(&self, number: u64, latencies: &Latencies) {
        let mut open = self.open.lock().expect("no holder panics");
        let (threads, all) = open.entry(number).or_default();
        *threads += 1;
        all.merge(latencies);
        if *threads == self.threads {
            self.timeline.push(all.summary());
            open.remove(&number);
        }
    }

    /// Ends each step of a thread on time. Returns the number of the last step, which ends with the
    /// last reply.
    pub(super) async fn follow(self: Arc<Self>, local: Rc<ThreadState>) -> u64 {
        let (from, until) = (local.shared.measure_from, local.shared.until);
        for number in 0.. {
            let end = from + STEP * u32::try_from(number + 1).unwrap_or(u32::MAX);
            if until.is_some_and(|until| end >= until) {
                return number;
            }
            sleep_until(end.into()).await;
            self.end(number, &local);
        }
        unreachable!("a drive ends")
    }

    /// Ends a step of one thread.
    pub(super) fn end(&self, number: u64, local: &ThreadState) {
        if let Some(step) = local.tally.borrow_mut().step() {
            self.ended(number, step);
            step.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_step_ends_when_all_threads_have_ended_it() {
        let timeline = Arc::new(Timeline::default());
        let steps = Steps::new(2, Arc::clone(&timeline));
        let (mut quick, mut slow) = (Latencies::new(), Latencies::new());
        quick.record_many(Duration::from_millis(1), 99);
        slow.record(Duration::from_millis(500));
        steps.ended(0, &quick);
        steps.ended(1, &quick);
        assert!(timeline.steps().is_empty());
        steps.ended(0, &slow);
        let [step] = timeline.steps()[..] else { panic!("one has ended") };
        assert_eq!((step.operations, step.p50_ms.round(), step.max_ms.round()), (100, 1.0, 500.0));
    }
}

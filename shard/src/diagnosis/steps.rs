//! The steps of a request, and the time that writes spend in each.
//!
//! Committing is no step: an entry is committed at the moment at which a majority has it.

use flotilla_storage::journal::RoundTimes;
use prometheus::{Histogram, HistogramOpts, HistogramVec, Registry, exponential_buckets};
use std::ops::Index;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// One in this many writes is timed, unless an operator is observing.
const SAMPLED_EVERY: u64 = 16;

/// A write's request id: its session and sequence number.
pub type WriteName = (u64, u64);

/// A part of the time of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Waiting for admission on the node that received the request.
    Admission,
    /// Earlier attempts, and the pauses between them.
    Retry,
    /// From the write's arrival on the leader's node to its proposal.
    Queue,
    /// Until the leader's journal has written the entry, including the wait for earlier batches.
    Append,
    /// The fsync of the leader's journal.
    Sync,
    /// The remaining time until a quorum has the entry.
    Replicate,
    /// From the commit to the write's result.
    Apply,
    /// The transit to the leader and back.
    Reply,
    /// Everything from `Queue` to `Reply`, if no breakdown from the leader is available.
    Leader,
}

impl Step {
    /// All steps, in the order in which a request passes them.
    pub const ALL: [Step; 9] = {
        use Step::*;
        [Admission, Retry, Queue, Append, Sync, Replicate, Apply, Reply, Leader]
    };

    /// The steps measured by the node that received the request.
    pub const AT_ENTRY: [Step; 2] = [Step::Admission, Step::Retry];

    /// The steps measured by the leader.
    pub const AT_LEADER: [Step; 5] =
        [Step::Queue, Step::Append, Step::Sync, Step::Replicate, Step::Apply];

    /// The step's name in metrics and in JSON.
    pub fn name(self) -> &'static str {
        ["admission", "retry", "queue", "append", "sync", "replicate", "apply", "reply", "leader"]
            [self as usize]
    }
}

/// The time that a request has spent in each step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Steps(pub [Duration; Step::ALL.len()]);

impl Index<Step> for Steps {
    type Output = Duration;

    fn index(&self, step: Step) -> &Duration {
        &self.0[step as usize]
    }
}

impl Steps {
    /// Returns the steps with the time of `step` replaced.
    #[must_use]
    pub fn with(mut self, step: Step, time: Duration) -> Steps {
        self.0[step as usize] = time;
        self
    }

    /// The time of all steps.
    pub fn total(&self) -> Duration {
        self.0.iter().sum()
    }

    /// Breaks [`Step::Leader`] down into the steps that the leader measured. Returns `self`
    /// unchanged if their total is longer, because they then belong to another attempt.
    #[must_use]
    pub fn divided(self, at_leader: &Steps) -> Steps {
        let Some(reply) = self[Step::Leader].checked_sub(at_leader.total()) else { return self };
        let steps = Step::AT_ENTRY.iter().fold(*at_leader, |all, it| all.with(*it, self[*it]));
        steps.with(Step::Reply, reply)
    }
}

/// The timestamps of a write at its leader.
#[derive(Clone, Copy, Debug)]
pub struct WriteTiming {
    /// The write's request id.
    pub name: WriteName,
    /// When the write was passed to the leader's lane.
    pub sent: Instant,
    /// When the write was appended to the log.
    pub proposed: Instant,
    /// When the leader knew that a quorum has the write.
    pub committed: Instant,
    /// When the write was applied and its result was known.
    pub applied: Instant,
}

impl WriteTiming {
    /// The time that the write spent in each step. `round` is the journal round that wrote it on
    /// the leader; its times are capped at the commit, since followers may be quicker. If the round
    /// is unknown, the time counts as replication.
    pub(super) fn steps(&self, round: Option<RoundTimes>) -> Steps {
        let (proposed, committed) = (self.proposed, self.committed.max(self.proposed));
        let [written, synced] = round
            .map_or([proposed; 2], |round| [round.written, round.synced])
            .map(|moment| moment.clamp(proposed, committed));
        let moments = [self.sent, proposed, written, synced, committed, self.applied];
        let times = moments.windows(2).map(|pair| pair[1].saturating_duration_since(pair[0]));
        let steps = Step::AT_LEADER.into_iter().zip(times);
        steps.fold(Steps::default(), |steps, (step, time)| steps.with(step, time))
    }
}

/// Histograms of the steps of a sample of the writes.
#[derive(Debug)]
pub struct StepTimes {
    family: HistogramVec,
    /// One histogram for each step before [`Step::Reply`]. No node can measure the reply step
    /// alone.
    steps: Vec<Histogram>,
    total: Histogram,
    /// Number of active observers. While there are any, all writes are timed.
    observers: AtomicU32,
}

/// The count and total seconds of the writes timed so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StepSums {
    /// Count and total seconds for each step that a node measures.
    pub steps: Vec<(Step, u64, f64)>,
    /// Count and total seconds from arrival to reply.
    pub total: (u64, f64),
}

impl Default for StepTimes {
    fn default() -> StepTimes {
        let buckets = exponential_buckets(25e-6, 2.0, 19).expect("start, factor, count are valid");
        let options = |name, help| HistogramOpts::new(name, help).buckets(buckets.clone());
        let help = "Time that a sample of the writes has spent in each step on this node.";
        let family = HistogramVec::new(options("flotilla_write_step_seconds", help), &["step"])
            .expect("name, help and label are valid");
        let help = "Time from the arrival of a write to its reply, for the same sample.";
        let total = Histogram::with_opts(options("flotilla_write_duration_seconds", help))
            .expect("name and help are valid");
        let measured = &Step::ALL[..Step::Reply as usize];
        let steps = measured.iter().map(|step| family.with_label_values(&[step.name()])).collect();
        StepTimes { family, steps, total, observers: AtomicU32::new(0) }
    }
}

impl StepTimes {
    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.family.clone()))?;
        registry.register(Box::new(self.total.clone()))
    }

    /// True if this write is to be timed. The node that has received it and its leader choose the same ones.
    pub fn samples(&self, name: WriteName) -> bool {
        let (_, sequence) = name;
        sequence.is_multiple_of(SAMPLED_EVERY) || self.observers.load(Relaxed) > 0
    }

    /// Records a write that this node has received.
    pub fn observe_received(&self, steps: &Steps) {
        self.observe(steps, &Step::AT_ENTRY);
        self.total.observe(steps.total().as_secs_f64());
    }

    pub(super) fn observe(&self, steps: &Steps, measured: &[Step]) {
        for step in measured {
            self.steps[*step as usize].observe(steps[*step].as_secs_f64());
        }
    }

    /// Times all writes until the returned guard is dropped, so that one second of samples is
    /// enough for a mean.
    pub fn time_all(&self) -> impl Drop + Send + '_ {
        struct Observer<'t>(&'t AtomicU32);
        impl Drop for Observer<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Relaxed);
            }
        }
        self.observers.fetch_add(1, Relaxed);
        Observer(&self.observers)
    }

    /// The counts and total times of the writes timed so far.
    pub fn sums(&self) -> StepSums {
        let sum = |it: &Histogram| (it.get_sample_count(), it.get_sample_sum());
        let steps = Step::ALL.into_iter().zip(self.steps.iter().map(sum));
        let steps = steps.map(|(step, (count, seconds))| (step, count, seconds)).collect();
        StepSums { steps, total: sum(&self.total) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps at the leader, in milliseconds, of a write that is proposed at 1, committed at 50, applied at 52.
    fn steps(round: Option<[u64; 2]>) -> Steps {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (sent, proposed, committed, applied) = (at(0), at(1), at(50), at(52));
        let round = round.map(|[written, synced]| RoundTimes {
            submitted: proposed,
            written: at(written),
            synced: at(synced),
        });
        WriteTiming { name: (1, 1), sent, proposed, committed, applied }.steps(round)
    }

    fn ms(steps: Steps) -> [u128; 9] {
        steps.0.map(|time| time.as_millis())
    }

    #[test]
    fn the_time_until_the_commitment_is_divided_between_the_journal_and_the_followers() {
        assert_eq!(ms(steps(Some([4, 40]))), [0, 0, 1, 3, 36, 10, 2, 0, 0]);
        assert_eq!(ms(steps(Some([4, 90]))), [0, 0, 1, 3, 46, 0, 2, 0, 0], "they were quicker");
        assert_eq!(ms(steps(None)), [0, 0, 1, 0, 0, 49, 2, 0, 0]);
    }

    #[test]
    fn what_the_leader_has_not_measured_is_the_way_there_and_back() {
        let received = |leader_ms| {
            let steps = Steps::default().with(Step::Admission, Duration::from_millis(7));
            steps.with(Step::Leader, Duration::from_millis(leader_ms))
        };
        let at_leader = steps(Some([4, 40]));
        assert_eq!(ms(received(60).divided(&at_leader)), [7, 0, 1, 3, 36, 10, 2, 8, 0]);
        assert_eq!(received(5).divided(&at_leader), received(5), "it was an earlier attempt");
    }
}

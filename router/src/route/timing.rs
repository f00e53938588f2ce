//! Records the timing of finished requests for the node's [diagnosis](flotilla_shard::diagnosis).

use super::attempt::RequestParams;
use super::target::RetryState;
use crate::metrics::{Cause, Outcome};
use bytes::Bytes;
use flotilla_shard::Operation;
use flotilla_shard::diagnosis::{Diagnosis, KEY_BYTES_MAX, SlowRequest, Step, Steps};
use flotilla_shard::request::{OperationKind, Target};
use std::time::{Duration, SystemTime};

/// A request of a client that has ended.
pub(super) struct FinishedRequest<'r> {
    /// The request's operation. Of a failed request only the first key is left.
    pub(super) operation: &'r Operation,
    pub(super) terms: &'r RequestParams,
    pub(super) tries: &'r RetryState,
    /// The time that the request waited for admission.
    pub(super) waited: Duration,
    pub(super) took: Duration,
    pub(super) outcome: Outcome,
    /// True if the request ran as a transaction, in several log entries with other request ids.
    pub(super) was_coordinated: bool,
}

impl FinishedRequest<'_> {
    /// Records the request if it is slow, or is a sampled write.
    pub(super) fn record(&self, diagnosis: &Diagnosis) {
        let name = self.terms.origin.name();
        // A leader only times writes that it applies as one entry. For other requests, all time
        // would appear to be spent on the way to the leader.
        let is_entry = self.operation.is_write()
            && !self.was_coordinated
            && self.terms.kind != OperationKind::Call;
        if is_entry && matches!(self.outcome, Outcome::Ok) && diagnosis.times.samples(name) {
            diagnosis.times.observe_received(&self.steps());
        }
        diagnosis.spikes.note(Step::Admission.name(), self.waited);
        if diagnosis.slow.is_slow(self.took) {
            diagnosis.slow.record(SlowRequest {
                at: SystemTime::now(),
                operation: OperationKind::NAMES[self.terms.kind as usize],
                key: first_key(self.operation),
                group: self.tries.group,
                name: (is_entry && self.terms.origin.session != 0).then_some(name),
                outcome: self.outcome.name(),
                retried: self.tries.cause.map(Cause::name),
                steps: self.steps(),
            });
        }
    }

    fn steps(&self) -> Steps {
        let before = self.terms.sent.saturating_duration_since(self.terms.entered);
        Steps::default()
            .with(Step::Admission, self.waited)
            .with(Step::Retry, before.saturating_sub(self.waited))
            .with(Step::Leader, self.took.saturating_sub(before))
    }
}

/// A copy of the beginning of the first key of `operation`.
pub(super) fn first_key(operation: &Operation) -> Bytes {
    let copy = |key: &Bytes| Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
    let mut first = None;
    match operation.target() {
        Target::Keys(keys) => first = keys.first().map(copy),
        Target::Range(range) => first = Some(copy(&range.start)),
        Target::Write(write) => write.for_each_key(|key| {
            first.get_or_insert_with(|| copy(key));
        }),
    }
    first.unwrap_or_default()
}

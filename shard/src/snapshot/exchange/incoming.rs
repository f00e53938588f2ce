//! All transfers that a node receives.
//!
//! Invariants:
//!
//! * At most `incoming_max` at a time, and at most one for each group.
//! * A request to install always gets a reply.
//! * A transfer that ends without being installed drops its import.
//!
//! What is absent: the disk and the clock.

use super::message::{AbortReason, DeclineReason, Offer, SnapshotMessage};
use super::receiver::{ReceiveOutcome, Receiver, ReceiverAction};
use super::sender::Bounds;
use super::{Action, IncomingId};
use crate::descriptor::NodeId;
use crate::snapshot::FreeDisk;
use crate::snapshot::event::SnapshotEvent;
use crate::snapshot::metrics::{IN, INSTALL_FAILED, SnapshotMetrics};
use flotilla_raft::Position;
use flotilla_storage::GroupId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Number of ended transfers that are remembered: installed ones, for senders that missed the
/// message, and those that were reported to a replica, which may still request them.
const REMEMBERED_MAX: usize = 1024;

/// No transfer starts while the disk has less free space than this.
const FREE_BYTES_MIN: u64 = 16 << 20;

pub(crate) struct IncomingTransfers {
    incoming_max: usize,
    retry_after: Duration,
    bounds: Bounds,
    free_disk: FreeDisk,
    metrics: SnapshotMetrics,
    receivers: BTreeMap<IncomingId, Receiver>,
    installed: VecDeque<IncomingId>,
    /// Transfers that were reported to a replica as ready, and dropped since.
    withdrawn: VecDeque<(IncomingId, Position)>,
}

impl IncomingTransfers {
    pub(crate) fn new(
        incoming_max: usize,
        retry_after: Duration,
        bounds: Bounds,
        free_disk: FreeDisk,
        metrics: SnapshotMetrics,
    ) -> IncomingTransfers {
        IncomingTransfers {
            incoming_max,
            retry_after,
            bounds,
            free_disk,
            metrics,
            receivers: BTreeMap::new(),
            installed: VecDeque::new(),
            withdrawn: VecDeque::new(),
        }
    }

    /// True while timeouts must be checked.
    pub(crate) fn is_active(&self) -> bool {
        !self.receivers.is_empty()
    }

    /// Handles a message of a sender.
    pub(crate) fn receive(
        &mut self,
        now: Duration,
        from: NodeId,
        message: SnapshotMessage,
        out: &mut Vec<Action>,
    ) {
        let key = (from, message.transfer());
        let free_disk = &self.free_disk;
        if let Some(receiver) = self.receivers.get_mut(&key) {
            let lacks_room = |bytes: usize| free_disk() < bytes as u64 + FREE_BYTES_MIN;
            let actions = match &message {
                // A repeated chunk needs no space, and does not end the transfer.
                SnapshotMessage::Chunk { number, rows, .. }
                    if receiver.awaits(*number) && lacks_room(rows.len()) =>
                {
                    receiver.abort(AbortReason::Unwritable)
                }
                _ => receiver.receive(now, message),
            };
            return self.carry_out(now, key, actions, out);
        }
        match message {
            SnapshotMessage::Offer(offer) => self.consider(now, from, offer, out),
            SnapshotMessage::Chunk { .. } | SnapshotMessage::End { .. } => {
                self.reply_unknown(key, out);
            }
            _ => {}
        }
    }

    fn reply_unknown(&self, key: IncomingId, out: &mut Vec<Action>) {
        let (from, transfer) = key;
        let reason = AbortReason::Unknown;
        let message = SnapshotMessage::Abort { transfer, by_sender: false, reason };
        out.push(Action::Send(from, message));
    }

    fn consider(&mut self, now: Duration, from: NodeId, offer: Offer, out: &mut Vec<Action>) {
        let key = (from, offer.transfer);
        if self.installed.contains(&key) {
            let message = SnapshotMessage::Installed { transfer: offer.transfer };
            return out.push(Action::Send(from, message));
        }
        if offer.resumed {
            return self.reply_unknown(key, out);
        }
        if let Err(reason) = self.admit_offer(now, from, &offer, out) {
            self.count_failure(reason.name());
            let (transfer, retry_after) = (offer.transfer, self.retry_after);
            let message = SnapshotMessage::Decline { transfer, reason, retry_after };
            return out.push(Action::Send(from, message));
        }
        let Offer { transfer, group, to, term, position, .. } = offer;
        debug_assert!(self.receivers.len() < self.incoming_max, "incoming transfers are limited");
        debug_assert!(
            self.receivers.values().all(|it| it.offer().group != group),
            "a group receives one snapshot at a time"
        );
        self.receivers.insert(key, Receiver::new(offer, from, self.bounds, now));
        self.show();
        let event = SnapshotEvent::Offered { group, transfer, from, to, term, position };
        out.push(Action::Notify(event));
    }

    /// True if the offer can be accepted; ends a transfer that it supersedes.
    fn admit_offer(
        &mut self,
        now: Duration,
        from: NodeId,
        offer: &Offer,
        out: &mut Vec<Action>,
    ) -> Result<(), DeclineReason> {
        if (self.free_disk)() < FREE_BYTES_MIN {
            return Err(DeclineReason::DiskFull);
        }
        let same = self.receivers.iter().find(|(_, known)| known.offer().group == offer.group);
        if let Some((key, known)) = same {
            let is_newer = offer.term > known.offer().term
                || (offer.term == known.offer().term
                    && from == known.from()
                    && offer.transfer > known.offer().transfer);
            // The existing transfer was for a replica that has been removed and so will never
            // request the installation.
            let is_left_over = offer.to > known.offer().to && !known.is_settling();
            if !is_left_over && (!is_newer || known.is_complete() || known.is_settling()) {
                return Err(DeclineReason::Busy);
            }
            let (key, actions) = (*key, known.abort(AbortReason::Superseded));
            self.carry_out(now, key, actions, out);
        }
        if self.receivers.len() >= self.incoming_max {
            return Err(DeclineReason::Busy);
        }
        Ok(())
    }

    /// Handles the replica's decision about an offer.
    pub(crate) fn offer_answer(
        &mut self,
        now: Duration,
        key: IncomingId,
        wanted: bool,
        out: &mut Vec<Action>,
    ) {
        let retry_after = self.retry_after;
        let Some(receiver) = self.receivers.get_mut(&key) else { return };
        let actions = receiver.answered(now, wanted, retry_after);
        self.carry_out(now, key, actions, out);
    }

    /// Handles the replica's request to install a snapshot that is ready.
    pub(crate) fn install(
        &mut self,
        now: Duration,
        group: GroupId,
        key: IncomingId,
        out: &mut Vec<Action>,
    ) {
        if let Some(receiver) = self.receivers.get_mut(&key) {
            let actions = receiver.install();
            return self.carry_out(now, key, actions, out);
        }
        let at = self.withdrawn.iter().position(|(withdrawn, _)| *withdrawn == key);
        match at.and_then(|at| self.withdrawn.remove(at)) {
            Some((_, position)) => {
                out.push(Action::Notify(SnapshotEvent::InstallFailed { group, position }));
            }
            None => tracing::error!(group = group.0, transfer = %key.1, from = %key.0,
                "a replica requests a snapshot that was never reported to it"),
        }
    }

    /// The replica no longer needs the snapshot.
    pub(crate) fn discard(&mut self, now: Duration, key: IncomingId, out: &mut Vec<Action>) {
        if let Some(receiver) = self.receivers.get(&key) {
            let actions = receiver.discard();
            self.carry_out(now, key, actions, out);
        }
        self.withdrawn.retain(|(withdrawn, _)| *withdrawn != key);
    }

    /// The store has written a chunk, or failed to.
    pub(crate) fn written(
        &mut self,
        now: Duration,
        key: IncomingId,
        number: u64,
        problem: Option<AbortReason>,
        out: &mut Vec<Action>,
    ) {
        let Some(receiver) = self.receivers.get_mut(&key) else { return };
        let actions = receiver.written(now, number, problem);
        self.carry_out(now, key, actions, out);
    }

    /// The store has verified the import, or failed to.
    pub(crate) fn verified(
        &mut self,
        now: Duration,
        key: IncomingId,
        problem: Option<AbortReason>,
        out: &mut Vec<Action>,
    ) {
        let Some(receiver) = self.receivers.get_mut(&key) else { return };
        let actions = receiver.verified(now, problem);
        self.carry_out(now, key, actions, out);
    }

    /// The store has replaced the rows, or failed to.
    pub(crate) fn swapped(
        &mut self,
        now: Duration,
        key: IncomingId,
        is_ok: bool,
        out: &mut Vec<Action>,
    ) {
        let receiver =
            self.receivers.get_mut(&key).expect("no transfer ends while it is being installed");
        let actions = receiver.swapped(is_ok);
        self.carry_out(now, key, actions, out);
    }

    /// Reports the progress of all transfers from `node`, to which messages can be sent again.
    pub(crate) fn connected(&mut self, now: Duration, node: NodeId, out: &mut Vec<Action>) {
        let known = self.receivers.iter().filter(|((from, _), _)| *from == node);
        let actions: Vec<(IncomingId, Vec<ReceiverAction>)> =
            known.map(|(key, receiver)| (*key, receiver.progress())).collect();
        for (key, actions) in actions {
            self.carry_out(now, key, actions, out);
        }
    }

    /// Checks the timeouts.
    pub(crate) fn tick(&mut self, now: Duration, out: &mut Vec<Action>) {
        let retry_after = self.retry_after;
        let ticked = self.receivers.iter_mut();
        let actions: Vec<(IncomingId, Vec<ReceiverAction>)> =
            ticked.map(|(key, receiver)| (*key, receiver.tick(now, retry_after))).collect();
        for (key, actions) in actions {
            self.carry_out(now, key, actions, out);
        }
    }

    /// Ends all transfers except those whose rows are being replaced at this moment: the node
    /// stops.
    pub(crate) fn shutdown(&mut self, now: Duration, out: &mut Vec<Action>) {
        let keys: Vec<IncomingId> = self.receivers.keys().copied().collect();
        for key in keys {
            let actions = match &self.receivers[&key] {
                receiver if receiver.is_complete() && !receiver.is_ready() => Vec::new(),
                receiver => receiver.abort(AbortReason::Shutdown),
            };
            self.carry_out(now, key, actions, out);
        }
    }

    fn carry_out(
        &mut self,
        now: Duration,
        key: IncomingId,
        actions: Vec<ReceiverAction>,
        out: &mut Vec<Action>,
    ) {
        for action in actions {
            let offer = self.receivers.get(&key).map(Receiver::offer);
            match (action, offer) {
                (ReceiverAction::Send(message), _) => out.push(Action::Send(key.0, message)),
                (ReceiverAction::Begin, Some(offer)) => {
                    let (group, range) = (offer.group, offer.range.clone());
                    out.push(Action::Begin { key, group, range });
                }
                (ReceiverAction::Write { number, rows }, Some(_)) => {
                    self.metrics.bytes.with_label_values(&[IN]).inc_by(rows.len() as u64);
                    out.push(Action::Write { key, number, rows });
                }
                (ReceiverAction::Verify(summary), Some(offer)) => {
                    out.push(Action::Verify { key, position: offer.position, summary });
                }
                (ReceiverAction::NotifyReady, Some(offer)) => {
                    let Offer { group, transfer, position, .. } = *offer;
                    let from = key.0;
                    let event = SnapshotEvent::Received { group, transfer, from, position };
                    out.push(Action::Notify(event));
                }
                (ReceiverAction::Swap, Some(_)) => out.push(Action::Swap { key }),
                (ReceiverAction::End(outcome), Some(_)) => self.end(now, key, outcome, out),
                (_, None) => unreachable!("an ended transfer requests no action"),
            }
        }
    }

    fn end(
        &mut self,
        now: Duration,
        key: IncomingId,
        outcome: ReceiveOutcome,
        out: &mut Vec<Action>,
    ) {
        let receiver = self.receivers.remove(&key).expect("ends once");
        self.show();
        let Offer { group, position, .. } = *receiver.offer();
        match outcome {
            ReceiveOutcome::Installed { meta } => {
                let took = now.saturating_sub(receiver.began_at());
                self.metrics.received.inc();
                self.metrics.duration.with_label_values(&[IN]).observe(took.as_secs_f64());
                remember(&mut self.installed, key);
                out.push(Action::NotifyInstalled { key, group, position, meta });
                return;
            }
            ReceiveOutcome::InstallFailed => {
                self.count_failure(INSTALL_FAILED);
                out.push(Action::Notify(SnapshotEvent::InstallFailed { group, position }));
            }
            ReceiveOutcome::Declined(reason) => self.count_failure(reason.name()),
            ReceiveOutcome::Aborted(reason) => {
                self.count_failure(reason.name());
                if receiver.is_ready() {
                    remember(&mut self.withdrawn, (key, position));
                }
            }
        }
        out.push(Action::Drop { key });
    }

    fn count_failure(&self, reason: &str) {
        self.metrics.failures.with_label_values(&[IN, reason]).inc();
    }

    fn show(&self) {
        self.metrics.in_progress.with_label_values(&[IN]).set(self.receivers.len() as i64);
    }
}

fn remember<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == REMEMBERED_MAX {
        list.pop_front();
    }
    list.push_back(item);
}

//! All transfers that a node sends: queueing, pinning exports, and the rate.
//!
//! Invariants:
//!
//! * At most `outgoing_max` exports are pinned at a time, and at most one for each follower.
//! * Every order of a replica ends with one event, Sent or Failed, unless it was cancelled.
//! * A transfer to a busy receiver is retried later with a newer export; none is pinned meanwhile.
//!
//! What is absent: reading, sending, and the clock.

use super::Action;
use super::message::{AbortReason, DeclineReason, Offer, SnapshotMessage, TransferId};
use super::rate::RateLimiter;
use super::sender::{Bounds, SendOutcome, Sender, SenderStep};
use crate::descriptor::NodeId;
use crate::machine::ShardMeta;
use crate::snapshot::event::SnapshotEvent;
use crate::snapshot::metrics::{OUT, SnapshotMetrics};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Position, ReplicaId, Term};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

/// The shortest delay before a retry, whatever the receiver requests.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(100);

/// A replica's request to send a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) to: ReplicaId,
    pub(crate) term: Term,
}

impl Order {
    fn is_for_same(&self, other: &Order) -> bool {
        (self.group, self.to) == (other.group, other.to)
    }
}

/// The properties of a pinned export.
pub(crate) struct PinnedExport {
    pub(crate) position: Position,
    pub(crate) range: KeyRange,
    pub(crate) rows: u64,
    pub(crate) version: u64,
    pub(crate) meta: Bytes,
}

/// Why rows cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportError {
    /// The rows of this generation are damaged.
    Damaged { generation: u64 },
    /// The rows have no checkpoint yet, or the disk cannot be read now.
    Unavailable,
}

/// The result of a read.
pub(crate) enum ExportChunk {
    Some(Bytes),
    End { rows: u64, digest: u64 },
}

struct QueuedTransfer {
    order: Order,
    not_before: Duration,
}

struct ActiveTransfer {
    order: Order,
    /// `None` until the export is pinned.
    sender: Option<Sender>,
    sent_bytes: u64,
    version: u64,
    meta: Bytes,
}

pub(crate) struct OutgoingTransfers {
    boot: u64,
    outgoing_max: usize,
    bounds: Bounds,
    metrics: SnapshotMetrics,
    last_number: u64,
    waiting: VecDeque<QueuedTransfer>,
    running: BTreeMap<TransferId, ActiveTransfer>,
    rate: RateLimiter,
    /// The transfer that was served last, for round-robin reading.
    served: TransferId,
}

impl OutgoingTransfers {
    pub(crate) fn new(
        boot: u64,
        outgoing_max: usize,
        bytes_per_second: u64,
        bounds: Bounds,
        metrics: SnapshotMetrics,
    ) -> OutgoingTransfers {
        OutgoingTransfers {
            boot,
            outgoing_max,
            bounds,
            metrics,
            last_number: 0,
            waiting: VecDeque::new(),
            running: BTreeMap::new(),
            rate: RateLimiter::new(bytes_per_second),
            served: TransferId::default(),
        }
    }

    /// True while timeouts must be checked.
    pub(crate) fn is_active(&self) -> bool {
        !self.waiting.is_empty() || !self.running.is_empty()
    }

    /// The running transfers: their groups, their receivers, and the bytes so far.
    pub(crate) fn sent(&self) -> Vec<(GroupId, NodeId, u64)> {
        self.running.values().map(|it| (it.order.group, it.order.node, it.sent_bytes)).collect()
    }

    /// Handles a replica's request to send a snapshot to its follower.
    pub(crate) fn send(&mut self, now: Duration, order: Order, out: &mut Vec<Action>) {
        let same = |other: &Order| other.is_for_same(&order);
        if let Some(waiting) = self.waiting.iter_mut().find(|waiting| same(&waiting.order)) {
            waiting.order = order;
            return self.pump(now, out);
        }
        let running = self.running.iter().find(|(_, running)| same(&running.order));
        if let Some((transfer, running)) = running {
            if running.order.term >= order.term {
                return;
            }
            // The running transfer belongs to an earlier leadership.
            self.give_up(*transfer, AbortReason::Superseded, out);
        }
        self.waiting.push_back(QueuedTransfer { order, not_before: now });
        self.pump(now, out);
    }

    /// Cancels the transfers of `group`, whose replica no longer leads.
    pub(crate) fn cancel(&mut self, now: Duration, group: GroupId, out: &mut Vec<Action>) {
        self.waiting.retain(|waiting| waiting.order.group != group);
        let running = self.running.iter().filter(|(_, running)| running.order.group == group);
        let transfers: Vec<TransferId> = running.map(|(transfer, _)| *transfer).collect();
        for transfer in transfers {
            self.give_up(transfer, AbortReason::Cancelled, out);
        }
        self.pump(now, out);
    }

    /// Ends all transfers: the node stops.
    pub(crate) fn shutdown(&mut self, out: &mut Vec<Action>) {
        self.waiting.clear();
        let transfers: Vec<TransferId> = self.running.keys().copied().collect();
        for transfer in transfers {
            self.give_up(transfer, AbortReason::Shutdown, out);
        }
    }

    fn give_up(&mut self, transfer: TransferId, reason: AbortReason, out: &mut Vec<Action>) {
        if let Some(running) = self.remove(transfer, out)
            && let Some(sender) = running.sender
        {
            out.push(Action::Send(sender.to(), sender.end(reason)));
            self.count_failure(reason.name());
            self.report_pins(running.order.group, out);
        }
    }

    /// Removes a transfer and releases its export.
    fn remove(&mut self, transfer: TransferId, out: &mut Vec<Action>) -> Option<ActiveTransfer> {
        let running = self.running.remove(&transfer)?;
        out.push(Action::Unpin { transfer });
        self.show();
        Some(running)
    }

    fn count_failure(&self, reason: &str) {
        self.metrics.failures.with_label_values(&[OUT, reason]).inc();
    }

    fn show(&self) {
        self.metrics.in_progress.with_label_values(&[OUT]).set(self.running.len() as i64);
    }

    /// Tells the replica after which position its log must be kept.
    fn report_pins(&self, group: GroupId, out: &mut Vec<Action>) {
        let senders = self.running.values().filter(|running| running.order.group == group);
        let positions =
            senders.filter_map(|running| Some(running.sender.as_ref()?.offer().position));
        out.push(Action::Notify(match positions.min_by_key(|position| position.index) {
            Some(position) => SnapshotEvent::Pinned { group, position },
            None => SnapshotEvent::Unpinned { group },
        }));
    }

    /// The requested export is pinned, or is not available.
    pub(crate) fn pinned(
        &mut self,
        now: Duration,
        transfer: TransferId,
        result: Result<PinnedExport, ExportError>,
        out: &mut Vec<Action>,
    ) {
        let Some(running) = self.running.get_mut(&transfer) else {
            out.push(Action::Unpin { transfer });
            return;
        };
        let Order { group, node, to, term } = running.order;
        match result {
            Ok(PinnedExport { position, range, rows, version, meta }) => {
                let offer =
                    Offer { transfer, group, to, term, position, range, rows, resumed: false };
                let (sender, offer_message) = Sender::new(offer, node, self.bounds, now);
                running.sender = Some(sender);
                (running.version, running.meta) = (version, meta);
                if planted(Mutation::SnapshotWithoutSessions) {
                    running.meta = ShardMeta::without_sessions(&running.meta);
                }
                if planted(Mutation::SnapshotWithoutFormat) {
                    running.meta = ShardMeta::without_format(&running.meta);
                }
                self.report_pins(group, out);
                out.push(Action::Send(node, offer_message));
            }
            Err(problem) => {
                self.remove(transfer, out);
                self.unreadable(group, to, problem, out);
                self.pump(now, out);
            }
        }
    }

    fn unreadable(
        &self,
        group: GroupId,
        to: ReplicaId,
        problem: ExportError,
        out: &mut Vec<Action>,
    ) {
        self.count_failure(AbortReason::Unreadable.name());
        if let ExportError::Damaged { generation } = problem {
            out.push(Action::Notify(SnapshotEvent::ExportDamaged { group, generation }));
        }
        out.push(Action::Notify(SnapshotEvent::Failed { group, to }));
    }

    /// Handles the result of a read.
    pub(crate) fn read(
        &mut self,
        now: Duration,
        transfer: TransferId,
        result: Result<ExportChunk, ExportError>,
        out: &mut Vec<Action>,
    ) {
        let Some(running) = self.running.get_mut(&transfer) else { return };
        let Some(sender) = &mut running.sender else { return };
        let (node, Order { group, to, .. }) = (sender.to(), running.order);
        match result {
            Ok(ExportChunk::Some(rows)) => {
                self.rate.spend(rows.len());
                running.sent_bytes += rows.len() as u64;
                self.metrics.bytes.with_label_values(&[OUT]).inc_by(rows.len() as u64);
                out.push(Action::Send(node, sender.rows(rows)));
            }
            Ok(ExportChunk::End { rows, digest }) => {
                let end = sender.end_of_rows(rows, digest, running.version, running.meta.clone());
                out.extend(end.into_iter().map(|message| Action::Send(node, message)));
            }
            Err(problem) => {
                out.push(Action::Send(node, sender.end(AbortReason::Unreadable)));
                self.remove(transfer, out);
                self.unreadable(group, to, problem, out);
                self.report_pins(group, out);
            }
        }
        self.pump(now, out);
    }

    /// Handles a message of a receiver.
    pub(crate) fn receive(
        &mut self,
        now: Duration,
        from: NodeId,
        message: SnapshotMessage,
        out: &mut Vec<Action>,
    ) {
        let transfer = message.transfer();
        let sender = self.running.get_mut(&transfer).and_then(|running| running.sender.as_mut());
        let Some(sender) = sender.filter(|sender| sender.to() == from) else {
            // The receiver continues a transfer that has ended on this node, and must be informed.
            let goes_on = matches!(
                message,
                SnapshotMessage::Accept { .. } | SnapshotMessage::ChunkDone { .. }
            );
            if goes_on {
                let reason = AbortReason::Unknown;
                let message = SnapshotMessage::Abort { transfer, by_sender: true, reason };
                out.push(Action::Send(from, message));
            }
            return;
        };
        let step = sender.receive(now, message);
        self.follow(now, transfer, step, out);
        self.pump(now, out);
    }

    fn follow(
        &mut self,
        now: Duration,
        transfer: TransferId,
        step: SenderStep,
        out: &mut Vec<Action>,
    ) {
        let Some(order) = self.running.get(&transfer).map(|running| running.order) else { return };
        for message in step.messages {
            // Repeated chunks count, too.
            self.rate.spend(message.payload_bytes());
            out.push(Action::Send(order.node, message));
        }
        let Some(ending) = step.ending else { return };
        let running = self.remove(transfer, out).expect("seen just now");
        let Order { group, to, .. } = order;
        match ending {
            SendOutcome::Installed => {
                let sender = running.sender.expect("installed by the receiver of the offer");
                let took = now.saturating_sub(sender.began_at());
                self.metrics.sent.inc();
                self.metrics.duration.with_label_values(&[OUT]).observe(took.as_secs_f64());
                let position = sender.offer().position;
                out.push(Action::Notify(SnapshotEvent::Sent { group, to, position }));
            }
            SendOutcome::Declined { reason: DeclineReason::Busy, retry_after } => {
                self.count_failure(DeclineReason::Busy.name());
                let not_before = now + retry_after.max(RETRY_AFTER_MIN);
                self.waiting.push_back(QueuedTransfer { order, not_before });
            }
            SendOutcome::Declined { reason, .. } => {
                self.count_failure(reason.name());
                out.push(Action::Notify(SnapshotEvent::Failed { group, to }));
            }
            SendOutcome::Aborted(reason) => {
                self.count_failure(reason.name());
                out.push(Action::Notify(SnapshotEvent::Failed { group, to }));
            }
        }
        self.report_pins(group, out);
    }

    /// Asks for the progress of all transfers to `node`, to which messages can be sent again.
    pub(crate) fn connected(&mut self, now: Duration, node: NodeId, out: &mut Vec<Action>) {
        let senders = self.running.values_mut().filter_map(|running| running.sender.as_mut());
        for sender in senders.filter(|sender| sender.to() == node) {
            out.push(Action::Send(node, sender.connected(now)));
        }
    }

    /// Checks the timeouts.
    pub(crate) fn tick(&mut self, now: Duration, out: &mut Vec<Action>) {
        let senders = self.running.values().filter_map(|running| running.sender.as_ref());
        let busy: Vec<NodeId> =
            senders.filter(|it| it.sends_large_message()).map(Sender::to).collect();
        let senders = self.running.iter_mut();
        let ticked = senders.filter_map(|(transfer, running)| {
            let is_link_busy = busy.contains(&running.order.node);
            running.sender.as_mut().map(|sender| (*transfer, sender.tick(now, is_link_busy)))
        });
        let steps: Vec<(TransferId, SenderStep)> = ticked.collect();
        for (transfer, step) in steps {
            self.follow(now, transfer, step, out);
        }
        self.pump(now, out);
    }

    /// Starts queued transfers and reads rows, within the limits.
    fn pump(&mut self, now: Duration, out: &mut Vec<Action>) {
        while self.running.len() < self.outgoing_max {
            let due = self.waiting.iter().position(|waiting| waiting.not_before <= now);
            let Some(QueuedTransfer { order, .. }) = due.and_then(|at| self.waiting.remove(at))
            else {
                break;
            };
            debug_assert!(
                !self.running.values().any(|it| it.order.is_for_same(&order)),
                "a follower gets one snapshot at a time"
            );
            self.last_number += 1;
            let transfer = TransferId { boot: self.boot, number: self.last_number };
            let running = ActiveTransfer {
                order,
                sender: None,
                sent_bytes: 0,
                version: 0,
                meta: Bytes::new(),
            };
            self.running.insert(transfer, running);
            self.show();
            out.push(Action::Pin { transfer, group: order.group });
        }
        self.read_next(now, out);
    }

    /// Requests rows for the transfer that has waited longest. Only one read runs at a time, so
    /// that its size counts against the rate limit before the next read starts.
    fn read_next(&mut self, now: Duration, out: &mut Vec<Action>) {
        let wants = |running: &ActiveTransfer| {
            running.sender.as_ref().is_some_and(|sender| sender.needs_rows())
        };
        let later = self.running.range((Bound::Excluded(self.served), Bound::Unbounded));
        let mut turns = later.chain(self.running.range(..=self.served));
        let next = turns.find(|(_, running)| wants(running)).map(|(transfer, _)| *transfer);
        let Some(transfer) = next else { return };
        if !self.rate.allows(now) {
            return;
        }
        self.served = transfer;
        let running = self.running.get_mut(&transfer).expect("found just now");
        running.sender.as_mut().expect("it needs rows").reading();
        out.push(Action::Read { transfer, bytes_max: self.bounds.chunk_bytes });
    }
}

//! Performing the effects of a lane's replicas. All effects leave the lane here, except replies to
//! callers in this process, which `effects::answer` sends at once.
//!
//! Journal appends and messages are sent in parallel: the leader's disk is one vote among others,
//! so no message waits for it here. Messages that must wait for the disk are still held back by
//! Raft.

use super::{Inbox, LaneEvent, prefetch};
use crate::admission::{Budget, Part};
use crate::calls::{CallBatch, RunCalls};
use crate::descriptor::{META_GROUP, NodeId};
use crate::lanes::shared::LanesShared;
use crate::metrics::ShardMetrics;
use crate::outbox::{OutboundMessage, Outbox};
use crate::replica::effects::{
    Effects, Event, ExpiredScan, LogRead, Observed, OperatorEvent, PageScan, RowRead,
    SnapshotOrder, refuse,
};
use crate::replica::reads::responses::{LargeResponse, charge_response, is_large};
use crate::replica::reads::{ColdRead, ColdReadOutcome};
use crate::request::{DISSOLVED, Operation, OperationKind, Refusal};
use crate::snapshot::SnapshotHandle;
use flotilla_storage::fs::DiskWait;
use flotilla_storage::journal::{JournalHandle, JournalReader};
use flotilla_storage::store::{CheckpointHandle, Prefetch, ReadHandle, ReadPool};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Number of point reads in one job of the read pool: enough to amortize the dispatch, few enough
/// to use all of the pool's threads.
const COLD_READS_PER_JOB: usize = 32;

/// One read of the rows that writes need returns about the budget divided by this.
const ROW_READ_PART: u64 = 8;

/// Rows are long if they have the budget divided by this.
const LONG_ROW_PART: u64 = 128;

/// The most rows that one search for expired rows reads.
const SCANNED_ROWS_MAX: usize = 2048;

/// The delay before a retry, for a read that was deferred for too long.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The services that a lane uses to perform effects.
#[derive(Clone)]
pub struct Wiring {
    /// Appends to the journal.
    pub journal: JournalHandle,
    /// Reads the log.
    pub reader: JournalReader,
    /// Merges frozen memtables.
    pub checkpoints: CheckpointHandle,
    /// Reads rows below the memtables.
    pub pool: Arc<ReadPool>,
    /// The interpreter for calls; `None` if this node runs no calls.
    pub calls: Option<Arc<dyn RunCalls>>,
    /// Sends messages to other nodes.
    pub outbox: Arc<dyn Outbox>,
    /// Sends and receives snapshots.
    pub snapshots: SnapshotHandle,
    /// The node's memory budget, which also counts the memory that lanes hold.
    pub budget: Budget,
    /// The node's metrics for shards.
    pub metrics: ShardMetrics,
}

pub(crate) fn perform(
    lane: usize,
    inbox: &Arc<Inbox>,
    wiring: &Wiring,
    shared: &LanesShared,
    effects: Effects,
) {
    let diagnosis = &shared.diagnosis;
    let Effects { journal, outbound, log_reads, .. } = effects;
    let Effects { row_reads, cold_reads, expired_scans, page_scans, calls, .. } = effects;
    let Effects { frozen, removed, snapshots, observed, happened, slice_scans, .. } = effects;
    let Effects { adoptions, unneeded_gifts, .. } = effects;
    let Effects { wakeups, reads_by_lease, reads_by_round, .. } = effects;
    if !journal.is_empty() {
        wiring.journal.submit(lane, journal);
    }
    for (node, outbound) in by_node(outbound) {
        wiring.outbox.send(node, outbound);
    }
    for read in log_reads {
        read_log(inbox, wiring, read);
    }
    if !row_reads.is_empty() {
        read_rows(inbox, wiring, row_reads);
    }
    read_cold(inbox, wiring, cold_reads);
    calls.into_iter().for_each(|batch| run_calls(inbox, wiring, shared, batch));
    expired_scans.into_iter().for_each(|scan| search_expired(inbox, wiring, scan));
    page_scans.into_iter().for_each(|scan| search_pages(inbox, wiring, scan));
    for scan in slice_scans {
        let inbox = inbox.clone();
        wiring.pool.spawn_long(move || inbox.put(LaneEvent::Replica(scan.group, scan.perform())));
    }
    unneeded_gifts.into_iter().for_each(|taker| wiring.checkpoints.release_gift(lane, taker));
    if !frozen.is_empty() {
        wiring.checkpoints.submit(lane, frozen);
    }
    for (group, adoption) in adoptions {
        let inbox = inbox.clone();
        let done =
            move |result| inbox.put(LaneEvent::Replica(group, Event::Adopted(Box::new(result))));
        wiring.checkpoints.adopt(group, adoption, Box::new(done));
    }
    for group in removed {
        wiring.checkpoints.remove(lane, group);
        wiring.checkpoints.remove_gift(lane, group);
    }
    snapshots.into_iter().for_each(|order| request_snapshot(wiring, order));
    for observed in observed {
        if let Observed::Write { timing, .. } = &observed {
            diagnosis.write_applied(timing, wiring.journal.health_ref());
        }
        wiring.metrics.observe(observed);
    }
    for OperatorEvent { kind, group, text } in happened {
        diagnosis.events.announce(kind, Some(group).filter(|it| *it != META_GROUP), text);
    }
    wiring.metrics.wakeups.inc_by(wakeups);
    wiring.metrics.reads_by_lease.inc_by(reads_by_lease);
    wiring.metrics.reads_by_round.inc_by(reads_by_round);
}

fn request_snapshot(wiring: &Wiring, order: SnapshotOrder) {
    let service = &wiring.snapshots;
    match order {
        SnapshotOrder::Send { group, to, term } => service.send(group, to, term),
        SnapshotOrder::Cancel { group } => service.cancel(group),
        SnapshotOrder::Answer { from, transfer, wanted } => {
            service.offer_answer(from, transfer, wanted);
        }
        SnapshotOrder::Install { group, from, transfer } => service.install(group, from, transfer),
        SnapshotOrder::Discard { from, transfer } => service.discard(from, transfer),
    }
}

fn read_log(inbox: &Arc<Inbox>, wiring: &Wiring, read: LogRead) {
    let (inbox, reader) = (inbox.clone(), wiring.reader.clone());
    let work = move || inbox.put(LaneEvent::Replica(read.group, read.perform(&reader)));
    wiring.pool.spawn(work);
}

fn read_rows(inbox: &Arc<Inbox>, wiring: &Wiring, reads: Vec<RowRead>) {
    let (inbox, pool) = (inbox.clone(), wiring.pool.handle().clone());
    let bytes_max = wiring.budget.bytes_max() / ROW_READ_PART;
    wiring.pool.spawn(move || {
        let _prefetch = prefetch::for_writes(&pool, &reads);
        for read in reads {
            inbox.put(LaneEvent::Replica(read.group, read.perform_within(bytes_max)));
        }
    });
}

fn run_calls(inbox: &Arc<Inbox>, wiring: &Wiring, shared: &LanesShared, batch: CallBatch) {
    let (group, serial) = (batch.group, batch.serial);
    let Some(runner) = wiring.calls.clone() else {
        inbox.put(LaneEvent::Replica(group, Event::CallsRan { serial, ran: None }));
        return;
    };
    let (inbox, threads, pool) = (inbox.clone(), runner.clone(), wiring.pool.handle().clone());
    let status = shared.statuses.load().get(&group).map(|entry| entry.status.clone());
    threads.spawn(Box::new(move || {
        let (prefetch, wait) = (prefetch::for_calls(&pool, &batch), DiskWait::start());
        let mut sampled = status.filter(|it| it.requests.is_sampling()).map(|it| (it, Vec::new()));
        let ran = batch.run_sampled(&*runner, sampled.as_mut().map(|(_, calls)| calls));
        if let Some((status, calls)) = sampled {
            status.requests.sample_calls(calls);
        }
        let event = Event::CallsRan { serial, ran: Some(Box::new(ran)) };
        drop(prefetch);
        pool.note_wait(wait);
        inbox.put(LaneEvent::Replica(group, event));
    }));
}

/// Searches a page of rows for expired ones.
fn search_expired(inbox: &Arc<Inbox>, wiring: &Wiring, scan: ExpiredScan) {
    let (inbox, counter) = (inbox.clone(), wiring.metrics.expired_keys.clone());
    wiring.pool.spawn_long(move || {
        let (group, event) = (scan.group, scan.perform(SCANNED_ROWS_MAX));
        if let Event::Expired { keys, .. } = &event {
            counter.inc_by(keys.len() as u64);
        }
        inbox.put(LaneEvent::Replica(group, event));
    });
}

/// Searches some collections for dead pages.
fn search_pages(inbox: &Arc<Inbox>, wiring: &Wiring, scan: PageScan) {
    let (inbox, counter) = (inbox.clone(), wiring.metrics.swept_pages.clone());
    wiring.pool.spawn_long(move || {
        let (group, event) = (scan.group, scan.perform());
        if let Event::Swept(Ok(dead)) = &event {
            counter.inc_by(dead.pages.len() as u64);
        }
        inbox.put(LaneEvent::Replica(group, event));
    });
}

fn read_cold(inbox: &Arc<Inbox>, wiring: &Wiring, reads: Vec<ColdRead>) {
    let (mut points, mut refusals) = (Vec::new(), Effects::default());
    for read in reads {
        if read.request.operation.is_parcel_of_gets() && wiring.pool.handle().is_wide() {
            // The disk is slow, and the gets of rows in memory must not wait for it.
            refuse(read.request.reply, read.request.permit, DISSOLVED, &mut refusals);
        } else if matches!(read.request.operation, Operation::Get { .. }) {
            points.push(read);
            if points.len() == COLD_READS_PER_JOB {
                spawn_cold(inbox, wiring, std::mem::take(&mut points), false);
            }
        } else {
            spawn_cold(inbox, wiring, vec![read], false);
        }
    }
    if !points.is_empty() {
        spawn_cold(inbox, wiring, points, false);
    }
    for (node, outbound) in by_node(refusals.outbound) {
        wiring.outbox.send(node, outbound);
    }
}

/// Retries deferred reads, one after another in the given order.
pub(crate) fn retry_deferred(inbox: &Arc<Inbox>, wiring: &Wiring, reads: Vec<ColdRead>) {
    spawn_cold(inbox, wiring, reads, true);
}

/// Builds the reply to a read, or returns `None` if the reply is large while too many are in
/// flight. Small replies are not delayed by large ones.
pub(crate) fn answer_cold(
    read: &mut ColdRead,
    budget: &Budget,
    was_deferred: bool,
) -> Option<ColdReadOutcome> {
    let waited = read.request.entered.elapsed();
    let mut decision = LargeResponse::decide(budget, waited, was_deferred);
    if decision == LargeResponse::Allowed || !read.is_large {
        let answer = match read.run_by(&std::time::Instant::now) {
            ColdReadOutcome::Answered(Ok(answer)) => answer,
            other => return Some(other),
        };
        read.is_large = is_large(&answer);
        if read.is_large && !was_deferred {
            // All threads that have read meanwhile have seen the same room.
            decision = LargeResponse::decide(budget, waited, false);
        }
        if decision == LargeResponse::Allowed || !read.is_large {
            return Some(ColdReadOutcome::Answered(Ok(charge_response(
                answer,
                &budget.account(Part::Reads),
            ))));
        }
    }
    match decision {
        LargeResponse::Refused => {
            Some(ColdReadOutcome::Answered(Err(Refusal::Busy { retry_after: RETRY_AFTER })))
        }
        LargeResponse::Allowed | LargeResponse::Deferred => None,
    }
}

fn spawn_cold(inbox: &Arc<Inbox>, wiring: &Wiring, reads: Vec<ColdRead>, were_deferred: bool) {
    let reader = ColdReader {
        inbox: inbox.clone(),
        outbox: wiring.outbox.clone(),
        pool: wiring.pool.handle().clone(),
        budget: wiring.budget.clone(),
        read_duration: wiring.metrics.read_duration.clone(),
        were_deferred,
    };
    // Only reads of unbounded length run as long jobs.
    if reads.iter().any(|read| read.is_long()) {
        wiring.pool.spawn_long(move || reader.answer_all(reads, None));
    } else if reads
        .iter()
        .any(|read| prefetch::is_multi_key(read) || scans_long_rows(read, &wiring.budget))
    {
        let prefetch = prefetch::for_queued_read(&reader.pool, &reads[0]);
        wiring.pool.spawn_large(move || reader.answer_all(reads, prefetch));
    } else {
        wiring.pool.spawn(move || reader.answer_all(reads, None));
    }
}

/// A scan holds a row of each level at once, so few scans of long rows may run together.
fn scans_long_rows(read: &ColdRead, budget: &Budget) -> bool {
    read.request.operation.kind() == OperationKind::Page
        && read.view.stored_row_bytes() >= budget.bytes_max() / LONG_ROW_PART
}

/// Answers the reads of clients on a thread of the read pool.
#[derive(Clone)]
struct ColdReader {
    inbox: Arc<Inbox>,
    outbox: Arc<dyn Outbox>,
    pool: ReadHandle,
    budget: Budget,
    read_duration: prometheus::Histogram,
    were_deferred: bool,
}

impl ColdReader {
    /// Answers `reads` in order until one has waited for the disk, and shares the rest among other
    /// threads. Deferred reads keep their order. `prefetch` belongs to the first read.
    fn answer_all(&self, reads: Vec<ColdRead>, mut prefetch: Option<Prefetch>) {
        let (mut effects, wait) = (Effects::default(), DiskWait::start());
        let (count, mut reads) = (reads.len(), reads.into_iter());
        for read in reads.by_ref() {
            self.answer(read, prefetch.take(), &mut effects);
            if wait.has_waited() && !self.were_deferred {
                break;
            }
        }
        // A share of this size probably waits once, too.
        let share = count - reads.len();
        while !reads.as_slice().is_empty() {
            let (reader, reads) = (self.clone(), reads.by_ref().take(share).collect());
            self.pool.spawn(move || reader.answer_all(reads, None));
        }
        if self.were_deferred {
            // This event is sent last, so that it arrives after the reads that were deferred again.
            self.inbox.put(LaneEvent::DeferredReadsTried);
        }
        for (node, outbound) in by_node(effects.outbound) {
            self.outbox.send(node, outbound);
        }
    }

    fn answer(&self, mut read: ColdRead, mut prefetch: Option<Prefetch>, effects: &mut Effects) {
        if read.request.reply.is_abandoned() {
            read.request.permit.note_unserved();
            return;
        }
        // A read whose size is known has read its rows before.
        if prefetch.is_none() && !read.is_large {
            prefetch = prefetch::for_read(&self.pool, &read);
        }
        let outcome = answer_cold(&mut read, &self.budget, self.were_deferred);
        drop(prefetch);
        let Some(outcome) = outcome else {
            self.inbox.put(LaneEvent::ReadDeferred(Box::new(read)));
            return;
        };
        if matches!(outcome, ColdReadOutcome::Answered(_)) {
            self.read_duration.observe(read.request.entered.elapsed().as_secs_f64());
        }
        let group = read.group;
        if let Some(event) = read.end(outcome, effects) {
            self.inbox.put(LaneEvent::Replica(group, event));
        }
    }
}

/// Groups messages by destination, in order.
fn by_node(outbound: Vec<(NodeId, OutboundMessage)>) -> BTreeMap<NodeId, Vec<OutboundMessage>> {
    // Groups with three replicas send about the same number of messages to each of two other nodes.
    let room = outbound.len().div_ceil(2);
    let mut nodes: BTreeMap<NodeId, Vec<OutboundMessage>> = BTreeMap::new();
    for (node, message) in outbound {
        nodes.entry(node).or_insert_with(|| Vec::with_capacity(room)).push(message);
    }
    nodes
}

//! One client: keeps a number of operations in flight and counts their outcomes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::tally::Tally;
use super::{End, Recorder, Token};
use crate::load::target::{Completion, OperationKind, Outcome, Session};
use crate::load::workload::{Generator, InsertCounter, NextOperation};

/// Number of replies that a client processes before it yields to the other clients on its thread.
const REPLIES_PER_TURN: usize = 1_024;

/// State shared by all clients of all threads.
pub(super) struct DriveState {
    /// When the first operation starts.
    pub(super) begin: Instant,
    /// Operations that start earlier are warm-up and do not count.
    pub(super) measure_from: Instant,
    /// When clients stop starting operations, if the run ends by time.
    pub(super) until: Option<Instant>,
    pub(super) end: End,
    pub(super) keys: u64,
    pub(super) batch: u64,
    /// Number of operations or keys started so far, for runs that end after a count.
    pub(super) taken: AtomicU64,
    pub(super) inserted: Arc<InsertCounter>,
    pub(super) recorder: Option<Arc<dyn Recorder>>,
}

/// State shared by the clients of one thread.
pub(super) struct ThreadState {
    pub(super) shared: Arc<DriveState>,
    pub(super) tally: RefCell<Tally>,
    /// Time of the latest counted reply.
    pub(super) last_reply: Cell<Option<Instant>>,
    /// Operations that are due, in an open loop.
    pub(super) backlog: Option<Backlog>,
}

/// Operations that are due on a thread and not started yet. Any client with a free slot takes the
/// oldest.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) moments: RefCell<VecDeque<Instant>>,
    /// No more operations will become due.
    pub(super) is_complete: Cell<bool>,
    /// Wakers of the clients with a free slot, in wake-up order, so that all get a turn. Each has a
    /// flag that says whether the client is in this queue.
    idle: RefCell<VecDeque<(Rc<Cell<bool>>, Waker)>>,
}

impl Backlog {
    /// Wakes as many idle clients as operations are due, or all after the last operation.
    pub(super) fn wake(&self) {
        let mut idle = self.idle.borrow_mut();
        let count = match self.is_complete.get() {
            true => idle.len(),
            false => self.moments.borrow().len().min(idle.len()),
        };
        for (waits, waker) in idle.drain(..count) {
            waits.set(false);
            waker.wake();
        }
    }

    /// Registers the task of `context` to be woken when an operation is due, unless it `waits`
    /// already.
    fn wait(&self, waits: &Rc<Cell<bool>>, context: &Context<'_>) {
        if !waits.replace(true) {
            self.idle.borrow_mut().push_back((Rc::clone(waits), context.waker().clone()));
        }
    }
}

/// An operation in flight, or a free slot for one.
struct InFlight {
    intended: Instant,
    kind: OperationKind,
    weight: u64,
    written_bytes: u64,
    insert: Option<u64>,
    token: Option<Token>,
    is_taken: bool,
}

/// One client of a target.
pub(super) struct Client {
    number: usize,
    session: Box<dyn Session>,
    generator: Generator,
    slots: Vec<InFlight>,
    free: Vec<usize>,
    done: Vec<Completion>,
    /// The workload has ended for this client.
    is_exhausted: bool,
    /// True if the client is registered to be woken when an operation is due.
    waits: Rc<Cell<bool>>,
    local: Rc<ThreadState>,
}

impl Client {
    pub(super) fn new(
        number: usize,
        session: Box<dyn Session>,
        generator: Generator,
        pipeline: usize,
        local: Rc<ThreadState>,
    ) -> Client {
        let begin = local.shared.begin;
        let slot = || InFlight {
            intended: begin,
            kind: OperationKind::Get,
            weight: 1,
            written_bytes: 0,
            insert: None,
            token: None,
            is_taken: false,
        };
        Client {
            number,
            session,
            generator,
            slots: (0..pipeline).map(|_| slot()).collect(),
            free: (0..pipeline).rev().collect(),
            done: Vec::new(),
            is_exhausted: false,
            waits: Rc::default(),
            local,
        }
    }

    /// The time after which no operation starts, if the run ends by time.
    pub(super) fn until(&self) -> Option<Instant> {
        self.local.shared.until
    }

    /// Ready when the workload has ended and all replies have arrived.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut replies = 0;
        let mut now = Instant::now();
        loop {
            self.start_due(now);
            if self.is_exhausted && self.free.len() == self.slots.len() {
                return Poll::Ready(());
            }
            if let Some(backlog) = &self.local.backlog
                && !self.free.is_empty()
            {
                backlog.wait(&self.waits, context);
            }
            if self.session.poll(context, &mut self.done).is_pending() {
                return Poll::Pending;
            }
            now = Instant::now();
            replies += self.done.len();
            self.count(now);
            if replies >= REPLIES_PER_TURN {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Starts operations in all free slots.
    fn start_due(&mut self, now: Instant) {
        while let Some(&slot) = self.free.last() {
            let Some((intended, planned)) = self.next(now) else { return };
            self.free.pop();
            let NextOperation { kind, operation, insert } = planned;
            let recorder = self.local.shared.recorder.as_ref();
            self.slots[slot] = InFlight {
                intended,
                kind,
                weight: operation.weight(),
                written_bytes: operation.written_bytes(),
                insert,
                token: recorder.and_then(|recorder| recorder.begin(self.number, &operation)),
                is_taken: true,
            };
            self.session.submit(slot as u64, operation);
        }
    }

    /// The next operation and the time from which its latency counts; `None` if none is due now.
    fn next(&mut self, now: Instant) -> Option<(Instant, NextOperation)> {
        if self.is_exhausted {
            return None;
        }
        let shared = &self.local.shared;
        if let Some(backlog) = &self.local.backlog {
            let intended = backlog.moments.borrow_mut().pop_front();
            if intended.is_none() && backlog.is_complete.get() {
                self.is_exhausted = true;
            }
            return intended.map(|intended| (intended, self.generator.plan()));
        }
        self.is_exhausted = match shared.end {
            End::After(_) => shared.until.is_some_and(|until| now >= until),
            End::Operations(count) => {
                now >= shared.measure_from && shared.taken.fetch_add(1, Ordering::Relaxed) >= count
            }
            End::EachKeyOnce => {
                let number = shared.taken.fetch_add(shared.batch, Ordering::Relaxed);
                if number < shared.keys {
                    let operation = match shared.batch {
                        1 => self.generator.put(number),
                        _ => self.generator.put_group(number),
                    };
                    let kind = OperationKind::Put;
                    return Some((now, NextOperation { kind, operation, insert: None }));
                }
                true
            }
        };
        (!self.is_exhausted).then(|| (now, self.generator.plan()))
    }

    /// Counts the completed operations.
    fn count(&mut self, now: Instant) {
        let shared = &self.local.shared;
        let mut tally = self.local.tally.borrow_mut();
        for Completion { tag, outcome } in self.done.drain(..) {
            let at = tag as usize;
            let slot = &mut self.slots[at];
            assert!(std::mem::take(&mut slot.is_taken), "a session completed {tag} twice");
            self.free.push(at);
            if let Some(token) = slot.token.take() {
                let recorder = shared.recorder.as_ref().expect("the recorder issued the token");
                recorder.end(self.number, token, &outcome);
            }
            if let Some(number) = slot.insert {
                shared.inserted.complete(number);
            }
            if slot.intended < shared.measure_from {
                continue;
            }
            self.local.last_reply.set(Some(now));
            match outcome {
                Outcome::Done { value, rows } => {
                    let latency = now.saturating_duration_since(slot.intended);
                    tally.success(slot.kind, latency, slot.weight);
                    tally.written(slot.written_bytes);
                    match slot.kind {
                        OperationKind::Get | OperationKind::ReadModifyWrite if value.is_none() => {
                            tally.miss();
                        }
                        OperationKind::Scan => tally.scanned(rows),
                        _ => {}
                    }
                }
                Outcome::NoEffect(reason) => tally.error(reason, slot.weight),
                Outcome::Unknown(reason) => tally.unknown(reason, slot.weight),
            }
        }
    }

    /// Counts the operations without a reply: writes as unknown, reads as errors.
    pub(super) fn abandon(&mut self) {
        let measure_from = self.local.shared.measure_from;
        let mut tally = self.local.tally.borrow_mut();
        for slot in self.slots.iter().filter(|slot| slot.is_taken && slot.intended >= measure_from)
        {
            match slot.kind.is_write() {
                true => tally.unknown("no reply in time".into(), slot.weight),
                false => tally.error("no reply in time".into(), slot.weight),
            }
        }
    }
}

/// How long after the end of an open loop overdue operations may still start. Operations that have
/// not started by then count as errors.
pub(super) const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);

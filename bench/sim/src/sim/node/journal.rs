//! The journal of one simulated node, step by step: the work of the journal's thread, without the
//! thread.
//!
//! One step writes a round of submissions, and a later step syncs it; whatever happens in between
//! happens while the round is in the page cache. Maintenance runs between rounds. After an idle
//! time the journal records that the last batch was synced, which proves it complete.
//!
//! What is absent: the journal itself (`flotilla_storage::journal`).

use std::collections::VecDeque;
use std::time::Duration;

use flotilla_shard::raft::HardState;
use flotilla_shard::{GroupId, ReplicaId};
use flotilla_storage::journal::{Change, Journal, JournalError, Write};

use crate::sim::random::Random;

/// Pause before a round that found no space is retried.
const FULL_RETRY: Duration = Duration::from_millis(100);
/// Idle time after which the journal records that the last batch was synced.
const PROVE_AFTER: Duration = Duration::from_millis(50);
/// Maximum number of submissions in one round.
const ROUND_MAX: usize = 256;

/// The state of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The journal has nothing to write.
    Idle,
    /// A round is being synced.
    Syncing,
    /// A round waits for free space.
    Held,
}

/// When the next step is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Immediately.
    Now,
    /// When the disk has synced.
    Synced,
    /// After this time.
    After(Duration),
    /// At the next submission.
    Submitted,
}

/// A write of a round in flight, as the judges need it.
#[derive(Clone, Copy, Debug)]
pub struct SubmittedWrite {
    /// The write's group.
    pub group: GroupId,
    /// The replica that submitted the write.
    pub replica: ReplicaId,
    /// The write's ticket.
    pub ticket: u64,
    /// The hard state in the write, if any.
    pub state: Option<HardState>,
}

/// A journal and its queue.
pub struct SimJournal {
    journal: Journal,
    /// The queued submissions. The writes of one submission become durable together.
    queue: VecDeque<(ReplicaId, Vec<Write>)>,
    phase: Phase,
    round: Vec<SubmittedWrite>,
    has_more_to_maintain: bool,
    /// A step is scheduled.
    pub is_due: bool,
}

impl SimJournal {
    /// An idle journal.
    pub fn new(journal: Journal) -> SimJournal {
        SimJournal {
            journal,
            queue: VecDeque::new(),
            phase: Phase::Idle,
            round: Vec::new(),
            has_more_to_maintain: true,
            is_due: false,
        }
    }

    /// Queues writes of a replica.
    pub fn submit(&mut self, replica: ReplicaId, writes: Vec<Write>) {
        self.queue.push_back((replica, writes));
    }

    /// True if a step must be scheduled for the new submissions.
    pub fn wants_step(&self) -> bool {
        !self.is_due && self.phase == Phase::Idle && !self.queue.is_empty()
    }

    /// True while the disk has no space for the current round.
    pub fn is_full(&self) -> bool {
        self.journal.stats().full
    }

    /// True if any damage to synced data can be distinguished from a torn write.
    pub fn is_proven(&self) -> bool {
        !self.journal.is_unproven()
    }

    /// The journal's counters.
    pub fn stats(&self) -> flotilla_storage::journal::JournalStats {
        self.journal.stats()
    }

    /// The next step: writes a round, or syncs the one that was written. Adds completed tickets to
    /// `durable` and damaged groups to `suspected`.
    ///
    /// # Errors
    ///
    /// If an error stops the journal permanently.
    pub fn step(
        &mut self,
        random: &mut Random,
        durable: &mut Vec<SubmittedWrite>,
        suspected: &mut Vec<GroupId>,
    ) -> Result<NextStep, JournalError> {
        match self.phase {
            Phase::Idle if !self.queue.is_empty() => self.begin(random),
            Phase::Idle => self.maintain_while_idle(suspected),
            Phase::Syncing | Phase::Held => match self.journal.sync() {
                Ok(()) => {
                    durable.append(&mut self.round);
                    self.phase = Phase::Idle;
                    self.has_more_to_maintain = self.journal.maintain()?;
                    suspected.extend(self.journal.take_suspected());
                    self.next()
                }
                Err(JournalError::Full { .. }) => {
                    self.phase = Phase::Held;
                    Ok(NextStep::After(FULL_RETRY))
                }
                Err(error) => Err(error),
            },
        }
    }

    fn begin(&mut self, random: &mut Random) -> Result<NextStep, JournalError> {
        // Sometimes only part of the queue goes into one round.
        let most = if random.permille(100) { random.between(1, 4) as usize } else { ROUND_MAX };
        let mut writes = Vec::new();
        self.round.clear();
        for (replica, submitted) in self.queue.drain(..self.queue.len().min(most)) {
            self.round.extend(submitted.iter().map(|write| submitted_write(replica, write)));
            writes.extend(submitted);
        }
        self.phase = match self.journal.write(&writes) {
            Ok(()) => Phase::Syncing,
            Err(JournalError::Full { .. }) => Phase::Held,
            Err(error) => return Err(error),
        };
        Ok(if self.phase == Phase::Held { NextStep::After(FULL_RETRY) } else { NextStep::Synced })
    }

    fn maintain_while_idle(
        &mut self,
        suspected: &mut Vec<GroupId>,
    ) -> Result<NextStep, JournalError> {
        if self.has_more_to_maintain {
            self.has_more_to_maintain = self.journal.maintain()?;
            suspected.extend(self.journal.take_suspected());
            // Records that maintenance copied and that found no space wait like any other round.
            match self.journal.sync() {
                Err(JournalError::Full { .. }) => {}
                result => result?,
            }
        } else {
            self.journal.retry_unread();
            if self.journal.is_reserve_amiss() {
                self.journal.tend_reserve()?;
            }
            self.journal.prove()?;
            self.has_more_to_maintain = self.is_full() && self.journal.maintain()?;
        }
        self.next()
    }

    fn next(&self) -> Result<NextStep, JournalError> {
        Ok(if !self.queue.is_empty() {
            NextStep::Now
        } else if self.has_more_to_maintain {
            NextStep::After(Duration::from_millis(1))
        } else if self.journal.is_unproven() {
            NextStep::After(PROVE_AFTER)
        } else if self.is_full() || self.journal.is_reserve_amiss() {
            NextStep::After(Duration::from_secs(1))
        } else {
            NextStep::Submitted
        })
    }
}

fn submitted_write(replica: ReplicaId, write: &Write) -> SubmittedWrite {
    let state = match &write.change {
        Change::Append { state: Some(state), .. } => {
            Some(HardState::decode(state).expect("a replica wrote it"))
        }
        _ => None,
    };
    SubmittedWrite { group: write.group, replica, ticket: write.ticket, state }
}

//! Jobs: the effects that read rows or the log, or run calls. They may take long, so other threads
//! carry them out, and each reports to its replica with an event.
//!
//! A lane and the simulator carry them out in the same way: `perform` returns the event.
//!
//! What is absent: on which thread a job runs, and how many at a time (`lanes`).

use crate::calls::{CallBatch, RunCalls};
use crate::comparison::SliceScan;
use crate::replica::effects::{Effects, Event, ExpiredScan, LogRead, RowRead, RowsUnread, answer};
use crate::replica::reads::handover_pieces::paged_bytes;
use crate::replica::reads::serve::{ColdRead, ColdReadOutcome};
use crate::request::Refusal;
use bytes::Bytes;
use flotilla_raft::{self as raft, Index, Term};
use flotilla_storage::journal::{JournalReader, LogEntry, ReadError};
use flotilla_storage::store::StoreError;

impl LogRead {
    /// Reads the entries.
    pub fn perform(self, reader: &JournalReader) -> Event {
        let LogRead { group, from, to, bytes_max } = self;
        let entries = reader.read(group, from, to, bytes_max).inspect_err(|error| {
            tracing::error!(group = group.0, from, to, %error, "cannot read the log");
        });
        self.end(entries)
    }

    /// The event for this result.
    pub fn end(self, entries: Result<Vec<LogEntry>, ReadError>) -> Event {
        match entries {
            Ok(entries) => {
                let entries = entries.into_iter().map(from_journal).collect();
                Event::Raft(raft::Event::Fetched { entries })
            }
            Err(error) => Event::LogUnread { from: Index(self.from), error },
        }
    }
}

fn from_journal(entry: LogEntry) -> raft::Entry {
    raft::Entry { index: Index(entry.index), term: Term(entry.term), payload: entry.payload }
}

impl RowRead {
    /// Looks up the rows.
    pub fn perform(self) -> Event {
        self.perform_within(u64::MAX)
    }

    /// Looks up the first rows, until their values exceed `bytes_max`. The replica asks again for the others.
    pub(crate) fn perform_within(self, bytes_max: u64) -> Event {
        let RowRead { serial, view, keys, .. } = self;
        let generation = view.generation();
        let row = |key: Bytes| match view.get(&key) {
            Ok(row) => Ok((key, row)),
            Err(error @ StoreError::Corrupt { .. }) => Err(RowsUnread::Damaged(error.to_string())),
            Err(error) => Err(RowsUnread::Unavailable(error.to_string())),
        };
        let mut bytes = 0;
        let rows = keys.into_iter().map_while(|key| {
            let read = (bytes <= bytes_max).then(|| row(key))?;
            if let Ok((_, Some(row))) = &read {
                bytes += row.value.len() as u64;
            }
            Some(read)
        });
        Event::RowsRead { serial, generation, rows: rows.collect() }
    }
}

impl ExpiredScan {
    /// Searches the next rows, and finds about `rows_max` expired ones at most.
    pub fn perform(self, rows_max: usize) -> Event {
        let ExpiredScan { group, view, range, now_ms } = self;
        match view.find_expired(&range, now_ms, rows_max, paged_bytes) {
            Ok((keys, rest)) => Event::Expired { keys, rest, damaged: None },
            Err(error) => {
                let is_damage = matches!(error, StoreError::Corrupt { .. });
                match is_damage {
                    true => {
                        tracing::error!(group = group.0, %error, "damaged rows were found by a search for expired rows");
                    }
                    false => {
                        tracing::warn!(group = group.0, %error, "cannot search for expired rows");
                    }
                }
                let damaged = is_damage.then(|| view.generation());
                Event::Expired { keys: Vec::new(), rest: None, damaged }
            }
        }
    }
}

impl SliceScan {
    /// Sums the slice.
    pub fn perform(self) -> Event {
        let sum = self.sum().map(Box::new).map_err(|error| match error {
            StoreError::Corrupt { .. } => RowsUnread::Damaged(error.to_string()),
            _ => RowsUnread::Unavailable(error.to_string()),
        });
        Event::Summed { id: self.slice.id, generation: self.generation, sum }
    }
}

impl CallBatch {
    /// Runs the calls.
    pub fn perform(self, runner: &dyn RunCalls) -> Event {
        Event::CallsRan { serial: self.serial, ran: Some(Box::new(self.run(runner))) }
    }
}

impl ColdRead {
    /// Sends the reply, or returns an event for the replica if that has to handle the read.
    pub fn end(self, outcome: ColdReadOutcome, effects: &mut Effects) -> Option<Event> {
        let ColdRead { view, request, pinned, .. } = self;
        let ColdReadOutcome::Answered(result) = outcome else {
            return Some(Event::ReadUnresolved(Box::new(request)));
        };
        let (reply, mut permit) = (request.reply, request.permit);
        if result.is_err() {
            permit.note_unserved();
        }
        match result {
            // Report the damage, so that another replica can serve the read. Not for rows pinned by
            // a backup or a read point, which may no longer be the current ones.
            Err(Refusal::Corrupt(error)) if pinned.is_none() && !view.is_lasting() => {
                Some(Event::ReadDamaged { generation: view.generation(), reply, error })
            }
            result => {
                // Release the memory permit before the reply is sent, so that a client can use the
                // memory for its next request.
                drop(permit);
                answer(reply, result, effects);
                None
            }
        }
    }
}

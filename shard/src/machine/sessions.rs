//! The session table: the writes that a shard has applied and their replies, by which a retry is
//! recognized and gets the first reply.
//!
//! Invariants:
//!
//! * A sequence of a session is applied at most once. Every repeat gets the first reply, or an
//!   error that it is no longer kept.
//! * Evicting a session raises the watermark: a session that may have been known before is never
//!   admitted as a new one.
//! * The table depends on the commands alone, so all replicas hold the same one at the same index.
//!   The limits below are therefore part of the format.
//! * A reply owns its bytes. As a slice it would keep its whole log entry in memory.
//! * A lookup changes nothing: a command that waits for rows is looked up again.
//!
//! What is absent: clocks (time comes from the commands' timestamps), and routing refusals, which
//! are never recorded.

use crate::codec::{DecodeError, Reader, Writer};
use crate::command::{CommandFailure, Origin, WriteOutcome};
use crate::format::{FORMAT_20, FORMAT_OLDEST, Format};
use flotilla_mutation::{Mutation, planted};
use std::collections::{BTreeMap, VecDeque};

/// A session is evicted after this long without a command.
pub const SESSION_IDLE_MS: u64 = 3_600_000;

/// The most sessions that are kept below [`FORMAT_20`].
pub const SESSIONS_MAX: usize = 4096;

/// The most sessions that are kept from [`FORMAT_20`] on. Ten thousand clients have up to two each,
/// and all of them may write to one shard.
const SESSIONS_MAX_20: usize = 32_768;

/// The most bytes of replies that are kept: [`ANSWER_BYTES`] for each reply and for each step of an
/// atomic write, plus the values in them.
pub const ANSWERS_BYTES_MAX: u64 = 4 << 20;

/// The overhead that is counted for a reply, or for a step of one, on top of its values.
pub const ANSWER_BYTES: u64 = 64;

/// Idle sessions are evicted whenever the commands' timestamps enter a new interval of this length.
const SWEEP_MS: u64 = 60_000;

/// The session's id and its start time, so that an id may be reused.
type SessionKey = (u64, u64);

/// The sessions that a shard knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTable {
    sessions: BTreeMap<SessionKey, Session>,
    watermark_ms: u64,
    /// The size of all replies.
    bytes: u64,
}

/// One session: that of a router in one process run, or one whose id a client has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Session {
    /// The timestamp of the session's last command.
    used_ms: u64,
    /// The replies to all writes below this sequence number have reached the caller, or are no
    /// longer kept.
    lowest: u64,
    /// The size of the replies.
    bytes: u64,
    /// Replies in ascending order of sequence, none below `lowest`.
    answers: VecDeque<(u64, WriteOutcome)>,
}

/// The result of looking up a write.
#[derive(Debug, PartialEq, Eq)]
pub enum SessionLookup<'a> {
    /// Not applied yet: to be applied, and then recorded.
    Never,
    /// Applied before, with this reply.
    Answered(&'a WriteOutcome),
    /// May have been applied before: must not be applied.
    Refused(CommandFailure),
}

impl SessionTable {
    /// Number of known sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// True if no session is known.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The size of all kept replies.
    pub fn answers_bytes(&self) -> u64 {
        self.bytes
    }

    /// An unknown session is admitted only if it started after this, in milliseconds since the Unix
    /// epoch.
    pub fn watermark_ms(&self) -> u64 {
        self.watermark_ms
    }

    /// The table of a shard whose earlier sessions are unknown: it refuses those that started until `until_ms`.
    pub fn refusing(until_ms: u64) -> SessionTable {
        SessionTable { watermark_ms: until_ms, ..SessionTable::default() }
    }

    /// Forgets all sessions, and refuses sessions that started up to `ms`: they may have written
    /// elsewhere.
    pub(super) fn refuse_until(&mut self, ms: u64) {
        *self = SessionTable::refusing(self.latest_ms().max(ms));
    }

    /// An upper bound on the start times of all sessions that the table has ever known, in
    /// milliseconds since the Unix epoch.
    pub fn latest_ms(&self) -> u64 {
        let known = self.sessions.keys().map(|(_, born_ms)| *born_ms).max();
        known.map_or(self.watermark_ms, |born_ms| born_ms.max(self.watermark_ms))
    }

    /// Looks up the write of `origin`.
    pub fn look_up(&self, origin: &Origin) -> SessionLookup<'_> {
        if origin.session == 0 {
            return SessionLookup::Never;
        }
        let Some(session) = self.sessions.get(&key(origin)) else {
            let watermark_ms = self.watermark_ms;
            let may_be_known = origin.session_born_ms <= watermark_ms;
            if may_be_known && !planted(Mutation::AdmitEvictedSession) {
                return SessionLookup::Refused(CommandFailure::SessionExpired { watermark_ms });
            }
            return match origin.sequence < origin.lowest_unacknowledged {
                true => SessionLookup::Refused(CommandFailure::Acknowledged),
                false => SessionLookup::Never,
            };
        };
        if origin.sequence < session.lowest.max(origin.lowest_unacknowledged) {
            return SessionLookup::Refused(CommandFailure::Acknowledged);
        }
        match session.find(origin.sequence) {
            Ok(at) => SessionLookup::Answered(&session.answers[at].1),
            Err(_) => SessionLookup::Never,
        }
    }

    /// Refreshes the session of a retried write, and drops the replies that the caller has
    /// acknowledged.
    pub fn touch(&mut self, origin: &Origin, stamp_ms: u64) {
        if let Some(session) = self.sessions.get_mut(&key(origin)) {
            session.used_ms = stamp_ms;
            self.bytes -= session.acknowledge(origin.lowest_unacknowledged);
        }
    }

    /// Records the `outcome` of the write of `origin`, which was applied for the first time. Keeps
    /// at most [`SESSIONS_MAX`] sessions.
    pub fn record(&mut self, origin: &Origin, stamp_ms: u64, outcome: &WriteOutcome) {
        self.record_in(FORMAT_OLDEST, origin, stamp_ms, outcome);
    }

    /// Like [`SessionTable::record`], with the limit of a shard of `format`.
    pub(super) fn record_in(
        &mut self,
        format: Format,
        origin: &Origin,
        stamp_ms: u64,
        outcome: &WriteOutcome,
    ) {
        if origin.session == 0 {
            return;
        }
        let key = key(origin);
        let is_new = !self.sessions.contains_key(&key);
        let limit = sessions_max(format);
        if is_new && self.sessions.len() >= limit {
            // Evict several at once, to amortize the search.
            self.evict_least_recent(key, |table| table.len() > limit / 8 * 7);
        }
        debug_assert!(!is_new || self.sessions.len() < limit, "a new session has room");
        // Most sessions of a large table hold one reply, and a queue would allocate room for four.
        let fresh = || Session { answers: VecDeque::with_capacity(1), ..Session::default() };
        let session = self.sessions.entry(key).or_insert_with(fresh);
        session.used_ms = stamp_ms;
        self.bytes -= session.acknowledge(origin.lowest_unacknowledged);
        self.bytes += session.insert(origin.sequence, outcome.clone());
        if self.bytes > ANSWERS_BYTES_MAX {
            self.shrink(key);
        }
    }

    /// Merges in the table of a shard whose keys are moving here. A session that either table lacks
    /// and may have evicted is evicted: with only some of its replies, its other writes would look
    /// new.
    pub(super) fn absorb(&mut self, format: Format, mut other: SessionTable, stamp_ms: u64) {
        let is_whole = |key: &SessionKey, beside: &SessionTable| {
            key.1 > beside.watermark_ms || beside.sessions.contains_key(key)
        };
        self.sessions.retain(|key, _| is_whole(key, &other));
        other.sessions.retain(|key, _| is_whole(key, self));
        self.watermark_ms = self.watermark_ms.max(other.watermark_ms);
        for (key, Session { lowest, answers, .. }) in other.sessions {
            // Use this shard's timestamp, since the other shard has its own clock.
            let own = self.sessions.entry(key).or_default();
            own.used_ms = stamp_ms;
            own.acknowledge(lowest);
            for (sequence, outcome) in answers {
                if sequence >= own.lowest && own.find(sequence).is_err() {
                    own.insert(sequence, outcome);
                }
            }
        }
        self.bytes = self.sessions.values().map(|session| session.bytes).sum();
        // No session has the id 0, so none is spared.
        let is_full =
            |table: &Self| table.len() > sessions_max(format) || table.bytes > ANSWERS_BYTES_MAX;
        self.evict_least_recent((0, 0), is_full);
    }

    /// Evicts sessions that have been idle for too long when the time advances.
    pub fn advance(&mut self, from_ms: u64, to_ms: u64) {
        if from_ms / SWEEP_MS == to_ms / SWEEP_MS {
            return;
        }
        let idle = |session: &Session| session.used_ms.saturating_add(SESSION_IDLE_MS) < to_ms;
        let sessions = self.sessions.iter().filter(|(_, session)| idle(session));
        let doomed: Vec<SessionKey> = sessions.map(|(key, _)| *key).collect();
        doomed.into_iter().for_each(|key| self.evict(key));
    }

    /// Frees space for replies: the current session drops replies if it holds more than its share,
    /// else the least recently used sessions are evicted.
    fn shrink(&mut self, key: SessionKey) {
        // Among more sessions a share would be too small for one reply, so the idlest ones go first.
        // Only a table of format 20 or later has that many.
        if self.len() > SESSIONS_MAX {
            self.evict_least_recent(key, |table| {
                table.len() > SESSIONS_MAX / 8 * 7 && table.bytes > ANSWERS_BYTES_MAX / 8 * 7
            });
            if self.bytes <= ANSWERS_BYTES_MAX {
                return;
            }
        }
        let share = ANSWERS_BYTES_MAX / self.sessions.len() as u64;
        let session = self.sessions.get_mut(&key).expect("the current session is known");
        if session.bytes > share {
            self.bytes -= session.shrink(share / 2);
        }
        if self.bytes > ANSWERS_BYTES_MAX {
            self.evict_least_recent(key, |table| table.bytes > ANSWERS_BYTES_MAX / 8 * 7);
        }
    }

    /// Evicts the least recently used sessions, but never `spared`, while `goes_on`.
    fn evict_least_recent(&mut self, spared: SessionKey, goes_on: impl Fn(&Self) -> bool) {
        let sessions = self.sessions.iter().filter(|(key, _)| **key != spared);
        let mut by_use: Vec<_> = sessions.map(|(key, session)| (session.used_ms, *key)).collect();
        by_use.sort_unstable();
        for (_, key) in by_use {
            if !goes_on(self) {
                break;
            }
            self.evict(key);
        }
    }

    fn evict(&mut self, key: SessionKey) {
        if let Some(session) = self.sessions.remove(&key) {
            self.watermark_ms = self.watermark_ms.max(key.1);
            self.bytes -= session.bytes;
        }
    }

    /// Appends the table's bytes to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.watermark_ms);
        out.u32(self.sessions.len() as u32);
        for ((id, born_ms), session) in &self.sessions {
            out.u64(*id);
            out.u64(*born_ms);
            out.u64(session.used_ms);
            out.u64(session.lowest);
            out.u32(session.answers.len() as u32);
            for (sequence, outcome) in &session.answers {
                out.u64(*sequence);
                outcome.encode(out);
            }
        }
    }

    /// Reads the bytes that [`SessionTable::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<SessionTable, DecodeError> {
        let mut table = SessionTable { watermark_ms: input.u64()?, ..SessionTable::default() };
        for _ in 0..input.count(4 * 8 + 4)? {
            let key = (input.u64()?, input.u64()?);
            let session = Session::decode(input)?;
            table.bytes += session.bytes;
            if table.sessions.insert(key, session).is_some() {
                return Err(DecodeError("a session is listed twice"));
            }
        }
        Ok(table)
    }
}

impl Session {
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        // Fast path: the sequence is nearly always higher than all recorded ones.
        match self.answers.back() {
            Some((last, _)) if *last >= sequence => {
                self.answers.binary_search_by_key(&sequence, |(sequence, _)| *sequence)
            }
            _ => Err(self.answers.len()),
        }
    }

    /// Adds a reply and returns its size.
    fn insert(&mut self, sequence: u64, mut outcome: WriteOutcome) -> u64 {
        outcome.detach();
        let at = self.find(sequence).expect_err("a sequence is recorded once");
        let bytes = count(&outcome);
        self.answers.insert(at, (sequence, outcome));
        self.bytes += bytes;
        bytes
    }

    /// Drops replies below `lowest` and returns their size.
    fn acknowledge(&mut self, lowest: u64) -> u64 {
        self.lowest = self.lowest.max(lowest);
        let mut bytes = 0;
        while let Some((sequence, outcome)) = self.answers.front() {
            if *sequence >= self.lowest {
                break;
            }
            bytes += count(outcome);
            self.answers.pop_front();
        }
        self.bytes -= bytes;
        bytes
    }

    /// Drops the oldest replies until no more than `bytes_max` are left: first only their values,
    /// so that the writes stay known, then whole replies. Returns the freed size.
    fn shrink(&mut self, bytes_max: u64) -> u64 {
        let before = self.bytes;
        for (_, outcome) in &mut self.answers {
            let more_bytes = count(outcome) - ANSWER_BYTES;
            if self.bytes > bytes_max && more_bytes > 0 {
                self.bytes -= more_bytes;
                *outcome = WriteOutcome::Failed(CommandFailure::Acknowledged);
            }
        }
        while self.bytes > bytes_max
            && let Some((sequence, outcome)) = self.answers.pop_front()
        {
            self.bytes -= count(&outcome);
            self.lowest = sequence + 1;
        }
        before - self.bytes
    }

    fn decode(input: &mut Reader) -> Result<Session, DecodeError> {
        let (used_ms, lowest) = (input.u64()?, input.u64()?);
        let mut session = Session { used_ms, lowest, ..Session::default() };
        for _ in 0..input.count(8 + 1)? {
            let sequence = input.u64()?;
            let last = session.answers.back().map(|(last, _)| *last);
            if sequence < lowest || last.is_some_and(|last| last >= sequence) {
                return Err(DecodeError("answers of a session are out of order"));
            }
            session.insert(sequence, WriteOutcome::decode(input)?);
        }
        Ok(session)
    }
}

fn sessions_max(format: Format) -> usize {
    if format >= FORMAT_20 { SESSIONS_MAX_20 } else { SESSIONS_MAX }
}

fn key(origin: &Origin) -> SessionKey {
    (origin.session, origin.session_born_ms)
}

fn count(outcome: &WriteOutcome) -> u64 {
    let steps = match outcome {
        WriteOutcome::Atomic { outcomes: Some(outcomes), .. } => outcomes.len() as u64,
        _ => 0,
    };
    ANSWER_BYTES * (1 + steps) + outcome.payload_bytes()
}

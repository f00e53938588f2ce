//! Serving reads from a shard's rows: at once if they are in memory, else from a view of the store.
//!
//! Invariant: a row counts as expired only once the log says so. A read that finds a row whose
//! expiry time has passed since the last logged timestamp goes back to its replica, which logs the
//! time first.
//!
//! What is absent: confirming that the read is current; Raft has done that before.

use crate::admission::Part;
use crate::command::{Entry, Guard, HandedPiece};
use crate::machine::Machine;
use crate::replica::read_clock::ReadClock;
use crate::replica::reads::handover_pieces::{read_changed, read_pages, read_piece};
use crate::replica::reads::middle::find_middle;
use crate::replica::reads::queue::{LockPolicy, ReadRequest};
use crate::replica::reads::responses::{
    COUNTED_BYTES_MIN, LargeResponse, charge_response, is_counted, is_large,
};
use crate::request::{
    Answer, BackupStep, ChangedPages, CutAnswer, DISSOLVED, HandoverAnswer, HandoverQuery,
    Operation, PAGE_PASSED_BYTES_MAX, Purpose, Refusal, Reply, SharedReply,
};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Index;
use flotilla_storage::store::{Lookup, PageOptions, PinnedRows, Row, StoreError, View};
use flotilla_storage::{GroupId, KeyRange};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pages, counts and read points may include rows that expired within this time after the last logged timestamp.
pub(in crate::replica) const LATE_MS: u64 = 100;

/// The most bytes in a chunk of a backup, unless its only row is larger.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// A read of more keys than this goes to the read pool, so that it does not block the lane.
const HOT_KEYS_MAX: usize = 4096;

/// The fewest and the most rows that a slice of a count reads between two looks at the clock.
const COUNTED_ROWS_MIN: usize = 16;
const COUNTED_ROWS_MAX: usize = 4096;

/// A read that needs rows below the memtables.
pub struct ColdRead {
    /// The group.
    pub group: GroupId,
    /// The rows as they were when the read was confirmed.
    pub view: View,
    /// The shard's range when the read was confirmed.
    pub range: KeyRange,
    /// The times by which rows expire.
    pub clock: ReadClock,
    /// The request.
    pub request: ReadRequest,
    /// The reply is known to be large.
    pub is_large: bool,
    /// For a chunk of a backup: the rows pinned at the backup point, which replace `view`.
    pub pinned: Option<Arc<PinnedRows>>,
    /// For a piece of a handover: the piece without its rows.
    pub piece: Option<Box<HandedPiece>>,
    /// For the changed pages of a collection: the version of the shard's members.
    pub(crate) conf_version: u64,
}

/// The result of a cold read.
#[derive(Debug)]
pub enum ColdReadOutcome {
    /// The reply.
    Answered(Result<Answer, Refusal>),
    /// The read goes back to its replica. Either a row's expiry time has passed since the last
    /// logged timestamp, and the replica must log the time. Or a client watches an absent key,
    /// which the leader must track first. Or a page has reached a lock.
    Unresolved,
}

/// The result of trying to serve a read from memory.
#[expect(clippy::large_enum_variant, reason = "it is taken apart at once")]
pub enum ServeOutcome {
    /// The read was served from memory.
    Now {
        /// Where the reply goes.
        reply: Reply,
        /// When the request entered the node.
        entered: Instant,
        /// The reply.
        result: Result<Answer, Refusal>,
    },
    /// The read needs the store, or has to wait.
    Cold(ColdRead),
    /// As [`ColdReadOutcome::Unresolved`].
    Unresolved(ReadRequest),
}

/// Serves a confirmed read from memory, or returns it as a cold read. A large reply also becomes a
/// cold read, which waits if many others are in flight.
pub fn serve(
    machine: &Machine,
    group: GroupId,
    request: ReadRequest,
    clock: ReadClock,
) -> ServeOutcome {
    if is_closed(machine, &request.operation) {
        let ReadRequest { reply, entered, .. } = request;
        return ServeOutcome::Now { reply, entered, result: Err(Refusal::Restoring) };
    }
    let range = &machine.descriptor().range;
    let hot = match &request.operation {
        Operation::Get { key } => match machine.shard().lookup(key) {
            Lookup::Row(row) if clock.is_expiry_unknown(&row) => {
                return ServeOutcome::Unresolved(request);
            }
            Lookup::Row(row) => Some(Ok(Answer::Value(entry(row, clock)))),
            Lookup::Absent => Some(Ok(Answer::Value(None))),
            Lookup::Below => None,
        },
        Operation::GetMany { keys }
        | Operation::GetWithin { keys, .. }
        | Operation::GetMarked { keys, .. }
        | Operation::Watch { keys } => match hot_values(machine, keys, clock) {
            MemoryLookup::Unresolved => return ServeOutcome::Unresolved(request),
            MemoryLookup::Values(values) => match answer_many(values, &request) {
                Some(result) => Some(result),
                None => return ServeOutcome::Unresolved(request),
            },
            MemoryLookup::Below => None,
        },
        Operation::Restoring { .. } => Some(Ok(restoring(machine))),
        Operation::Page { .. } | Operation::Count { .. } | Operation::HasKeys { .. } => {
            if machine.may_expire_after(clock.revealed_ms) && clock.is_late(LATE_MS) {
                return ServeOutcome::Unresolved(request);
            }
            None
        }
        Operation::Cut { .. }
        | Operation::Handover(_)
        | Operation::Changes { .. }
        | Operation::Wait(_)
        | Operation::Write(_) => unreachable!("the replica serves or proposes it"),
        Operation::LockedPage { .. } => unreachable!("it has become a page"),
    };
    let is_large = matches!(&hot, Some(Ok(answer)) if is_large(answer));
    match hot {
        Some(result) if !is_large => {
            let ReadRequest { reply, entered, .. } = request;
            return ServeOutcome::Now { reply, entered, result };
        }
        Some(Ok(answer)) => {
            let budget = request.permit.budget();
            if LargeResponse::decide(&budget, Duration::ZERO, false) == LargeResponse::Allowed {
                let result = Ok(charge_response(answer, &budget.account(Part::Reads)));
                let ReadRequest { reply, entered, .. } = request;
                return ServeOutcome::Now { reply, entered, result };
            }
        }
        _ => {}
    }
    let (view, range) = (view_for(machine, &request).at(clock.revealed_ms), range.clone());
    let (pinned, piece, conf_version) = (None, None, 0);
    ServeOutcome::Cold(ColdRead {
        group,
        view,
        range,
        clock,
        request,
        is_large,
        pinned,
        piece,
        conf_version,
    })
}

/// The view for a cold read. Locks and marks were taken at this moment, so the rows are fixed at it
/// too. A single-key read may see a newer row, which was still current at some time during the
/// read.
fn view_for(machine: &Machine, request: &ReadRequest) -> View {
    let view = machine.shard().view();
    let is_single = matches!(request.operation, Operation::Get { .. });
    if is_single || request.at_locks == LockPolicy::Pass { view } else { view.fixed() }
}

/// True if `operation` reads keys into which a backup is being restored.
fn is_closed(machine: &Machine, operation: &Operation) -> bool {
    machine.restoring().is_some_and(|it| operation.reads_in(&it.range))
        && !planted(Mutation::ReadHalfRestored)
}

fn restoring(machine: &Machine) -> Answer {
    Answer::Restoring { format: machine.format(), restores: Box::new(machine.restores().clone()) }
}

/// The result of looking up several keys in memory.
enum MemoryLookup {
    Values(Vec<Option<Entry>>),
    /// A row's expiry is undecided until the time is logged.
    Unresolved,
    /// A row is not in memory.
    Below,
}

fn hot_values(machine: &Machine, keys: &[bytes::Bytes], clock: ReadClock) -> MemoryLookup {
    if keys.len() > HOT_KEYS_MAX {
        return MemoryLookup::Below;
    }

    let mut values = Vec::with_capacity(keys.len());
    for key in keys {
        match machine.shard().lookup(key) {
            Lookup::Row(row) if clock.is_expiry_unknown(&row) => return MemoryLookup::Unresolved,
            Lookup::Row(row) => {
                values.push(entry(row, clock));
            }
            Lookup::Absent => values.push(None),
            Lookup::Below => return MemoryLookup::Below,
        }
    }
    MemoryLookup::Values(values)
}

/// The most bytes of values that a multi-key read may return, and whether it wants keys only.
fn limits(operation: &Operation) -> (u64, bool) {
    match operation {
        Operation::GetWithin { keys, .. } if operation.is_parcel_of_gets() => {
            ((keys.len() * COUNTED_BYTES_MIN) as u64, false)
        }
        Operation::GetWithin { bytes_max, keys_only, .. }
        | Operation::GetMarked { bytes_max, keys_only, .. } => (*bytes_max, *keys_only),
        _ => (u64::MAX, false),
    }
}

/// The answer of a read of many keys that has found `values`; `None`: a log entry is needed first.
fn answer_many(
    mut values: Vec<Option<Entry>>,
    request: &ReadRequest,
) -> Option<Result<Answer, Refusal>> {
    let (bytes_max, keys_only) = limits(&request.operation);
    // A large value may have to wait for memory.
    if request.operation.is_parcel_of_gets()
        && values.iter().flatten().any(|it| is_counted(&it.value))
    {
        return Some(Err(DISSOLVED));
    }
    if keys_only {
        values.iter_mut().flatten().for_each(|entry| entry.value = Bytes::new());
    }
    let bytes: u64 = values.iter().flatten().map(|entry| entry.value.len() as u64).sum();
    if bytes > bytes_max {
        return Some(Err(Refusal::TooLarge { bytes, bytes_max }));
    }
    if matches!(request.operation, Operation::Watch { .. }) {
        values = versions(values, request.watched_at)?;
    }
    Some(Ok(match request.marks {
        Some(marks) => Answer::Marked { values, marks },
        None => Answer::Values(values),
    }))
}

/// The versions of watched keys for guards, from their `values`; `None` if a key is absent and not
/// tracked yet.
fn versions(values: Vec<Option<Entry>>, watched_at: Option<Index>) -> Option<Vec<Option<Entry>>> {
    let version = |value: Option<Entry>| {
        let version = match value {
            Some(entry) => entry.version,
            None => Guard::absence(watched_at?),
        };
        Some(Some(Entry {
            value: Bytes::new(),
            version,
            expires_at_ms: None,
            left_ms: None,
            kind: crate::Kind::String,
        }))
    };
    values.into_iter().map(version).collect()
}

/// The entry for clients, unless the row has expired according to the log.
fn entry(row: Row, clock: ReadClock) -> Option<Entry> {
    (!clock.has_expired(&row)).then(|| {
        let mut entry = Entry::from(row);
        clock.convert_times(&mut entry);
        entry
    })
}

impl ColdRead {
    /// True if the read may take so long that other reads must not queue behind it.
    pub(crate) fn is_long(&self) -> bool {
        match &self.request.operation {
            Operation::Count { .. }
            | Operation::Handover(HandoverQuery::Middle | HandoverQuery::Halves) => true,
            Operation::GetMany { keys }
            | Operation::GetWithin { keys, .. }
            | Operation::GetMarked { keys, .. } => keys.len() > HOT_KEYS_MAX,
            other => other.is_count_slice(),
        }
    }

    /// Runs the read. May block on the disk.
    pub fn run(&self) -> ColdReadOutcome {
        self.run_by(&|| self.request.entered)
    }

    /// As [`ColdRead::run`], with the clock that ends a slice of a count.
    #[doc(hidden)]
    pub fn run_by(&self, now: &dyn Fn() -> Instant) -> ColdReadOutcome {
        match self.find(now) {
            // A read point has no other rows to go back to.
            Ok(Some(answer)) if self.view.is_lasting() => ColdReadOutcome::Answered(Ok(answer)),
            Ok(None) | Err(Refusal::Storage(_)) if self.view.is_lasting() => {
                ColdReadOutcome::Answered(Ok(Answer::Cut(CutAnswer::Over)))
            }
            Err(refusal) if self.view.is_lasting() => ColdReadOutcome::Answered(Err(refusal)),
            // Keys have left the shard since the view was taken, so the replica must check its
            // range again.
            _ if self.pinned.is_none() && self.view.has_lost_keys() => ColdReadOutcome::Unresolved,
            Ok(Some(answer)) => ColdReadOutcome::Answered(Ok(answer)),
            Ok(None) => ColdReadOutcome::Unresolved,
            // The store was reopened, and the view's rows are gone.
            Err(Refusal::Storage(_)) if self.view.is_outdated() => ColdReadOutcome::Unresolved,
            Err(refusal) => ColdReadOutcome::Answered(Err(refusal)),
        }
    }

    /// Looks up the answer; `None` if the read must go back to its replica.
    fn find(&self, now: &dyn Fn() -> Instant) -> Result<Option<Answer>, Refusal> {
        match self.request.operation.purpose() {
            Purpose::CountSlice { range } => Ok(Some(self.count_slice(range, now)?)),
            Purpose::Backup { step: BackupStep::Chunk { after, since, bytes_max }, .. } => {
                let rows = self.pinned.as_ref().expect("the replica passes the rows");
                let chunk = rows.chunk(after, since, (bytes_max as usize).min(CHUNK_BYTES_MAX))?;
                Ok(Some(Answer::Cut(CutAnswer::Chunk(chunk))))
            }
            _ => self.find_plain(),
        }
    }

    fn find_plain(&self) -> Result<Option<Answer>, Refusal> {
        let clock = self.clock;
        Ok(Some(match &self.request.operation {
            Operation::Get { key } => match self.view.get(key)? {
                Some(row) if clock.is_expiry_unknown(&row) => return Ok(None),
                row => Answer::Value(row.and_then(|row| entry(row, clock))),
            },
            Operation::GetMany { keys }
            | Operation::GetWithin { keys, .. }
            | Operation::GetMarked { keys, .. }
            | Operation::Watch { keys } => return self.find_many(keys),
            Operation::Page { range, rows_max, bytes_max, reverse, keys_only } => {
                let Some(part) = range.clip(&self.range) else {
                    return Ok(Some(Answer::Page { rows: Vec::new(), rest: None }));
                };
                let options = PageOptions {
                    rows_max: *rows_max as usize,
                    bytes_max: usize::try_from(*bytes_max).unwrap_or(usize::MAX),
                    reverse: *reverse,
                    keys_only: *keys_only,
                };
                let page = self.view.page_within(&part, options, PAGE_PASSED_BYTES_MAX)?;
                if let LockPolicy::EndBefore(locked) = &self.request.at_locks
                    && !page.more.as_ref().is_some_and(|more| more.covers(locked))
                {
                    return Ok(None);
                }
                let rows = page.rows.into_iter();
                let rows = rows.filter_map(|(key, row)| Some((key, entry(row, clock)?)));
                Answer::Page { rows: rows.collect(), rest: page.more }
            }
            Operation::Count { range } => match range.clip(&self.range) {
                Some(part) => {
                    // After the deadline the result is no longer needed.
                    let goes_on = || !self.request.reply.is_abandoned();
                    Answer::Count(self.view.count_while(&part, goes_on)?)
                }
                None => Answer::Count(0),
            },
            Operation::HasKeys { range } => Answer::HasKeys(
                range.clip(&self.range).map_or(Ok(false), |part| self.has_keys(part))?,
            ),
            Operation::Handover(query) => Answer::Handover(self.find_for_handover(query)?),
            Operation::Cut { .. }
            | Operation::Changes { .. }
            | Operation::Wait(_)
            | Operation::LockedPage { .. }
            | Operation::Restoring { .. }
            | Operation::Write(_) => {
                unreachable!("the replica serves or proposes it")
            }
        }))
    }

    /// Counts keys until half of the request's time has passed. The wait for a thread is included, so
    /// the slices that queue behind this one are in time too.
    fn count_slice(
        &self,
        range: &KeyRange,
        now: &dyn Fn() -> Instant,
    ) -> Result<Answer, StoreError> {
        let ReadRequest { entered, deadline, .. } = self.request;
        let until = entered + deadline.saturating_duration_since(entered) / 2;
        // A page would skip any number of expired rows, so the view shows them.
        let view = self.view.clone().at(0);
        let (mut keys, mut rows, mut rest) = (0, 0, range.clip(&self.range));
        while let Some(left) = &rest {
            // Rows may be large, so a page adds only an eighth to the time so far.
            let rows_max = usize::clamp(rows / 8, COUNTED_ROWS_MIN, COUNTED_ROWS_MAX);
            let options = PageOptions { rows_max, keys_only: true, ..PageOptions::default() };
            let page = view.page_within(left, options, PAGE_PASSED_BYTES_MAX)?;
            rows += page.rows.len();
            keys += page.rows.iter().filter(|(_, row)| !self.clock.has_expired(row)).count() as u64;
            rest = page.more;
            if now() >= until || self.request.reply.is_abandoned() {
                break;
            }
        }
        Ok(Answer::counted(keys, rest))
    }

    fn find_for_handover(&self, query: &HandoverQuery) -> Result<HandoverAnswer, StoreError> {
        Ok(match (query, &self.piece) {
            (HandoverQuery::Piece { handover, bytes_max, .. }, Some(piece)) => {
                let piece = read_piece(&self.view, handover, piece, *bytes_max)?;
                HandoverAnswer::Piece(Some(Box::new(piece)))
            }
            (HandoverQuery::Pages { first, bytes_max, .. }, Some(piece)) => {
                let rows = read_pages(&self.view, first, *bytes_max as usize)?;
                HandoverAnswer::Piece(Some(Box::new(HandedPiece { rows, ..(**piece).clone() })))
            }
            (HandoverQuery::Changed { first, since, bytes_max }, _) => {
                let changed = read_changed(&self.view, first, *since, *bytes_max as usize)?;
                let conf_version = self.conf_version;
                HandoverAnswer::Changed(
                    changed.map(|it| Box::new(ChangedPages { conf_version, ..it })),
                )
            }
            _ => {
                let goes_on = || !self.request.reply.is_abandoned();
                let is_automatic = matches!(query, HandoverQuery::Halves);
                let (middle, bytes) = find_middle(&self.view, &self.range, is_automatic, goes_on)?;
                match query {
                    HandoverQuery::Halves => HandoverAnswer::Halves { middle, bytes },
                    _ => HandoverAnswer::Middle(middle),
                }
            }
        })
    }

    fn find_many(&self, keys: &[Bytes]) -> Result<Option<Answer>, Refusal> {
        let (bytes_max, keys_only) = limits(&self.request.operation);
        let Some(rows) = self.view.get_many_within(keys, bytes_max, keys_only)? else {
            // The real size is unknown, since reading stopped at the limit.
            return Err(Refusal::TooLarge { bytes: bytes_max.saturating_add(1), bytes_max });
        };
        if rows.iter().flatten().any(|row| self.clock.is_expiry_unknown(row)) {
            return Ok(None);
        }
        let reported = rows.into_iter().map(|row| row.and_then(|row| entry(row, self.clock)));
        answer_many(reported.collect(), &self.request).transpose()
    }

    fn has_keys(&self, mut part: KeyRange) -> Result<bool, StoreError> {
        let options = PageOptions { rows_max: 1, bytes_max: 1, reverse: false, keys_only: true };
        loop {
            let page = self.view.page_within(&part, options, PAGE_PASSED_BYTES_MAX)?;
            if page.rows.iter().any(|(_, row)| !self.clock.has_expired(row))
                || page.more.is_some() && self.request.reply.is_abandoned()
            {
                return Ok(true);
            }
            let Some(rest) = page.more else { return Ok(false) };
            part = rest;
        }
    }

    /// Lets two parties reply: this read, and the holder of the returned handle. The first one
    /// wins.
    pub(crate) fn share_reply(&mut self) -> SharedReply {
        let shared = match &self.request.reply {
            Reply::Shared(shared) => return shared.clone(),
            _ => SharedReply::empty(),
        };
        shared.put(std::mem::replace(&mut self.request.reply, Reply::Shared(shared.clone())));
        shared
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Refusal {
        match error {
            StoreError::Corrupt { .. } => Refusal::Corrupt(error.to_string()),
            other => Refusal::Storage(other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Budget;
    use crate::command::{Change, Command, Condition, Expiry, Origin, Write};
    use crate::descriptor::{Descriptor, Epoch};
    use crate::machine::{Applied, Fetched, ShardMeta};
    use bytes::Bytes;
    use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};
    use tokio::sync::oneshot;

    const GROUP: GroupId = GroupId(1);
    const START_MS: u64 = 1_000_000;

    fn put(machine: &mut Machine, key: &'static str, expiry: Expiry) {
        let (key, value) = (Bytes::from(key), Bytes::from("v"));
        let condition = Condition::Always;
        let write = Write::Put { key, value, condition, return_previous: false, expiry };
        let command = Command {
            origin: Origin::default(),
            stamp_ms: START_MS,
            value_bytes_max: 100,
            change: Change::Write(write),
        };
        assert!(matches!(machine.apply(&command, &Fetched::new()), Applied::Outcome(_)));
    }

    fn request(operation: Operation, budget: &Budget) -> ReadRequest {
        let now = Instant::now();
        let reply = Reply::Oneshot(oneshot::channel().0);
        let permit = budget.acquire(1).unwrap();
        ReadRequest {
            operation,
            reply,
            deadline: now,
            entered: now,
            permit,
            is_timed: false,
            watched_at: None,
            at_locks: LockPolicy::Wait,
            marks: None,
        }
    }

    /// Times for which the log is at `revealed_ms` and the clock at `clock_ms`.
    fn at(revealed_ms: u64, clock_ms: u64) -> ReadClock {
        let clock_ms = Some(clock_ms);
        ReadClock { revealed_ms, clock_ms, begun_ms: 0, is_final: false, shift_ms: 0 }
    }

    /// The reply, unless the expiry of a row is unknown, and whether it came from memory.
    fn ask(machine: &Machine, operation: Operation, clock: ReadClock) -> (Option<Answer>, bool) {
        match serve(machine, GROUP, request(operation, &Budget::new(100)), clock) {
            ServeOutcome::Now { result, .. } => (Some(result.unwrap()), true),
            ServeOutcome::Unresolved(_) => (None, true),
            ServeOutcome::Cold(cold) => match cold.run() {
                ColdReadOutcome::Answered(result) => (Some(result.unwrap()), false),
                ColdReadOutcome::Unresolved => (None, false),
            },
        }
    }

    /// A shard without rows that covers all keys, and its store.
    fn empty(dir: &tempfile::TempDir) -> (Store, Machine) {
        let (store, _) =
            Store::open(dir.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
        let descriptor = Descriptor {
            group: GROUP,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas: Vec::new(),
        };
        let meta = ShardMeta::new(descriptor);
        let shard = store.create_shard(GROUP, KeyRange::whole(), meta.encode());
        (store, Machine::new(meta, shard))
    }

    /// Runs `check` with rows in memory, then with the same rows on disk.
    fn in_memory_and_on_disk(store: &Store, machine: &mut Machine, check: impl Fn(&Machine, bool)) {
        check(machine, true);
        let (meta, stamp_ms) = (machine.meta().encode(), machine.stamp_ms());
        let frozen = machine.shard_mut().freeze((2, 1), meta, stamp_ms);
        store.checkpoint(&[frozen]).unwrap();
        store.release_merged_memtables();
        check(machine, false);
    }

    fn page() -> Operation {
        let (range, rows_max, bytes_max) = (KeyRange::whole(), 9, 1 << 20);
        Operation::Page { range, rows_max, bytes_max, reverse: false, keys_only: true }
    }

    #[test]
    fn reads_see_rows_until_the_log_says_that_they_have_expired() {
        let dir = tempfile::TempDir::new().unwrap();
        let (store, mut machine) = empty(&dir);
        put(&mut machine, "brief", Expiry::After(100));
        put(&mut machine, "lasting", Expiry::Never);
        in_memory_and_on_disk(&store, &mut machine, |machine, from_memory| {
            for (now_ms, brief) in [(START_MS + 99, true), (START_MS + 100, false)] {
                let clock = at(now_ms, now_ms);
                let (brief_key, lasting) = (Bytes::from("brief"), Bytes::from("lasting"));
                let get = Operation::Get { key: brief_key.clone() };
                let (answer, hot) = ask(machine, get, clock);
                assert_eq!(hot, from_memory);
                let Some(Answer::Value(entry)) = answer else { panic!("{answer:?}") };
                assert_eq!(entry.map(|entry| entry.left_ms), brief.then_some(Some(1)));
                let many = Operation::GetMany { keys: vec![brief_key, lasting] };
                let (answer, hot) = ask(machine, many, clock);
                assert_eq!(hot, from_memory);
                let Some(Answer::Values(values)) = answer else { panic!("{answer:?}") };
                assert_eq!(values.iter().map(Option::is_some).collect::<Vec<_>>(), [brief, true]);
                let count = Operation::Count { range: KeyRange::whole() };
                let (answer, _) = ask(machine, count, clock);
                assert_eq!(answer, Some(Answer::Count(1 + u64::from(brief))));
                let (answer, _) = ask(machine, page(), clock);
                let Some(Answer::Page { rows, rest: None }) = answer else { panic!("{answer:?}") };
                assert_eq!(rows.len(), 1 + usize::from(brief));
            }
        });
    }

    /// Only the log can show whether a row whose expiry time has passed was renewed.
    #[test]
    fn a_row_past_its_expiry_time_is_served_only_after_the_time_was_logged() {
        let dir = tempfile::TempDir::new().unwrap();
        let (store, mut machine) = empty(&dir);
        put(&mut machine, "brief", Expiry::After(100));
        let keys = vec![Bytes::from("brief"), Bytes::from("other")];
        let get = Operation::Get { key: keys[0].clone() };
        let many = Operation::GetMany { keys };
        let count = Operation::Count { range: KeyRange::whole() };
        in_memory_and_on_disk(&store, &mut machine, |machine, from_memory| {
            for operation in [&get, &many] {
                let (answer, hot) = ask(machine, operation.clone(), at(START_MS, START_MS + 100));
                assert_eq!((answer, hot), (None, from_memory), "{operation:?}");
                let clock = ReadClock { clock_ms: None, ..at(START_MS, 0) };
                let unknown = ask(machine, operation.clone(), clock).0;
                assert_eq!(unknown, None, "{operation:?}: the time is unknown");
            }
            for operation in [&count, &page()] {
                let soon = ask(machine, operation.clone(), at(START_MS, START_MS + LATE_MS)).0;
                assert!(soon.is_some(), "{operation:?}");
                let late = ask(machine, operation.clone(), at(START_MS, START_MS + LATE_MS + 1)).0;
                assert_eq!(late, None, "{operation:?}");
                let all_gone = at(START_MS + 100, START_MS + 900);
                assert!(ask(machine, operation.clone(), all_gone).0.is_some());
            }
            // The log is final, even if more time has passed since.
            let clock = ReadClock { is_final: true, ..at(START_MS, START_MS + 100) };
            for operation in [&get, &many, &count, &page()] {
                assert!(ask(machine, operation.clone(), clock).0.is_some(), "{operation:?}");
            }
        });
    }

    /// Many keys may have more values than the node has memory.
    #[test]
    fn no_more_values_are_collected_than_a_read_allows() {
        let dir = tempfile::TempDir::new().unwrap();
        let (store, mut machine) = empty(&dir);
        put(&mut machine, "a", Expiry::Never);
        put(&mut machine, "b", Expiry::Never);
        in_memory_and_on_disk(&store, &mut machine, |machine, _| {
            let read = |bytes_max, keys_only| {
                let keys = ["a", "none", "b"].map(Bytes::from).to_vec();
                let operation = Operation::GetWithin { keys, bytes_max, keys_only };
                let request = request(operation, &Budget::new(100));
                let result = match serve(machine, GROUP, request, at(START_MS, START_MS)) {
                    ServeOutcome::Now { result, .. } => result,
                    ServeOutcome::Cold(cold) => match cold.run() {
                        ColdReadOutcome::Answered(result) => result,
                        ColdReadOutcome::Unresolved => panic!("no row expires"),
                    },
                    ServeOutcome::Unresolved(_) => panic!("no row expires"),
                };
                result.map(|answer| match answer {
                    Answer::Values(values) => {
                        values.into_iter().map(|it| it.map(|it| it.value.len())).collect::<Vec<_>>()
                    }
                    other => panic!("{other:?}"),
                })
            };
            assert_eq!(read(2, false), Ok(vec![Some(1), None, Some(1)]));
            assert_eq!(read(1, false), Err(Refusal::TooLarge { bytes: 2, bytes_max: 1 }));
            assert_eq!(read(0, true), Ok(vec![Some(0), None, Some(0)]));
        });
    }

    /// A large row in a memtable costs memory as soon as it is overwritten or sent: its reply waits
    /// like any other while too many are in flight. A small one never waits.
    #[test]
    fn large_rows_in_memory_wait_while_many_replies_are_in_flight() {
        let dir = tempfile::TempDir::new().unwrap();
        let (store, mut machine) = empty(&dir);
        put(&mut machine, "small", Expiry::Never);
        let (key, value) = (Bytes::from("large"), Bytes::from(vec![7; 10_000]));
        let write = Write::Put {
            key,
            value,
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        };
        let command = Command {
            origin: Origin::default(),
            stamp_ms: START_MS,
            value_bytes_max: 10_000,
            change: Change::Write(write),
        };
        machine.apply(&command, &Fetched::new());
        let budget = Budget::new(100_000);
        let answers = budget.account(Part::Reads);
        let clock = at(START_MS, START_MS);
        let serve_now =
            |operation: Operation| serve(&machine, GROUP, request(operation, &budget), clock);
        let get = |key: &'static str| Operation::Get { key: Bytes::from(key) };
        let both = Operation::GetMany { keys: vec![Bytes::from("small"), Bytes::from("large")] };

        let served = serve_now(get("large"));
        assert!(matches!(&served, ServeOutcome::Now { .. }));
        assert_eq!(answers.used_bytes(), 10_000, "it is counted while it lives");
        drop(served);
        assert_eq!(answers.used_bytes(), 0);
        answers.add(25_000);
        for operation in [get("large"), both] {
            let ServeOutcome::Cold(mut cold) = serve_now(operation) else {
                panic!("it was answered")
            };
            assert!(
                cold.is_large
                    && crate::lanes::lane::perform::answer_cold(&mut cold, &budget, false)
                        .is_none()
            );
            answers.sub(25_000);
            let answer = crate::lanes::lane::perform::answer_cold(&mut cold, &budget, true);
            let Some(ColdReadOutcome::Answered(Ok(answer))) = answer else { panic!("{answer:?}") };
            assert!(is_large(&answer));
            answers.add(25_000);
        }
        assert!(matches!(serve_now(get("small")), ServeOutcome::Now { .. }));
        // Below the memtables the size of a row is unknown until it is read.
        let (meta, stamp_ms) = (machine.meta().encode(), machine.stamp_ms());
        let frozen = machine.shard_mut().freeze((2, 1), meta, stamp_ms);
        store.checkpoint(&[frozen]).unwrap();
        store.release_merged_memtables();
        for (key, is_large) in [("small", false), ("large", true)] {
            let ServeOutcome::Cold(mut cold) =
                serve(&machine, GROUP, request(get(key), &budget), clock)
            else {
                panic!("{key} is in memory")
            };
            assert!(!cold.is_large);
            let answer = crate::lanes::lane::perform::answer_cold(&mut cold, &budget, false);
            assert_eq!((answer.is_none(), cold.is_large), (is_large, is_large));
        }
        answers.sub(25_000);
    }
}

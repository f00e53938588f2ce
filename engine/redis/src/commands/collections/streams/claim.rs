//! `XCLAIM` and `XAUTOCLAIM`: transferring pending entries to another consumer.
//!
//! Both commands remove any pending entry that they encounter whose stream entry was deleted.

use super::groups::{ConsumerId, Group, PendingEntry};
use super::id::Id;
use super::pending::open_group;
use super::portion::GROUP_ENTRIES_MAX;
use super::stream::Stream;
use super::unknown_claim_option;
use crate::call::{Run, RunError, RunResult};
use crate::codec::parse_integer;
use crate::error::CommandError;

/// The default `COUNT` of `XAUTOCLAIM`, and the largest that Redis accepts.
const DEFAULT_COUNT: i64 = 100;
const COUNT_MAX: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` scans up to this many pending entries for each one that it may claim.
const SCANNED_PER_CLAIM: i64 = 10;

/// The options of a claim request, and the entries that it has claimed so far.
#[derive(Default)]
struct Claim {
    idle_ms_min: u64,
    delivered_ms: u64,
    /// `RETRYCOUNT`: the delivery count to set on claimed entries.
    deliveries: Option<i64>,
    /// `JUSTID`: no delivery is counted, since the client gets no fields.
    is_just_ids: bool,
    /// The consumer, which is created with the first entry that it gets.
    owner: Option<ConsumerId>,
    claimed: Vec<Id>,
}

impl Claim {
    fn new(run: &Run<'_>, command: &str) -> Result<Claim, CommandError> {
        let idle = integer(run, 4, "min-idle-time", command)?;
        Ok(Claim {
            idle_ms_min: idle.max(0) as u64,
            delivered_ms: run.now_ms(),
            ..Claim::default()
        })
    }

    fn is_due(&self, run: &Run<'_>, pending: &PendingEntry) -> bool {
        pending.idle_ms(run.now_ms()) >= self.idle_ms_min
    }

    /// Gives the consumer the entry `id`, which has had `deliveries` so far.
    fn take(
        &mut self,
        run: &mut Run<'_>,
        stream: &mut Stream<'_>,
        group: &Group,
        id: Id,
        deliveries: i64,
    ) -> RunResult {
        let owner = match self.owner {
            Some(owner) => owner,
            None => {
                let name = run.arguments.share(3);
                *self.owner.insert(stream.see_consumer(run, group, &name)?)
            }
        };
        let counted = deliveries.wrapping_add(i64::from(!self.is_just_ids));
        let (delivered_ms, deliveries) = (self.delivered_ms, self.deliveries.unwrap_or(counted));
        self.claimed.push(id);
        stream.put_pending(group, PendingEntry { id, owner, delivered_ms, deliveries })
    }

    fn write(&self, run: &mut Run<'_>, stream: &Stream<'_>) -> RunResult {
        if !self.is_just_ids {
            return stream.write_listed(run, &self.claimed);
        }
        write_ids(run, &self.claimed);
        Ok(())
    }
}

fn integer(run: &Run<'_>, index: usize, what: &str, command: &str) -> Result<i64, CommandError> {
    parse_integer(run.arguments.get(index))
        .ok_or_else(|| CommandError::request(format!("ERR Invalid {what} argument for {command}")))
}

fn write_ids(run: &mut Run<'_>, ids: &[Id]) {
    let mut replies = run.replies();
    replies.array(ids.len());
    ids.iter().for_each(|id| id.write(&mut replies));
}

/// Parses the options of `XCLAIM` from `index` on into `claim`. Returns `FORCE` and `LASTID`, which
/// `Claim` does not hold.
fn read_options(
    run: &Run<'_>,
    mut index: usize,
    claim: &mut Claim,
) -> Result<(bool, Id), RunError> {
    let (mut is_forced, mut last_id, now_ms) = (false, Id::ZERO, run.now_ms());
    // Clients compute times by their own clocks, so a future or negative time is not an error: it
    // becomes the current time.
    let possible = |ms: i64| u64::try_from(ms).map_or(now_ms, |ms| ms.min(now_ms));
    while index < run.arguments.len() {
        let has_value = index + 1 < run.arguments.len();
        let value = |what| integer(run, index + 1, what, "XCLAIM");
        let mut words = 2;
        if run.is(index, "force") {
            (is_forced, words) = (true, 1);
        } else if run.is(index, "justid") {
            (claim.is_just_ids, words) = (true, 1);
        } else if has_value && run.is(index, "idle") {
            claim.delivered_ms = possible((now_ms as i64).saturating_sub(value("IDLE option")?));
        } else if has_value && run.is(index, "time") {
            claim.delivered_ms = possible(value("TIME option")?);
        } else if has_value && run.is(index, "retrycount") {
            claim.deliveries = Some(value("RETRYCOUNT option")?).filter(|count| *count >= 0);
        } else if has_value && run.is(index, "lastid") {
            last_id = Id::parse(run.arguments.get(index + 1))?;
        } else {
            return Err(unknown_claim_option(run.arguments.get(index)).into());
        }
        index += words;
    }
    Ok((is_forced, last_id))
}

pub fn xclaim(run: &mut Run<'_>) -> RunResult {
    let (mut stream, mut group) = open_group(run)?;
    let mut claim = Claim::new(run, "XCLAIM")?;
    let ids: Vec<Id> = run.arguments.iter_from(5).map_while(|id| Id::parse(id).ok()).collect();
    let (is_forced, last_id) = read_options(run, 5 + ids.len(), &mut claim)?;
    if last_id > group.last_id {
        group.last_id = last_id;
        stream.put_group(&group)?;
    }
    for id in ids {
        run.check()?;
        if stream.fields(id)?.is_none() {
            stream.remove_pending(&group, id)?;
            continue;
        }
        let deliveries = match stream.pending(&group, id)? {
            Some(pending) if claim.is_due(run, &pending) => pending.deliveries,
            None if is_forced => 1,
            _ => continue,
        };
        claim.take(run, &mut stream, &group, id, deliveries)?;
    }
    claim.write(run, &stream)?;
    stream.save(run)
}

/// Reads the options of `XAUTOCLAIM`, and returns its count.
fn read_search_options(run: &Run<'_>, claim: &mut Claim) -> Result<i64, CommandError> {
    let (mut count, mut index) = (DEFAULT_COUNT, 6);
    while index < run.arguments.len() {
        if run.is(index, "count") && index + 1 < run.arguments.len() {
            count = parse_integer(run.arguments.get(index + 1))
                .filter(|count| (1..=COUNT_MAX).contains(count))
                .ok_or(CommandError::fixed("ERR COUNT must be > 0"))?;
            index += 2;
        } else if run.is(index, "justid") {
            claim.is_just_ids = true;
            index += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    // The cursor in the reply lets the client continue.
    Ok(count.min(GROUP_ENTRIES_MAX as i64))
}

pub fn xautoclaim(run: &mut Run<'_>) -> RunResult {
    let mut claim = Claim::new(run, "XAUTOCLAIM")?;
    let start = Id::parse_start(run.arguments.get(5))?;
    let count = read_search_options(run, &mut claim)?;
    let (mut stream, group) = open_group(run)?;
    let mut ahead = stream.pending_from(&group, start, false)?;
    let mut dropped = Vec::new();
    for _ in 0..count * SCANNED_PER_CLAIM {
        let Some(pending) = ahead else { break };
        if (claim.claimed.len() + dropped.len()) as i64 == count {
            break;
        }
        run.check()?;
        ahead =
            pending.id.next().map_or(Ok(None), |next| stream.pending_from(&group, next, false))?;
        if stream.fields(pending.id)?.is_none() {
            stream.remove_pending(&group, pending.id)?;
            dropped.push(pending.id);
        } else if claim.is_due(run, &pending) {
            claim.take(run, &mut stream, &group, pending.id, pending.deliveries)?;
        }
    }
    let cursor = ahead.map_or(Id::ZERO, |pending| pending.id);
    run.replies().array(3);
    cursor.write(&mut run.replies());
    claim.write(run, &stream)?;
    write_ids(run, &dropped);
    stream.save(run)
}

//! One attempt of a transaction: reads rows, records what it has read, and commits.
//!
//! Invariant: whatever a page says about the stored rows lies in a span of the read set. The span ends
//! with the last row of a full page, so taking the head of a queue does not conflict with appends.

use crate::engine::Engine;
use crate::error::Error;
use crate::options::ReadOptions;
use crate::snapshot::Snapshot;
use bytes::Bytes;
use flotilla_router::route::transaction::{Commit, Coordinator, Footprint, ReadSet};
use flotilla_router::{Page, PageOptions, RouteError};
use flotilla_shard::pages::alias;
use flotilla_shard::{Consistency, Entry, FORMAT_19, KeyRange, NewRow, detach_value};
use std::collections::BTreeMap;
use std::time::Instant;

/// The most rows by which a page is enlarged, to make up for rows that the attempt has deleted.
const DELETED_ROWS_MAX: usize = 1024;

/// Where an attempt reads.
#[derive(Debug)]
pub(super) enum Isolation {
    /// The latest rows. The commit validates them.
    Optimistic,
    /// One moment. A commit that writes validates them.
    Snapshot(Snapshot),
    /// The latest rows, each locked before it is read.
    Locks(Box<Coordinator>),
}

/// The reads, buffered writes and locks of an open transaction, or of one run of a closure.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) engine: Engine,
    isolation: Isolation,
    /// The number of this attempt, from 1.
    number: u32,
    /// The deadline of all attempts; `None` if each call has its own.
    deadline: Option<Instant>,
    pub(super) read: BTreeMap<Bytes, Option<Entry>>,
    pub(super) read_set: ReadSet,
    /// The ranges of the scans, including what they have not read. The next attempt locks them.
    ranges: Vec<KeyRange>,
    pub(super) written: BTreeMap<Bytes, NewRow>,
    /// The error of a refused batch. The attempt fails with it, even if the program continues.
    pub(super) refused: Option<Error>,
}

impl Attempt {
    pub(super) fn new(
        engine: Engine,
        isolation: Isolation,
        number: u32,
        deadline: Option<Instant>,
    ) -> Attempt {
        Attempt {
            read_set: ReadSet::new(rand::random()),
            engine,
            isolation,
            number,
            deadline,
            read: BTreeMap::new(),
            ranges: Vec::new(),
            written: BTreeMap::new(),
            refused: None,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline.unwrap_or_else(|| self.engine.deadline(None))
    }

    pub(super) fn conflict(&self) -> Error {
        Error::Conflict { attempts: self.number }
    }

    /// Reads the `keys` that the attempt has neither read nor written yet.
    pub(super) async fn fetch(&mut self, keys: Vec<&Bytes>) -> Result<(), Error> {
        keys.iter().try_for_each(|key| self.engine.check_key(key))?;
        let is_new =
            |key: &&Bytes| !self.read.contains_key(*key) && !self.written.contains_key(*key);
        let new: Vec<Bytes> = keys.into_iter().filter(is_new).cloned().collect();
        if new.is_empty() {
            return Ok(());
        }
        let (router, deadline, conflict) = (self.engine.router(), self.deadline(), self.conflict());
        let mut aliases: Vec<Bytes> = new.iter().cloned().map(alias).collect();
        let found = match &mut self.isolation {
            Isolation::Optimistic if new.len() == 1 => {
                let (key, options) = (aliases.remove(0), ReadOptions::default());
                vec![self.engine.read_stored(key, Some(deadline), &options).await?.1]
            }
            Isolation::Optimistic => Box::pin(router.get_many(aliases, deadline)).await?,
            Isolation::Snapshot(snapshot) => Box::pin(snapshot.entries(&new)).await?,
            Isolation::Locks(locks) => {
                let reads = aliases.iter().cloned().collect();
                Box::pin(locks.extend(Footprint { reads, ..Footprint::default() })).await?;
                let locked = locks.rows().ok_or(conflict)?;
                aliases.iter().map(|key| locked.rows[key].clone()).collect()
            }
        };
        debug_assert_eq!(found.len(), new.len(), "each key that was read is remembered");
        let keep =
            |entry: Entry| Entry { value: detach_value(entry.value, router.budget()), ..entry };
        for (key, entry) in new.into_iter().zip(found) {
            self.read_set.add_key(key.clone(), entry.as_ref());
            self.read.entry(key).or_insert(entry.map(keep));
        }
        Ok(())
    }

    /// The next rows of `range`, which is not empty, with the attempt's writes laid over them.
    pub(super) async fn page(
        &mut self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
        may_block: bool,
    ) -> Result<Page, Error> {
        let PageOptions { reverse, keys_only, .. } = options;
        let rows_max = options.rows_max.max(1) as usize;
        let own = self.written_in(&range, reverse).take(DELETED_ROWS_MAX);
        let deleted = own.filter(|(_, row)| row.value.is_none()).count();
        let enlarged = PageOptions { rows_max: (rows_max + deleted) as u32, ..options };
        let deadline = self.deadline.map_or(deadline, |own| own.min(deadline));
        let Page { rows: stored, mut rest } =
            self.stored_page(&range, enlarged, deadline, may_block).await?;

        let covered = before(&range, rest.as_ref(), reverse);
        let merged = self.written_in(&covered, reverse).next().map(|_| {
            let own = self.written_in(&covered, reverse).filter_map(|(key, _)| {
                let entry = self.entry(key)?;
                let value = if keys_only { Bytes::new() } else { entry.value };
                Some((key.clone(), Entry { value, ..entry }))
            });
            let others = stored.iter().filter(|(key, _)| !self.written.contains_key(key));
            let mut rows: Vec<_> = own.take(rows_max).chain(others.cloned()).collect();
            rows.sort_by(|a, b| if reverse { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
            rows
        });
        if let Some((last, _)) = merged.as_ref().unwrap_or(&stored).get(rows_max - 1) {
            rest = range.clip(&match reverse {
                true => KeyRange::new("", Some(Bytes::copy_from_slice(last))),
                false => KeyRange::new(KeyRange::successor(last), None),
            });
        }
        self.read_set.add_span(before(&range, rest.as_ref(), reverse), &stored);
        let mut rows = merged.unwrap_or(stored);
        rows.truncate(rows_max);
        Ok(Page { rows, rest })
    }

    /// The buffered rows in `range`, in the order of a scan.
    fn written_in<'a>(
        &'a self,
        range: &KeyRange,
        reverse: bool,
    ) -> impl Iterator<Item = (&'a Bytes, &'a NewRow)> + use<'a> {
        let mut rows = self.written.range::<[u8], _>(range.bounds());
        std::iter::from_fn(move || if reverse { rows.next_back() } else { rows.next() })
    }

    async fn stored_page(
        &mut self,
        range: &KeyRange,
        options: PageOptions,
        deadline: Instant,
        may_block: bool,
    ) -> Result<Page, Error> {
        if self.deadline.is_some() && !self.ranges.last().is_some_and(|last| last.covers(range)) {
            self.ranges.push(range.clone());
        }
        let (router, conflict) = (self.engine.router(), self.conflict());
        match &mut self.isolation {
            Isolation::Optimistic => {
                let direct = || router.page_directly(range, options, Consistency::Linearizable);
                match (may_block && self.engine.may_block).then(direct).flatten() {
                    Some(page) => Ok(page),
                    None => Ok(Box::pin(router.page(range.clone(), options, deadline)).await?),
                }
            }
            Isolation::Snapshot(snapshot) => snapshot.page(range.clone(), options, deadline).await,
            Isolation::Locks(locks) => {
                let more = Footprint { ranges: vec![range.clone()], ..Footprint::default() };
                if !Box::pin(locks.extend(more)).await? {
                    return Err(conflict);
                }
                locks.renew();
                Ok(Box::pin(locks.page(range, options)).await?)
            }
        }
    }

    /// Validates the reads and, if the program has `succeeded`, commits its writes.
    pub(super) async fn commit(&mut self, succeeded: bool) -> Result<Commit, Error> {
        let rows: Vec<NewRow> = self.written.values().filter(|_| succeeded).cloned().collect();
        let (router, deadline) = (self.engine.router(), self.deadline());
        match &mut self.isolation {
            Isolation::Locks(locks) => {
                let has_lapsed = locks.has_lapsed();
                match Box::pin(locks.commit_fenced(&self.read_set, rows)).await {
                    Ok(commit) => Ok(commit.unwrap_or(Commit::Conflict)),
                    Err(error) => Err(lock_error(error, has_lapsed, self.number)),
                }
            }
            Isolation::Snapshot(_) if rows.is_empty() && !self.read_set.has_fences() => {
                Ok(Commit::Done(None))
            }
            _ => match router.commit_optimistic(&self.read_set, rows, deadline).await {
                Err(error) if !self.ranges.is_empty() => Err(lock_error(error, false, self.number)),
                commit => Ok(commit?),
            },
        }
    }

    /// Begins the next attempt, with locks on all that this one has used. It is optimistic again if
    /// the cluster's data format has no locks.
    pub(super) async fn next(self) -> Result<Attempt, Error> {
        let (deadline, conflict) = (self.deadline(), self.conflict());
        let Attempt { engine, isolation, number, read, ranges, written, .. } = self;
        let next = |isolation| Attempt::new(engine.clone(), isolation, number + 1, Some(deadline));
        let mut locks = match isolation {
            Isolation::Locks(locks) => locks,
            _ if !engine.router().cluster().has_format(FORMAT_19) && ranges.is_empty() => {
                let has_time = Instant::now() < deadline;
                return has_time.then(|| next(Isolation::Optimistic)).ok_or(conflict);
            }
            _ => {
                let stores = written.values().any(|row| row.value.is_some());
                let keys = written.into_values().map(|row| row.key).collect();
                let reads = read.into_keys().map(alias).collect();
                let (ranges, guards) = (KeyRange::joined(&ranges), Vec::new());
                let footprint = Footprint { keys, reads, ranges, guards };
                Box::new(
                    engine.router().coordinate_sharing_reads(footprint, stores, deadline).await?,
                )
            }
        };
        let has_lapsed = locks.has_lapsed();
        Box::pin(locks.lock()).await.map_err(|error| lock_error(error, has_lapsed, number))?;
        Ok(next(Isolation::Locks(locks)))
    }
}

/// The part of `range` that a scan has passed when only `rest` is left.
fn before(range: &KeyRange, rest: Option<&KeyRange>, reverse: bool) -> KeyRange {
    match rest {
        None => range.clone(),
        Some(rest) if !reverse => KeyRange::new(range.start.clone(), Some(rest.start.clone())),
        Some(KeyRange { end: Some(end), .. }) => KeyRange::new(end.clone(), range.end.clone()),
        Some(_) => KeyRange::empty(),
    }
}

/// Explains why a closure's transaction ran out of time.
fn lock_error(error: RouteError, has_lapsed: bool, attempts: u32) -> Error {
    match error {
        RouteError::Busy { .. } | RouteError::Timeout { maybe_committed: false } if has_lapsed => {
            Error::LocksExpired { attempts }
        }
        RouteError::Busy { .. } => Error::Conflict { attempts },
        other => other.into(),
    }
}

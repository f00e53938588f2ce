//! Follows the changes of a key range, across all shards that overlap it and wherever their leaders
//! are.
//!
//! A watcher keeps one long-polling request in flight per shard, which waits at the leader until
//! there are changes. Its only state is what it has [seen](Seen), so a request may be retried or
//! dropped at any time.
//!
//! Invariants:
//!
//! * Each change is returned once, and the changes of one key in order. After a gap nothing more is
//!   returned.
//! * A watcher buffers at most one response per shard. While its caller is slow, it requests no
//!   more.
//!
//! What is absent: keeping the changes (the shards do that), and an order between keys of different shards.

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::map::RangeMap;
use crate::route::pending::Pending;
use crate::route::scan::{gather, unexpected};
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::machine::WATCHED_FOR_MS;
use flotilla_shard::{
    Answer, Changes, FORMAT_19, FORMAT_20, KeyChange, KeyRange, Operation, Origin, Seen, WatchKind,
    Write, WriteOutcome,
};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long a request for changes waits at the leader. It is then sent again, which shows that the
/// leader is alive.
const WAIT_MS: u32 = 2_000;

/// Approximate limit on the bytes of all shards' responses together, and the minimum limit for one
/// shard's response.
const ANSWERS_BYTES: [usize; 2] = [16 << 20, 16 << 10];

/// How often a watcher renews its registration with the shards. Several renewals in a row may fail
/// before it expires.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(WATCHED_FOR_MS / 12);

/// How often a new watcher checks whether an imminent upgrade has happened.
const UPGRADE_PAUSE: Duration = Duration::from_millis(10);

/// Why a watcher returns no change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// A shard has discarded changes that the watcher has not yet seen. The watcher cannot be used
    /// any more.
    #[error("the watcher has fallen behind")]
    Behind,
    /// A shard cannot be reached. The watcher may be polled again, and misses no change.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// Follows the changes of a key range, with one long-polling request per shard.
pub struct Watcher {
    core: Arc<RouterCore>,
    /// How long a shard may be unreachable before the caller gets an error.
    timeout: Duration,
    /// The changes returned so far, not counting those from `page`.
    seen: Seen,
    /// The changes that the caller wants. Below format 20 it gets all, with their values.
    kind: WatchKind,
    /// See [`Watcher::take_backlog`].
    has_backlog: bool,
    page: Option<Page>,
    /// The map by which the range is divided.
    map: Option<Arc<RangeMap>>,
    /// The parts of the range by first key, each with the number of its current request. Responses
    /// to other requests are ignored.
    parts: BTreeMap<Bytes, (KeyRange, u64)>,
    requests: u64,
    answers: FuturesUnordered<BoxFuture<'static, PartResult>>,
    renewed_at: Instant,
}

/// The first key of a part, the number of a request, and its result.
type PartResult = (Bytes, u64, Result<Answer, RouteError>);

/// The answer whose changes are being returned.
struct Page {
    range: KeyRange,
    changes: Vec<KeyChange>,
    returned: usize,
    through: Option<u64>,
}

impl Router {
    /// Watches `range` from now on.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if a shard cannot be reached within `timeout`, or the cluster has an older format.
    pub async fn watch_range(
        &self,
        range: KeyRange,
        timeout: Duration,
    ) -> Result<Watcher, RouteError> {
        self.watch_for(WatchKind::Values, range, timeout).await
    }

    /// Watches `range` for one kind of changes from now on.
    ///
    /// # Errors
    ///
    /// As [`Router::watch_range`].
    pub async fn watch_for(
        &self,
        kind: WatchKind,
        range: KeyRange,
        timeout: Duration,
    ) -> Result<Watcher, RouteError> {
        let core = &self.core;
        // A watch of values would cost the shards for an hour, so wait for an imminent upgrade.
        let deadline = core.environment.now() + timeout;
        while usable_kind(core, kind) != kind
            && core.cluster.may_have_format(FORMAT_20)
            && core.environment.now() < deadline
        {
            core.environment.after(UPGRADE_PAUSE).await.map_err(|_| RouteError::Shutdown)?;
        }
        if kind != WatchKind::Values && !core.cluster.has_format(FORMAT_19) {
            return Err(RouteError::older_format());
        }
        let mut seen = Seen::new(range.clone(), 0);
        for (part, version) in retain_changes(core, usable_kind(core, kind), range, timeout).await?
        {
            seen.raise(&part, version);
        }
        Ok(Watcher::new(core.clone(), kind, seen, timeout))
    }

    /// Resumes watching values from the position `seen`, which may come from a watcher on any node.
    ///
    /// # Errors
    ///
    /// As [`Router::watch_range`].
    pub async fn watch_from(&self, seen: Seen, timeout: Duration) -> Result<Watcher, RouteError> {
        retain_changes(&self.core, WatchKind::Values, seen.range().clone(), timeout).await?;
        Ok(Watcher::new(self.core.clone(), WatchKind::Values, seen, timeout))
    }
}

/// The kind that the shards can be asked for, if a watcher wants `kind`.
fn usable_kind(core: &RouterCore, kind: WatchKind) -> WatchKind {
    if core.cluster.has_format(FORMAT_20) { kind } else { WatchKind::Values }
}

/// Tells the shards to retain the changes of `range`. Returns each shard's part of the range and
/// its current version.
async fn retain_changes(
    core: &Arc<RouterCore>,
    kind: WatchKind,
    range: KeyRange,
    timeout: Duration,
) -> Result<Vec<(KeyRange, u64)>, RouteError> {
    if core.refuses_new() {
        return Err(core.refusal());
    }
    let deadline = core.environment.now() + timeout;
    let start = |range: KeyRange| {
        let (operation, origin) = if kind == WatchKind::Values {
            (Operation::Write(Write::Watch { range: range.clone() }), Some(Origin::default()))
        } else {
            let seen = Box::new(Seen::unstarted(range.clone(), kind));
            (Operation::Changes { seen, bytes_max: 0, wait_ms: 0 }, None)
        };
        (range, Pending::step(core.clone(), operation, origin, deadline))
    };
    let cut = |ranges: &[KeyRange]| -> Vec<_> {
        let map = core.map.load();
        ranges.iter().flat_map(|range| map.split(range)).map(start).collect()
    };
    let answers = gather(cut(&[range]), cut).await.map_err(|error| match error {
        // The writes that register a watch change no key, so report the error's cause instead of a
        // partial write.
        RouteError::Partial { cause } => *cause,
        error => error,
    })?;
    let version_of = |(part, answer)| match answer {
        Answer::Written(WriteOutcome::Batch { version, .. })
        | Answer::Changes(Changes::Next { through: Some(version), .. }) => Ok((part, version)),
        Answer::Changes(_) => Err(RouteError::Corrupt("a watch began at no version".to_owned())),
        other => unexpected(&other),
    };
    answers.into_iter().map(version_of).collect()
}

impl Watcher {
    fn new(core: Arc<RouterCore>, kind: WatchKind, seen: Seen, timeout: Duration) -> Watcher {
        let (renewed_at, parts, answers) =
            (core.environment.now(), BTreeMap::new(), FuturesUnordered::new());
        Watcher {
            core,
            timeout,
            seen,
            kind,
            has_backlog: false,
            page: None,
            map: None,
            parts,
            requests: 0,
            answers,
            renewed_at,
        }
    }

    /// The watcher's position: all changes that it has returned so far.
    pub fn seen(&self) -> Seen {
        let mut seen = self.seen.clone();
        self.page.iter().for_each(|page| page.add_to(&mut seen));
        seen.with_kind(usable_kind(&self.core, self.kind))
    }

    /// True if, since the last call, a shard had more changes than fit into its response.
    pub fn take_backlog(&mut self) -> bool {
        std::mem::take(&mut self.has_backlog)
    }

    /// The next change.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<KeyChange, WatchError>> {
        loop {
            if let Some(page) = &mut self.page
                && let Some(change) = page.changes.get(page.returned)
            {
                page.returned += 1;
                return Poll::Ready(Ok(change.clone()));
            }
            if let Some(page) = self.page.take() {
                page.add_to(&mut self.seen);
                self.ask(page.range);
            }
            self.follow_map();
            self.renew();
            // A range without keys has no parts, and never changes.
            let Some((start, number, result)) = ready!(self.answers.poll_next_unpin(context))
            else {
                return Poll::Pending;
            };
            if let Some((range, _)) = self.parts.get(&start).filter(|(_, own)| *own == number) {
                self.take_answer(range.clone(), result)?;
            }
        }
    }

    fn take_answer(
        &mut self,
        range: KeyRange,
        result: Result<Answer, RouteError>,
    ) -> Result<(), WatchError> {
        let error = match result {
            Ok(Answer::Changes(Changes::Next { changes, through })) => {
                self.has_backlog |= through.is_none();
                self.page = Some(Page { range, changes, returned: 0, through });
                return Ok(());
            }
            Ok(Answer::Changes(Changes::Gone)) => WatchError::Behind,
            Ok(other) => unexpected(&other),
            Err(error) => WatchError::Route(error),
        };
        // The next poll requests this part again, with the shard boundaries that apply then.
        self.parts.remove(&range.start);
        self.map = None;
        if error == WatchError::Route(RouteError::CrossShard) { Ok(()) } else { Err(error) }
    }

    /// Divides the range by the current shard boundaries. Requests for outdated parts are ignored
    /// from now on.
    fn follow_map(&mut self) {
        let map = self.core.map.load_full();
        if self.map.as_ref().is_some_and(|known| Arc::ptr_eq(known, &map)) {
            return;
        }
        let (mut before, mut new) = (std::mem::take(&mut self.parts), Vec::new());
        for range in map.split(self.seen.range()) {
            let same = before.remove(&range.start).filter(|(asked, _)| *asked == range);
            new.extend(same.is_none().then(|| range.clone()));
            self.parts.insert(range.start.clone(), same.unwrap_or((range, 0)));
        }
        new.into_iter().for_each(|range| self.ask(range));
        self.map = Some(map);
    }

    /// Requests the changes of `range`. The request runs as its own task, because it has a deadline
    /// and the caller may not poll for a long time.
    fn ask(&mut self, range: KeyRange) {
        let bytes_max = (ANSWERS_BYTES[0] / self.parts.len().max(1)).max(ANSWERS_BYTES[1]) as u32;
        let seen = Box::new(self.seen.clip(&range).with_kind(usable_kind(&self.core, self.kind)));
        let changes = Operation::Changes { seen, bytes_max, wait_ms: WAIT_MS };
        let wait = Duration::from_millis(WAIT_MS.into());
        let deadline = self.core.environment.now() + wait + self.timeout;
        let asked = Pending::step(self.core.clone(), changes, None, deadline);
        let (sender, answer) = oneshot::channel();
        self.core.spawn(asked.map(|result| drop(sender.send(result))));
        self.requests += 1;
        let (start, number) = (range.start.clone(), self.requests);
        self.parts.insert(start.clone(), (range, number));
        let answer = answer.map(move |it| (start, number, it.unwrap_or(Err(RouteError::Shutdown))));
        self.answers.push(answer.boxed());
    }

    fn renew(&mut self) {
        let now = self.core.environment.now();
        // Leaders renew the other kinds themselves.
        let kind = usable_kind(&self.core, self.kind);
        if kind == WatchKind::Values && now >= self.renewed_at + RENEWAL_INTERVAL {
            self.renewed_at = now;
            let (core, range, timeout) =
                (self.core.clone(), self.seen.range().clone(), self.timeout);
            // Ignore errors: if the renewal fails, the requests for changes fail too and report
            // that to the caller.
            self.core.spawn(async move { drop(retain_changes(&core, kind, range, timeout).await) });
        }
    }
}

impl Page {
    /// Adds the changes that were returned from this page to `seen`.
    fn add_to(&self, seen: &mut Seen) {
        let through = self.through.filter(|_| self.returned == self.changes.len());
        seen.pass(&self.range, self.changes[..self.returned].last(), through);
    }
}

impl std::fmt::Debug for Watcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watcher").field("range", self.seen.range()).finish_non_exhaustive()
    }
}

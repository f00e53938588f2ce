//! A backup point: the rows of all shards as of one moment, pinned on their leaders while a backup reads them.
//!
//! [`CutStep`] documents the protocol. Before it starts, each shard must answer a read, so that a shard without a quorum
//! does not hold up the writes of the others. An attempt fails if a shard changes its leader or takes too long. Writes
//! have then been delayed by some milliseconds, and the next attempt starts after a pause.
//!
//! What is absent: writing the rows to a file.

use crate::Pending;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::attempt::{self, Attempt, Destination, RequestParams};
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{
    Answer, Consistency, CutAnswer, CutStep, Descriptor, Epoch, FORMAT_10, FORMAT_19, GroupId,
    KeyRange, NodeId, Operation, Origin, PinnedChunk, PinnedShard, Refusal,
};
use futures_util::future::{join_all, try_join_all};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout of the `Pin` step. Leaders hold writes back for slightly longer than this.
const PIN_TIMEOUT: Duration = Duration::from_millis(400);

/// Timeout for existing transaction locks to be released. Leaders refuse new locks for slightly
/// longer than this.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for keys that are moving between shards to arrive. `HANDOVER_POLL_INTERVAL` is the polling
/// interval.
const HANDOVER_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Interval of the keep-alive for pinned rows. Without it a shard releases them after a minute.
const KEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Timeout of a step that transfers no rows.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest time for reading a chunk, and the number of attempts.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_ATTEMPTS: u32 = 4;

/// Initial backoff after a failed attempt. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Why a backup point could not be taken or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BackupPointError {
    /// A node runs an older release.
    #[error("node {0} runs a release that cannot take part: upgrade all nodes first")]
    OlderRelease(NodeId),
    /// Every attempt to take the backup point failed until the deadline.
    #[error(
        "the shards did not all hold still at one moment: {0}. Try again when fewer leaders change, or with \
         less load"
    )]
    Void(String),
    /// A shard no longer has the backup point's rows pinned.
    #[error(
        "shard {group} does not keep the rows of the backup any more: its replica on node {node} has ended, \
         or had no room for them. Begin the backup again"
    )]
    Over {
        /// The shard.
        group: u64,
        /// The node that had pinned the rows.
        node: NodeId,
    },
    /// A shard cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// The shards included in a backup point, and the shards left out.
type ShardSelection = (Vec<Descriptor>, Vec<Descriptor>);

/// The rows of all shards as of one moment. They stay pinned until this value is dropped.
pub struct BackupPoint {
    core: Arc<RouterCore>,
    id: u64,
    shards: Arc<Vec<(Descriptor, PinnedShard)>>,
    /// The shards that the backup point leaves out, so that it has none of their rows.
    missing: Vec<Descriptor>,
    held: Duration,
}

impl Router {
    /// Takes a backup point: pins the rows of all shards as of one moment between this call and its
    /// return.
    ///
    /// # Errors
    ///
    /// [`BackupPointError`] if no backup point could be taken before `deadline`.
    pub async fn take_cut(&self, deadline: Instant) -> Result<BackupPoint, BackupPointError> {
        self.take_cut_of(None, deadline).await
    }

    /// Like [`Router::take_cut`], but only for the shards that overlap `range`.
    ///
    /// # Errors
    ///
    /// As [`Router::take_cut`].
    pub async fn take_cut_in(
        &self,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<BackupPoint, BackupPointError> {
        self.take_with_retries(|shard| shard.range.clip(range).is_some(), false, deadline).await
    }

    /// Like [`Router::take_cut`], but only for the `remaining` shards; `None` means all shards. The
    /// backup point may contain part of a transaction whose anchor shard is left out.
    ///
    /// # Errors
    ///
    /// As [`Router::take_cut`].
    pub async fn take_cut_of(
        &self,
        remaining: Option<&BTreeSet<GroupId>>,
        deadline: Instant,
    ) -> Result<BackupPoint, BackupPointError> {
        let stranded = if remaining.is_some() { self.unowned_keys() } else { Vec::new() };
        let is_there = |shard: &Descriptor| {
            remaining.is_none_or(|it| it.contains(&shard.group))
                && !(stranded.contains(&shard.range) && self.stranded_keys().contains(&shard.range))
        };
        self.take_with_retries(is_there, true, deadline).await
    }

    pub(crate) async fn take_with_retries(
        &self,
        is_wanted: impl Fn(&Descriptor) -> bool,
        others_are_lost: bool,
        deadline: Instant,
    ) -> Result<BackupPoint, BackupPointError> {
        let (core, mut pause) = (&self.core, PAUSE_MIN);
        loop {
            let error = match self.try_take(&is_wanted, others_are_lost, deadline).await {
                Err(BackupPointError::Void(why)) => BackupPointError::Void(why),
                settled => return settled,
            };
            if core.environment.now() + pause >= deadline
                || core.environment.after(pause).await.is_err()
            {
                return Err(error);
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// The shards that answer a read before `deadline`. The other shards have no quorum.
    ///
    /// # Errors
    ///
    /// [`BackupPointError`] if this node does not know all shards.
    pub async fn answering_shards(
        &self,
        deadline: Instant,
    ) -> Result<BTreeSet<GroupId>, BackupPointError> {
        let descriptors = self.all_shards()?;
        let answers = join_all(self.read_each(&descriptors, deadline)).await;
        let answered = descriptors.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
        Ok(answered.map(|(descriptor, _)| descriptor.group).collect())
    }

    /// The number of shards with a voter on `node` that do not answer a read before `deadline`.
    pub async fn silent_shards_on(&self, node: NodeId, deadline: Instant) -> usize {
        let mut shards: Vec<Descriptor> =
            self.known_shards().into_iter().map(|report| report.descriptor).collect();
        shards.retain(|shard| !shard.range.is_empty() && shard.replica_on(node).is_some());
        let answers = join_all(self.read_each(&shards, deadline)).await;
        answers.iter().filter(|answer| answer.is_err()).count()
    }

    /// Starts a read in each shard. The caller must poll all returned requests together, as
    /// everywhere in this file: a request that is not polled loses its admission turn and is not
    /// retried.
    fn read_each(&self, shards: &[Descriptor], deadline: Instant) -> Vec<Pending> {
        // `Restoring` reads no keys, so no lock can block it. Older releases only support `Get`.
        let has_locks = self.core.cluster.has_format(FORMAT_19);
        let reads = shards.iter().map(|it| match has_locks {
            true => Operation::Restoring { range: KeyRange::only(&it.range.start) },
            false => Operation::Get { key: it.range.start.clone() },
        });
        self.start_all(reads.collect(), deadline)
    }

    /// Makes `shards` refuse new transaction locks for the backup point `id`, and waits until they
    /// hold no locks.
    async fn drain(
        &self,
        id: u64,
        shards: &[Descriptor],
        lost: Vec<KeyRange>,
        deadline: Instant,
    ) -> Result<(), BackupPointError> {
        if !self.core.cluster.has_format(FORMAT_19) {
            return Ok(());
        }
        let until = deadline.min(self.core.environment.now() + DRAIN_TIMEOUT);
        let drained = join_all(self.start_steps(id, shards, &CutStep::Drain { lost }, until)).await;
        match shards.iter().zip(drained).find_map(|(shard, it)| Some((shard, it.err()?))) {
            Some((shard, error)) => {
                Err(failure_of_shard(shard, format!("transactions have not ended: {error}")))
            }
            None => Ok(()),
        }
    }

    fn start_steps(
        &self,
        id: u64,
        shards: &[Descriptor],
        step: &CutStep,
        deadline: Instant,
    ) -> Vec<Pending> {
        let operation = |it: &Descriptor| Operation::Cut {
            cut: id,
            range: it.range.clone(),
            step: step.clone(),
        };
        if matches!(step, CutStep::Pin | CutStep::Confirm) {
            return self.start_all(shards.iter().map(operation).collect(), deadline);
        }
        // Steps other than `Pin` and `Confirm` are addressed to the shard rather than to its keys,
        // because they apply even if its boundaries have moved.
        shards
            .iter()
            .map(|it| Pending::to_shard(self.core.clone(), it, operation(it), deadline))
            .collect()
    }

    /// Partitions the shards into wanted and unwanted. If `moving` is true, ranges that are moving
    /// between shards count as unwanted.
    fn choose(
        &self,
        is_wanted: &impl Fn(&Descriptor) -> bool,
        moving: bool,
    ) -> Result<ShardSelection, BackupPointError> {
        let (shards, map) = (self.all_shards()?, self.map());
        let is_whole = |it: &Descriptor| {
            map.lookup_bound(&it.range.start).is_some_and(|piece| *piece.descriptor == *it)
        };
        Ok(shards.into_iter().partition(|it| is_wanted(it) && (!moving || is_whole(it))))
    }

    /// Like [`Router::choose`], but first waits for in-flight handover pieces to arrive. Drained
    /// shards start no new pieces.
    async fn choose_at_rest(
        &self,
        is_wanted: &impl Fn(&Descriptor) -> bool,
        may_lack: bool,
        deadline: Instant,
    ) -> Result<ShardSelection, BackupPointError> {
        let until = deadline.min(self.core.environment.now() + HANDOVER_WAIT_TIMEOUT);
        loop {
            let chosen = self.choose(is_wanted, false)?;
            if chosen.0.iter().all(|shard| shard.epoch.version == Epoch::FIRST.version) {
                return Ok(chosen);
            }
            // A shard refuses this read unless the shard map has its current range.
            let reads = chosen.0.iter().map(|it| Operation::Restoring { range: it.range.clone() });
            let answers = join_all(self.start_all(reads.collect(), until)).await;
            if answers.iter().all(Result::is_ok) && self.choose(is_wanted, true)? == chosen {
                return Ok(chosen);
            }
            if self.core.environment.now() >= until
                || self.core.environment.after(HANDOVER_POLL_INTERVAL).await.is_err()
            {
                let moving =
                    BackupPointError::Void("keys are on their way to another shard".to_owned());
                return if may_lack { self.choose(is_wanted, true) } else { Err(moving) };
            }
        }
    }

    async fn try_take(
        &self,
        is_wanted: impl Fn(&Descriptor) -> bool,
        others_are_lost: bool,
        deadline: Instant,
    ) -> Result<BackupPoint, BackupPointError> {
        let core = &self.core;
        let (asked, others) = self.choose(&is_wanted, true)?;
        // Check that each shard has a quorum first, so that an unavailable shard does not stall the
        // writes of the others.
        try_join_all(self.read_each(&asked, deadline)).await?;
        let id = core.environment.random();
        let lost = others.iter().filter(|it| others_are_lost && !is_wanted(it));
        let lost: Vec<KeyRange> = lost.map(|it| it.range.clone()).collect();
        let may_lack = !lost.is_empty();
        let chosen = match self.drain(id, &asked, lost, deadline).await {
            Ok(()) => self.choose_at_rest(&is_wanted, may_lack, deadline).await,
            Err(error) => Err(error),
        };
        let begun = core.environment.now();
        let (pinned, (mut descriptors, missing)) = match chosen {
            Ok(chosen) => (self.pin(id, &chosen.0, deadline).await, chosen),
            Err(error) => (Err(error), ShardSelection::default()),
        };
        if pinned.is_err() {
            // Release the shards, so that they stop holding writes back.
            let groups: BTreeSet<GroupId> = descriptors.iter().map(|it| it.group).collect();
            descriptors.extend(asked.into_iter().filter(|it| !groups.contains(&it.group)));
            let until = core.environment.now() + STEP_TIMEOUT;
            join_all(self.start_steps(id, &descriptors, &CutStep::Release, until)).await;
        }
        let held = core.environment.now() - begun;
        let cut = BackupPoint { core: core.clone(), id, shards: Arc::new(pinned?), missing, held };
        cut.keep();
        Ok(cut)
    }

    /// Pins the rows of all shards, then confirms that all were pinned as of one moment.
    async fn pin(
        &self,
        id: u64,
        descriptors: &[Descriptor],
        deadline: Instant,
    ) -> Result<Vec<(Descriptor, PinnedShard)>, BackupPointError> {
        let until = deadline.min(self.core.environment.now() + PIN_TIMEOUT);
        let (mut shards, mut void) = (Vec::new(), None);
        let pins = join_all(self.start_steps(id, descriptors, &CutStep::Pin, until)).await;
        for (descriptor, pin) in descriptors.iter().zip(pins) {
            match pin {
                Ok(Answer::Cut(CutAnswer::Pinned(pinned))) => {
                    shards.push((descriptor.clone(), pinned));
                }
                Ok(_) => void = Some(failure_of_shard(descriptor, "changed its leader")),
                Err(error @ (RouteError::DiskFull | RouteError::Restoring)) => {
                    void = Some(error.into());
                }
                Err(error) => void = Some(failure_of_shard(descriptor, error)),
            }
        }
        if void.is_none() {
            let confirmations =
                join_all(self.start_steps(id, descriptors, &CutStep::Confirm, deadline)).await;
            for (descriptor, confirmation) in descriptors.iter().zip(confirmations) {
                match confirmation {
                    Ok(Answer::Cut(CutAnswer::Done)) => {}
                    Ok(_) => void = Some(failure_of_shard(descriptor, "went on too early")),
                    Err(error) => void = Some(failure_of_shard(descriptor, error)),
                }
            }
        }
        void.map_or(Ok(shards), Err)
    }

    /// The shards of the whole key space. Fails if a node with a replica is too old to read the
    /// messages for backup points. A range that is moving to another shard counts as a shard of its
    /// own.
    pub(crate) fn all_shards(&self) -> Result<Vec<Descriptor>, BackupPointError> {
        let core = &self.core;
        core.refresh();
        let map = self.map();
        if !map.covers_all_keys() {
            return Err(BackupPointError::Void("not all shards are known here yet".to_owned()));
        }
        let descriptors = map.pieces().iter().map(|piece| Descriptor {
            range: piece.range.clone(),
            ..Descriptor::clone(&piece.descriptor)
        });
        let descriptors: Vec<Descriptor> = descriptors.collect();
        for replica in descriptors.iter().flat_map(|descriptor| &descriptor.replicas) {
            let reads = core.transport.reads(replica.node);
            if replica.node != core.options.node && reads.is_some_and(|reads| reads < FORMAT_10) {
                return Err(BackupPointError::OlderRelease(replica.node));
            }
        }
        Ok(descriptors)
    }
}

fn failure_of_shard(shard: &Descriptor, reason: impl std::fmt::Display) -> BackupPointError {
    BackupPointError::Void(format!("shard {}: {reason}", shard.group))
}

impl BackupPoint {
    /// The shards in key order, each with its leader's reply to the `Pin` step.
    pub fn shards(&self) -> &[(Descriptor, PinnedShard)] {
        &self.shards
    }

    /// The shards that the backup point leaves out, so that it has none of their rows.
    pub fn missing(&self) -> &[Descriptor] {
        &self.missing
    }

    /// Upper bound on how long any shard held writes back for this backup point.
    pub fn held(&self) -> Duration {
        self.held
    }

    /// Releases the pinned rows. Returns when every node has acknowledged that or timed out.
    pub async fn end(mut self) {
        let shards = std::mem::take(&mut self.shards);
        self.replicas().ask_all(&shards, CutStep::Release).await;
    }

    /// Releases the pinned rows of the shard at index `at`.
    #[doc(hidden)]
    pub async fn release(&self, at: usize) {
        self.replicas().ask_all(&self.shards[at..=at], CutStep::Release).await;
    }

    /// Reads the record of the shard at index `at` of `shards()`.
    ///
    /// # Errors
    ///
    /// As [`BackupPoint::chunk`].
    pub async fn record(&self, at: usize) -> Result<Bytes, BackupPointError> {
        match self.ask_with_retries(at, CutStep::Record).await? {
            CutAnswer::Record(record) => Ok(record),
            _ => Err(self.over(at)),
        }
    }

    /// Reads pinned rows after the key `after` from the shard at index `at`: as many as fit into
    /// `bytes_max`, and at least one. Rows with a version below `since` are counted instead of
    /// returned.
    ///
    /// # Errors
    ///
    /// [`BackupPointError`] if the rows are no longer pinned, or their node cannot be reached.
    pub async fn chunk(
        &self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
        bytes_max: u32,
    ) -> Result<PinnedChunk, BackupPointError> {
        match self.ask_with_retries(at, CutStep::Chunk { after, since, bytes_max }).await? {
            CutAnswer::Chunk(chunk) => Ok(chunk),
            _ => Err(self.over(at)),
        }
    }

    fn over(&self, at: usize) -> BackupPointError {
        let (descriptor, pinned) = &self.shards[at];
        BackupPointError::Over { group: descriptor.group.0, node: pinned.node }
    }

    /// Sends `step` to the node that pinned the shard, and retries for about twenty seconds at
    /// most.
    async fn ask_with_retries(&self, at: usize, step: CutStep) -> Result<CutAnswer, RouteError> {
        let (descriptor, pinned) = &self.shards[at];
        let mut pause = PAUSE_MIN;
        let mut attempt = 1;
        loop {
            match self.replicas().ask(descriptor, pinned.node, step.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error)
                    if attempt == CHUNK_ATTEMPTS
                        || self.core.environment.after(pause).await.is_err() =>
                {
                    return Err(error);
                }
                Err(_) => {}
            }
            attempt += 1;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Spawns a task that sends keep-alives for the pinned rows to all shards until the backup
    /// point is dropped.
    fn keep(&self) {
        let (core, id) = (self.core.clone(), self.id);
        let shards = Arc::downgrade(&self.shards);
        self.core.spawn(async move {
            while core.environment.after(KEEP_INTERVAL).await.is_ok()
                && let Some(shards) = shards.upgrade()
            {
                // Ignore the replies: if a shard has released its rows, reading them will fail.
                PinnedReplicas { core: &core, id }.ask_all(&shards, CutStep::Keep).await;
            }
        });
    }

    fn replicas(&self) -> PinnedReplicas<'_> {
        PinnedReplicas { core: &self.core, id: self.id }
    }
}

/// Sends steps to the replicas of a [`BackupPoint`] without keeping the backup point alive.
struct PinnedReplicas<'a> {
    core: &'a Arc<RouterCore>,
    id: u64,
}

impl PinnedReplicas<'_> {
    /// Sends `step` to all pinning replicas concurrently, and ignores the replies.
    async fn ask_all(&self, shards: &[(Descriptor, PinnedShard)], step: CutStep) {
        let ask = |(descriptor, pinned): &(Descriptor, PinnedShard)| {
            let (descriptor, node, step) = (descriptor.clone(), pinned.node, step.clone());
            async move { drop(self.ask(&descriptor, node, step).await) }
        };
        join_all(shards.iter().map(ask)).await;
    }

    /// Sends `step` directly to the replica on `node`, whether or not it is still the leader.
    async fn ask(
        &self,
        descriptor: &Descriptor,
        node: NodeId,
        step: CutStep,
    ) -> Result<CutAnswer, RouteError> {
        let core = self.core;
        let (group, epoch) = (descriptor.group, descriptor.epoch);
        let timeout = match step {
            CutStep::Chunk { .. } | CutStep::Record => CHUNK_TIMEOUT,
            _ => STEP_TIMEOUT,
        };
        let operation = Operation::Cut { cut: self.id, range: descriptor.range.clone(), step };
        let now = core.environment.now();
        let terms = RequestParams {
            kind: operation.kind(),
            origin: Origin::default(),
            consistency: Consistency::Local,
            entered: now,
            sent: now,
            deadline: now + timeout,
            is_meta: false,
        };
        // Writes that are held back for the backup point may exhaust the memory budget, so this
        // request must not wait for admission.
        let permit = attempt::readmit(core, &operation, Some(group));
        let (prepared, reply) =
            attempt::prepare(core, operation, &terms, Destination { node, group, epoch }, permit);
        match prepared {
            Attempt::Local(request) => core.lanes.submit(request),
            Attempt::InProcess { node, request } => core.submit_in_process(node, request),
            Attempt::Remote { node, id, message } => {
                let report = core.transport.send(node, vec![message]);
                if !report.refused_requests.is_empty() {
                    core.forwards.retract(id);
                    return Err(RouteError::NoLeader { group: Some(group) });
                }
            }
        }
        match reply.await {
            Ok(Ok(Answer::Cut(answer))) => Ok(answer),
            Ok(Err(Refusal::GroupNotFound)) => Ok(CutAnswer::Over),
            Ok(Err(Refusal::Busy { retry_after })) => Err(RouteError::Busy { retry_after }),
            Ok(Err(Refusal::Storage(text))) => Err(RouteError::Storage(text)),
            Ok(Err(Refusal::Corrupt(text))) => Err(RouteError::Corrupt(text)),
            Ok(_) => Err(RouteError::Timeout { maybe_committed: false }),
            Err(_) => Err(RouteError::Shutdown),
        }
    }
}

impl Drop for BackupPoint {
    fn drop(&mut self) {
        if !self.shards.is_empty() {
            let (core, id, shards) = (self.core.clone(), self.id, self.shards.clone());
            self.core.spawn(async move {
                PinnedReplicas { core: &core, id }.ask_all(&shards, CutStep::Release).await;
            });
        }
    }
}

impl std::fmt::Debug for BackupPoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupPoint").field("shards", &self.shards.len()).finish_non_exhaustive()
    }
}

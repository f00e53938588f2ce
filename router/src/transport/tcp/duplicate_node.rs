//! Decides which process is the real node when two of them claim the same node id.
//!
//! A *start* is one run of a node's process on its data directory. A copy of a directory has the id and the peer addresses
//! of its original, and may have been started more often, so counters cannot tell which one is real. The rule is that a
//! start which is alive wins. Before a node admits a new start of a peer, it checks whether the known start is alive:
//!
//! * by its connections, which carry bytes at least once a second ([`ActivityCounter`]);
//! * by an inquiry at the peer's address, which the known start would answer itself;
//! * by inquiries to the other nodes, which may be connected to it.
//!
//! Only then does it ask the new start whether its directory remembers the earlier starts ([`OwnStartHistory`]). If it does not,
//! the directory has lost votes and log entries, and its replicas must be replaced.
//!
//! Invariants:
//!
//! * A node announces the start that it is about to admit before it asks the others. So if two starts appear at the same
//!   time at different nodes, at most one is admitted.
//! * Once a new start is admitted, no message of the previous one is accepted.
//! * While a live node has not answered an inquiry, no start is admitted, for up to [`ANSWER_AWAITED`].
//! * Otherwise a decision takes little more than a second. At most one decision per peer is in progress.
//!
//! What is absent: protection for a node that is partitioned from the others and reaches only the copy. It admits the copy.
//!
//! [`OwnStartHistory`]: crate::transport::OwnStartHistory

use super::core::{StartStanding, TransportCore};
use super::peers::Peer;
use crate::transport::start_history::{Start, compare};
use crate::transport::tls::{Stream, Tls};
use crate::transport::wire::handshake::{
    HandshakeError, Identity, Kind, read_greeting, write_greeting,
};
use crate::transport::wire::inquiry::{Finding, Inquiry};
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{FORMAT_19, FRAMES_NEWEST, Format, NodeId};
use futures_util::future::{BoxFuture, FutureExt, try_join_all};
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// For this long after its own start, a node also sends inquiries to peers that it is not connected
/// to.
const RECENT_START: Duration = Duration::from_secs(10);
/// How long the refusal of a start is cached for its next connection attempts.
const VERDICT_VALID: Duration = Duration::from_secs(1);
/// The longest time for which a live node that does not answer inquiries blocks the admission of
/// another node's start. A live node may be unable to accept connections.
const ANSWER_AWAITED: Duration = Duration::from_secs(30);

/// Guard that marks a start as about to be admitted. Dropping it clears the mark, because the
/// handshake may be cancelled at any moment, and the next start must not be refused for an
/// abandoned one.
struct Candidacy<'a>(&'a Mutex<Option<Start>>);

impl<'a> Candidacy<'a> {
    fn begin(candidate: &'a Mutex<Option<Start>>, start: Start) -> Candidacy<'a> {
        *candidate.lock() = Some(start);
        Candidacy(candidate)
    }
}

impl Drop for Candidacy<'_> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// How to send an inquiry to the new start of a peer.
pub(super) enum InquiryChannel<'a> {
    /// The peer has dialed this node: use its connection, before the welcome.
    Caller(&'a mut Stream),
    /// This node has dialed the peer: open another connection to this address.
    Called(&'a str),
}

impl TransportCore {
    /// Admits the start with which a peer connects, or fails with the reason. Returns the counter
    /// in which the connection records its activity.
    pub(super) async fn admit(
        &self,
        peer: &Peer,
        who: Identity,
        reads: Format,
        way: InquiryChannel<'_>,
    ) -> Result<Arc<ActivityCounter>, HandshakeError> {
        let starts = &self.options.starts;
        if starts.has_met(who.node, who.start) {
            return Ok(peer.live_starts.activity(who.start));
        }
        let mut verdict = peer.live_starts.verdict.lock().await;
        if !starts.has_met(who.node, who.start) {
            if let Some((at, start, address)) = &*verdict
                && *start == who.start
                && at.elapsed() < VERDICT_VALID
            {
                return Err(HandshakeError::Rival { node: who.node, address: address.clone() });
            }
            let candidacy = Candidacy::begin(&peer.live_starts.candidate, who.start);
            let judged = self.judge_start(peer, who, reads, way).await;
            if judged.is_ok() {
                self.record(who).await;
                peer.end_readers_but(who.start);
            }
            drop(candidacy);
            if let Err(HandshakeError::Rival { address, .. }) = &judged {
                *verdict = Some((Instant::now(), who.start, address.clone()));
            }
            judged?;
        }
        Ok(peer.live_starts.activity(who.start))
    }

    /// Checks a new start of `who` against the starts that were seen before.
    async fn judge_start(
        &self,
        peer: &Peer,
        who: Identity,
        reads: Format,
        way: InquiryChannel<'_>,
    ) -> Result<(), HandshakeError> {
        // A node that was never seen before has no other start.
        let Some(known) = self.options.starts.known(who.node) else { return Ok(()) };
        let mut inquiry = Inquiry { cluster_id: self.options.cluster_id, who, met: Vec::new() };
        if !planted(Mutation::AdmitRivals) {
            let met = self.find_rival(peer, &inquiry).await?;
            met.into_iter().flatten().for_each(|met| inquiry.add(met));
        }
        inquiry.add(known);
        if reads < FORMAT_19 {
            return Ok(inquiry
                .met
                .iter()
                .try_for_each(|met| compare(who.node, who.start, *met))?);
        }
        let finding = match way {
            InquiryChannel::Caller(stream) => exchange(stream, &inquiry).await?,
            InquiryChannel::Called(address) => ask(&self.options.tls, address, &inquiry).await?,
        };
        match finding {
            Finding::Good { .. } => Ok(()),
            Finding::Later => Err(HandshakeError::Forgetful { node: who.node }),
            Finding::Rival { address } => Err(HandshakeError::Rival { node: who.node, address }),
        }
    }

    /// Searches for another live start of `peer`, for little more than a second. Returns the starts
    /// of it that other nodes have seen.
    async fn find_rival(
        &self,
        peer: &Peer,
        inquiry: &Inquiry,
    ) -> Result<Vec<Option<Start>>, HandshakeError> {
        let (node, start) = (inquiry.who.node, inquiry.who.start);
        let rival = |address| HandshakeError::Rival { node, address };
        let time = self.liveness_window();
        let heard = async {
            match peer.live_starts.is_other_alive(start, time).await {
                true => Err(rival(peer.address())),
                false => Ok(None),
            }
        };
        let since = {
            let mut first = peer.live_starts.first_tried.lock();
            first.take_if(|(tried, _)| *tried != start);
            first.get_or_insert((start, Instant::now())).1
        };
        let peers = self.peers.load_full();
        let asked = peers.listed.values().filter(|other| self.may_know(other, node)).map(|other| {
            let address = other.address();
            async move {
                match self.ask_while_alive(other, &address, inquiry, since).await {
                    Some(Finding::Rival { address: place }) => {
                        Err(rival(if place.is_empty() { address } else { place }))
                    }
                    Some(Finding::Good { met }) => Ok(met),
                    // The node is unreachable, or runs an earlier release.
                    Some(Finding::Later) | None => Ok(None),
                }
            }
            .boxed()
        });
        let all: Vec<BoxFuture<'_, Result<Option<Start>, HandshakeError>>> =
            asked.chain([heard.boxed()]).collect();
        try_join_all(all).await
    }

    /// Sends the inquiry to `other`, and waits for as long as `other` shows activity, since it may
    /// be the only node that knows the original process. The handshake's timeout ends the wait, and
    /// with it this attempt.
    async fn ask_while_alive(
        &self,
        other: &Peer,
        address: &str,
        inquiry: &Inquiry,
        since: Instant,
    ) -> Option<Finding> {
        // The other node observes its connections for this long before it responds.
        let time = self.liveness_window();
        let mut asking = std::pin::pin!(ask(&self.options.tls, address, inquiry));
        loop {
            let before = other.live_starts.beats();
            if let Ok(answered) = timeout(time + time / 4, &mut asking).await {
                return answered.ok();
            }
            if other.live_starts.beats().iter().all(|beats| before.contains(beats)) {
                return None;
            }
            if since.elapsed() >= ANSWER_AWAITED {
                tracing::warn!(
                    address,
                    "a node lives, but answers no question about the start of another one"
                );
                return None;
            }
        }
    }

    /// True if `other` may know something about the starts of `node`: `other` is that node, or is
    /// probably reachable.
    fn may_know(&self, other: &Peer, node: NodeId) -> bool {
        let reads = other.reads();
        !other.address().is_empty()
            && (reads == 0 || reads >= FORMAT_19)
            && (other.node == node
                || other.outbox.is_connected()
                || self.started.elapsed() < RECENT_START)
    }

    /// The time within which every live connection receives something.
    pub(super) fn liveness_window(&self) -> Duration {
        let keep_alive = self.timing().keep_alive;
        keep_alive + keep_alive / 4
    }

    /// Stores the start of a node.
    async fn record(&self, who: Identity) {
        let starts = self.options.starts.clone();
        // Storing a start waits for the disk, and these threads have other work. Only one thread waits at a
        // time, so that repeated attempts of a peer do not occupy more threads while the disk hangs.
        let turn = starts.turn().await;
        let recorded = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            starts.record(who.node, who.start);
        });
        if recorded.await.is_err() {
            // The runtime is stopping, or the disk code has panicked. The handshake's timeout ends the attempt.
            std::future::pending().await
        }
    }

    /// Answers an inquiry about the starts of this node or of another node.
    pub(super) async fn find(&self, inquiry: Inquiry) -> Finding {
        let Inquiry { cluster_id, who, met } = inquiry;
        if cluster_id != self.options.cluster_id {
            return Finding::Good { met: None };
        }
        if who.node == self.me.node {
            return match who {
                who if who.incarnation != self.me.incarnation => Finding::Good { met: None },
                who if who.start != self.me.start => Finding::Rival { address: String::new() },
                _ if self.continues(met).await => Finding::Good { met: None },
                _ => Finding::Later,
            };
        }
        let peers = self.peers.load_full();
        let peer = peers.listed.get(&who.node).filter(|peer| peer.incarnation == who.incarnation);
        let Some(peer) = peer else { return Finding::Good { met: None } };
        let has_other_candidate =
            peer.live_starts.candidate.lock().is_some_and(|it| it != who.start);
        if has_other_candidate
            || peer.live_starts.is_other_alive(who.start, self.liveness_window()).await
        {
            return Finding::Rival { address: peer.address() };
        }
        Finding::Good { met: self.options.starts.known(who.node).filter(|met| *met != who.start) }
    }

    /// True if this node's directory remembers the starts `met`.
    async fn continues(&self, met: Vec<Start>) -> bool {
        let Some(lineage) = self.options.lineage.clone() else {
            return met.iter().all(|met| met.number < self.me.start.number);
        };
        tokio::task::spawn_blocking(move || lineage.continues(&met)).await.unwrap_or(false)
    }

    /// Records that a peer has welcomed this process, which proves that the process is not a
    /// duplicate.
    pub(super) fn was_welcomed(&self) {
        *self.outranked.lock() = StartStanding::Never;
    }

    /// Handles a refusal because another process with this node's id is alive. If no peer has ever
    /// welcomed this process, it is the copy and must exit. Otherwise it continues with the peers
    /// that accept it.
    pub(super) fn on_refused_as_duplicate(&self, reason: &str) {
        let mut outranked = self.outranked.lock();
        match *outranked {
            StartStanding::Never => {}
            StartStanding::NotYet => *outranked = StartStanding::Since(Instant::now()),
            StartStanding::Since(at) if at.elapsed() >= 2 * self.liveness_window() => {
                *outranked = StartStanding::Never;
                drop(outranked);
                self.inbound.is_outranked(reason);
            }
            StartStanding::Since(_) => {}
        }
    }
}

/// Sends `inquiry` to the node at `address`.
async fn ask(tls: &Tls, address: &str, inquiry: &Inquiry) -> Result<Finding, HandshakeError> {
    let mut stream = tls.dial(address).await?;
    exchange(&mut stream, inquiry).await
}

async fn exchange(stream: &mut Stream, inquiry: &Inquiry) -> Result<Finding, HandshakeError> {
    write_greeting(stream, Kind::Inquiry, FRAMES_NEWEST, &inquiry.encode()).await?;
    Finding::read(read_greeting(stream, 0).await?)
}

/// Polling interval for a peer's connections while a decision waits for activity on them.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Counts the activity of one start of a peer. Exists for as long as there is a connection with
/// that start.
#[derive(Debug)]
pub(crate) struct ActivityCounter {
    pub(super) start: Start,
    /// Incremented whenever anything is received.
    beats: AtomicU64,
}

impl ActivityCounter {
    /// Records that something was received.
    pub(crate) fn beat(&self) {
        self.beats.fetch_add(1, Relaxed);
    }
}

/// The starts of a peer that are connected, or about to be admitted.
#[derive(Debug, Default)]
pub(super) struct LiveStarts {
    counters: Mutex<Vec<Weak<ActivityCounter>>>,
    /// The start that is about to be admitted.
    pub(super) candidate: Mutex<Option<Start>>,
    /// The last start that was checked, and when it first tried to connect.
    pub(super) first_tried: Mutex<Option<(Start, Instant)>>,
    /// Locked during a decision. Holds the last refusal of a duplicate: its time, the refused
    /// start, and the address of the live start.
    pub(super) verdict: tokio::sync::Mutex<Option<(Instant, Start, String)>>,
}

impl LiveStarts {
    /// The activity counter of `start`, for use by a connection with that start.
    pub(super) fn activity(&self, start: Start) -> Arc<ActivityCounter> {
        let mut counters = self.counters.lock();
        counters.retain(|activity| activity.strong_count() > 0);
        if let Some(known) = counters.iter().filter_map(Weak::upgrade).find(|it| it.start == start)
        {
            return known;
        }
        let activity = Arc::new(ActivityCounter { start, beats: AtomicU64::new(0) });
        counters.push(Arc::downgrade(&activity));
        activity
    }

    /// The connected starts, each with the value of its activity counter.
    pub(super) fn beats(&self) -> Vec<(Start, u64)> {
        let counters = self.counters.lock();
        let connected = counters.iter().filter_map(Weak::upgrade);
        connected.map(|activity| (activity.start, activity.beats.load(Relaxed))).collect()
    }

    /// True if a start other than `start` is alive: it is still connected after `time`, and
    /// something was received from it meanwhile. The wait is needed because data that arrives
    /// immediately may predate the process's exit, which closes the connection.
    pub(super) async fn is_other_alive(&self, start: Start, time: Duration) -> bool {
        let beats = |activity: &Weak<ActivityCounter>| {
            activity.upgrade().map(|activity| activity.beats.load(Relaxed))
        };
        let others: Vec<(Weak<ActivityCounter>, Option<u64>)> = {
            let counters = self.counters.lock();
            let others =
                counters.iter().filter(|it| it.upgrade().is_some_and(|it| it.start != start));
            others.map(|activity| (activity.clone(), beats(activity))).collect()
        };
        let until = Instant::now() + time;
        while others.iter().any(|(activity, _)| activity.strong_count() > 0) {
            if Instant::now() >= until {
                return others.iter().any(|(activity, before)| {
                    let now = beats(activity);
                    now.is_some() && now != *before
                });
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }
}

//! Whether this node was removed from its cluster.
//!
//! The others refuse a node that was removed, and disconnect it. But one of them can be wrong: the address of a
//! node may lead to a copy of it, whose cluster has removed this node. So those that accept it count, too.
//!
//! What is absent: what a removed node does ([`Inbound::has_left`](crate::peer::Inbound::has_left)).

use super::core::TransportCore;
use super::peers::Peer;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// For this time after its start or a standstill, one node is enough to end a node that was given up with others. All that were lost
/// may have returned, and are a majority of the old cluster. One that has long served may have been given up by mistake.
const YOUNG: Duration = Duration::from_secs(60);

impl TransportCore {
    /// `peer` says that the cluster has recovered without this node.
    pub(super) fn was_given_up(&self, peer: &Peer, reason: &str) {
        if self.standstill.awake_for() >= YOUNG {
            return self.was_removed(peer, reason);
        }
        self.standstill.is_given_up.store(true, Relaxed);
        self.inbound.has_left(reason);
    }

    /// `peer` says that this node was removed from the cluster. Ends this node if most say so: all that it knows, or
    /// those that have answered after a while.
    pub(super) fn was_removed(&self, peer: &Peer, reason: &str) {
        peer.refuses_as_removed.store(true, Relaxed);
        let peers = self.peers.load();
        let refuses = |peer: &Peer| peer.refuses_as_removed.load(Relaxed);
        let refusing = peers.listed.values().filter(|it| refuses(it)).count();
        let accepts = |peer: &Peer| !refuses(peer) && peer.outbox.is_connected();
        let accepting = peers.listed.values().filter(|it| accepts(it)).count();
        let mut removed_since = self.removed_since.lock();
        if refusing <= accepting {
            *removed_since = None;
            return;
        }
        let since = *removed_since.get_or_insert_with(Instant::now);
        // After a start, the others may not have answered yet.
        let have_answered = since.elapsed() >= 2 * self.sign_of_life();
        drop(removed_since);
        if 2 * refusing > peers.listed.len() || have_answered {
            self.inbound.has_left(reason);
        }
    }
}

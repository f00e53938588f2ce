//! Refuses options that contradict each other, with error messages that say how to fix them.
//!
//! What is absent: checks of the options against the data directory and against other nodes.

use super::builder::Builder;
use super::node_options::{LOAD_PERIODS, ZONE_BYTES_MAX, segment_bytes_min};
use super::read_mode::ClockDrift;
use crate::error::Error;
use flotilla_router::cluster::membership::COPIES_MAX;
use std::collections::BTreeSet;

/// Maximum number of nodes of [`Builder::replicas`].
const REPLICAS_MAX: u64 = 9;

/// The reason why a list of founding nodes is unusable. The builder and the server's settings each
/// have their own message for the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FoundersFault<'a> {
    /// A single founder that has lost its directory would found a second cluster.
    Single,
    /// This address is listed twice, ignoring case.
    Twice(&'a str),
}

impl FoundersFault<'_> {
    /// The fault of this list; `None` if it has none, or is empty.
    pub fn of(founders: &[String]) -> Option<FoundersFault<'_>> {
        if founders.len() == 1 {
            return Some(FoundersFault::Single);
        }
        let mut seen = BTreeSet::new();
        let twice = founders.iter().find(|address| !seen.insert(address.to_ascii_lowercase()));
        twice.map(|address| FoundersFault::Twice(address))
    }
}

impl Builder {
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.check_nodes()?;
        self.check_founders()?;
        self.check_placement()?;
        self.check_limits()
    }

    fn check_placement(&self) -> Result<(), Error> {
        let (policy, [shortest, longest]) = (&self.options.placement, LOAD_PERIODS);
        if !(shortest..=longest).contains(&policy.period) {
            return refuse("load_period must be from a second to an hour");
        }
        if policy.replace_after < shortest {
            return refuse("replace_after must be at least a second");
        }
        if self.options.zone.len() > ZONE_BYTES_MAX {
            return refuse(format!("zone must have at most {ZONE_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// Checks the options that determine the cluster's nodes.
    fn check_nodes(&self) -> Result<(), Error> {
        if let Some(node) = self.peer_twice {
            return refuse(format!("node {node} is listed twice among the peers"));
        }
        if self.node_id == Some(0) || self.peers.contains_key(&0) {
            return refuse("node ids begin at 1");
        }
        let socket = self.listen.is_some() || self.listener.is_some();
        if self.listen.is_some() && self.listener.is_some() {
            return refuse("give either listen or peer_listener, not both");
        }
        if let Some(replicas) = self.replicas {
            if !(1..=REPLICAS_MAX).contains(&replicas) {
                return refuse(format!("replicas must be 1 to {REPLICAS_MAX}, not {replicas}"));
            }
            if socket || !self.peers.is_empty() || self.node_id.is_some() {
                return refuse(
                    "replicas puts all nodes into this process: it goes without node_id, listen \
                     and peers",
                );
            }
        }
        if !self.join.is_empty() && (!self.peers.is_empty() || self.replicas.is_some()) {
            return refuse(
                "a node that joins a cluster gets its id and the list of nodes there: leave out peers and replicas",
            );
        }
        if !self.join.is_empty() && !socket {
            return refuse(
                "a node that joins a cluster must listen for the other nodes: give listen",
            );
        }
        if !self.peers.is_empty() {
            if !socket {
                return refuse("a node with peers must listen for them: give listen");
            }
            match self.node_id {
                None => return refuse("a node with peers needs its node_id"),
                Some(node) if !self.peers.contains_key(&node) => {
                    return refuse(format!("node {node} is not listed among the peers"));
                }
                Some(_) => {}
            }
        }
        if let Some(copies) = self.options.copies
            && (copies.is_multiple_of(2) || copies > COPIES_MAX)
        {
            return refuse(format!("copies must be 1, 3, 5 or 7, not {copies}"));
        }
        Ok(())
    }

    /// Checks `founders` and `announce`.
    fn check_founders(&self) -> Result<(), Error> {
        let (founders, announced) = (&self.options.founders, &self.options.announced);
        if founders.is_empty() && announced.is_none() {
            return Ok(());
        }
        if !self.peers.is_empty() {
            return refuse(
                "peers has the addresses of all nodes already: leave out founders and announce",
            );
        }
        if self.listen.is_none() && self.listener.is_none() {
            return refuse(
                "a node with founders or announce must listen for the other nodes: give listen",
            );
        }
        let listens = self.listen.or_else(|| self.listener.as_ref()?.local_addr().ok());
        if announced.is_none() && listens.is_some_and(|address| address.ip().is_unspecified()) {
            return refuse(
                "a node with founders that listens on all addresses must know its own: give announce",
            );
        }
        match FoundersFault::of(founders) {
            Some(FoundersFault::Single) => refuse(
                "a single founder that lost its directory would found a second cluster: list three",
            ),
            Some(FoundersFault::Twice(twice)) => {
                refuse(format!("{twice} is listed twice among the founders"))
            }
            None => Ok(()),
        }
    }

    fn check_limits(&self) -> Result<(), Error> {
        let options = &self.options;
        if options.lanes == 0 {
            return refuse("lanes must be at least 1");
        }
        if options.key_bytes_max == 0 {
            return refuse("key_bytes_max must be at least 1");
        }
        let segment_bytes_min = segment_bytes_min(options.value_bytes_max);
        // The journal would have to grow a segment for a large entry, into space that was not
        // preallocated.
        if options.segment_bytes < segment_bytes_min && !self.is_temporary {
            return refuse(format!(
                "segment_bytes {} is too small for value_bytes_max {}: at least {segment_bytes_min}",
                options.segment_bytes, options.value_bytes_max
            ));
        }
        if options.heartbeat_interval.is_zero() {
            return refuse("heartbeat_interval must not be zero");
        }
        if options.election_timeout < options.heartbeat_interval * 2 {
            return refuse("election_timeout must be at least twice the heartbeat_interval");
        }
        if self.request_timeout.is_zero() {
            return refuse("request_timeout must not be zero");
        }
        if options.disk_stall_max.is_zero() || options.clock_skew_max.is_zero() {
            return refuse("disk_stall_max and clock_skew_max must not be zero");
        }
        if options.clock_drift_max > ClockDrift::MAX {
            return refuse("clock_drift_max must be at most 50 %");
        }
        if options.snapshot_bytes_per_second == 0 {
            return refuse("snapshot_bytes_per_second must be at least 1");
        }
        Ok(())
    }
}

pub(crate) fn refuse<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Options(why.into()))
}

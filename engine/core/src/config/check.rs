//! Refuses options that contradict each other, with error messages that say how to fix them, and warns
//! of other options outside their [`bounds`].
//!
//! What is absent: checks of the options against the data directory and against other nodes.

use super::bounds;
use super::builder::Builder;
use super::node_options::{ZONE_BYTES_MAX, segment_bytes_min};
use super::read_mode::ClockDrift;
use crate::error::Error;
use crate::options::Limits;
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
    pub(crate) fn check(&self, limits: Limits) -> Result<(), Error> {
        self.check_nodes()?;
        self.check_founders()?;
        self.check_placement()?;
        self.check_limits()?;
        for problem in self.out_of_bounds(limits) {
            tracing::warn!("an option is used although a server would refuse it: {problem}");
        }
        Ok(())
    }

    /// Describes the options that are accepted although they are outside their bounds.
    fn out_of_bounds(&self, limits: Limits) -> Vec<String> {
        let options = &self.options;
        let mut numbers = vec![
            ("key_bytes_max", options.key_bytes_max, bounds::KEY_BYTES),
            ("value_bytes_max", options.value_bytes_max, bounds::VALUE_BYTES),
            ("budget_bytes", options.budget_bytes, bounds::BUDGET_BYTES),
            ("memtable_bytes", options.memtable_bytes, bounds::MEMTABLE_BYTES),
            ("merged_memtable_bytes", options.merged_memtable_bytes, bounds::MERGED_MEMTABLE_BYTES),
            ("cache_bytes", options.cache_bytes as u64, bounds::CACHE_BYTES),
            ("segment_bytes", options.segment_bytes, bounds::SEGMENT_BYTES),
            ("log_retain_bytes", options.log_retain_bytes, bounds::LOG_RETAIN_BYTES),
            (
                "snapshot_bytes_per_second",
                options.snapshot_bytes_per_second,
                bounds::BYTES_PER_SECOND,
            ),
            ("verify_bytes_per_second", options.verify_bytes_per_second, bounds::BYTES_PER_SECOND),
            ("lanes", self.lanes.unwrap_or(1) as u64, 1..=bounds::LANES_MAX as u64),
            (
                "split_idle_percent",
                options.placement.idle_percent.into(),
                0..=bounds::IDLE_PERCENT_MAX.into(),
            ),
        ];
        // The data of a temporary engine needs no space for a repair.
        if !self.is_temporary {
            let reserve = options.disk_reserve_bytes;
            numbers.push(("disk_reserve_bytes", reserve, bounds::DISK_RESERVE_BYTES));
        }
        let mut problems = Vec::new();
        for (name, number, range) in numbers {
            if !range.contains(&number) {
                let (min, max) = range.into_inner();
                problems.push(format!("{name} {number} is out of range: {min} to {max}"));
            }
        }
        for (name, time, bound) in [
            ("election_timeout", options.election_timeout, bounds::ELECTION_TIMEOUT),
            ("checkpoint_age", options.checkpoint_age, bounds::CHECKPOINT_AGE),
            ("disk_stall_max", options.disk_stall_max, bounds::DISK_STALL),
            ("clock_skew_max", options.clock_skew_max, bounds::CLOCK_SKEW),
        ] {
            problems.extend(bound.problem(name, time));
        }
        if options.heartbeat_interval > bounds::heartbeat_interval_max(options.election_timeout) {
            problems.push("heartbeat_interval is more than a fifth of election_timeout".to_owned());
        }
        if options.budget_bytes < bounds::budget_bytes_min(limits.value_bytes_max) {
            problems.push("budget_bytes is less than twice value_bytes_max".to_owned());
        }
        problems
    }

    fn check_placement(&self) -> Result<(), Error> {
        let policy = &self.options.placement;
        bounds::LOAD_PERIOD.problem("load_period", policy.period).map_or(Ok(()), refuse)?;
        bounds::REPLACE_AFTER
            .problem("replace_after", policy.replace_after)
            .map_or(Ok(()), refuse)?;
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
                    "replicas puts all nodes into this process: leave out node_id, listen \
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
            && !bounds::permits_copies(copies)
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::time::Duration;

    fn builder() -> Builder {
        Builder::new(Path::new("unused"))
    }

    fn warnings(mut builder: Builder) -> Result<Vec<String>, Error> {
        let limits = builder.complete()?;
        builder.check(limits).map(|()| builder.out_of_bounds(limits))
    }

    #[test]
    fn defaults_are_within_their_bounds() {
        for builder in [builder(), Builder::temporary(), builder().memory_bytes(96 << 20)] {
            assert_eq!(warnings(builder), Ok(Vec::new()));
        }
    }

    #[test]
    fn what_only_servers_refuse_is_accepted_with_a_warning() {
        for (name, builder) in [
            ("heartbeat_interval", builder().heartbeat_interval(Duration::from_millis(150))),
            ("election_timeout", builder().election_timeout(Duration::from_secs(61))),
            ("checkpoint_age", builder().checkpoint_age(Duration::ZERO)),
            ("key_bytes_max", builder().key_bytes_max(1 << 20)),
            ("value_bytes_max", builder().value_bytes_max(61 << 20)),
            ("budget_bytes", builder().budget_bytes(1 << 20)),
            ("disk_reserve_bytes", builder().disk_reserve_bytes(0)),
            ("lanes", builder().lanes(257)),
        ] {
            let warnings = warnings(builder).unwrap();
            assert!(matches!(&warnings[..], [one] if one.starts_with(name)), "{warnings:?}");
        }
    }

    #[test]
    fn periods_of_the_placement_are_refused_with_their_bounds() {
        let short = Duration::from_millis(5);
        let refused = warnings(builder().load_period(short));
        assert_eq!(refused, refuse("load_period 5ms is out of range: 1s to 1h"));
        let refused = warnings(builder().replace_after(short));
        assert_eq!(refused, refuse("replace_after 5ms is too short: at least 1s"));
    }
}

//! Compares this node's wall clock with those of the other nodes. After a restart of all replicas
//! of a shard, the leader takes the time from the median. A node whose clock is far off leads no
//! shard until the clock is corrected.
//!
//! The reference is the median of all visible clocks, this node's included. So one wrong clock does not
//! affect the other nodes. Two nodes that disagree both continue, because neither knows which clock is
//! wrong.
//!
//! Invariant: the comparison changes nothing but the node's willingness to lead.
//!
//! What is absent: measuring the offsets (see the transport), and setting clocks.

use super::other_nodes::OtherNodes;
use flotilla_router::transport::Transport;
use flotilla_shard::effects::MEDIAN_ERROR_MS;
use flotilla_shard::{Lanes, supervise};
use prometheus::{IntGauge, Registry};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval between two comparisons.
const INTERVAL: Duration = Duration::from_secs(1);

/// Interval between comparisons after the start, until the clocks of most nodes are known. Leaders
/// wait for that.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);

/// Longest wait for the clocks of most nodes after the start: a shard may be available while most
/// nodes are down.
const MAJORITY_CLOCKS_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason shown when a node does not lead because of clock skew.
const CLOCK_OFF: &str = "its clock is far from those of the other nodes";

/// The running comparison. Stops when dropped.
pub(super) struct ClockWatch {
    task: JoinHandle<()>,
}

impl ClockWatch {
    /// Starts the comparison on the lanes' runtime.
    ///
    /// # Errors
    ///
    /// If `registry` already has a metric of this name.
    pub(super) fn start(
        skew_max: Duration,
        others: OtherNodes,
        transport: Arc<dyn Transport>,
        lanes: Lanes,
        registry: &Registry,
    ) -> Result<ClockWatch, prometheus::Error> {
        let off = IntGauge::new(
            "flotilla_clock_off",
            "1 while the node leads nothing because its clock is far from the others'.",
        )?;
        registry.register(Box::new(off.clone()))?;
        let skew_max_ms = i64::try_from(skew_max.as_millis()).unwrap_or(i64::MAX);
        let handle = lanes.handles()[0].clone();
        let halting = lanes.clone();
        let compare = async move {
            let (mut was_off, mut pause) = (false, FIRST_INTERVAL);
            let (begun, mut was_certain) = (Instant::now(), false);
            loop {
                let offsets: Vec<i64> = transport.clock_offsets().into_values().collect();
                let is_first = pause == FIRST_INTERVAL;
                let nodes = others.get().len() + 1;
                if offsets.len() >= nodes / 2
                    || (is_first && begun.elapsed() >= MAJORITY_CLOCKS_TIMEOUT)
                {
                    let [earlier, later] = middle(&offsets);
                    let is_certain = later.abs_diff(earlier) <= MEDIAN_ERROR_MS;
                    // Do not replace a reliable median with an uncertain one.
                    if is_certain || !was_certain {
                        lanes.set_wall_clocks([earlier, later]);
                    }
                    was_certain |= is_certain;
                    pause = INTERVAL;
                }
                let offset_ms = from_median(offsets);
                let is_off = offset_ms.abs() > skew_max_ms;
                if is_off != was_off {
                    was_off = is_off;
                    off.set(i64::from(is_off));
                    match is_off {
                        true => tracing::error!(offset_ms, "{CLOCK_OFF}: correct it"),
                        false => {
                            tracing::info!(offset_ms, "the clock agrees with the other nodes again")
                        }
                    }
                    lanes.set_may_lead(!is_off, CLOCK_OFF);
                }
                tokio::time::sleep(pause).await;
            }
        };
        let task = handle
            .spawn(supervise(compare, move || halting.halt("the comparison of clocks panicked")));
        Ok(ClockWatch { task })
    }
}

impl Drop for ClockWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The two median clocks relative to this node's, the earlier first. `offsets` are the other clocks minus
/// this node's.
fn middle(offsets: &[i64]) -> [i64; 2] {
    let mut all: Vec<i64> = offsets.iter().copied().chain([0]).collect();
    all.sort_unstable();
    [all[(all.len() - 1) / 2], all[all.len() / 2]]
}

/// This node's clock minus the median, in milliseconds. `offsets` are the other clocks minus this node's.
fn from_median(mut offsets: Vec<i64>) -> i64 {
    offsets.push(0);
    offsets.sort_unstable();
    let middle = offsets.len() / 2;
    let median = match offsets.len() % 2 {
        1 => offsets[middle],
        // Of the two median clocks, the one closer to this node's.
        _ => *offsets[middle - 1..=middle].iter().min_by_key(|offset| offset.abs()).expect("two"),
    };
    median.saturating_neg()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_find_the_same_median() {
        for (others, ahead) in [
            (&[][..], [0, 0]),
            (&[3_600_000], [0, 3_600_000]),
            (&[-3_600_000], [-3_600_000, 0]),
            (&[10, 3_600_000], [10, 10]),
            (&[-3_600_000, -3_599_000], [-3_599_000, -3_599_000]),
        ] {
            assert_eq!(middle(others), ahead, "others at {others:?}");
        }
    }

    #[test]
    fn only_a_clock_far_from_most_others_is_off() {
        for (others, off) in [
            (vec![], 0),
            (vec![5], 0),
            (vec![3_600_000], 0),
            (vec![10, 3_600_000], -10),
            (vec![-3_600_000, -3_599_000], 3_599_000),
            (vec![3_600_000, 3_601_000], -3_600_000),
            (vec![-5_000, 5_000], 0),
            (vec![4_000, 4_000, 4_000, 0], -4_000),
            (vec![4_000, 4_000, 1], -1),
        ] {
            assert_eq!(from_median(others.clone()), off, "others at {others:?}");
        }
    }
}

//! A node that is ready for a newer format, while another member may still go back to an older release.

use std::time::Duration;

use flotilla_router::cluster::upgrade::{Marks, Upgrade};
use flotilla_shard::{FORMAT_NEWEST, NodeId};

use crate::sim::judges::{Rule, Violation};

/// Node 2 runs the new release, but has not marked its directory.
///
/// # Errors
///
/// If node 1 uses the new format, which would shut out node 2 after a rollback.
pub fn a_member_has_no_mark_yet() -> Result<(), Violation> {
    let (old, now) = (Marks::default(), Duration::ZERO);
    let beside = |other| Upgrade::new(FORMAT_NEWEST, now, old, 1, false, [NodeId(other)]);
    let (mut first, second) = (beside(2), beside(1));
    first.receive(NodeId(2), second.report_for(NodeId(1)));
    while let Some(marks) = first.next(now) {
        if marks.risen > old.marked {
            let text = format!("format {} is used, and a member may still go back", marks.risen);
            return Err(Violation::new(Rule::Liveness, text));
        }
    }
    Ok(())
}

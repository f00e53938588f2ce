//! Two candidates in one term.

use flotilla_shard::raft::Event;

use super::trio::Trio;
use crate::sim::judges::{Rule, Violation};

/// Replica 2 has voted for itself, and then hears from the winner of that term.
///
/// # Errors
///
/// If its stored vote changes, so that it could vote a second time.
pub fn a_candidate_follows_its_rival() -> Result<(), Violation> {
    let mut trio = Trio::new(false);
    trio.step(1, Event::Campaign);
    trio.step(2, Event::Campaign);
    let before = trio.hard_state(2);
    trio.deliver_all();
    // A change of members makes each replica store its hard state again.
    trio.propose_members(1, [&[1, 2], &[1, 2, 3], &[]]);
    trio.deliver(&[(1, 2)]);
    let after = trio.hard_state(2);
    if after.term == before.term && after.vote != before.vote {
        return Err(Violation::new(
            Rule::HardState,
            format!("2 stores {after:?} after {before:?}"),
        ));
    }
    Ok(())
}

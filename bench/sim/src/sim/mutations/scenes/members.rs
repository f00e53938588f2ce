//! Membership changes: who must agree, and who may be needed until the change is committed.

use flotilla_shard::raft::{Event, Index};

use super::trio::Trio;
use crate::sim::judges::{Rule, Violation};

fn must_not_be_committed(trio: &Trio, before: Index, cause: &str) -> Result<(), Violation> {
    match trio.commit(1) > before {
        true => Err(Violation::new(Rule::CommittedIsKept, format!("replica 1 commits {cause}"))),
        false => Ok(()),
    }
}

/// Replica 1 proposes to become the only voter. Until replica 2 or 3 has the change, the two could
/// elect another leader.
///
/// # Errors
///
/// If replica 1 commits the change by itself.
pub fn the_old_voters_must_agree() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 1);
    let before = trio.commit(1);
    trio.propose_members(1, [&[1], &[1, 2, 3], &[]]);
    must_not_be_committed(&trio, before, "a change of voters without a majority of the old ones")
}

/// Replica 3 becomes a learner. Entries that only it and the leader have must not be committed.
///
/// # Errors
///
/// If such an entry is committed.
pub fn a_learner_does_not_count() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 1);
    trio.propose_members(1, [&[1, 2], &[1, 2, 3], &[3]]);
    trio.deliver_all();
    let before = trio.commit(1);
    trio.propose(1);
    trio.deliver(&[(1, 3), (3, 1)]);
    must_not_be_committed(&trio, before, "an entry by the acknowledgement of a learner")
}

/// Replica 1 proposes to become the only voter, and is deposed before any other replica has that
/// entry.
///
/// # Errors
///
/// If replica 1 still uses the truncated configuration, with which it could elect itself.
pub fn a_truncated_change_is_gone() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 1);
    trio.propose_members(1, [&[1], &[1, 2, 3], &[]]);
    trio.lose(1, 2);
    trio.lose(1, 3);
    trio.campaign_until_it_leads(2, &[(2, 3), (3, 2)]);
    trio.propose(2);
    trio.deliver_all();
    trio.heartbeat(2);
    trio.deliver_all();
    match trio.with(1, |raft, _| raft.configuration().is_joint()) {
        true => {
            let text = "replica 1 uses the members of an entry that its log does not have";
            Err(Violation::new(Rule::LogMatching, text))
        }
        false => Ok(()),
    }
}

/// Replica 1, the only voter, is replaced by replica 3, and only the log of 1 has the entry that
/// leaves joint consensus. Replica 3 cannot win against that log, so 1 must lead once more.
///
/// # Errors
///
/// If neither replica is elected.
pub fn a_leaving_replica_may_be_needed() -> Result<(), Violation> {
    let mut trio = Trio::under_1(false, 1);
    trio.propose_members(1, [&[1], &[1, 2, 3], &[3]]);
    trio.deliver_all();
    trio.heartbeat(1);
    trio.deliver_all();
    trio.propose_members(1, [&[3], &[1], &[]]);
    trio.deliver(&[(1, 3)]);
    // The joint configuration is committed; the entry that ends it is lost.
    trio.deliver_but_appends(3, 1);
    trio.lose(1, 3);
    let both = [(1, 3), (3, 1)];
    trio.step(3, Event::Campaign);
    trio.deliver(&both);
    trio.campaign_until_it_leads(1, &both);
    match trio.leads(1) || trio.leads(3) {
        true => Ok(()),
        false => Err(Violation::new(Rule::Liveness, "neither the old nor the new voter can lead")),
    }
}

//! The roles of a replica and the transitions between them.
//!
//! * `node`: a type for each role, and the transitions.
//! * `candidate`, `follower`, `leader`: the behaviour of each role.
//! * `elections`: when a replica campaigns, and the counting of votes.
//! * `old_copy`: election rules for a replica that was started from an old copy of its data.
//! * `transfer`: leadership transfer.
//! * `alone`: forced recovery from quorum loss.
//! * `random`: random election timeouts.

mod alone;
pub(crate) mod candidate;
pub(crate) mod elections;
pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod node;
pub(crate) mod old_copy;
pub(crate) mod random;
pub(crate) mod transfer;

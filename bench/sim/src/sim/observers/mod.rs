//! Translates the product's actions into observations for the [judges](super::judges), which know
//! none of the product's types.
//!
//! * [`replica`]: the journal writes of a replica, and its published state after each turn.
//! * [`applied_state`]: a replica's range, locks and collections after each applied entry.
//! * [`messages`]: votes and acknowledgements, at the moment when they leave a node.

pub mod applied_state;
pub mod messages;
pub mod replica;

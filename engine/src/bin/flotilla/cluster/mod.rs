//! x

pub mod membership;
pub mod node;
pub mod placement;
pub mod shard;
pub mod status;
pub mod upgrade;

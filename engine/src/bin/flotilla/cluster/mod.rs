//! Commands that show and change a running cluster through its admin ports: `status`, `node`, `shard`, `placement`,
//! `upgrade` and `verify`.

pub mod membership;
pub mod node;
pub mod placement;
pub mod shard;
pub mod status;
pub mod upgrade;
pub mod verify;

//! What a replica keeps, by subject. What it does with that is in the file or folder of the same subject
//! beside this one.

pub mod calls;
pub mod cuts;
pub mod expiring;
pub mod freshness;
pub mod handing;
pub mod happenings;
pub mod inspector;
pub mod locking;
pub mod membership;
pub mod quiescence;
pub mod raising;
pub mod row_checks;
pub mod snapshots;
pub mod sweeping;
pub mod waiters;
pub mod watchers;

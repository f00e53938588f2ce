//! Storage of a node: one journal and one redb file for all groups.
//!
//! * [`journal`]: the shared write-ahead log. Entries that it has reported durable survive a crash.
//! * [`store`]: memtables above redb. The journal may drop entries that a checkpoint contains.
//! * [`pages`]: the names of the rows of large collections, and their place in the store.
//! * [`fs`]: the interface to the operating system; [`sim`] implements it on a simulated disk.
//!
//! Everything here is synchronous. Threads are thin shells around values that a simulation can
//! drive step by step. What is absent: consensus (terms are uninterpreted labels here), the
//! network, actors, async runtimes.
#![forbid(unsafe_code)]

pub mod fs;
pub mod ids;
pub mod journal;
mod page_names;
pub mod pages;
#[doc(hidden)]
pub mod platform;
pub mod range;
pub mod sim;
pub mod store;

pub use ids::GroupId;
pub use range::KeyRange;

//! Checks recorded results against the guarantees of the store.
//!
//! The checkers are in `bench/sim`, because the simulator uses them too. [`history`] connects them to the load driver.

pub mod history;

pub use flotilla_sim::judge::{check, ledger, linearizable, register, serializable};

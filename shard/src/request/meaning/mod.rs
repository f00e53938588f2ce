//! The meaning of messages that travel in the form of older ones.
//!
//! Programs match on all variants of [`Operation`](super::Operation), [`Answer`](super::Answer) and
//! [`Refusal`](super::Refusal), and nodes of earlier releases decode only those. So these enums gain no variants, and a new
//! message borrows the form of an old one. Only this module recognizes the borrowed forms: replicas and routers match on
//! [`Purpose`] and [`Directive`]. A further message needs a variant there, and a row here.
//!
//! | meaning | travels as | since format |
//! | --- | --- | --- |
//! | [`Purpose::ReadPoint`] | a step of a backup | 20 |
//! | [`Purpose::LockedPage`], backwards | a step of a backup | 20 |
//! | [`Purpose::CountSlice`] and its answer | a page (`count_slice`) | 21 |
//! | a parcel | a batch or a read of several keys, with a mark (`parcel`) | 21 |
//! | [`Directive::Deferred`] | `Busy` for one or two nanoseconds | any |
//! | [`Directive::PassedBack`] | the outcome `Locked` of a call | 19 |
//! | [`Directive::NoInterpreter`] | `Storage` with a fixed text | any |
//! | [`Directive::Dissolved`] | the refusal `Locked` of a parcel | 21 |

mod count_slice;
mod directive;
mod parcel;
mod purpose;

pub(crate) use directive::PASSED_BACK;
pub use directive::{DEFERRED, DEFERRED_FOR_REPLY, DISSOLVED, Directive, NO_INTERPRETER};
pub use purpose::{BackupStep, Purpose};

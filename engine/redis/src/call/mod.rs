//! Commands that the leader of their keys' shard executes, as it does scripts: those of collections, and others that
//! compute.
//!
//! Such a command is a plain function over a [`Run`]. It sees the rows of one moment, and works unchanged alone, in a
//! transaction, in a script and over several shards. It may be run several times, of which one counts.
//!
//! | file | subject |
//! | --- | --- |
//! | `plan` | from the client's request to a call |
//! | `run` | what a command can do |
//! | `rows` | where collections find their pages, within the limits of a command |
//! | `blocking` | how long a command would wait |

mod attempt;
mod blocking;
mod events;
mod parts;
mod pipeline;
mod plan;
mod request;
mod rows;
mod run;
mod threads;

pub use blocking::{Blocking, timeout_ms, timeout_seconds};
pub use plan::plan;
pub use rows::{Abort, Access, Collection, Done, Stop};
pub use run::{Effects, Event, Found, Run};

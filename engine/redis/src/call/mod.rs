//! Calls: requests that the leader of a shard executes, instead of every replica.
//!
//! A call holds a collection command, a Lua script, a transaction that contains one of these, or a batch of pipelined
//! requests. The leader runs it on a snapshot of the shard's rows, on a thread of its own, and proposes the rows that it has
//! written together with the reply. Followers only apply these rows. If a row that the call has read changes before the entry
//! is applied, the leader runs the call again (`flotilla_shard::calls`).
//!
//! ```text
//! client's node                        shard's leader
//! commands::call ──CallRequest──> call_runner ──> Execution ──> commands::dispatch ──> handler(&mut Run)
//!                                      └──> lua ──────┘ (redis.call)
//! ```
//!
//! This folder knows neither Lua nor the command table. Both use it, and `call_runner` connects the three.
//!
//! | file | subject |
//! | --- | --- |
//! | `request` | the bytes of a call and of its answer |
//! | `execution` | the state of one call at the leader |
//! | `run` | what the handler of a collection command can do |
//! | `rows` | reading pages within the limits of a command, and the ways in which a command fails |
//! | `events` | keyspace events |
//! | `attempt` | a call for a blocking command |
//! | `pipeline` | a call for several pipelined requests |
//!
//! Invariants:
//!
//! * A call may run several times, so it has no effect but its writes, its reply and the messages in its answer.
//! * A call that is aborted writes nothing, and executes no further command.

mod attempt;
mod events;
mod execution;
mod pipeline;
mod request;
mod rows;
mod run;

pub use attempt::{Attempt, AttemptResult};
pub use events::{execute_with_events, may_notify};
pub use execution::{Dispatch, Execution};
pub use pipeline::{
    PipelineEntry, decode_answer, decode_results, execute_pipeline, omit_repeated_sources,
};
pub use request::{CallAnswer, CallPart, CallRequest, Script};
pub use rows::{Abort, Collection, RowAccess, RunError, RunResult};
pub use run::{Blocking, Run, StoredValue};

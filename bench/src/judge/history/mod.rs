//! Histories: the operations of all clients, with results and times.
//!
//! `bench/sim/src/judge/history/mod.rs` describes their file. [`driver`] records the operations of a benchmark.

pub mod driver;

pub use driver::DriverRecorder;
pub use flotilla_sim::judge::history::{
    Action, HistoryError, HistorySummary, Invocation, Line, LineError, RecordError, Recorder,
    Response, Sample, Token, line, read, record, sample, text,
};

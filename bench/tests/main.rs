//! Tests of the harness from outside, of its checkers, and of the repository's rules.

mod forced_recovery;
mod judge;
mod lent_space;
mod linearizable;
mod scale;
mod serializable;
mod simulation;
mod size;
mod spec_trace;
mod tidy;

//! Limits that all connections of a server share, so that no client takes the memory or the threads that others need.
//!
//! | file | subject |
//! | --- | --- |
//! | `accounting` | the memory of unsent replies in the node's budget, and clients that have stopped reading |
//! | `large_requests` | how many large requests may be arriving at a time |
//! | `throttle` | pauses for connections whose requests are refused |
//!
//! Each file has a handle that one connection owns. `connection` asks these handles before it reads or starts a request.

pub mod accounting;
pub mod large_requests;
pub mod throttle;

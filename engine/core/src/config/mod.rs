//! The settings that a program can choose before an engine starts: the
//! [`Builder`](builder::Builder), its defaults and its checks.
//!
//! | file | subject |
//! | --- | --- |
//! | `builder` | the options of the engine as a whole |
//! | `node_options` | the options of one node, with their setters |
//! | `bounds` | the supported range of each option, for the builder and for servers |
//! | `check` | refuses options that contradict each other, and warns of those out of bounds |
//! | `read_mode` | leases or ReadIndex, and the clock drift that leases tolerate |
//! | `memory_sizes`, `memory_limit` | default sizes, derived from the memory that the process may use |
//! | `memory_bound` | the one setting that lowers all these sizes |
//! | `procedure_code` | a registered procedure, without its types |
//! | `credentials` | reads certificates and passwords from files |
//! | `temporary` | small defaults and a self-deleting directory, for tests |
//!
//! What is absent: starting the engine (`start`), and configuration files, which belong to the server.

#[doc(hidden)]
pub mod bounds;
pub(crate) mod builder;
pub(crate) mod check;
pub(crate) mod credentials;
mod memory_bound;
mod memory_limit;
pub(crate) mod memory_sizes;
pub(crate) mod node_options;
pub(crate) mod procedure_code;
pub(crate) mod read_mode;
pub(crate) mod temporary;

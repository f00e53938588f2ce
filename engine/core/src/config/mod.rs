//! x

pub(crate) mod builder;
pub(crate) mod check;
pub(crate) mod credentials;
mod memory_limit;
pub(crate) mod memory_sizes;
pub(crate) mod node_options;
pub(crate) mod read_mode;
pub(crate) mod temporary;

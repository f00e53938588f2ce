//! The values that describe a cluster, with their encodings, and a node's cache of them.
//!
//! The transport carries these values, the data path reads them, and the control plane changes them. They form a layer of
//! their own because the control plane in turn uses the transport and the data path. [`crate::cluster`] exports them,
//! each beside the logic that changes it.
//!
//! | file | value | authoritative copy |
//! | --- | --- | --- |
//! | `bootstrap_record` | the cluster's id, first nodes and first shards | every data directory |
//! | `node_list`, `user_list`, `group_list` | nodes, users, ids of Raft groups | one row each in the meta group |
//! | `machine_names` | the names that state machines have had | one row each in the meta group |
//! | `cells` | the sets of nodes that hold shards together | the bootstrap record, then a row in the meta group |
//! | `load_stats` | sizes and load of shards and nodes | the node that measures them |
//! | `order` | what the planner asks of a shard's leader | none: the planner repeats them |
//! | `format_report` | a node's state in an upgrade | that node |
//! | `abandoned` | the shards without keys and without a quorum | none: they follow from the members of all shards |
//! | `cluster_view` | this node's cache of the lists, the statistics and the members of all shards | |
//!
//! What is absent: IO, and all decisions except how cells are formed.

pub(crate) mod abandoned;
pub(crate) mod bootstrap_record;
pub(crate) mod cells;
pub(crate) mod cluster_view;
pub(crate) mod format_report;
pub(crate) mod group_list;
pub(crate) mod load_stats;
pub mod machine_names;
pub(crate) mod node_list;
pub(crate) mod order;
pub(crate) mod user_list;

//! Ensures that a node id stands for one data directory with one unbroken history.
//!
//! Raft is safe only if a node never forgets a vote or an acknowledged entry. Operators can break that by copying,
//! restoring or losing a directory. Each case has its own defence:
//!
//! | case | file | response |
//! | --- | --- | --- |
//! | a copy starts while the original runs | [`duplicate_node`] | the copy refuses to start |
//! | an older copy replaces the directory | [`stale_directory`] | its replicas stop voting until they are replaced |
//! | the first node lost its directory, and founded a new cluster | [`lost_directory`] | it serves no clients |
//! | the previous process is still stopping | [`takeover`] | the new one waits for the directory and the port |
//!
//! A stale directory is recognized by its starts. Each directory records its own ([`start_history`]) and the last one that
//! it has seen of each peer ([`peer_starts`]). A directory that lacks a start which a peer has seen is stale, and
//! [`stale_replicas`] records which of its replicas are affected.
//!
//! What is absent: the file `node` with the id and the incarnation (`data`), and the handshake in which nodes exchange
//! their starts (the router).

pub(crate) mod duplicate_node;
pub(crate) mod lost_directory;
pub(crate) mod peer_starts;
pub(crate) mod stale_directory;
pub(crate) mod stale_replicas;
pub(crate) mod start_history;
pub(crate) mod takeover;

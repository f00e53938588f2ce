//! The router with three nodes in one process.

mod attempts;
mod cursors;
mod handovers;
mod once;
mod over_shards;
mod parcels;
mod reads;
mod restores;
mod silent_nodes;
mod world;

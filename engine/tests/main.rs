//! The engine from the outside: embedded in programs, as a server, and as a command.

mod abandoned_shards;
mod across_shards;
mod admin;
#[cfg(feature = "server")]
mod adoption;
mod backup;
mod cells;
#[cfg(feature = "server")]
mod certificates;
mod cli;
mod cold_reads;
mod config;
#[cfg(feature = "server")]
mod console;
mod disks;
mod embedded;
mod embedded_api;
mod embedded_batches;
mod embedded_begin;
mod embedded_buffers;
mod embedded_client;
mod embedded_cluster;
mod embedded_collections;
mod embedded_damage;
mod embedded_ends;
mod embedded_expiry;
mod embedded_lifecycle;
mod embedded_load;
mod embedded_locks;
mod embedded_long_scans;
mod embedded_members;
#[cfg(target_os = "linux")]
mod embedded_memory;
mod embedded_parcels;
#[cfg(target_os = "linux")]
mod embedded_places;
mod embedded_procedures;
mod embedded_reads;
mod embedded_replicated;
#[cfg(target_os = "linux")]
mod embedded_resources;
#[cfg(feature = "server")]
mod embedded_snapshots;
mod embedded_transactions;
mod embedded_watches;
#[cfg(feature = "server")]
mod examples;
mod full_disk;
mod journal_flips;
mod key_estimates;
mod kit;
mod leases;
// Windows may refuse to delete or move what is open.
#[cfg(unix)]
mod lost_files;
mod meeting;
mod nodes;
mod old_copies;
#[cfg(all(feature = "server", target_os = "linux"))]
mod pages;
mod placement;
#[cfg(feature = "server")]
mod protection;
mod rdb;
#[cfg(feature = "server")]
mod recover;
#[cfg(feature = "server")]
mod released;
mod resp;
mod resp_blocking;
mod resp_bounded;
mod resp_chores;
mod resp_cluster;
mod resp_collections;
mod resp_contention;
mod resp_databases;
mod resp_edges;
mod resp_foreign_keys;
mod resp_large_collections;
mod resp_large_replies;
mod resp_limits;
mod resp_listeners;
mod resp_long_calls;
mod resp_lost_rights;
mod resp_nodes;
mod resp_notifications;
mod resp_parcels;
mod resp_pipelines;
mod resp_pubsub;
mod resp_range;
mod resp_redis;
mod resp_scans;
mod resp_script_guards;
mod resp_scripts;
mod resp_shards;
mod resp_sorted_sets;
mod retained_log;
mod server_ends;
mod shards;
#[cfg(feature = "server")]
mod strangers;
mod surface;
mod upgrade;
#[cfg(feature = "server")]
mod users;
#[cfg(feature = "server")]
mod verify;
#[cfg(all(feature = "server", target_os = "linux"))]
mod volumes;
#[cfg(feature = "server")]
mod web_pages;
#[cfg(feature = "server")]
mod zones;

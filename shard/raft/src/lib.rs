//! Raft consensus for one group, as a state machine without IO: events in, effects out.
//!
//! A [`Raft`] is one replica. It owns no thread, socket, file or clock: its caller passes in events
//! together with the time, and performs the effects that [`Raft::ready`] returns. The same events
//! at the same times give the same effects, so tests can replay whole groups exactly, and thousands
//! of groups share a few threads.
//!
//! ```text
//!             propose, read, step(Tick | Receive | Persisted | Fetched | ...)
//!  caller ─────────────────────────────────────────────────────────────────────> Raft
//!         <───────────────────────────────────────────────────────────────────── ready()
//!             persist (with a ticket), messages, apply, reads, fetch, snapshots, install, ...
//! ```
//!
//! In a turn, the caller passes in all events that have occurred, calls `ready` once, and performs
//! the effects. Events of one turn share their effects: a hundred proposals are one write and one
//! append to each follower.
//!
//! # Guarantees
//!
//! The five properties of the Raft paper (Ongaro and Ousterhout 2014, figure 3): at most one leader
//! per term; a leader only appends; logs that share an entry share everything before it; a leader
//! has everything that was committed before its term; no two replicas apply different entries at an
//! index. They hold for any behaviour of network and disks, as long as data that a disk reported
//! durable stays durable (a replica that may have lost data is opened as *suspect* and takes no
//! part). Beyond the paper:
//!
//! * Votes and acknowledgements wait inside the core until the write that they depend on is
//!   durable. All other messages are sent in parallel with writes. A leader's own disk counts as
//!   one voter.
//! * Each write has a ticket. A log position can be written twice with different content; only the
//!   current content counts as durable (see `log::persistence`).
//! * A read is confirmed by a round of heartbeats that started after the read (ReadIndex). Read ids
//!   and rounds are unique. A read that cannot be confirmed is refused, never dropped.
//! * A leader with a lease, a quorum's promise to vote for no other candidate, reads without such a
//!   round. This is safe while clock drift stays within a stated bound (see `quorum::lease`).
//! * Logs are compacted regardless of followers: one that needs compacted entries gets a snapshot.
//!   A snapshot is installed only after the intent to do so is durable, so that a crash at any
//!   point is harmless.
//! * A replica whose rows (its state machine) are lost still votes and acknowledges, but applies
//!   nothing until it has installed a snapshot. It campaigns only as a last resort, after eight
//!   election timeouts without a leader. If elected, it replicates its log and tries to transfer
//!   leadership; it steps down after an election timeout in any case.
//! * Voters change by joint consensus. Everything that depends on a quorum needs both majorities
//!   meanwhile (see `quorum::configuration`).
//! * [`Limits`] bound everything that can grow.
//! * Invalid messages are counted in [`Status::violations`] and dropped. Broken invariants of the
//!   core, and violations of the caller's side of the contract, are assertion failures.
//!
//! # Where to read
//!
//! | Place | Subject |
//! | --- | --- |
//! | `raft`, `event`, `ready` | the interface: events in, effects out |
//! | `receive` | validates messages and compares terms |
//! | `core` | state that survives a change of role |
//! | `role/` | follower, candidate, leader; elections and leadership transfer |
//! | `log/` | the log, its durable part, and the installation of snapshots |
//! | `replication/` | appends and probes to followers |
//! | `quorum/` | members and their majorities, reads, leases, quiescence |
//!
//! `docs/internals/consensus.md` describes the algorithm as a whole, `docs/contributing/pitfalls.md` known mistakes of
//! other implementations and the tests that guard against them.
//!
//! # What is absent
//!
//! The caller decides what a snapshot contains, how it is
//! transferred, and when to compact. Proposals and reads are not forwarded: the error names the
//! leader. The core knows no group ids, nodes, addresses or meaning of payloads, and does not retry
//! on behalf of clients.
#![forbid(unsafe_code)]

mod awaits;
mod core;
mod error;
mod event;
mod hard_state;
mod log;
mod message;
mod options;
mod quorum;
mod raft;
mod ready;
mod receive;
mod replication;
mod role;
mod status;
mod types;

pub use awaits::Awaits;
pub use error::{ConfigurationError, DecodeError, ProposeError, ReadError, RecoveryError};
pub use event::Event;
pub use hard_state::HardState;
pub use message::{AppendOutcome, Message};
pub use options::{Leases, Limits, Options, Recovered};
pub use quorum::configuration::Configuration;
pub use raft::Raft;
pub use ready::{Envelope, Fetch, Persist, ReadOutcome, Ready, RoleChange};
pub use status::{FollowerState, FollowerStatus, Status};
pub use types::{Entry, Index, Position, ReadId, ReplicaId, Role, Round, Term, Ticket, Time};

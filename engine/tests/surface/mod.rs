//! The interfaces that programs have relied on since commit 6954a67, and the check that they
//! remain.
//!
//! A program written for a release works with every later one: interfaces are added, never removed.
//! An outdated item stays beside its replacement, marked as deprecated.
//!
//! * [`api`], [`embedding`], [`operations`], [`own_logic`] and [`server`] are programs that use every public item of the crate with its types.
//!   The test is that they compile.
//! * The lists, `*.txt`, contain all other names that a program may use, one per line: flags,
//!   settings, metrics, fields of JSON, Redis commands, codes of errors, features of the crate. A
//!   test fails for every line that today's build no longer offers, and ignores new ones.
//!
//! At a release, `UPDATE=1 cargo test -p flotilla --test engine surface` adds new names to the
//! lists; it removes none. New public items are added to the programs by hand.
//!
//! The checks are as strict as programs need: a struct that the engine returns may get further
//! fields, as the programs match it with `..`; an enum that is not `non_exhaustive` may get no
//! further variant, because a `match` names them all; a trait that programs implement may get no
//! further method without a default.
//!
//! What is absent: the bytes of replies, which `resp/` checks, and data on disk.

mod api;
mod embedding;
mod operations;
mod own_logic;

#[cfg(feature = "server")]
mod admin;
#[cfg(feature = "server")]
mod backend;
#[cfg(feature = "server")]
mod cluster;
#[cfg(feature = "server")]
mod errors;
#[cfg(feature = "server")]
mod flags;
#[cfg(feature = "server")]
mod lists;
#[cfg(feature = "server")]
mod manifest;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod settings;

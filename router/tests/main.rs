//! Tests of the router through its public API.

mod bootstrap;
mod compat;
mod lobby;
mod peer;
mod route;
mod tls;
mod upgrade;

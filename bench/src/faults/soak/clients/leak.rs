//! A client that makes a correct server leak, to show that the run notices.
//!
//! Each step leaves behind a row, a connection, and a transaction that is never executed.

use std::net::SocketAddr;

use super::step::{Client, Problem, acknowledged, numbered_value};
use crate::clients::writers::REPLY_TIMEOUT;
use crate::load::connection::Connection;

/// The number of steps in the planned duration.
pub const STEPS: u32 = 1000;
const ROW_KIB: u64 = 512;
const TRANSACTION_BYTES: usize = 24 << 10;

pub struct Leak {
    server: SocketAddr,
    connections: Vec<Connection>,
}

impl Leak {
    pub fn new(server: SocketAddr) -> Leak {
        Leak { server, connections: Vec::new() }
    }
}

impl Client for Leak {
    const LOAD: &'static str = "the planted leak";

    async fn step(&mut self) -> Result<(), Problem> {
        let key = rand::random::<[u8; 16]>();
        let value = (0..ROW_KIB).map(numbered_value).collect::<Vec<_>>().concat();
        let mut connection = Connection::open(self.server, REPLY_TIMEOUT).await?;
        acknowledged(connection.set(&key, &value).await)?;
        for command in [&[&b"MULTI"[..]][..], &[b"SET", &key, &value[..TRANSACTION_BYTES]]] {
            acknowledged(connection.write(command, |_| Some(())).await.0)?;
        }
        self.connections.push(connection);
        Ok(())
    }
}

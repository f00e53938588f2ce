//! Finds free ports.
//!
//! The ports are below the kernel's ephemeral range. Otherwise the port of a killed node could be
//! assigned to a client before the node restarts, and a client that dials an unused port in that
//! range may even connect to itself.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::bail;
use rand::RngExt;

/// The ports to choose from. Linux's ephemeral range begins at 32768.
const PORTS: std::ops::Range<u16> = 12_000..32_000;

/// `count` different free loopback ports.
///
/// Another process may take a port before it is used; the server then fails to start with an error.
pub(crate) fn free_ports(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let begin = rand::rng().random_range(PORTS);
    let rotated = (begin..PORTS.end).chain(PORTS.start..begin);
    // Keep the listeners open until all ports are found, so that the ports differ.
    let held: Vec<TcpListener> = rotated
        .filter_map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok())
        .take(count)
        .collect();
    if held.len() < count {
        bail!("there are no {count} free ports in {PORTS:?}");
    }
    Ok(held.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ports_differ_and_are_free() {
        let ports = free_ports(9).unwrap();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 9);
        assert!(ports.iter().all(|address| PORTS.contains(&address.port())));
        assert!(TcpListener::bind(ports[0]).is_ok());
    }
}

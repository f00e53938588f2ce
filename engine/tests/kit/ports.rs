//! Ports that are known before a server listens on them, and that no other test or program gets.
//!
//! A port is reserved by a socket that is bound with `SO_REUSEADDR` and does not listen. Linux then gives the port to no
//! socket that asks for a free one, and refuses connections to it. A server that also sets `SO_REUSEADDR`, as
//! `std::net::TcpListener` does, can listen there, stop, and listen again. Other systems refuse that server, so there the ports
//! are taken in turn from below the range that the system hands out.

use socket2::{Domain, Socket, Type};
use std::cell::RefCell;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

thread_local! {
    static RESERVED: RefCell<Vec<Socket>> = const { RefCell::new(Vec::new()) };
}

/// Loopback addresses on which nothing listens. They stay reserved until the calling thread, that of the test, ends.
pub fn free_addresses<const COUNT: usize>() -> [String; COUNT] {
    super::prepare_process();
    if !cfg!(target_os = "linux") {
        return [(); COUNT].map(|()| next_unused_address());
    }
    [(); COUNT].map(|()| {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        RESERVED.with_borrow_mut(|reserved| reserved.push(socket));
        address.to_string()
    })
}

fn next_unused_address() -> String {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id() % 97 * 200;
    let ports = (0..1000).map(|_| 10_000 + (first + TAKEN.fetch_add(1, Relaxed)) % 20_000);
    let mut addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    addresses.find(|address| TcpListener::bind(address).is_ok()).expect("a port is free")
}

/// The port of `host:port`.
pub fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

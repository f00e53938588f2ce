//! A node's default ports, used when an address has no port.

/// Default port for Redis clients, used when an address has no port.
pub const RESP_PORT: u16 = 7001;
/// Default admin port, used when an address has no port.
pub const ADMIN_PORT: u16 = 7201;
/// Default peer port, used when an address has no port.
pub(super) const PEER_PORT: u16 = 7101;

/// Address for peers if neither `peer_addr` nor `peers` defines one.
pub const PEER_ADDR_DEFAULT: &str = "127.0.0.1:7101";

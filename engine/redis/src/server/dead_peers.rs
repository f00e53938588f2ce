//! Detects clients whose machine vanished while a reply was being sent to them.
//!
//! TCP keepalive works only on idle connections, and the kernel retransmits a reply for a quarter
//! of an hour before it gives up. The option for a shorter time (`TCP_USER_TIMEOUT`) also closes
//! connections of slow readers. The difference is whether the client's machine acknowledges
//! anything: Linux lists the number of unanswered retransmissions and probes of each connection.
//!
//! What is absent: systems other than Linux, where the kernel's own timeout applies.

use crate::clients::Clients;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the kernel's lists of connections are read while there are clients.
const INTERVAL: Duration = Duration::from_secs(15);

/// How long a client's machine may acknowledge nothing.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);

/// A reachable client has at most one unanswered packet, while its acknowledgement travels.
const UNANSWERED_MAX: u64 = 1;

/// The kernel's lists of connections.
const LISTS: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// Local and remote address.
type Addresses = (SocketAddr, SocketAddr);

/// Closes the connections of vanished clients, for as long as it is polled.
pub(super) async fn watch(clients: Arc<Clients>) {
    let mut unacknowledged = UnacknowledgedSockets::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if clients.len() == 0 {
            continue;
        }
        let Ok(unanswered) = tokio::task::spawn_blocking(unanswered).await else { return };
        let vanished = unacknowledged.note(unanswered, Instant::now());
        if vanished.is_empty() {
            continue;
        }
        let count =
            clients.kill(|client| vanished.contains(&(client.local_address, client.address)));
        if count > 0 {
            tracing::info!(count, "closing Redis clients that do not acknowledge their replies");
        }
    }
}

/// Connections with unanswered packets, and when each was first seen so.
#[derive(Default)]
struct UnacknowledgedSockets(HashMap<Addresses, Instant>);

impl UnacknowledgedSockets {
    /// Replaces the list by the connections that are unanswered `now`, and returns those that have
    /// been unanswered for too long.
    fn note(&mut self, unanswered: Vec<Addresses>, now: Instant) -> Vec<Addresses> {
        let since = |ends| (ends, self.0.get(&ends).copied().unwrap_or(now));
        self.0 = unanswered.into_iter().map(since).collect();
        let is_over = |since: &Instant| now.saturating_duration_since(*since) >= UNACKNOWLEDGED_MAX;
        self.0.iter().filter(|(_, since)| is_over(since)).map(|(ends, _)| *ends).collect()
    }
}

/// The connections of this machine with several unanswered packets.
fn unanswered() -> Vec<Addresses> {
    let lists = LISTS.iter().filter_map(|path| std::fs::read_to_string(path).ok());
    lists.flat_map(|list| list.lines().filter_map(unanswered_line).collect::<Vec<_>>()).collect()
}

/// The addresses of the connection in a line of such a list, if it is unanswered. The fields are:
/// number, local address, remote address, state, queues, timer, retransmissions, user, unanswered
/// probes, and more.
fn unanswered_line(line: &str) -> Option<Addresses> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (near, far) = (fields.next()?, fields.next()?);
    let repeated = u64::from_str_radix(fields.nth(3)?, 16).ok()?;
    let probes: u64 = fields.nth(1)?.parse().ok()?;
    (repeated.max(probes) > UNANSWERED_MAX).then_some((end(near)?, end(far)?))
}

/// Parses an address such as `0100007F:1F90`: words in the machine's byte order, then the port.
fn end(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |index: usize| {
        let digits = address.get(8 * index..8 * index + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    let address = match address.len() {
        8 => IpAddr::from(Ipv4Addr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let mut bytes = [0; 16];
            bytes.copy_from_slice(words.as_flattened());
            IpAddr::from(Ipv6Addr::from(bytes))
        }
        _ => return None,
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn lines_of_linux() {
        let line = |repeated: &str, probes: u32| {
            format!(
                "   3: 0100007F:1B59 0200007F:A3C2 01 000483E0:00000000 04:00000039 {repeated}     \
                 0        {probes} 62114 2 ffff9d5d 20 4 30 10 -1"
            )
        };
        let ends = ("127.0.0.1:7001".parse().unwrap(), "127.0.0.2:41922".parse().unwrap());
        for (repeated, probes, is_silent) in
            [("00000000", 0, false), ("00000001", 0, false), ("00000000", 1, false)]
                .into_iter()
                .chain([("0000000A", 0, true), ("00000000", 2, true)])
        {
            let found = unanswered_line(&line(repeated, probes));
            assert_eq!(found, is_silent.then_some(ends), "{repeated} {probes}");
        }
        let v6 = end("00000000000000000000000001000000:1B59").unwrap();
        assert_eq!(v6, "[::1]:7001".parse().unwrap());
        assert_eq!(unanswered_line("  sl  local_address rem_address   st tx_queue rx_queue"), None);
        assert_eq!(unanswered_line(""), None);
    }

    #[test]
    fn a_client_vanishes_after_a_minute_of_silence() {
        let ends = |port| (([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], port).into());
        let (mut unacknowledged, begun) = (UnacknowledgedSockets::default(), Instant::now());
        assert!(unacknowledged.note(vec![ends(1), ends(2)], begun).is_empty());
        // One connection is acknowledged again.
        assert!(unacknowledged.note(vec![ends(2)], begun + UNACKNOWLEDGED_MAX / 2).is_empty());
        assert_eq!(
            unacknowledged.note(vec![ends(1), ends(2)], begun + UNACKNOWLEDGED_MAX),
            [ends(2)]
        );
        assert_eq!(unacknowledged.note(vec![ends(1)], begun + UNACKNOWLEDGED_MAX * 2), [ends(1)]);
    }
}

//! `FLOTILLA.RANGE` against running engines: across shards, and through any node of a cluster.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster};

/// The next key, and rows.
type Rows = (Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>);

impl Client {
    fn expect_line(&mut self, words: &[&[u8]], reply: &str) {
        self.send_words(words);
        assert_eq!(self.line(), reply);
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.expect_line(&[b"SET", key, value], "+OK");
    }

    fn bulk(&mut self) -> Vec<u8> {
        let header = self.line();
        self.bytes(header.strip_prefix('$').expect("a string").parse().expect("a length"))
    }

    fn range(&mut self, start: &[u8], end: &[u8], limit: usize) -> Rows {
        self.send_words(&[
            &b"FLOTILLA.RANGE"[..],
            start,
            end,
            b"LIMIT",
            limit.to_string().as_bytes(),
        ]);
        assert_eq!(self.line(), "*2");
        let next = self.bulk();
        let header = self.line();
        let items: usize = header.strip_prefix('*').expect("an array").parse().expect("a length");
        let rows = (0..items / 2).map(|_| (self.bulk(), self.bulk())).collect();
        (next, rows)
    }

    /// All rows of a range, by as many requests as needed, each of which must respect its limit.
    fn walk(&mut self, start: &[u8], end: &[u8], limit: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut all = Vec::new();
        let mut at = start.to_vec();
        loop {
            let (next, rows) = self.range(&at, end, limit);
            assert!(rows.len() <= limit);
            all.extend(rows);
            if next.is_empty() {
                return all;
            }
            assert!(next > at, "the next key must grow");
            at = next;
        }
    }
}

#[test]
fn a_range_goes_over_shards_and_finds_each_row_once() {
    // Shards begin at "", "c", "k" and "n".
    let served = Served::start(100);
    let mut client = served.client();
    let mut expected = Vec::new();
    for first in ["a", "b", "c", "d", "j", "k", "m", "n", "z"] {
        for n in 0..20 {
            let (key, value) = (format!("{first}{n:02}").into_bytes(), format!("{n}").into_bytes());
            client.set(&key, &value);
            expected.push((key, value));
        }
    }
    // Keys at the boundaries, and a removed key.
    for key in ["c", "k", "n"] {
        client.set(key.as_bytes(), b"border");
        expected.push((key.into(), b"border".to_vec()));
    }
    client.set(b"b99", b"gone");
    client.expect_line(&[b"DEL", b"b99"], ":1");
    client.set(b"j99", b"expired");
    client.expect_line(&[b"PEXPIREAT", b"j99", b"1"], ":1");
    expected.sort();

    for limit in [1, 7, 60, 10_000] {
        assert_eq!(client.walk(b"", b"", limit), expected, "limit {limit}");
    }
    let ranges: [(&[u8], &[u8]); 7] = [
        (b"b05", b"n03"),
        (b"c", b"k"),
        (b"b19\x00", b"c00"),
        (b"k", b"k\x00"),
        (b"j99", b"k"),
        (b"m", b""),
        (b"zz", b""),
    ];
    for (start, end) in ranges {
        let inside = |key: &[u8]| key >= start && (end.is_empty() || key < end);
        let within: Vec<_> = expected.iter().filter(|(key, _)| inside(key)).cloned().collect();
        for limit in [1, 5, 1000] {
            let found = client.walk(start, end, limit);
            assert_eq!(found, within, "{} to {}", start.escape_ascii(), end.escape_ascii());
        }
    }
    served.stop();
}

#[test]
fn replies_are_bounded_whatever_the_values() {
    let served = Served::start(100);
    let mut client = served.client();
    let value = vec![b'x'; 300 << 10];
    let keys: Vec<Vec<u8>> = (b'a'..b't').map(|key| vec![key]).collect();
    keys.iter().for_each(|key| client.set(key, &value));
    let mut at = Vec::new();
    let mut found = Vec::new();
    loop {
        let (next, rows) = client.range(&at, b"", 10_000);
        let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        assert!(bytes < (1 << 20) + (300 << 10), "{bytes} bytes in one reply");
        assert!(!rows.is_empty());
        found.extend(rows.into_iter().map(|(key, _)| key));
        if next.is_empty() {
            break;
        }
        at = next;
    }
    assert_eq!(found, keys);
    served.stop();
}

#[test]
fn every_node_reads_what_another_acknowledged() {
    let cluster = ServedCluster::start(&["k"]);
    let mut clients = cluster.clients();
    for round in 0..60 {
        let value = round.to_string().into_bytes();
        clients[round % 3].set(b"a", &value);
        clients[(round + 1) % 3].set(b"z", &value);
        let expected = vec![(b"a".to_vec(), value.clone()), (b"z".to_vec(), value)];
        for client in &mut clients {
            assert_eq!(client.walk(b"", b"", 100), expected, "round {round}");
        }
    }
    drop(clients);
    cluster.stop();
}

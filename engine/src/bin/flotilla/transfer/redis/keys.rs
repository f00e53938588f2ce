//! Copies the keys of one database of a Redis server.
//!
//! A value must be copied with its own expiry. So the expiry is read before and after the value,
//! and both are read again if it has changed. That needs no permission for `MULTI`.

use std::time::Instant;

use flotilla::server::process::Failure;

use super::server::Server;
use crate::client::resp::{Reply, encode};
use crate::client::target::{parts_of, pattern_of};
use crate::transfer::collections::from_server::{self, Collections, Server as _};
use crate::transfer::collections::part::{Item, kind_named};
use crate::transfer::line::Row;
use crate::transfer::line::now_ms;
use crate::transfer::writer::{RejectedWrite, Writer};

/// Keys in one call of `SCAN`.
const PAGE_KEYS: &[u8] = b"500";
/// Maximum bytes of values requested at once, which Redis must buffer for its replies. A single
/// value may be larger.
const VALUES_BYTES: u64 = 4 << 20;
/// The largest value that a node can store, whatever its settings.
const VALUE_BYTES_MAX: u64 = 60 << 20;
/// Maximum attempts to read a key whose expiry keeps changing.
const ATTEMPTS: u32 = 20;

impl Server<'_> {
    /// Copies the keys with this prefix from the selected database to database `db`, and counts
    /// keys of unknown types as lost.
    pub fn copy_database(
        &mut self,
        db: u8,
        prefix: &[u8],
        writer: &mut Writer<'_>,
    ) -> Result<(), Failure> {
        let pattern = pattern_of(prefix);
        let mut cursor = b"0".to_vec();
        loop {
            let page = [b"SCAN", &cursor[..], b"MATCH", &pattern, b"COUNT", PAGE_KEYS];
            let page = match self.connection.ask(&page)? {
                Reply::List(parts) => parts_of(parts),
                Reply::Error(error) => return Err(self.refused(&error)),
                _ => None,
            };
            let Some((next, keys)) = page else { return self.connection.unexpected(&"SCAN") };
            self.copy_keys(db, keys, writer)?;
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Copies `keys`, reading the values in groups that are small enough for Redis to buffer.
    fn copy_keys(
        &mut self,
        db: u8,
        keys: Vec<Vec<u8>>,
        writer: &mut Writer<'_>,
    ) -> Result<(), Failure> {
        let commands =
            keys.iter().flat_map(|key| [encode(&[b"TYPE", key]), encode(&[b"STRLEN", key])]);
        let replies = self.call_all(&commands.collect::<Vec<_>>())?;
        let (mut group, mut collections) = (Vec::new(), Vec::new());
        let mut group_bytes = 0;
        for (key, reply) in keys.into_iter().zip(replies.chunks(2)) {
            let bytes = match reply {
                [Reply::Simple(kind), Reply::Integer(bytes)] if kind == b"string" => {
                    bytes.unsigned_abs()
                }
                // The key was deleted after the scan.
                [Reply::Simple(kind), _] if kind == b"none" => continue,
                [Reply::Simple(kind), _] => {
                    match kind_named(kind) {
                        Some(kind) => collections.push((key, kind)),
                        None => writer.lose(&String::from_utf8_lossy(kind), 1),
                    }
                    continue;
                }
                [Reply::Error(error), ..] => return Err(self.refused(error)),
                [other, ..] => return self.connection.unexpected(other),
                [] => continue,
            };
            if bytes > VALUE_BYTES_MAX {
                let reason = format!("the value of {bytes} bytes is too large");
                writer.name_refused(&[RejectedWrite { number: 0, key, reason }]);
                continue;
            }
            if group_bytes + bytes > VALUES_BYTES {
                self.copy_values(db, std::mem::take(&mut group), writer)?;
                group_bytes = 0;
            }
            group_bytes += bytes;
            group.push(key);
        }
        self.copy_values(db, group, writer)?;
        let mut collections = Collections::new(db, collections);
        let mut put = |part| writer.put_part(0, part).map(|refused| writer.name_refused(&refused));
        while collections.read_next(self, &mut put)? {}
        Ok(())
    }

    fn copy_values(
        &mut self,
        db: u8,
        mut keys: Vec<Vec<u8>>,
        writer: &mut Writer<'_>,
    ) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS {
            if keys.is_empty() {
                return Ok(());
            }
            keys = self.copy_unchanged(db, keys, writer)?;
        }
        for key in keys {
            let reason = "its expiry changes all the time".to_owned();
            writer.name_refused(&[RejectedWrite { number: 0, key, reason }]);
        }
        Ok(())
    }

    /// Copies string keys with their expiry. Returns the keys that must be read again, because
    /// their expiry changed meanwhile.
    fn copy_unchanged(
        &mut self,
        db: u8,
        keys: Vec<Vec<u8>>,
        writer: &mut Writer<'_>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let time: &[u8] = if self.has_expire_time { b"PEXPIRETIME" } else { b"PTTL" };
        let commands = keys.iter().flat_map(|key| {
            let steps: [&[&[u8]]; 3] = [&[time, key], &[b"GET", key], &[time, key]];
            steps.map(encode)
        });
        let begun = Instant::now();
        let mut replies = self.call_all(&commands.collect::<Vec<_>>())?.into_iter();
        // With `PTTL`, the two readings may differ by the time that has passed between them.
        let passed_ms = match self.has_expire_time {
            true => 0,
            false => begun.elapsed().as_millis() as u64 + 1,
        };
        let since = if self.has_expire_time { 0 } else { now_ms() };
        let mut changed = Vec::new();
        for key in keys {
            let (value, before, after) = match [replies.next(), replies.next(), replies.next()] {
                [
                    Some(Reply::Integer(before)),
                    Some(Reply::Bulk(Some(value))),
                    Some(Reply::Integer(after)),
                ] => (value, before, after),
                // The key was deleted after the scan.
                [_, Some(Reply::Bulk(None)), _] => continue,
                [_, Some(Reply::Error(error)), _] if error.starts_with("WRONGTYPE") => {
                    writer.lose("of a changed type", 1);
                    continue;
                }
                [Some(Reply::Error(error)), ..]
                | [_, Some(Reply::Error(error)), _]
                | [.., Some(Reply::Error(error))] => return Err(self.refused(&error)),
                other => return self.connection.unexpected(&other),
            };
            let is_same = match before < 0 || after < 0 {
                true => before == after,
                false => before.abs_diff(after) <= passed_ms,
            };
            if !is_same {
                changed.push(key);
                continue;
            }
            let expires_at_ms = u64::try_from(after).ok().map(|time| since + time);
            let refused = writer.put(0, Row { db, key, value, expires_at_ms })?;
            writer.name_refused(&refused);
        }
        Ok(changed)
    }
}

impl from_server::Server for Server<'_> {
    fn failure(&self, error: &str) -> Failure {
        self.refused(error)
    }

    fn has_expire_time(&self) -> bool {
        self.has_expire_time
    }

    fn check_fields(&mut self, key: &[u8], items: &[Item]) -> Result<(), Failure> {
        self.check_expiries(key, items)
    }

    fn note_changed(&mut self) {
        self.omissions.changed += 1;
    }

    fn call_all(&mut self, commands: &[Vec<u8>]) -> Result<Vec<Reply>, Failure> {
        let client = &mut self.connection.client;
        let sent = client.send(commands.iter().map(|command| &command[..]));
        let replies = sent.and_then(|()| commands.iter().map(|_| client.receive()).collect());
        replies.map_err(|error| self.connection.target.failed("query", &error))
    }
}

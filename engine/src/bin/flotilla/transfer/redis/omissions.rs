//! Finds what the copy of a Redis lacks even if it has all keys, such as functions, search indexes
//! and expiries of hash fields.
//!
//! What is absent: skipped keys, which are counted where they are read.

use flotilla::server::process::{Failure, complain};
use flotilla::splits::escape_key;
use flotilla_redis::error_text::is_unknown_command;

use super::server::{Omissions, Server, info};
use crate::client::resp::Reply;
use crate::transfer::collections::part::Item;
use crate::transfer::writer::Writer;

impl Omissions {
    /// Adds the omissions to the totals of the import.
    pub fn report(self, writer: &mut Writer<'_>) {
        self.reasons.into_iter().for_each(|reason| writer.note_omission(reason));
        writer.lose("changed meanwhile (named above)", self.changed);
        writer.lose("expiries of hash fields (named above)", self.expiring_fields);
    }
}

/// The number after `name` in the text of `INFO`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    text.split_once(name)?.1.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

impl Server<'_> {
    /// Notes the functions and search indexes of the Redis, which are not keys and are not copied.
    pub fn check_beside_keys(&mut self) -> Result<(), Failure> {
        let memory = info(&mut self.connection, b"memory")?.unwrap_or_default();
        if let Some(count @ 1..) = number_after(&memory, "number_of_functions:") {
            let plural = if count == 1 { "" } else { "s" };
            self.omit(&format!("has {count} function{plural}: Flotilla has no FCALL, use EVAL"));
        }
        if matches!(self.connection.ask(&[b"FT._LIST"])?, Reply::List(names) if !names.is_empty()) {
            self.omit("has a search index: Flotilla has no FT.SEARCH");
        }
        Ok(())
    }

    /// Notes an omission if the Redis is a replica that has lost its primary, and so may have stale
    /// keys or none yet.
    pub fn check_link(&mut self) -> Result<(), Failure> {
        let facts = info(&mut self.connection, b"replication")?.unwrap_or_default();
        if facts.contains("master_link_status:down") {
            self.omit("is a replica that has lost its primary, and may lack writes: copy from the primary");
        }
        Ok(())
    }

    /// Reads from `INFO` how many hashes of this database have expiring fields. If there are none,
    /// no hash needs to be checked.
    pub fn count_expiring_hashes(&mut self, db: u32) -> Result<(), Failure> {
        let facts = info(&mut self.connection, b"keyspace")?.unwrap_or_default();
        let line = facts.lines().find(|line| line.starts_with(&format!("db{db}:")));
        // The counter's names in Redis and in Valkey.
        let names = ["subexpiry=", "keys_with_volatile_items="];
        self.omissions.expiring_hashes = names.iter().find_map(|name| number_after(line?, name));
        Ok(())
    }

    /// Warns about the hash `key` if one of these fields expires, and counts such fields.
    pub(super) fn check_expiries(&mut self, key: &[u8], items: &[Item]) -> Result<(), Failure> {
        if items.is_empty() || self.omissions.expiring_hashes == Some(0) {
            return Ok(());
        }
        let count = items.len().to_string();
        let mut words: Vec<&[u8]> = vec![b"HPTTL", key, b"FIELDS", count.as_bytes()];
        words.extend(items.iter().map(|item| &item[0][..]));
        let times = match self.connection.ask(&words)? {
            Reply::List(times) => times,
            Reply::Error(error) if !error.starts_with("WRONGTYPE") => {
                let known = self.omissions.expiring_hashes.replace(0);
                // Before Redis 7.4 and Valkey 9 no field expires.
                if known.is_some() || !is_unknown_command(&error) {
                    self.omit(&format!("does not tell whether fields of hashes expire: {error}"));
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        let expiring = times.iter().filter(|time| matches!(time, Reply::Integer(0..))).count();
        if expiring > 0 && self.omissions.named.replace(key.to_vec()).as_deref() != Some(key) {
            let key = escape_key(key);
            complain(format_args!(
                "`{key}` has fields that expire: here they stay until they are deleted"
            ));
        }
        self.omissions.expiring_fields += expiring as u64;
        Ok(())
    }
}

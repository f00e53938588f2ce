//! `flotilla delete`: the named keys, or all with a prefix.
//!
//! A prefix is deleted page by page with `SCAN` and `DEL`. So the user's ACL applies to each key,
//! nodes of every release support it, and only one page is in memory.
//!
//! What is absent: atomicity. Keys that clients write meanwhile may stay.

use clap::Args;
use flotilla::server::process::{Failure, complain};
use flotilla::splits::parse_key;
use indicatif::ProgressBar;
use serde_json::json;

use super::DatabaseArgs;
use crate::client::resp::{Reply, encode};
use crate::client::target::{parts_of, pattern_of};
use crate::output::Format;
use crate::output::backup_messages::{keys, progress};
use crate::transfer::Pipeline;

/// Number of keys in one call of `SCAN`.
const PAGE_KEYS: &[u8] = b"4096";

/// Number of keys in one `DEL` command. With keys of the maximum length, that is 1 MiB.
const DELETE_KEYS: usize = 256;

/// Arguments of `flotilla delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    place: DatabaseArgs,

    /// Remove all keys with this prefix, with \xNN escapes. It is not a pattern, and must not be empty.
    #[arg(long, value_name = "PREFIX", conflicts_with = "keys")]
    prefix: Option<String>,

    /// Only count the keys that would be removed.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    format: Format,

    /// The keys, with \xNN escapes.
    #[arg(value_name = "KEY", required_unless_present = "prefix")]
    keys: Vec<String>,
}

/// Runs `flotilla delete`.
pub fn run(args: &DeleteArgs) -> Result<(), Failure> {
    let count = match &args.prefix {
        Some(prefix) => args.delete_prefix(prefix)?,
        None => args.delete_keys()?,
    };
    args.format.print(&json!({ "keys": count, "dry_run": args.dry_run }), || say!("{count}"))?;
    if args.dry_run {
        complain(format_args!("{} would be deleted; nothing was changed", keys(count)));
    }
    Ok(())
}

impl DeleteArgs {
    fn delete_keys(&self) -> Result<u64, Failure> {
        let keys = self.keys.iter().map(|key| parse_key(key)).collect::<Result<Vec<_>, _>>();
        let mut keys = keys.map_err(Failure::usage)?;
        // `EXISTS` counts a key as often as it is named.
        keys.sort_unstable();
        keys.dedup();
        self.place.target.announce()?;
        let mut connection = self.place.connect()?;
        let mut words: Vec<&[u8]> = vec![if self.dry_run { b"EXISTS" } else { b"DEL" }];
        words.extend(keys.iter().map(|key| &key[..]));
        match connection.call(&words)? {
            Reply::Integer(count @ 0..) => Ok(count.unsigned_abs()),
            other => connection.unexpected(&other),
        }
    }

    fn delete_prefix(&self, prefix: &str) -> Result<u64, Failure> {
        let prefix = parse_key(prefix).map_err(Failure::usage)?;
        if prefix.is_empty() {
            return Err(Failure::usage(
                "--prefix is empty, and would delete all keys: if that is meant, send FLUSHDB with a Redis client",
            ));
        }
        self.place.target.announce()?;
        let mut pipeline = Pipeline::connect(self.place.target.find()?, self.place.db)?.impatient();
        let count = progress(false);
        let ended = self.delete_pages(&mut pipeline, &pattern_of(&prefix), &count);
        count.finish_and_clear();
        match (ended, count.position()) {
            (Ok(()), 0) if prefix.ends_with(b"*") => {
                complain(format_args!("a prefix is not a pattern: leave out the * at its end"));
                Ok(0)
            }
            (Ok(()), count) => Ok(count),
            (Err(failure), count) if count == 0 || self.dry_run => Err(failure),
            (Err(failure), count) => Err(Failure::runtime(format!(
                "{failure}\nDeleted so far: {}. Repeat the command for the others.",
                keys(count)
            ))),
        }
    }

    fn delete_pages(
        &self,
        pipeline: &mut Pipeline<'_>,
        pattern: &[u8],
        count: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut cursor = b"0".to_vec();
        loop {
            let scan = encode(&[b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", PAGE_KEYS]);
            let page = match pipeline.call(&[scan])?.pop() {
                Some(Reply::List(parts)) => parts_of(parts),
                Some(Reply::Error(error)) => return Err(pipeline.refused(&error)),
                _ => None,
            };
            let (next, keys) = page.ok_or_else(|| pipeline.confused("SCAN"))?;
            match self.dry_run {
                true => count.inc(keys.len() as u64),
                false => delete_page(pipeline, &keys, count)?,
            }
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }
}

fn delete_page(
    pipeline: &mut Pipeline<'_>,
    keys: &[Vec<u8>],
    count: &ProgressBar,
) -> Result<(), Failure> {
    let command = |keys: &[Vec<u8>]| {
        let keys = keys.iter().map(Vec::as_slice);
        encode(&[&b"DEL"[..]].into_iter().chain(keys).collect::<Vec<_>>())
    };
    let commands: Vec<_> = keys.chunks(DELETE_KEYS).map(command).collect();
    let mut result = Ok(());
    // Count all replies: the commands after a refused one were executed too.
    for reply in pipeline.call(&commands)? {
        match reply {
            Reply::Integer(deleted) => count.inc(deleted.unsigned_abs()),
            Reply::Error(error) => result = Err(pipeline.refused(&error)),
            _ => result = Err(pipeline.confused("DEL")),
        }
    }
    result
}

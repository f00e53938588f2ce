//! Copies the keys of a Redis server or cluster: strings and collections with their expiry, each
//! into its original database.
//!
//! * [`server`]: a connection to one Redis, with advice for its error replies.
//! * [`cluster`]: the members of a Redis cluster.
//! * [`keys`]: the keys of one database.
//! * [`omissions`]: what a copy lacks besides keys.
//!
//! All members and their databases are found before the first key is stored. `SCAN` returns every
//! key that exists throughout, some of them twice.
//!
//! What is absent: TLS, and the types of Redis modules. Keys of such types are only counted.

mod cluster;
mod keys;
mod omissions;
mod server;

use std::path::PathBuf;

use clap::Args;
use flotilla::server::process::Failure;
use flotilla::settings::typed;

use self::server::{Server, is_flotilla};
use super::writer::{WriteOptions, Writer};
use crate::client::target::Target;
use crate::client::target::check_db;

/// The default port of Redis.
const REDIS_PORT: u16 = 6379;

/// The Redis to copy from.
#[derive(Debug, Args)]
pub struct RedisArgs {
    /// Copy the keys of this Redis server instead of reading a file. For a Redis cluster, name any
    /// member.
    #[arg(long, value_name = "HOST:PORT", value_parser = redis_address)]
    redis: Option<String>,

    /// The user to log in to the Redis server as.
    #[arg(long, value_name = "NAME", requires = "redis")]
    redis_user: Option<String>,

    /// File with the password of the Redis server; default: the variable REDISCLI_AUTH.
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,

    /// Copy only this database of the Redis or of its RDB file, instead of all.
    #[arg(long, value_name = "N")]
    redis_db: Option<u32>,

    /// Copy only the keys of this member of a Redis cluster, instead of all members.
    #[arg(long, requires = "redis")]
    redis_only: bool,
}

fn redis_address(text: &str) -> Result<String, String> {
    typed::address(text, REDIS_PORT)
}

impl RedisArgs {
    /// True if the keys come from a Redis.
    pub fn is_given(&self) -> bool {
        self.redis.is_some()
    }

    /// The only database to copy, if not all.
    pub fn only_db(&self) -> Option<u32> {
        self.redis_db
    }
}

/// A Redis or all members of a Redis cluster, ready to be read.
pub struct Redis<'a> {
    args: &'a RedisArgs,
    members: Vec<Member>,
    /// Reasons why some members or databases may not have been found.
    doubts: Vec<String>,
}

/// A Redis server to copy from: a standalone server, or a member of a Redis cluster.
struct Member {
    target: Target,
    databases: Vec<u32>,
    /// The member's slots before the first key was read, if it is a primary of a Redis cluster.
    slots: Option<String>,
}

impl<'a> Redis<'a> {
    /// Finds all members and databases to copy to `node`, and checks that they can be copied.
    pub fn find(
        args: &'a RedisArgs,
        node: &Target,
        options: &WriteOptions,
    ) -> Result<Redis<'a>, Failure> {
        let addr = args.redis.clone().unwrap_or_default();
        let named = Target { addr, timeout: node.timeout, is_node: false };
        let mut server = Server::connect(&named, args)?;
        if !options.is_dry_run && !is_flotilla(&mut node.connect()?)? {
            return Err(Failure::usage(format!(
                "{} is not a Flotilla node: --addr names the node to write to, --redis the Redis to read",
                node.addr
            )));
        }
        let addresses =
            if args.redis_only { vec![named.addr.clone()] } else { server.members()? };
        let mut redis = Redis { args, members: Vec::new(), doubts: Vec::new() };
        let mut look = |server: &mut Server<'_>| -> Result<_, Failure> {
            let found = (server.databases(args.redis_db)?, server.slots()?);
            redis.doubts.append(&mut server.omissions.reasons);
            Ok(found)
        };
        for addr in addresses {
            let target = Target { addr, timeout: node.timeout, is_node: false };
            let (databases, slots) = match target.addr == named.addr {
                true => look(&mut server)?,
                false => Server::connect(&target, args)
                    .and_then(|mut other| look(&mut other))
                    .map_err(|failure| unreachable_member(&named, &failure))?,
            };
            if options.db.is_none()
                && let Some(missing) = databases.iter().find_map(|db| check_db(*db).err())
            {
                let words = "copy one after the other, each with --redis-db N and --db M";
                return Err(Failure::usage(format!("{}: {missing}; {words}", target.addr)));
            }
            redis.members.push(Member { target, databases, slots });
        }
        Ok(redis)
    }

    /// Copies the keys that have this prefix.
    pub fn copy(self, prefix: &[u8], writer: &mut Writer<'_>) -> Result<(), Failure> {
        self.doubts.iter().for_each(|doubt| writer.note_omission(doubt.clone()));
        for (at, Member { target, databases, .. }) in self.members.iter().enumerate() {
            let mut server = Server::connect(target, self.args)?;
            server.check_link()?;
            // All members have the same functions and indexes, so check only the first. Skip the
            // check if the user asked for a subset of the keys.
            if at == 0 && prefix.is_empty() && self.args.redis_db.is_none() {
                server.check_beside_keys()?;
            }
            for db in databases {
                server.select(*db)?;
                server.count_expiring_hashes(*db)?;
                // Numbers beyond Flotilla's databases were refused earlier, unless `--db` puts all
                // keys into one database.
                let number = u8::try_from(*db).unwrap_or(0);
                server.copy_database(number, prefix, writer)?;
            }
            server.omissions.report(writer);
        }
        let refused = writer.flush()?;
        writer.name_refused(&refused);
        self.check_slots(writer)
    }

    /// Reports members whose slots have changed during the copy. A key that migrated to an already
    /// scanned member appears in no scan.
    fn check_slots(&self, writer: &mut Writer<'_>) -> Result<(), Failure> {
        for Member { target, slots, .. } in &self.members {
            let Some(before) = slots else { continue };
            if before.contains('[') || Server::connect(target, self.args)?.slots()? != *slots {
                writer.note_omission(format!(
                    "{} has given or taken slots meanwhile, whose keys may be missing: repeat the import when its \
                     cluster has stopped moving them",
                    target.addr
                ));
            }
        }
        Ok(())
    }
}

fn unreachable_member(named: &Target, failure: &Failure) -> Failure {
    Failure::runtime(format!(
        "{failure}\nThat is how {} names another member of its cluster. If it has another address here, copy from each \
         primary by itself, with --redis-only. Nothing was stored yet",
        named.addr
    ))
}

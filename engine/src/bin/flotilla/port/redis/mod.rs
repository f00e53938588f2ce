//! The keys of a Redis: strings and collections with their expiry, in the databases where they were.
//!
//! * [`server`]: a connection to one Redis, and what it lacks when it refuses something.
//! * [`cluster`]: the members of a Redis cluster.
//! * [`keys`]: the keys of one database.
//!
//! All members are found and asked for their databases before the first key is stored. `SCAN` returns every key that
//! exists all the time, some of them twice.
//!
//! What is absent: TLS, and the types of modules, which are counted.

mod cluster;
mod keys;
mod server;

use std::path::PathBuf;

use clap::Args;
use flotilla::server::process::Failure;
use flotilla::settings::typed;

use self::server::{Server, is_flotilla};
use super::writer::{WriteOptions, Writer};
use crate::data::Target;
use crate::databases::check_db;

/// The port of a Redis.
const REDIS_PORT: u16 = 6379;

/// The Redis to copy from.
#[derive(Debug, Args)]
pub struct RedisArgs {
    /// Copy the keys of this Redis instead of a file; of a Redis cluster, name any member.
    #[arg(long, value_name = "HOST:PORT", value_parser = redis_address)]
    redis: Option<String>,

    /// User of the Redis.
    #[arg(long, value_name = "NAME", requires = "redis")]
    redis_user: Option<String>,

    /// File with the password of the Redis; without it, the variable REDISCLI_AUTH.
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,

    /// Copy only this database of the Redis, instead of all.
    #[arg(long, value_name = "N", requires = "redis")]
    redis_db: Option<u32>,

    /// Copy only what this member of a Redis cluster has, instead of the keys of all.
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
}

/// A Redis or all members of a Redis cluster, ready to be read.
pub struct Redis<'a> {
    args: &'a RedisArgs,
    members: Vec<Member>,
}

/// A Redis that has keys.
struct Member {
    target: Target,
    databases: Vec<u32>,
}

impl<'a> Redis<'a> {
    /// Finds everything that is to be copied to `node`, and checks that it can be.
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
        let mut redis = Redis { args, members: Vec::new() };
        for addr in addresses {
            let target = Target { addr, timeout: node.timeout, is_node: false };
            let databases = match target.addr == named.addr {
                true => server.databases(args.redis_db)?,
                false => Server::connect(&target, args)
                    .and_then(|mut other| other.databases(args.redis_db))
                    .map_err(|failure| unreachable_member(&named, &failure))?,
            };
            if options.db.is_none()
                && let Some(missing) = databases.iter().find_map(|db| check_db(*db).err())
            {
                let words = "copy one after the other, each with --redis-db N and --db M";
                return Err(Failure::usage(format!("{}: {missing}; {words}", target.addr)));
            }
            redis.members.push(Member { target, databases });
        }
        Ok(redis)
    }

    /// Copies the keys that have this prefix.
    pub fn copy(self, prefix: &[u8], writer: &mut Writer<'_>) -> Result<(), Failure> {
        for Member { target, databases } in &self.members {
            let mut server = Server::connect(target, self.args)?;
            for db in databases {
                server.select(*db)?;
                // Others have been refused, or all keys go into one that exists.
                let number = u8::try_from(*db).unwrap_or(0);
                server.copy_database(number, prefix, writer)?;
            }
        }
        let refused = writer.flush()?;
        writer.name_refused(&refused);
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

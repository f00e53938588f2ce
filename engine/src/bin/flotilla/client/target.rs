//! The server that a command reaches over the Redis protocol: its flags, its databases, and a connection to it.

use super::resp::{Client, ClientError, Reply};
use crate::context::destination::{Destination, Port};
use clap::Args;
use flotilla::server::process::Failure;
use flotilla::server::resp::DATABASES;
use flotilla::settings::{RESP_PORT, typed};
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

/// The flags of commands that use the Redis port.
#[derive(Debug, Args)]
pub struct TargetArgs {
    /// Address of a node for Redis clients; default: FLOTILLA_RESP_ADDR, the context, or 127.0.0.1:7001.
    #[arg(long, value_name = "HOST:PORT", value_parser = resp_address)]
    addr: Option<String>,

    /// How long to wait for a reply.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = typed::seconds)]
    timeout: Duration,

    #[arg(skip)]
    found: OnceLock<(Destination, Target)>,
}

impl TargetArgs {
    /// Resolves the node to connect to, and caches the result.
    pub fn find(&self) -> Result<&Target, Failure> {
        Ok(&self.found()?.1)
    }

    /// See [`Destination::announce`].
    pub fn announce(&self) -> Result<(), Failure> {
        self.found().map(|(destination, _)| destination.announce())
    }

    fn found(&self) -> Result<&(Destination, Target), Failure> {
        if let Some(found) = self.found.get() {
            return Ok(found);
        }
        let destination = Destination::find(Port::Redis, self.addr.iter().cloned().collect())?;
        let target = Target { timeout: self.timeout, ..Target::of(&destination.addresses[0]) };
        Ok(self.found.get_or_init(|| (destination, target)))
    }
}

fn resp_address(text: &str) -> Result<String, String> {
    typed::address(text, RESP_PORT)
}

/// A server's Redis address, and the timeout for it.
#[derive(Debug)]
pub struct Target {
    pub addr: String,
    pub timeout: Duration,
    /// False if the server is not a Flotilla node.
    pub is_node: bool,
}

impl Target {
    /// A Flotilla node, with the default timeout of ten seconds.
    pub fn of(address: &str) -> Target {
        Target { addr: address.to_owned(), timeout: Duration::from_secs(10), is_node: true }
    }

    /// Connects to the node.
    pub fn connect(&self) -> Result<Connection<'_>, Failure> {
        if self.timeout.is_zero() {
            return Err(Failure::usage("--timeout must not be zero"));
        }
        let client = self.open().map_err(|error| self.failed("connect to", &error))?;
        Ok(Connection { target: self, client })
    }

    /// A new connection.
    pub fn open(&self) -> Result<Client, ClientError> {
        match self.is_node {
            true => Client::connect_to_node(&self.addr, self.timeout),
            false => Client::connect(&self.addr, self.timeout),
        }
    }

    /// The failure "cannot `what` ADDRESS: `error`". `what` is a verb.
    pub fn failed(&self, what: &str, error: &ClientError) -> Failure {
        Failure::runtime(format!("cannot {what} {}: {error}", self.addr))
    }
}

/// A Redis connection to the node that a command uses.
pub struct Connection<'a> {
    pub target: &'a Target,
    pub client: Client,
}

impl Connection<'_> {
    /// Selects the database for the following commands. Does nothing for database 0, in which new
    /// connections start.
    pub fn select(&mut self, db: u8) -> Result<(), Failure> {
        match db {
            0 => Ok(()),
            _ => self.call(&[b"SELECT", db.to_string().as_bytes()]).map(drop),
        }
    }

    /// Sends a command; error replies are failures.
    pub fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        match self.ask(words)? {
            Reply::Error(error) => Err(self.refused(&error)),
            reply => Ok(reply),
        }
    }

    /// Sends a command and returns its reply, also if that is an error.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.client.call(words).map_err(|error| self.target.failed("query", &error))
    }

    /// The failure for an error reply.
    pub fn refused(&self, error: &str) -> Failure {
        Failure::runtime(format!("{} replied: {error}", self.target.addr))
    }

    /// Fetches one page of `SCAN`: the next cursor, and keys that match the pattern.
    pub fn scan_page(
        &mut self,
        cursor: &[u8],
        pattern: &[u8],
        count: &[u8],
    ) -> Result<(Vec<u8>, Vec<Vec<u8>>), Failure> {
        match self.call(&[b"SCAN", cursor, b"MATCH", pattern, b"COUNT", count])? {
            Reply::List(parts) => parts_of(parts)
                .ok_or_else(|| Failure::runtime("the node's reply to SCAN is invalid")),
            other => self.unexpected(&other),
        }
    }

    /// The failure for a reply of the wrong type.
    pub fn unexpected<T>(&self, reply: &impl fmt::Debug) -> Result<T, Failure> {
        let (address, what) = (&self.target.addr, format!("{reply:.80?}"));
        Err(Failure::runtime(format!("{address} sent an unexpected reply: {what}")))
    }
}

/// The cursor and keys of a reply to `SCAN`.
pub fn parts_of(parts: Vec<Reply>) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let [Reply::Bulk(Some(cursor)), Reply::List(keys)] = <[Reply; 2]>::try_from(parts).ok()? else {
        return None;
    };
    let key = |reply| match reply {
        Reply::Bulk(Some(key)) => Some(key),
        _ => None,
    };
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

/// The glob pattern that matches all keys with this prefix.
pub fn pattern_of(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\' | b'^' | b'-') {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

/// Parses the number of a database.
pub fn db_number(text: &str) -> Result<u8, String> {
    check_db(text.trim().parse().map_err(|_| "write a number, from 0 to 15".to_owned())?)
}

/// Checks that a database with this number exists.
pub fn check_db(number: u32) -> Result<u8, String> {
    let known = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    let last = DATABASES - 1;
    known
        .ok_or_else(|| format!("there is no database {number}: Flotilla has databases 0 to {last}"))
}

//! A connection to one Redis server: login, databases, and advice for its error replies.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use flotilla::server::process::{Failure, complain};
use flotilla::server::resp::DATABASES;
use flotilla::settings::typed;

use super::RedisArgs;
use super::cluster::{own_slots, primaries};
use crate::client::resp::Reply;
use crate::client::target::{Connection, Target};

/// The environment variable with the password, the same as for `redis-cli`.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
/// How long a Redis may make no progress while it loads its data, and the interval between polls.
const LOADING_STALL_MAX: Duration = Duration::from_secs(60);
const LOADING_PAUSE: Duration = Duration::from_millis(200);
/// How many databases are probed with `SELECT` if the Redis does not report which have keys.
const DATABASES_TRIED: u32 = 1 << 16;

/// A connection to a Redis, logged in.
pub struct Server<'a> {
    pub(super) connection: Connection<'a>,
    /// False for Redis before 7.0, which lacks `PEXPIRETIME`.
    pub(super) has_expire_time: bool,
    selected: u32,
    pub(super) omissions: Omissions,
}

/// Omissions in the copy of one Redis server that have not been reported to the user yet.
#[derive(Default)]
pub struct Omissions {
    /// The omissions, a sentence each.
    pub reasons: Vec<String>,
    /// The number of collections that changed while they were read. A warning has already named
    /// each.
    pub changed: u64,
    /// Fields of hashes that were copied without their expiry.
    pub expiring_fields: u64,
    /// The last hash whose expiring fields were warned about, to avoid repeating the warning.
    pub named: Option<Vec<u8>>,
    /// The number of hashes with expiring fields in the selected database; `None` if the Redis does
    /// not count them.
    pub expiring_hashes: Option<u64>,
}

/// True if the server is a Flotilla node.
pub fn is_flotilla(connection: &mut Connection<'_>) -> Result<bool, Failure> {
    let info = info(connection, b"server")?;
    Ok(info.is_some_and(|info| info.contains("flotilla_version:")))
}

/// The text of one section of `INFO`; `None` if the server requires a login first, or denies it to
/// this user.
pub fn info(connection: &mut Connection<'_>, section: &[u8]) -> Result<Option<String>, Failure> {
    Ok(match connection.ask(&[b"INFO", section])? {
        Reply::Bulk(Some(text)) => Some(String::from_utf8_lossy(&text).into_owned()),
        Reply::Error(error) if error.starts_with("DENIED") || error.starts_with("ERR max") => {
            return Err(refused(connection.target, &error));
        }
        _ => None,
    })
}

/// True if the text of `INFO` reports this mode. Redis and Valkey name the field differently.
fn has_mode(facts: &str, mode: &str) -> bool {
    let mut fields = facts.lines().filter_map(|line| line.split_once(':'));
    fields.any(|(name, value)| matches!(name, "redis_mode" | "server_mode") && value == mode)
}

/// The failure for an error reply, with advice.
fn refused(target: &Target, error: &str) -> Failure {
    let addr = &target.addr;
    let advice = match error.split(' ').next().unwrap_or_default() {
        "DENIED" => {
            return Failure::runtime(format!(
                "{addr} is in protected mode, and accepts connections from its own machine only: run this command there, \
                 with --addr HOST:PORT of a node, or give the Redis a password (`CONFIG SET requirepass …`)"
            ));
        }
        "NOAUTH" => {
            return Failure::usage(format!(
                "{addr} requires a password: write it into a file for --redis-password-file, or set \
                 {PASSWORD_VARIABLE}"
            ));
        }
        "NOPERM" => {
            "the user needs the rights `~* +@read +select +info +cluster`. With those for some keys only, use --prefix"
        }
        "MOVED" | "ASK" => {
            "its cluster moves keys between members: repeat the import when that has ended"
        }
        "LOADING" => "repeat the import when it has loaded its data",
        _ => return Failure::runtime(format!("{addr} replied: {error}")),
    };
    Failure::runtime(format!("{addr} replied: {error}\nAdvice: {advice}"))
}

impl<'a> Server<'a> {
    /// Connects to a Redis, and waits until it has loaded its data.
    pub fn connect(target: &'a Target, args: &RedisArgs) -> Result<Server<'a>, Failure> {
        let mut connection = target.connect()?;
        if is_flotilla(&mut connection)? {
            return Err(Failure::usage(format!(
                "{} is a Flotilla node, not a Redis. To copy from another cluster: flotilla export \
                 --addr {0} | flotilla import --addr HOST:PORT",
                target.addr
            )));
        }
        log_in(&mut connection, args)?;
        let facts = info(&mut connection, b"server")?;
        if facts.is_some_and(|facts| has_mode(&facts, "sentinel")) {
            return Err(Failure::usage(format!(
                "{} is a Redis Sentinel, which has no keys: ask it for the Redis, with `SENTINEL MASTERS`",
                target.addr
            )));
        }
        await_loaded(&mut connection)?;
        if args.redis_only {
            // Without `READONLY`, a replica in a Redis cluster refuses reads. A standalone server
            // refuses the command, which is ignored.
            connection.ask(&[b"READONLY"])?;
        }
        let has_expire_time = match connection.ask(&[b"PEXPIRETIME", b"flotilla"])? {
            Reply::Error(error) if error.starts_with("NOAUTH") || error.starts_with("LOADING") => {
                return Err(refused(target, &error));
            }
            // `MOVED` shows that the command exists, and that another member of the cluster has
            // this key.
            Reply::Error(error) => error.starts_with("MOVED"),
            _ => true,
        };
        Ok(Server { connection, has_expire_time, selected: 0, omissions: Omissions::default() })
    }

    /// The failure for an error reply, with advice.
    pub fn refused(&self, error: &str) -> Failure {
        refused(self.connection.target, error)
    }

    /// Records an omission: the address of this Redis, followed by `words`.
    pub(super) fn omit(&mut self, words: &str) {
        self.omissions.reasons.push(format!("{} {words}", self.connection.target.addr));
    }

    /// Selects the database for the following commands.
    pub fn select(&mut self, db: u32) -> Result<(), Failure> {
        if db != self.selected {
            if let Reply::Error(error) = self.ask_select(db)? {
                return Err(self.refused(&error));
            }
            self.selected = db;
        }
        Ok(())
    }

    fn ask_select(&mut self, db: u32) -> Result<Reply, Failure> {
        self.connection.ask(&[b"SELECT", db.to_string().as_bytes()])
    }

    /// The databases to copy: only `wanted` if it is given, otherwise database 0 and all that have
    /// keys.
    pub fn databases(&mut self, wanted: Option<u32>) -> Result<Vec<u32>, Failure> {
        if let Some(db) = wanted {
            return self.select(db).map(|()| vec![db]);
        }
        let mut found = BTreeSet::from([0]);
        if let Some(text) = info(&mut self.connection, b"keyspace")? {
            // `db3:keys=7,expires=0,avg_ttl=0`
            let number =
                |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse::<u32>().ok();
            found.extend(text.lines().filter_map(number));
            return Ok(found.into_iter().collect());
        }
        // This user may not run `INFO keyspace`, so probe the databases with `SELECT`.
        for db in 1..DATABASES_TRIED {
            match self.ask_select(db)? {
                Reply::Error(error)
                    if error.starts_with("NOPERM") || error.contains("unknown command") =>
                {
                    self.omit(&format!("refuses SELECT, so only database 0 is copied; --redis-db 0 asks for no more: {error}"));
                    break;
                }
                Reply::Error(_) => break,
                _ => self.selected = db,
            }
            // Databases that Flotilla does not have matter only if they have keys.
            if db < u32::from(DATABASES) || self.connection.ask(&[b"DBSIZE"])? != Reply::Integer(0)
            {
                found.insert(db);
            }
        }
        Ok(found.into_iter().collect())
    }

    /// The addresses to copy from: this server's own, or in a Redis cluster those of all primaries.
    pub fn members(&mut self) -> Result<Vec<String>, Failure> {
        let addr = self.connection.target.addr.clone();
        let error = match self.connection.ask(&[b"CLUSTER", b"NODES"])? {
            Reply::Bulk(Some(list)) => {
                let found = primaries(&String::from_utf8_lossy(&list), &addr);
                // A cluster without slots has no keys. Reading the member itself shows that.
                return Ok(if found.is_empty() { vec![addr] } else { found });
            }
            Reply::Error(error) if !error.contains("cluster support disabled") => error,
            _ => return Ok(vec![addr]),
        };
        match self.is_member()? {
            Some(true) => {
                return Err(Failure::runtime(format!(
                    "{addr} is a member of a Redis cluster, and does not name the others: {error}\nAdvice: the user needs \
                     the right `+cluster`; or copy from each primary by itself, with --redis-only"
                )));
            }
            Some(false) => {}
            None => self.omit(
                "does not tell this user whether it is a member of a Redis cluster: of one, only its own keys are \
                 copied. Give the user `+info +cluster`, or add --redis-only",
            ),
        }
        Ok(vec![addr])
    }

    /// Whether the server is a member of a Redis cluster; `None` if that cannot be determined.
    fn is_member(&mut self) -> Result<Option<bool>, Failure> {
        if let Some(facts) = info(&mut self.connection, b"server")? {
            return Ok(Some(has_mode(&facts, "cluster")));
        }
        // These keys have different slots, so a cluster refuses the command.
        Ok(match self.connection.ask(&[b"EXISTS", b"a", b"b"])? {
            Reply::Error(error) => ["CROSSSLOT", "CLUSTERDOWN", "MOVED"]
                .iter()
                .any(|code| error.starts_with(code))
                .then_some(true),
            _ => Some(false),
        })
    }

    /// The server's [slots](own_slots), if it is a primary of a Redis cluster.
    pub fn slots(&mut self) -> Result<Option<String>, Failure> {
        Ok(match self.connection.ask(&[b"CLUSTER", b"NODES"])? {
            Reply::Bulk(Some(list)) => own_slots(&String::from_utf8_lossy(&list)),
            _ => None,
        })
    }
}

/// Logs in, if there is a user or a password.
fn log_in(connection: &mut Connection<'_>, args: &RedisArgs) -> Result<(), Failure> {
    let password = password(args)?;
    let words: &[&[u8]] = match (&args.redis_user, &password) {
        (None, None) => return Ok(()),
        (None, Some(password)) => &[b"AUTH", password],
        // Some users need no password.
        (Some(user), password) => {
            &[b"AUTH", user.as_bytes(), password.as_deref().unwrap_or_default()]
        }
    };
    let Reply::Error(error) = connection.ask(words)? else { return Ok(()) };
    if args.redis_user.is_none()
        && ["no password is set", "without any password"].iter().any(|text| error.contains(text))
    {
        // The server requires no password.
        return Ok(());
    }
    if password.is_none() {
        let words = format!("--redis-user needs --redis-password-file or {PASSWORD_VARIABLE}");
        return Err(Failure::usage(words));
    }
    let place = match &args.redis_password_file {
        Some(file) => file.display().to_string(),
        None => PASSWORD_VARIABLE.to_owned(),
    };
    let addr = &connection.target.addr;
    Err(Failure::runtime(format!("{addr} refused the password of {place}: {error}")))
}

fn password(args: &RedisArgs) -> Result<Option<Vec<u8>>, Failure> {
    let Some(file) = &args.redis_password_file else {
        return Ok(std::env::var_os(PASSWORD_VARIABLE).map(OsString::into_vec));
    };
    let text = typed::read_to_string(file)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", file.display())))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).as_bytes().to_vec()))
}

/// Waits while the Redis loads its data, as long as it makes progress.
fn await_loaded(connection: &mut Connection<'_>) -> Result<(), Failure> {
    let (mut last, mut since) = (None, Instant::now());
    loop {
        let facts = info(connection, b"persistence")?.unwrap_or_default();
        if !facts.lines().any(|line| line == "loading:1") {
            return Ok(());
        }
        if last.is_none() {
            let addr = &connection.target.addr;
            complain(format_args!("{addr} loads its data: waiting until it has"));
        }
        let loaded = facts.lines().find(|line| line.starts_with("loading_loaded_bytes:"));
        let loaded = Some(loaded.unwrap_or_default().to_owned());
        if loaded != last {
            (last, since) = (loaded, Instant::now());
        } else if since.elapsed() > LOADING_STALL_MAX {
            return Err(refused(connection.target, "LOADING its data, without progress"));
        }
        sleep(LOADING_PAUSE);
    }
}

//! The error of calls on an [`Engine`](crate::Engine): the cause, and whether the call may have had an effect.

use crate::splits::SplitError;
use flotilla_router::RouteError;
use flotilla_router::client::ConnectFailure;
use flotilla_shard::machine::ATOMIC_BYTES_MAX;
use flotilla_shard::{CommandFailure, GroupId, Kind};
use flotilla_storage::platform::ERROR_NUMBER_MAX;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

/// Why a call failed.
///
/// [`Error::maybe_committed`] says whether a write may have taken effect, and
/// [`Error::is_retryable`] whether the same call can safely be retried and may then succeed.
/// [`Error::io_kind`] distinguishes causes such as a full disk or a missing permission.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// There was no result before the deadline, or the connection to the shard's leader was lost.
    Timeout {
        /// False: the call had no effect and will have none. True: the outcome of the write is unknown, and it may
        /// still take effect. Then read before you write again, or make the write conditional.
        maybe_committed: bool,
    },
    /// The key's shard had no leader until the deadline. Without effect.
    NoLeader {
        /// The shard; `None` if it is not known which one holds the key.
        shard: Option<GroupId>,
    },
    /// Backpressure: there was no capacity for the request before its deadline. Without effect.
    Busy {
        /// A suggested pause before the next attempt.
        retry_after: Duration,
    },
    /// The keys of one atomic batch lie in several shards, and the cluster still has the data format of an earlier
    /// release. Without effect.
    #[deprecated(note = "batches are atomic over any keys once an upgrade is complete")]
    CrossShard,
    /// A write over several shards took effect in some of them, and not or perhaps not in others.
    Partial {
        /// The error of a shard in which the write did not, or may not have, taken effect.
        cause: Box<Error>,
    },
    /// The key is empty or too long. Without effect.
    InvalidKey {
        /// Length of the key.
        bytes: u64,
        /// Length of the longest valid key.
        bytes_max: u64,
    },
    /// A value or a batch is too large. Without effect.
    TooLarge {
        /// The size of the value or batch.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The batch contains no writes, so that there is no version to return.
    EmptyBatch,
    /// A condition of the batch does not hold. Without effect.
    Unmet {
        /// The key of the first condition that does not hold.
        key: bytes::Bytes,
    },
    /// The value of a counter is not a decimal 64-bit integer. Without effect.
    NotANumber {
        /// The key of the counter.
        key: bytes::Bytes,
    },
    /// A sum would leave the range of `i64`. Without effect.
    Overflow {
        /// The key of the counter.
        key: bytes::Bytes,
    },
    /// A row cannot be decoded with the types of the keyspace through which it was read, or it is a
    /// Redis collection and has no plain value. Without effect.
    WrongType {
        /// The row's full key, including any keyspace prefix.
        key: bytes::Bytes,
        /// What is wrong with the row.
        why: String,
    },
    /// An argument cannot be used; the text says why. Without effect.
    InvalidArgument(String),
    /// The shards no longer have all changes that a watch has missed. Start a new watch, and read
    /// the keys again.
    FellBehind,
    /// The key is not in the range of the snapshot.
    OutsideSnapshot,
    /// A node no longer keeps the snapshot's rows: it has stopped, or had no capacity for them.
    /// Take a new snapshot.
    SnapshotOver,
    /// Other writers changed what a transaction had read, or held its keys until its timeout; or leaders
    /// kept changing while it took locks. Without effect.
    Conflict {
        /// Number of attempts.
        attempts: u32,
    },
    /// The closure of a transaction ran for longer than its locks lasted, and the timeout left no
    /// time for another attempt. Without effect.
    LocksExpired {
        /// Number of attempts.
        attempts: u32,
    },
    /// A [procedure](crate::Procedure) has panicked, exceeded a limit, or could not be run.
    Procedure {
        /// The name of the procedure.
        name: String,
        /// What happened, and what to do.
        why: String,
    },
    /// The command is committed, but its output is unknown: this copy of the
    /// [state machine](crate::StateMachine) has restored a later state, stopped, or fallen behind.
    Skipped {
        /// The index of the command.
        index: u64,
    },
    /// This copy of a [state machine](crate::StateMachine) has stopped, or cannot start.
    StateMachine {
        /// The name of the state machine.
        name: String,
        /// What happened, and what to do.
        why: String,
    },
    /// The shard no longer has the session, or the result of this write. The call had no effect,
    /// but an earlier call with the same request id may have had one. Also: a procedure has run, but
    /// its result cannot be decoded.
    Forgotten {
        /// Describes what the shard no longer has: the session, or the write's result.
        why: String,
    },
    /// The sequence number of a session write is invalid. Without effect.
    BadSequence {
        /// The write's sequence number.
        sequence: u64,
        /// The lowest sequence number whose result the caller has not acknowledged.
        lowest_unacknowledged: u64,
    },
    /// The session's creation time is more than a day in the future, by this machine's clock. The
    /// call had no effect, but an earlier call with the same request id may have had one, on a
    /// machine with another clock.
    FutureSession {
        /// How far the session's creation time is ahead of the clock.
        ahead_ms: u64,
    },
    /// The session used this sequence number for an earlier write of another kind. This call had no
    /// effect.
    NameTaken,
    /// Storage cannot be read or written. A node that cannot write stops.
    Storage(String),
    /// Stored bytes fail their checksum, or the disk cannot read them. That may pass. If not, see
    /// [`Health::damage`](crate::Health::damage) and [`Engine::assess_damage`](crate::Engine::assess_damage).
    Corrupt(String),
    /// The disk of the shard's leader is full. Without effect. Reads and deletions still work, and other writes do
    /// again once there is free space. See also [`Health::is_disk_shared`](crate::Health::is_disk_shared).
    DiskFull,
    /// A backup is being restored into these keys. Without effect. If the restore was interrupted,
    /// repeat or cancel it.
    Restoring,
    /// The data directory lost rows that no other replica has.
    DataLost {
        /// What is lost and how this was detected: one sentence per shard.
        losses: Vec<String>,
    },
    /// The engine is shut down or shutting down, or it has stopped after a failure. Without effect.
    Shutdown,
    /// The options are invalid, or the engine cannot start with them.
    Options(String),
    /// Another engine, in this process or another one, uses the data directory.
    DirectoryInUse {
        /// The data directory.
        directory: PathBuf,
    },
    /// The data directory does not match the options, or is damaged.
    Directory {
        /// The data directory.
        directory: PathBuf,
        /// The problem, and what to do.
        problem: String,
    },
    /// The other nodes of the cluster were not reached, or refused this one.
    Cluster(String),
    /// A [client without data](crate::Engine::connect) was not admitted by any node.
    Connect {
        /// Why the client could not connect.
        cause: ConnectFailure,
        /// The connection error at each address, and advice for the operator.
        problem: String,
    },
    /// The call needs a node, and the engine is a [client without data](crate::Engine::connect). Without effect.
    NeedsNode {
        /// The `flotilla` command that is equivalent to the refused call, if any.
        command: Option<&'static str>,
    },
    /// The process or the system has too few file descriptors left to start, listen or connect. The same call works
    /// once files are closed or the limit is raised.
    #[non_exhaustive]
    TooManyOpenFiles {
        /// How many files the process may have open, if it has a limit.
        limit: Option<u64>,
        /// The failure, with the operating system's error.
        problem: String,
    },
}

impl Error {
    /// True if the call may have had an effect, or still may. Retrying it could then overwrite
    /// later writes of other clients. False: the call had no effect and will have none.
    pub fn maybe_committed(&self) -> bool {
        match self {
            Error::Partial { .. } | Error::Forgotten { .. } | Error::Skipped { .. } => true,
            other => other.as_route_error().is_some_and(|error| error.maybe_committed()),
        }
    }

    /// True if the call had no effect and may succeed later, so that it can safely be retried.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Conflict { .. } | Error::LocksExpired { .. } => true,
            Error::Connect { cause, .. } => *cause == ConnectFailure::Unreachable,
            other => other.as_route_error().is_some_and(|error| error.is_retryable()),
        }
    }

    /// The router's error for the same failure, which defines its rules and its text. `None`: only the engine has
    /// this failure.
    fn as_route_error(&self) -> Option<RouteError> {
        Some(match self {
            Error::Timeout { maybe_committed } => {
                RouteError::Timeout { maybe_committed: *maybe_committed }
            }
            Error::NoLeader { shard } => RouteError::NoLeader { group: *shard },
            Error::Busy { retry_after } => RouteError::Busy { retry_after: *retry_after },
            #[allow(deprecated)]
            Error::CrossShard => RouteError::CrossShard,
            Error::TooLarge { bytes, bytes_max } => {
                RouteError::TooLarge { bytes: *bytes, bytes_max: *bytes_max }
            }
            Error::FutureSession { ahead_ms } => RouteError::FutureSession { ahead_ms: *ahead_ms },
            Error::NameTaken => RouteError::NameTaken,
            Error::Storage(text) => RouteError::Storage(text.clone()),
            Error::Corrupt(text) => RouteError::Corrupt(text.clone()),
            Error::DiskFull => RouteError::DiskFull,
            Error::Restoring => RouteError::Restoring,
            Error::Shutdown => RouteError::Shutdown,
            Error::Partial { .. } // Its cause may be the engine's own.
            | Error::InvalidKey { .. }
            | Error::EmptyBatch
            | Error::Unmet { .. }
            | Error::NotANumber { .. }
            | Error::Overflow { .. }
            | Error::WrongType { .. }
            | Error::InvalidArgument(_)
            | Error::FellBehind
            | Error::OutsideSnapshot
            | Error::SnapshotOver
            | Error::Conflict { .. }
            | Error::LocksExpired { .. }
            | Error::Procedure { .. }
            | Error::Skipped { .. }
            | Error::StateMachine { .. }
            | Error::Forgotten { .. }
            | Error::BadSequence { .. }
            | Error::DataLost { .. }
            | Error::Options(_)
            | Error::DirectoryInUse { .. }
            | Error::Directory { .. }
            | Error::Connect { .. }
            | Error::NeedsNode { .. }
            | Error::TooManyOpenFiles { .. }
            | Error::Cluster(_) => return None,
        })
    }

    /// The kind of the operating system's error that caused this one, such as `PermissionDenied`, `StorageFull` or
    /// `AddrInUse`; `None` if there is none. [`source`](std::error::Error::source) returns the error itself.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # let file = tempfile::NamedTempFile::new().unwrap();
    /// let below_a_file = file.path().join("data");
    /// let error = flotilla::BlockingEngine::open(below_a_file).unwrap_err();
    /// assert_eq!(error.io_kind(), Some(std::io::ErrorKind::NotADirectory));
    /// ```
    pub fn io_kind(&self) -> Option<io::ErrorKind> {
        match self {
            Error::DiskFull => Some(io::ErrorKind::StorageFull),
            Error::Partial { cause } => cause.io_kind(),
            other => other.quoted().map(io::Error::kind),
        }
    }

    /// The operating system's error that the text ends with.
    pub(crate) fn quoted(&self) -> Option<&'static io::Error> {
        match self {
            Error::Storage(words)
            | Error::Corrupt(words)
            | Error::Options(words)
            | Error::Cluster(words)
            | Error::Connect { problem: words, .. }
            | Error::TooManyOpenFiles { problem: words, .. }
            | Error::Directory { problem: words, .. } => quoted_os_error(words),
            _ => None,
        }
    }
}

/// The operating system's error that is quoted in `words`. Errors are passed between threads, nodes and crates as
/// text; the standard library ends those of the operating system with a number, as in `(os error 28)`, from which
/// the error can be restored.
pub fn quoted_os_error(words: &str) -> Option<&'static io::Error> {
    static ERRORS: LazyLock<Vec<io::Error>> =
        LazyLock::new(|| (0..=ERROR_NUMBER_MAX).map(io::Error::from_raw_os_error).collect());
    let (_, behind) = words.rsplit_once("(os error ")?;
    let (number, _) = behind.split_once(')')?;
    ERRORS.get(number.parse::<usize>().ok()?)
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Partial { cause } => Some(&**cause),
            other => Some(other.quoted()?),
        }
    }
}

/// The text of `Error::DiskFull`. It mentions the reserve, because most disks that count as full
/// still have some space.
const DISK_FULL: &str = "the disk of the shard's leader is full, or has less free than its reserve: only reads and \
    deletes are served (no deletes while a snapshot of the file system holds their space); \
    free some space, or lower the reserve (256 MiB by default) with \
    Builder::disk_reserve_bytes or the setting storage.disk_reserve";

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Timeout { maybe_committed: true } => {
                f.write_str("timed out; the write may or may not have taken effect, and still may")
            }
            Error::Partial { cause } => {
                write!(f, "done in part of the shards only; in another: {cause}")
            }
            Error::InvalidKey { bytes, bytes_max } => {
                write!(f, "a key must have 1 to {bytes_max} bytes, this one has {bytes}")
            }
            Error::Forgotten { why } => write!(
                f,
                "the shard no longer knows whether this write of the session was made before: {why}"
            ),
            Error::BadSequence { sequence, lowest_unacknowledged } => write!(
                f,
                "sequence {sequence} of a session with everything below {lowest_unacknowledged} \
                 acknowledged: sequences begin at 1, and those acknowledged are never used again"
            ),
            Error::FutureSession { ahead_ms } => {
                write!(
                    f,
                    "the session was created {ahead_ms} ms after the time of this machine's clock"
                )
            }
            Error::DataLost { losses } => write!(
                f,
                "data of this directory is lost: {}; start once with accept_data_loss to continue \
                 without it",
                losses.join("; ")
            ),
            Error::DiskFull => f.write_str(DISK_FULL),
            Error::Shutdown => f.write_str("the engine is shut down"),
            Error::Options(text) => write!(f, "cannot start: {text}"),
            Error::DirectoryInUse { directory } => write!(
                f,
                "data directory {} is in use by another engine: stop that one, or give this one a \
                 directory of its own",
                directory.display()
            ),
            Error::Directory { directory, problem } => {
                write!(f, "data directory {}: {problem}", directory.display())
            }
            Error::Cluster(text) => write!(f, "cluster: {text}"),
            Error::Connect { problem, .. } => write!(f, "cannot connect: {problem}"),
            Error::NeedsNode { command } => needs_node(*command, f),
            Error::TooManyOpenFiles { limit, problem } => {
                write!(f, "{problem}: close files, sockets or engines, or raise the limit of ")?;
                limit.iter().try_for_each(|limit| write!(f, "{limit} "))?;
                f.write_str("open files (ulimit -n, LimitNOFILE)")
            }
            other => other.fmt_of_call(f),
        }
    }
}

fn needs_node(command: Option<&str>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str("a client without data cannot do this: use the engine of a node")?;
    command.map_or(Ok(()), |command| write!(f, ", or `flotilla {command}`"))
}

impl Error {
    /// Formats the errors caused by a call's arguments or by the rows that it read, and those
    /// shared with the router.
    fn fmt_of_call(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::TooLarge { bytes, bytes_max } => write!(
                f,
                "{bytes} bytes are more than the {bytes_max} allowed: do it in parts; for a longer \
                 value raise memory_bytes if it is set, or else value_bytes_max"
            ),
            Error::EmptyBatch => f.write_str("the batch is empty"),
            Error::Unmet { key } => write!(f, "the condition on `{}` is unmet", key.escape_ascii()),
            Error::NotANumber { key } => {
                let key = key.escape_ascii();
                write!(f, "`{key}` is not a counter: store a decimal integer there, or delete it")
            }
            Error::Overflow { key } => {
                let key = key.escape_ascii();
                write!(f, "the counter `{key}` would leave the range of 64-bit integers")
            }
            Error::WrongType { key, why } => {
                let key = key.escape_ascii();
                write!(f, "the row `{key}` has another type: {why}")
            }
            Error::InvalidArgument(text) => f.write_str(text),
            Error::FellBehind => f.write_str(
                "the watch has fallen behind the changes that a shard keeps (up to 16 MiB, less on a \
                 node with little memory, and 1 MiB across a restart, move, split or merge): begin a new \
                 one, and read the keys again",
            ),
            Error::OutsideSnapshot => f.write_str("the key is not in the range of the snapshot"),
            Error::SnapshotOver => f.write_str("a node has let the snapshot go: take a new one"),
            Error::Conflict { attempts } => write!(
                f,
                "other writes changed or held the keys that were read (attempts: {attempts}), and \
                 nothing was written: try again"
            ),
            Error::LocksExpired { attempts } => write!(
                f,
                "the transaction's locks expired while its closure ran (attempts: {attempts}), and \
                 nothing was written: keep the closure below a second, or use `begin`, which holds \
                 no locks"
            ),
            Error::Procedure { name, why } => write!(f, "the procedure `{name}` failed: {why}"),
            Error::Skipped { index } => write!(
                f,
                "the command is committed at index {index}, but this copy has no output for it: \
                 read the state, and do not repeat the command"
            ),
            Error::StateMachine { name, why } => write!(f, "the state machine `{name}`: {why}"),
            shared => shared.as_route_error().map_or(Ok(()), |error| fmt::Display::fmt(&error, f)),
        }
    }

    /// The error for a call that needs a plain value at `key`, but found a collection, of this
    /// `kind` if known.
    pub(crate) fn of_collection(key: &[u8], kind: Option<Kind>) -> Error {
        let name = kind.map_or("collection", Kind::name);
        let why =
            format!("it is a {name} of Redis clients; read it with one of them, or delete it");
        Error::WrongType { key: bytes::Bytes::copy_from_slice(key), why }
    }

    /// The error for a write that committed without effect.
    pub(crate) fn of_failure(failure: &CommandFailure) -> Error {
        match failure {
            CommandFailure::Acknowledged | CommandFailure::SessionExpired { .. } => {
                Error::Forgotten { why: failure.to_string() }
            }
            CommandFailure::RowDamaged => Error::Corrupt(failure.to_string()),
            CommandFailure::TooLarge => {
                let bytes_max = ATOMIC_BYTES_MAX;
                Error::TooLarge { bytes: bytes_max + 1, bytes_max }
            }
            // Writes that can fail with `WrongType` handle that failure earlier, so here it is the
            // stored result of another write with the same request id.
            CommandFailure::WrongType => Error::NameTaken,
            // The engine sends no writes with other failures.
            other => panic!("unexpected failure of a write: {other}"),
        }
    }
}

impl From<RouteError> for Error {
    fn from(error: RouteError) -> Error {
        match error {
            RouteError::Timeout { maybe_committed } => Error::Timeout { maybe_committed },
            RouteError::NoLeader { group } => Error::NoLeader { shard: group },
            RouteError::Busy { retry_after } => Error::Busy { retry_after },
            #[allow(deprecated)]
            RouteError::CrossShard => Error::CrossShard,
            RouteError::Partial { cause } => {
                Error::Partial { cause: Box::new(Error::from(*cause)) }
            }
            RouteError::TooLarge { bytes, bytes_max } => Error::TooLarge { bytes, bytes_max },
            RouteError::FutureSession { ahead_ms } => Error::FutureSession { ahead_ms },
            RouteError::NameTaken => Error::NameTaken,
            RouteError::Storage(text) => Error::Storage(text),
            RouteError::Corrupt(text) => Error::Corrupt(text),
            RouteError::DiskFull => Error::DiskFull,
            RouteError::Restoring => Error::Restoring,
            RouteError::Unfit(why) => Error::Cluster(why),
            RouteError::Shutdown => Error::Shutdown,
            // For variants that the router may add later: preserve whether the call may have had an
            // effect.
            other => match other.maybe_committed() {
                true => Error::Timeout { maybe_committed: true },
                false => Error::Storage(other.to_string()),
            },
        }
    }
}

impl From<SplitError> for Error {
    fn from(error: SplitError) -> Error {
        Error::Options(error.to_string())
    }
}

/// Panics: the answer's type does not match the operation, which is a bug in the shard.
pub(crate) fn unexpected(answer: &dyn std::fmt::Debug) -> ! {
    panic!("the answer's type does not match the operation: {answer:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_unknown_outcome_are_not_retryable() {
        let partial = Error::Partial { cause: Box::new(Error::DiskFull) };
        for error in [Error::Timeout { maybe_committed: true }, partial] {
            assert!(error.maybe_committed() && !error.is_retryable(), "{error}");
        }
        for error in [
            Error::Timeout { maybe_committed: false },
            Error::NoLeader { shard: None },
            Error::Busy { retry_after: Duration::ZERO },
        ] {
            assert!(!error.maybe_committed() && error.is_retryable(), "{error}");
        }
    }

    /// Every router error keeps its retry and commit semantics as an `Error`, and has a message.
    #[test]
    fn errors_of_the_router_keep_their_rules() {
        for error in [
            RouteError::Timeout { maybe_committed: true },
            RouteError::Timeout { maybe_committed: false },
            RouteError::NoLeader { group: None },
            RouteError::Busy { retry_after: Duration::ZERO },
            RouteError::CrossShard,
            RouteError::Partial { cause: Box::new(RouteError::Shutdown) },
            RouteError::TooLarge { bytes: 2, bytes_max: 1 },
            RouteError::FutureSession { ahead_ms: 1 },
            RouteError::NameTaken,
            RouteError::Storage(String::new()),
            RouteError::Corrupt(String::new()),
            RouteError::DiskFull,
            RouteError::Restoring,
            RouteError::Unfit("why".to_owned()),
            RouteError::Shutdown,
        ] {
            let converted = Error::from(error.clone());
            assert_eq!(converted.maybe_committed(), error.maybe_committed(), "{error}");
            assert_eq!(converted.is_retryable(), error.is_retryable(), "{error}");
            assert!(!converted.to_string().is_empty(), "{error} has no text");
        }
    }
}

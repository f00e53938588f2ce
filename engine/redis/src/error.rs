//! Errors that clients receive, with codes that say whether a retry is safe.
//!
//! The codes: `TRYAGAIN` guarantees that the request had no effect and may be retried; `BUSY` the
//! same, with load as the cause; `INDOUBT` means that a write may or may not take effect, now or
//! later; `DISKFULL` that it had no effect and that retries will fail until there is disk space;
//! everything else is `ERR`, or Redis's code for the same case.

use super::codec::TooLarge;
use super::error_text::{self, UNKNOWN_COMMAND};
use super::limit::Limit;
use flotilla_router::RouteError;
use flotilla_shard::CommandFailure;
use std::borrow::Cow;

/// An error reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandError {
    /// The kind of error, which selects its counter in the metrics.
    pub kind: ErrorKind,
    /// The text of the reply, which begins with its code.
    pub text: Cow<'static, [u8]>,
}

/// Kinds of errors, as counted in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorKind {
    /// The request is invalid, also for Redis.
    Request,
    /// Guaranteed to have had no effect; may be retried.
    TryAgain,
    /// Guaranteed to have had no effect, because of load; may be retried later.
    Busy,
    /// A write whose outcome is unknown.
    InDoubt,
    /// The node failed to execute a valid request.
    Internal,
    /// Guaranteed to have had no effect: the disk is full.
    DiskFull,
    /// The request is valid for Redis, but exceeds a [`Limit`].
    Limit,
}

impl ErrorKind {
    /// The labels of the counters.
    pub const LABELS: [&'static str; 6] =
        ["request", "try_again", "busy", "in_doubt", "internal", "disk_full"];

    /// The index of this kind's label in [`ErrorKind::LABELS`].
    pub fn label(self) -> usize {
        (if self == ErrorKind::Limit { ErrorKind::Request } else { self }) as usize
    }
}

impl From<Limit> for CommandError {
    fn from(limit: Limit) -> CommandError {
        CommandError { kind: ErrorKind::Limit, text: format!("ERR {limit}").into_bytes().into() }
    }
}

impl CommandError {
    /// Redis's reply to arguments that contradict each other or are unknown.
    pub const SYNTAX: CommandError = CommandError::fixed("ERR syntax error");
    /// Redis's reply to an argument that must be an integer and is not.
    pub const NOT_AN_INTEGER: CommandError =
        CommandError::fixed("ERR value is not an integer or out of range");

    /// Redis's reply if a required key does not exist.
    pub const NO_SUCH_KEY: CommandError = CommandError::fixed(error_text::NO_SUCH_KEY);
    /// Redis's reply if the key holds a different type than the command needs.
    pub const WRONG_TYPE: CommandError =
        CommandError::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
    /// Redis's reply to the number of a database that does not exist.
    pub const NO_SUCH_DATABASE: CommandError = CommandError::fixed("ERR DB index is out of range");
    /// A `SELECT` was refused, and the client sends commands on data nevertheless.
    pub const NO_DATABASE_SELECTED: CommandError = CommandError::fixed(
        "ERR no database is selected since a SELECT was refused, and nothing was done: use SELECT \
         with a number from 0 to 15",
    );
    /// Redis's reply to an argument that must be a number and is not.
    pub const NOT_A_FLOAT: CommandError = CommandError::fixed("ERR value is not a valid float");
    /// Redis's reply if a value would exceed Redis's limit of 512 MiB.
    pub const VALUE_TOO_LARGE: CommandError =
        CommandError::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    /// Redis's reply when it does not track access frequencies (no LFU eviction policy).
    pub const NO_FREQUENCIES: CommandError = CommandError::fixed(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note \
         that when switching between policies at runtime LRU and LFU data will take some time to \
         adjust.",
    );

    /// The user has lost the permission for a request while it waited.
    pub const RIGHTS_LOST: CommandError = CommandError::fixed(
        "NOPERM this user has no permissions for this command or its arguments any more",
    );

    /// The request was dropped because its client sends without reading replies.
    pub const SHED: CommandError = CommandError {
        kind: ErrorKind::Busy,
        text: Cow::Borrowed(
            b"BUSY not executed: read replies while sending, or send smaller pipelines",
        ),
    };
    /// As [`CommandError::SHED`], for a request that changes the meaning of later ones.
    pub const SHED_LAST: CommandError = CommandError {
        kind: ErrorKind::Busy,
        text: Cow::Borrowed(
            b"BUSY not executed, nor is what follows, and the connection is closed: read replies \
              while sending, or send smaller pipelines",
        ),
    };

    /// The open transactions of other clients hold all the memory for queued commands.
    pub const NO_ROOM_TO_QUEUE: CommandError = CommandError {
        kind: ErrorKind::Busy,
        text: Cow::Borrowed(
            b"BUSY the transaction is dropped, because open transactions hold too much memory: repeat it later, \
              and send EXEC soon after MULTI",
        ),
    };

    /// The node closes the connection soon. Clients that know the code `LOADING` retry, preferably
    /// at another node.
    pub const STOPPING: CommandError = CommandError {
        kind: ErrorKind::TryAgain,
        text: Cow::Borrowed(
            b"LOADING the node is stopping, and nothing was done: use another node",
        ),
    };

    /// The node is not ready; `reason` says why.
    pub fn loading(reason: &str) -> CommandError {
        CommandError {
            kind: ErrorKind::TryAgain,
            text: Cow::Owned(format!("LOADING {reason}").into_bytes()),
        }
    }

    /// An error with a constant text, for a request that Redis refuses too. Requests that only
    /// Flotilla refuses get a [`Limit`].
    pub const fn fixed(text: &'static str) -> CommandError {
        CommandError { kind: ErrorKind::Request, text: Cow::Borrowed(text.as_bytes()) }
    }

    /// As [`CommandError::fixed`], with any text.
    pub fn request(text: impl Into<Vec<u8>>) -> CommandError {
        CommandError { kind: ErrorKind::Request, text: Cow::Owned(text.into()) }
    }

    /// True if the other commands of the transaction or script still run after this error, as they
    /// do in Redis.
    pub fn fails_alone(&self) -> bool {
        self.kind == ErrorKind::Request
    }

    /// Extends the text to say that the `whole` transaction or script was aborted and wrote
    /// nothing.
    pub fn ending(self, whole: &str) -> CommandError {
        let end = format!("; the {whole} was ended and has written nothing");
        CommandError { text: [&self.text, end.as_bytes()].concat().into(), ..self }
    }

    /// `name` was called with too few or too many arguments. Subcommands are named `client|id`.
    pub fn arity(name: &str) -> CommandError {
        CommandError::request(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// There is no command `name`; `rest` are its arguments. Both are truncated in the text.
    pub fn unknown_command<'a>(name: &[u8], rest: impl Iterator<Item = &'a [u8]>) -> CommandError {
        const SHOWN_BYTES_MAX: usize = 128;
        let mut shown = Vec::new();
        for argument in rest {
            if shown.len() >= SHOWN_BYTES_MAX {
                break;
            }
            let room = SHOWN_BYTES_MAX - shown.len();
            shown.push(b'\'');
            shown.extend_from_slice(&printed(argument)[..printed(argument).len().min(room)]);
            shown.extend_from_slice(b"' ");
        }
        let name = printed(name);
        let name = &name[..name.len().min(SHOWN_BYTES_MAX)];
        let between = b"', with args beginning with: ".as_slice();
        CommandError::request([UNKNOWN_COMMAND.as_bytes(), b" '", name, between, &shown].concat())
    }

    /// The command `container` has no subcommand `name`.
    pub fn unknown_subcommand(container: &str, name: &[u8]) -> CommandError {
        let name = printed(name);
        let name = &name[..name.len().min(128)];
        let tail = format!("'. Try {} HELP.", container.to_uppercase());
        CommandError::request([b"ERR unknown subcommand '", name, tail.as_bytes()].concat())
    }

    /// A routed request failed; `write` is true if it could have had an effect.
    pub fn of_route(error: &RouteError, write: bool) -> CommandError {
        let (kind, code) = match error {
            RouteError::Timeout { maybe_committed: true } if write => {
                (ErrorKind::InDoubt, "INDOUBT")
            }
            RouteError::Partial { .. } | RouteError::FutureSession { .. } if write => {
                (ErrorKind::InDoubt, "INDOUBT")
            }
            RouteError::Busy { .. } => (ErrorKind::Busy, "BUSY"),
            RouteError::Timeout { .. } => {
                let text = b"TRYAGAIN timed out without any effect; it may be retried";
                return CommandError {
                    kind: ErrorKind::TryAgain,
                    text: Cow::Borrowed(text.as_slice()),
                };
            }
            RouteError::NoLeader { .. } | RouteError::Shutdown => (ErrorKind::TryAgain, "TRYAGAIN"),
            RouteError::TooLarge { .. } | RouteError::NameTaken => (ErrorKind::Request, "ERR"),
            // This occurs only until a rolling upgrade is complete. The text is that of earlier
            // releases.
            RouteError::CrossShard => {
                return CommandError::fixed(
                    "CROSSSLOT Keys in request don't hash to the same slot",
                );
            }
            RouteError::DiskFull => (ErrorKind::DiskFull, "DISKFULL"),
            // `LOADING` is Redis's code for this state, and makes clients retry later.
            RouteError::Restoring | RouteError::Unfit(_) => (ErrorKind::TryAgain, "LOADING"),
            _ => (ErrorKind::Internal, "ERR"),
        };
        let text = format!("{code} {error}").into_bytes();
        CommandError { kind, text: Cow::Owned(text) }
    }

    /// Appends the size of the disk reserve to a `DISKFULL` error. The leader's refusal does not
    /// carry it, so this node's reserve is shown.
    pub fn with_disk_reserve(
        mut self,
        reserve_bytes: impl FnOnce() -> Option<u64>,
    ) -> CommandError {
        if self.kind == ErrorKind::DiskFull
            && let Some(bytes) = reserve_bytes()
        {
            self.text.to_mut().extend(format!(" ({} MiB on this node)", bytes >> 20).bytes());
        }
        self
    }

    /// A committed command failed and changed nothing.
    pub fn of_failure(failure: CommandFailure) -> CommandError {
        match failure {
            CommandFailure::NotAnInteger => CommandError::NOT_AN_INTEGER,
            CommandFailure::Overflow => {
                CommandError::fixed("ERR increment or decrement would overflow")
            }
            CommandFailure::TooLarge => Limit::GrownValue.into(),
            CommandFailure::NotAFloat => CommandError::NOT_A_FLOAT,
            CommandFailure::NotFinite => {
                CommandError::fixed("ERR increment would produce NaN or Infinity")
            }
            CommandFailure::WrongType => CommandError::WRONG_TYPE,
            CommandFailure::NoSuchKey => CommandError::NO_SUCH_KEY,
            CommandFailure::RowDamaged => CommandError {
                kind: ErrorKind::Limit,
                text: Cow::Owned(format!("ERR {failure}").into_bytes()),
            },
            CommandFailure::Acknowledged | CommandFailure::SessionExpired { .. } => CommandError {
                kind: ErrorKind::InDoubt,
                text: Cow::Owned(format!("INDOUBT {failure}").into_bytes()),
            },
            CommandFailure::Locked => CommandError {
                kind: ErrorKind::TryAgain,
                text: Cow::Owned(format!("TRYAGAIN {failure}").into_bytes()),
            },
            CommandFailure::Restoring | CommandFailure::RestoreOver => CommandError {
                kind: ErrorKind::TryAgain,
                text: Cow::Owned(format!("LOADING {failure}").into_bytes()),
            },
            CommandFailure::OutOfRange => CommandError {
                kind: ErrorKind::TryAgain,
                text: Cow::Borrowed(b"TRYAGAIN the key's shard has changed; it may be retried"),
            },
        }
    }

    /// The request exceeded a limit and its bytes were dropped.
    pub fn of_too_large(too_large: &TooLarge) -> CommandError {
        CommandError::request(format!("ERR {too_large}"))
    }

    /// The thread that computed the reply ended before it finished.
    pub fn interrupted() -> CommandError {
        CommandError {
            kind: ErrorKind::Internal,
            text: Cow::Borrowed(b"ERR the node stopped making the answer"),
        }
    }

    /// The response type does not match the request. The response may come from a node with another
    /// build.
    pub fn unexpected_answer() -> CommandError {
        CommandError {
            kind: ErrorKind::Internal,
            text: Cow::Borrowed(b"ERR the shard gave an answer of the wrong kind"),
        }
    }
}

/// A word from the client as Redis prints it: up to the first zero byte.
fn printed(word: &[u8]) -> &[u8] {
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn text(error: &CommandError) -> String {
        String::from_utf8(error.text.to_vec()).unwrap()
    }

    #[test]
    fn unknown_commands_are_shown_in_part() {
        let long = ["a".repeat(100), "b".repeat(100), "c".to_owned()];
        let arguments = long.iter().map(|argument| argument.as_bytes());
        let error = CommandError::unknown_command("f".repeat(200).as_bytes(), arguments);
        let expected = format!(
            "ERR unknown command '{}', with args beginning with: '{}' '{}' ",
            "f".repeat(128),
            "a".repeat(100),
            "b".repeat(25),
        );
        assert_eq!(text(&error), expected);
    }

    #[test]
    fn doubt_is_only_about_writes() {
        let lost = RouteError::Timeout { maybe_committed: true };
        let partial = RouteError::Partial { cause: Box::new(RouteError::NoLeader { group: None }) };
        let busy = RouteError::Busy { retry_after: Duration::from_millis(10) };
        let table = [
            (&lost, true, ErrorKind::InDoubt, "INDOUBT timed out; the write may or may not"),
            (&lost, false, ErrorKind::TryAgain, "TRYAGAIN timed out without any effect"),
            (&partial, true, ErrorKind::InDoubt, "INDOUBT done in part of the shards only"),
            (&busy, true, ErrorKind::Busy, "BUSY busy: retry after 10ms"),
            (
                &RouteError::NoLeader { group: None },
                true,
                ErrorKind::TryAgain,
                "TRYAGAIN no leader",
            ),
            (&RouteError::Shutdown, false, ErrorKind::TryAgain, "TRYAGAIN the node is shutting"),
            (&RouteError::Storage("x".into()), true, ErrorKind::Internal, "ERR storage: x"),
        ];
        for (error, write, kind, start) in table {
            let error = CommandError::of_route(error, write);
            assert_eq!(error.kind, kind, "{error:?}");
            assert!(text(&error).starts_with(start), "{}", text(&error));
        }
    }
}

//! [`Command`], one row of the command table, and the [`commands!`] macro in which the rows are written.
//!
//! Arity, flags and key positions are those of Redis 7.0, because clients route and retry by them.
//!
//! A row does not repeat the ACL categories. They are stated once, in `acl/commands.txt`, which has to list every command
//! and subcommand of Redis anyway, so that rules can also name those that this server lacks.

use super::arguments::SubcommandError;
use super::call::plan_call;
use super::plan::{CallAction, Plan};
use crate::acl::{AclRequest, CommandShape, KeyPositions, MovableKeys, NAMES};
use crate::call::{Run, RunResult};
use crate::clients::state::ConnectionState;
use crate::codec::{Arguments, Replies};
use crate::context::ServerState;
use crate::database::Scope;
use crate::error::CommandError;
use crate::metrics::CommandId;
use bytes::BytesMut;

/// Builds the rows of one family of commands, under their group in Redis's documentation:
///
/// ```text
/// "hash" {
///     // name arity flags                keys    handler    since   complexity summary
///     "hlen"  2     [readonly fast]      ONE_KEY Call(hlen) "2.0.0" "O(1)"     "Returns the number of fields.";
/// }
/// ```
///
/// * The arity counts the name. A negative one is a minimum.
/// * The keys are a [`KeyPositions`] constant, optionally followed by `+` and a variant of [`MovableKeys`].
/// * The handler is a variant of [`Planner`]. Modifiers such as [`.at_once()`](Command::at_once) may follow it.
macro_rules! commands {
    ($($group:literal {$(
        $name:literal $arity:literal [$($flag:ident)*] $keys:ident $(+ $movable:ident $(($at:literal))?)?
        $planner:ident($handler:expr) $(.$modifier:ident($($argument:expr)?))*
        $since:literal $complexity:tt $summary:literal;
    )*})*) => {
        &[$($(
            Command::new(
                $name,
                $arity,
                &[$(stringify!($flag)),*],
                $keys,
                $crate::commands::command::Planner::$planner($handler),
                $crate::commands::command::Docs {
                    group: $group,
                    since: $since,
                    complexity: $complexity,
                    summary: $summary,
                },
            )
            $(.with_keys($crate::acl::MovableKeys::$movable $(($at))?))?
            $(.$modifier($($argument)?))*,
        )*)*]
    };
}
pub(super) use commands;

pub const NO_KEYS: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
pub const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
pub const TWO_KEYS: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
pub const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
/// Keys alternate with values, as in `MSET`.
pub const EVERY_OTHER: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };
/// All arguments but the last, as in `BLPOP`.
pub const BEFORE_TIMEOUT: KeyPositions = KeyPositions { first: 1, last: -2, step: 1 };
/// All arguments but the first, as in `BITOP`.
pub const AFTER_OPERATION: KeyPositions = KeyPositions { first: 2, last: -1, step: 1 };

pub const ONE_WRITE: &str = "O(1): one round of the key's group";
pub const ONE_READ: &str = "O(1): one read of the key's group";

/// A row of the command table: a command's metadata and its handler.
#[derive(Clone, Copy)]
pub struct Command {
    /// The command's index in the table of all commands, assigned when that table is built.
    pub id: CommandId,
    /// The command's name in lower case.
    pub name: &'static str,
    /// The number of arguments, the name included; if negative, the minimum.
    pub arity: i32,
    /// The command's flags, as in Redis's `COMMAND INFO`.
    pub flags: &'static [&'static str],
    pub keys: KeyPositions,
    /// The keys whose positions depend on other arguments, and which `keys` therefore does not
    /// describe.
    pub movable_keys: MovableKeys,
    pub docs: Docs,
    pub planner: Planner,
    pub in_transactions: InTransactions,
    pub in_scripts: InScripts,
    /// Checks the name and the arity of a subcommand.
    pub check_subcommand: Option<fn(&Arguments) -> Result<(), SubcommandError>>,
    /// True if leaders of releases before format 20 do not know the command.
    pub needs_format_20: bool,
    is_limited_by_rows: fn(&ServerState) -> bool,
    is_on_data: bool,
    works_while_loading: bool,
}

/// A command's documentation, as `COMMAND DOCS` reports it.
#[derive(Clone, Copy)]
pub struct Docs {
    /// The group in Redis's documentation.
    pub group: &'static str,
    /// The version of Redis that introduced the command.
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
}

/// The handler of a command, by where it runs and what it needs.
#[derive(Clone, Copy)]
pub enum Planner {
    /// Plans the command from its arguments alone. Scripts may use it, and `FLOTILLA.ONCE` can wrap it.
    Data(fn(Scope<'_>, &Arguments) -> Result<Plan, CommandError>),
    /// Plans the command with access to the state of the connection and the server, which it may
    /// change. Refused in scripts by default.
    Stateful(fn(&mut Request<'_>) -> Result<Plan, CommandError>),
    /// The command is sent as a [call](crate::call), and the shard's leader runs this function. Scripts may use it.
    Call(fn(&mut Run<'_>) -> RunResult),
}

/// How a command is handled after `MULTI`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InTransactions {
    /// The command is queued, and planned by `EXEC`.
    Queued,
    /// The command is executed immediately.
    AtOnce,
    /// The command is refused, and the transaction fails.
    Refused,
    /// As `Refused`, because the command may touch any shard.
    OfAllShards,
}

/// How a command is handled when a script calls it.
#[derive(Clone, Copy)]
pub enum InScripts {
    /// The command's normal plan is executed on the script's overlay.
    Planned,
    Refused,
    /// In scripts the command is planned by this function instead.
    Own(fn(Scope<'_>, &Arguments) -> Result<CallAction, CommandError>),
}

impl Command {
    /// A row without modifiers. Use [`commands!`].
    pub const fn new(
        name: &'static str,
        arity: i32,
        flags: &'static [&'static str],
        keys: KeyPositions,
        planner: Planner,
        docs: Docs,
    ) -> Command {
        assert!(keys.first < arity.abs(), "every request must have its first key");
        Command {
            id: CommandId(u16::MAX),
            name,
            arity,
            flags,
            keys,
            movable_keys: MovableKeys::None,
            docs,
            planner,
            in_transactions: InTransactions::Queued,
            in_scripts: match planner {
                Planner::Data(_) | Planner::Call(_) => InScripts::Planned,
                Planner::Stateful(_) => InScripts::Refused,
            },
            check_subcommand: None,
            needs_format_20: false,
            is_limited_by_rows: |_| false,
            is_on_data: matches!(planner, Planner::Call(_)),
            works_while_loading: false,
        }
    }

    /// Declares keys whose positions depend on the command's other arguments.
    pub const fn with_keys(self, movable_keys: MovableKeys) -> Command {
        Command { movable_keys, ..self }
    }

    /// Marks the command as executed immediately even after `MULTI`.
    pub const fn at_once(self) -> Command {
        Command { in_transactions: InTransactions::AtOnce, ..self }
    }

    /// Marks the command as refused in transactions.
    pub const fn not_in_transactions(self) -> Command {
        Command { in_transactions: InTransactions::Refused, ..self }
    }

    /// Marks the command as one that may touch any shard, and is therefore refused in transactions.
    pub const fn of_all_shards(self) -> Command {
        Command { in_transactions: InTransactions::OfAllShards, ..self }
    }

    /// Gives the command a separate planner for use in scripts.
    pub const fn in_scripts(
        self,
        plan: fn(Scope<'_>, &Arguments) -> Result<CallAction, CommandError>,
    ) -> Command {
        Command { in_scripts: InScripts::Own(plan), ..self }
    }

    /// Marks the command as refused in scripts.
    pub const fn not_in_scripts(self) -> Command {
        Command { in_scripts: InScripts::Refused, ..self }
    }

    /// Declares that the command has subcommands. `check` validates them before the command is
    /// queued.
    pub const fn with_subcommands(
        self,
        check: fn(&Arguments) -> Result<(), SubcommandError>,
    ) -> Command {
        Command { check_subcommand: Some(check), ..self }
    }

    /// Declares that, while `when` is true, the command may hit a limit that depends on a shard's
    /// rows. A transaction with such a command is sent as a call, because as plain steps its later
    /// commands would still run.
    pub const fn limited_by_rows(self, when: fn(&ServerState) -> bool) -> Command {
        Command { is_limited_by_rows: when, ..self }
    }

    /// Declares that the command may read or write keys, although neither its flags nor its key
    /// positions say so.
    pub const fn on_data(self) -> Command {
        Command { is_on_data: true, ..self }
    }

    /// Refuses the command while a leader may not know it. Such a leader would run the rest of a
    /// transaction without it.
    pub const fn since_format_20(self) -> Command {
        Command { needs_format_20: true, ..self }
    }

    /// Declares that the command works before the node is ready, although its flags do not say so.
    pub const fn while_loading(self) -> Command {
        Command { works_while_loading: true, ..self }
    }

    /// True if a request may have `arguments` arguments, the name included.
    pub fn accepts(&self, arguments: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arguments >= arity } else { arguments == arity }
    }

    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// The command's ACL categories, in Redis's order and without the `@`.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        NAMES.get(NAMES.of(self.name, None)).categories()
    }

    /// True if the command may read or write keys.
    pub fn is_on_data(&self) -> bool {
        self.is_on_data
            || self.keys.first != 0
            || self.has_flag("readonly")
            || self.has_flag("write")
    }

    /// True if the command works before the node is ready.
    pub fn works_while_loading(&self) -> bool {
        // Pub/Sub is excluded: messages come from other nodes, which may not be connected yet.
        self.works_while_loading || (self.has_flag("loading") && self.docs.group != "pubsub")
    }

    /// True if the command writes or publishes, which read-only scripts must not do.
    pub fn has_effect(&self) -> bool {
        self.has_flag("write") || self.name == "publish"
    }

    /// The properties of the command that ACL checks need.
    pub fn shape(&self) -> CommandShape {
        let (movable_keys, needs_no_right) = (self.movable_keys, self.has_flag("no_auth"));
        CommandShape { name: self.name, keys: self.keys, movable_keys, needs_no_right }
    }

    /// True if the command runs a Lua script, like `EVAL`. The number of keys is one of its
    /// arguments.
    pub fn runs_script(&self) -> bool {
        self.has_flag("no_mandatory_keys")
    }

    /// True if the command is always executed as a call by the leader of its keys: a collection
    /// command or a script.
    pub fn is_call(&self) -> bool {
        matches!(self.planner, Planner::Call(_)) || self.runs_script()
    }

    /// True if the command may create a collection. Bitmaps and HyperLogLogs are strings, so they
    /// do not count.
    pub fn may_create_collection(&self) -> bool {
        matches!(self.planner, Planner::Call(_))
            && self.has_flag("denyoom")
            && !self.categories().any(|it| matches!(it, "bitmap" | "hyperloglog"))
    }

    /// True if the command may currently hit a limit that depends on rows. See
    /// [`Command::limited_by_rows`].
    pub fn is_limited_by_rows(&self, server: &ServerState) -> bool {
        (self.is_limited_by_rows)(server)
    }

    /// True if the command changes the client's Pub/Sub subscriptions.
    pub fn is_subscription(&self) -> bool {
        self.has_flag("pubsub") && self.has_flag("noscript")
    }
}

/// A request of a connection that is being planned.
pub struct Request<'a> {
    pub command: &'static Command,
    pub arguments: &'a Arguments,
    pub server: &'a ServerState,
    pub connection: &'a mut ConnectionState,
    /// The buffer for replies that need no data from a shard.
    pub out: &'a mut BytesMut,
}

impl Request<'_> {
    /// Plans the command, whose number of arguments is right.
    ///
    /// # Errors
    ///
    /// [`CommandError`] if the arguments are invalid. Nothing was written then.
    pub fn plan(&mut self) -> Result<Plan, CommandError> {
        if self.connection.database.is_none() && self.command.is_on_data() {
            return Err(CommandError::NO_DATABASE_SELECTED);
        }
        if self.connection.tracker.is_some() {
            self.track();
        }
        match self.command.planner {
            Planner::Data(plan) => plan(self.scope(), self.arguments),
            Planner::Stateful(plan) => plan(self),
            Planner::Call(_) => plan_call(self),
        }
    }

    /// Records the command's keys for client tracking. The keys of a script count as read.
    fn track(&mut self) {
        let acl_request = AclRequest::new(self.command.shape(), 0, self.arguments);
        let keys = acl_request.key_places().map(|at| self.arguments.get(at));
        match &mut self.connection.tracker {
            Some(tracker) if acl_request.writes() => tracker.note_writes(keys),
            Some(tracker) if self.command.name != "watch" => tracker.note_reads(keys),
            _ => {}
        }
    }

    /// The context for parsing arguments: the limits, the selected database and the user.
    pub fn scope(&self) -> Scope<'_> {
        let database = self.connection.database.unwrap_or_default();
        let user = &self.connection.user;
        let viewer = (!user.is_free()).then_some(user);
        Scope { options: &self.server.options, database, viewer }
    }

    /// Writes the reply.
    pub fn replies(&mut self) -> Replies<'_> {
        Replies::new(self.out, self.connection.protocol)
    }

    /// Replies `OK`.
    pub fn ok(&mut self) -> Result<Plan, CommandError> {
        self.replies().ok();
        Ok(Plan::Replied)
    }
}

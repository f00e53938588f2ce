//! One command: what clients learn about it, how it is planned, and where else it may be used.
//!
//! Each family of commands has a list of these entries next to its code, and [`CommandTable`] finds them by name.
//! Arity, flags, key positions and the like are those of Redis 7.0, because clients route and retry by them.
//!
//! The lookup compares integers for names of up to sixteen bytes, which nearly all are.

use super::id::CommandId;
use super::plan::{Plan, ScriptNeed};
use crate::acl::{CommandShape, MovableKeys, Touched};
use crate::call::{self, Done, Run};
use crate::clients::state::ConnectionState;
use crate::codec::{Arguments, Replies};
use crate::context::ServerState;
use crate::database::Scope;
use crate::error::CommandError;
use bytes::BytesMut;

pub const CONNECTION: &[&str] = &["loading", "stale", "fast"];
pub const BEFORE_AUTH: &[&str] = &["noscript", "loading", "stale", "fast", "no_auth", "allow_busy"];
pub const READ: &[&str] = &["readonly", "fast"];
pub const CHANGE: &[&str] = &["write", "fast"];
pub const STORE: &[&str] = &["write", "denyoom"];
pub const UPDATE: &[&str] = &["write", "denyoom", "fast"];

pub const NO_KEYS: (i32, i32, i32) = (0, 0, 0);
pub const ONE_KEY: (i32, i32, i32) = (1, 1, 1);
pub const TWO_KEYS: (i32, i32, i32) = (1, 2, 1);
pub const ALL_KEYS: (i32, i32, i32) = (1, -1, 1);
pub const EVERY_OTHER: (i32, i32, i32) = (1, -1, 2);

pub const ONE_WRITE: &str = "O(1): one round of the key's group";
pub const ONE_READ: &str = "O(1): one read of the key's group";

/// A command.
#[derive(Clone, Copy)]
pub struct Command {
    /// Its place in the table of all commands, which assigns it.
    pub id: CommandId,
    /// Its name in lower case.
    pub name: &'static str,
    /// The number of arguments, the name included; if negative, the minimum.
    pub arity: i32,
    /// Redis's flags.
    pub flags: &'static [&'static str],
    /// Positions of the first and the last key, and the step between keys; all 0 without keys. The
    /// last is -1 if all remaining arguments are keys.
    pub keys: (i32, i32, i32),
    /// The keys that these positions do not describe.
    pub movable_keys: MovableKeys,
    /// Redis's ACL categories.
    pub categories: &'static [&'static str],
    /// The group in Redis's documentation.
    pub group: &'static str,
    /// The version of Redis that introduced it.
    pub since: &'static str,
    /// The time complexity.
    pub complexity: &'static str,
    /// A short description.
    pub summary: &'static str,
    pub planner: Planner,
    pub in_transactions: InTransactions,
    pub in_scripts: InScripts,
    /// Checks the name and the arity of a subcommand.
    pub check_subcommand: Option<fn(&Arguments) -> Result<(), CommandError>>,
    is_limited_by_rows: fn(&ServerState) -> bool,
    is_on_data: bool,
    works_while_loading: bool,
}

/// Plans a command: checks its arguments, and finds out what has to be done.
#[derive(Clone, Copy)]
pub enum Planner {
    /// From the arguments alone. `FLOTILLA.ONCE` can wrap such a command.
    Data(fn(Scope<'_>, &Arguments) -> Result<Plan, CommandError>),
    /// Also from the state of the connection and of the server, which it may change.
    Stateful(fn(&mut Request<'_>) -> Result<Plan, CommandError>),
    /// It is sent to the leader of its keys, which executes this.
    Leader(fn(&mut Run<'_>) -> Done),
}

/// What happens to a command after `MULTI`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InTransactions {
    /// It is queued, and planned by `EXEC`.
    Queued,
    /// It is executed immediately.
    AtOnce,
    /// It is refused, and the transaction fails.
    Refused,
    /// As `Refused`, because it may touch any shard.
    OfAllShards,
}

/// What happens to a command that a script sends.
#[derive(Clone, Copy)]
pub enum InScripts {
    /// Its plan is executed on the rows of the script.
    Planned,
    Refused,
    /// It is planned in a way of its own.
    Own(fn(Scope<'_>, &Arguments) -> Result<ScriptNeed, CommandError>),
}

/// A command that needs only its arguments. Scripts may use it too.
pub const fn data(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    keys: (i32, i32, i32),
    categories: &'static [&'static str],
    plan: fn(Scope<'_>, &Arguments) -> Result<Plan, CommandError>,
) -> Command {
    let in_scripts = InScripts::Planned;
    let planner = Planner::Data(plan);
    Command { planner, in_scripts, ..stateful(name, arity, flags, keys, categories, no_plan) }
}

/// A command that the leader of its keys executes. Scripts may use it too.
pub const fn at_leader(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    keys: (i32, i32, i32),
    categories: &'static [&'static str],
    execute: fn(&mut Run<'_>) -> Done,
) -> Command {
    let (planner, in_scripts) = (Planner::Leader(execute), InScripts::Planned);
    Command {
        planner,
        in_scripts,
        is_on_data: true,
        ..stateful(name, arity, flags, keys, categories, no_plan)
    }
}

fn no_plan(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    unreachable!("{} has another planner", request.command.name)
}

/// A command that depends on the connection or the server.
pub const fn stateful(
    name: &'static str,
    arity: i32,
    flags: &'static [&'static str],
    keys: (i32, i32, i32),
    categories: &'static [&'static str],
    plan: fn(&mut Request<'_>) -> Result<Plan, CommandError>,
) -> Command {
    Command {
        id: CommandId(u16::MAX),
        name,
        arity,
        flags,
        keys,
        movable_keys: MovableKeys::None,
        categories,
        group: "",
        since: "",
        complexity: "",
        summary: "",
        planner: Planner::Stateful(plan),
        in_transactions: InTransactions::Queued,
        in_scripts: InScripts::Refused,
        check_subcommand: None,
        is_limited_by_rows: |_| false,
        is_on_data: false,
        works_while_loading: false,
    }
}

impl Command {
    /// Adds what `COMMAND DOCS` tells.
    pub const fn documented(
        self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Command {
        Command { group, since, complexity, summary, ..self }
    }

    /// It has keys whose positions depend on its other arguments.
    pub const fn with_keys(self, movable_keys: MovableKeys) -> Command {
        Command { movable_keys, ..self }
    }

    /// It is executed immediately after `MULTI` too.
    pub const fn at_once(self) -> Command {
        Command { in_transactions: InTransactions::AtOnce, ..self }
    }

    /// It cannot be part of a transaction.
    pub const fn not_in_transactions(self) -> Command {
        Command { in_transactions: InTransactions::Refused, ..self }
    }

    /// It may touch any shard, and therefore cannot be part of a transaction.
    pub const fn of_all_shards(self) -> Command {
        Command { in_transactions: InTransactions::OfAllShards, ..self }
    }

    /// Scripts use it in a way of its own.
    pub const fn in_scripts(
        self,
        plan: fn(Scope<'_>, &Arguments) -> Result<ScriptNeed, CommandError>,
    ) -> Command {
        Command { in_scripts: InScripts::Own(plan), ..self }
    }

    /// Scripts cannot use it.
    pub const fn not_in_scripts(self) -> Command {
        Command { in_scripts: InScripts::Refused, ..self }
    }

    /// It has subcommands, which are checked before it is queued.
    pub const fn with_subcommands(
        self,
        check: fn(&Arguments) -> Result<(), CommandError>,
    ) -> Command {
        Command { check_subcommand: Some(check), ..self }
    }

    /// While `when` holds, its plan may meet a limit that depends on the rows of one shard, and the later steps would go on.
    pub const fn limited_by_rows(self, when: fn(&ServerState) -> bool) -> Command {
        Command { is_limited_by_rows: when, ..self }
    }

    /// It may read or write keys, although neither its flags nor its key positions say so.
    pub const fn on_data(self) -> Command {
        Command { is_on_data: true, ..self }
    }

    /// It works while the node is not ready, although its flags do not say so.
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

    /// True if it may read or write keys.
    pub fn is_on_data(&self) -> bool {
        self.is_on_data || self.keys.0 != 0 || self.has_flag("readonly") || self.has_flag("write")
    }

    /// True if it works while the node is not ready.
    pub fn works_while_loading(&self) -> bool {
        // Messages come from the other nodes, to which there may be no connection yet.
        self.works_while_loading || (self.has_flag("loading") && self.group != "pubsub")
    }

    /// True if it has an effect that read-only scripts must not have.
    pub fn has_effect(&self) -> bool {
        self.has_flag("write") || self.name == "publish"
    }

    /// What the rules of users need to know of it.
    pub fn shape(&self) -> CommandShape {
        let (movable_keys, needs_no_right) = (self.movable_keys, self.has_flag("no_auth"));
        CommandShape { name: self.name, keys: self.keys, movable_keys, needs_no_right }
    }

    /// True if it runs a script: the number of keys is one of its arguments.
    pub fn runs_script(&self) -> bool {
        self.has_flag("no_mandatory_keys")
    }

    /// True if the leader of its keys executes it, or its script.
    pub fn is_call(&self) -> bool {
        matches!(self.planner, Planner::Leader(_)) || self.runs_script()
    }

    /// True if it may create a collection. Bitmaps and HyperLogLogs are strings.
    pub fn may_create_collection(&self) -> bool {
        matches!(self.planner, Planner::Leader(_))
            && self.has_flag("denyoom")
            && !self.categories.iter().any(|it| ["@bitmap", "@hyperloglog"].contains(it))
    }

    /// See [`Command::limited_by_rows`].
    pub fn is_limited_by_rows(&self, server: &ServerState) -> bool {
        (self.is_limited_by_rows)(server)
    }

    /// True if it changes what the client listens to.
    pub fn is_subscription(&self) -> bool {
        self.has_flag("pubsub") && self.has_flag("noscript")
    }
}

/// A request of a connection that is being planned.
pub struct Request<'a> {
    pub commands: &'static CommandTable,
    pub command: &'static Command,
    pub arguments: &'a Arguments,
    pub server: &'a ServerState,
    pub connection: &'a mut ConnectionState,
    /// Gets replies that need no data.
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
            Planner::Leader(_) => call::plan(
                (self.scope(), self.connection.protocol),
                self.command.shape(),
                self.arguments,
            ),
        }
    }

    /// Notes its keys for a client that tracks them. Those of a script count as read.
    fn track(&mut self) {
        let touched = Touched::new(self.command.shape(), 0, self.arguments);
        let keys = touched.key_places().map(|at| self.arguments.get(at));
        match &mut self.connection.tracker {
            Some(tracker) if touched.writes() => tracker.note_writes(keys),
            Some(tracker) if self.command.name != "watch" => tracker.note_reads(keys),
            _ => {}
        }
    }

    /// What the arguments are read with.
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

/// All commands.
pub struct CommandTable {
    /// In the order of their names.
    commands: &'static [Command],
    /// All packed names, in ascending order.
    names: &'static [(u128, CommandId)],
}

impl CommandTable {
    /// The table of `commands`, which are [`sorted`], with their [`packed_names`].
    pub const fn new(
        commands: &'static [Command],
        names: &'static [(u128, CommandId)],
    ) -> CommandTable {
        CommandTable { commands, names }
    }

    /// The command called `name`, in upper or lower case.
    pub fn find(&self, name: &[u8]) -> Option<&'static Command> {
        let Some(packed) = pack(name) else { return self.find_long(name) };
        let index = self.names.binary_search_by_key(&packed, |(name, _)| *name).ok()?;
        Some(&self.commands[usize::from(self.names[index].1.0)])
    }

    #[cold]
    fn find_long(&self, name: &[u8]) -> Option<&'static Command> {
        self.commands.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The command with this id.
    pub fn get(&self, id: CommandId) -> Option<&'static Command> {
        self.commands.get(usize::from(id.0))
    }

    /// All commands, in the order of their names, which is that of their ids.
    pub fn all(&self) -> &'static [Command] {
        self.commands
    }
}

/// Stands for names that cannot be packed. No name is packed to it, since it ends in a zero byte.
const TOO_LONG: u128 = 1 << 8;

/// Packs up to sixteen bytes into an integer, with letters in lower case.
const fn pack(name: &[u8]) -> Option<u128> {
    if name.len() > 16 {
        return None;
    }
    let mut packed = 0;
    let mut index = 0;
    while index < name.len() {
        if name[index] == 0 {
            return None;
        }
        packed = packed << 8 | name[index].to_ascii_lowercase() as u128;
        index += 1;
    }
    Some(packed)
}

/// The number of commands in `families`.
pub const fn count(families: &[&[Command]]) -> usize {
    let (mut count, mut family) = (0, 0);
    while family < families.len() {
        count += families[family].len();
        family += 1;
    }
    count
}

/// The commands of all families in the order of their names, with their ids.
pub const fn sorted<const COUNT: usize>(families: &[&[Command]]) -> [Command; COUNT] {
    let mut all = [families[0][0]; COUNT];
    let (mut count, mut family) = (0, 0);
    while family < families.len() {
        let mut index = 0;
        while index < families[family].len() {
            let command = families[family][index];
            let mut place = count;
            while place > 0 && is_before(command.name, all[place - 1].name) {
                all[place] = all[place - 1];
                place -= 1;
            }
            all[place] = command;
            (count, index) = (count + 1, index + 1);
        }
        family += 1;
    }
    while count > 0 {
        count -= 1;
        all[count].id = CommandId(count as u16);
    }
    all
}

const fn is_before(name: &str, other: &str) -> bool {
    let (name, other) = (name.as_bytes(), other.as_bytes());
    let mut index = 0;
    while index < name.len() && index < other.len() {
        if name[index] != other[index] {
            return name[index] < other[index];
        }
        index += 1;
    }
    assert!(name.len() != other.len(), "two commands have the same name");
    name.len() < other.len()
}

/// The packed names of `commands` in ascending order.
pub const fn packed_names<const COUNT: usize>(
    commands: &[Command; COUNT],
) -> [(u128, CommandId); COUNT] {
    let mut names = [(0, CommandId(0)); COUNT];
    let mut count = 0;
    while count < COUNT {
        let packed = match pack(commands[count].name.as_bytes()) {
            Some(packed) => packed,
            None => TOO_LONG,
        };
        let mut place = count;
        while place > 0 && names[place - 1].0 > packed {
            names[place] = names[place - 1];
            place -= 1;
        }
        names[place] = (packed, commands[count].id);
        count += 1;
    }
    names
}

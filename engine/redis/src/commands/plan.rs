//! Plans: what remains to be done for a request whose arguments are checked.
//!
//! What is absent: execution (`run`), and replies (`reply`, `answer`).

use super::lcs::LcsOptions;
use super::reply::ReplyWriter;
use crate::acl::User;
use crate::call::{ScriptPart, ScriptRequest};
use crate::codec::{Protocol, Replies};
use crate::database::{Database, Parts};
use crate::error::CommandError;
use crate::glob::Glob;
use crate::lua::digest::Digest;
use crate::node_questions::{Endpoint, Question};
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{Guard, Operation, Origin, Step, Write};
use std::net::SocketAddr;
use std::sync::Arc;

/// The remaining steps of a command.
#[derive(Debug)]
pub enum Plan {
    /// None: the reply is written.
    Replied,
    /// One operation.
    Single { operation: Operation, reply: ReplyWriter },
    /// A request that needs more than a single operation.
    Compound(Compound),
    /// A change of what the client listens to, after all earlier requests.
    Subscription(Subscription),
    /// One write with an id from the client, so that it can be retried safely.
    Once { origin: Origin, operation: Operation, reply: ReplyWriter },
}

impl Plan {
    /// A write with its reply.
    pub fn write(write: Write, reply: ReplyWriter) -> Plan {
        Plan::Single { operation: Operation::Write(write), reply }
    }
}

/// The user whose rights limit which keys are shown; `None`: all are.
pub type Viewer = Option<Arc<User>>;

/// A request that needs more than a single operation.
#[derive(Debug)]
pub enum Compound {
    /// The values of keys, in their order.
    GetMany(Vec<Bytes>),
    /// The number of keys that exist; a repeated key counts each time.
    CountExisting(Vec<Bytes>),
    /// Removes keys and returns how many existed.
    Delete(Vec<Bytes>),
    /// Some keys, in order.
    Scan(Scan),
    /// Some rows, in order.
    Range(RangeRead),
    /// All keys that match a pattern.
    Keys { database: Database, pattern: Glob, viewer: Viewer },
    /// A random key.
    RandomKey(Database, Viewer),
    /// The longest common subsequence of the values of two keys.
    Lcs { keys: Vec<Bytes>, options: LcsOptions },
    /// The versions of keys, for a later transaction.
    Watch(Vec<Bytes>),
    /// A transaction, or a script.
    Atomic(Box<Atomic>),
    /// Waits for all earlier requests, then returns this number.
    Wait(u64),
    /// The number of keys.
    Count(Parts, Viewer),
    /// The same without the shards that do not respond.
    CountLiving(Parts),
    /// Removes all keys there.
    Clear(Parts),
    /// The text of `INFO`.
    Info(InfoText),
    /// A change of the scripts that the nodes know, or a question about them.
    KnownScripts(KnownScriptsRequest),
    /// A message to subscribers.
    Publish(Message),
    /// Where the nodes of the cluster are.
    Cluster(ClusterRequest),
    /// A question about subscribers, to all nodes.
    Pubsub(Question, Viewer),
    /// A change of the cluster's users.
    Users(UsersChange),
    /// A change of keyspace notifications, or the beginning of tracking.
    Notifications(NotificationsRequest),
}

/// What needs the changes of all keys from now on.
#[derive(Clone, Copy, Debug)]
pub enum NotificationsRequest {
    /// These events are published. `is_same`: as far as this node knows they are already.
    Set { classes: Classes, is_same: bool },
    /// A client tracks keys.
    Track,
}

/// A change of the cluster's users.
#[derive(Debug)]
pub struct UsersChange {
    pub edit: UsersEdit,
    /// All lists are lost: a new one begins.
    pub begins: bool,
    /// Who orders it, and from where.
    pub by: (Bytes, SocketAddr),
}

#[derive(Debug)]
pub enum UsersEdit {
    /// Changes a user by rules, or creates it.
    Set(Bytes, Vec<Vec<u8>>),
    /// Removes users.
    Remove(Vec<Bytes>),
}

/// Rows to read, in order.
#[derive(Debug)]
pub struct RangeRead {
    pub database: Database,
    pub parts: Parts,
    pub rows_max: u32,
    /// Shards that do not respond are left out.
    pub is_partial: bool,
    pub viewer: Viewer,
}

/// One call of `SCAN`.
#[derive(Debug)]
pub struct Scan {
    pub database: Database,
    /// The cursor of the previous call; 0 starts a scan.
    pub cursor: u64,
    pub pattern: Option<Glob>,
    /// The name of the type that is wanted.
    pub kind: Option<Bytes>,
    /// Maximum number of keys to read.
    pub rows_max: u32,
    pub viewer: Viewer,
}

/// A change of what a client listens to, in the order of the arguments.
#[derive(Debug)]
pub struct Subscription {
    /// False: the client listens no longer.
    pub begins: bool,
    pub is_pattern: bool,
    /// Channels or patterns; none: all that the client listens to.
    pub names: Vec<Bytes>,
}

/// A text whose last lines need a count of the keys.
#[derive(Debug)]
pub struct InfoText {
    /// The text before those lines.
    pub text: String,
    /// Estimated number of keys.
    pub keys_estimate: u64,
    /// The last lines if there is no time to count.
    pub lines_now: String,
}

/// What `SCRIPT` does beyond this node.
#[derive(Debug)]
pub enum KnownScriptsRequest {
    /// Makes a script known to all nodes.
    Load { digest: Digest, source: Bytes },
    /// Whether scripts are known.
    Exist(Vec<Option<Digest>>),
    /// Forgets all scripts.
    Flush,
}

/// A question about the nodes of the cluster.
#[derive(Debug)]
pub struct ClusterRequest {
    pub view: ClusterView,
    /// This node, as the client reaches it.
    pub own: Endpoint,
    /// The version of the protocol for the reply.
    pub protocol: Protocol,
}

/// The forms in which clients ask for the nodes.
#[derive(Clone, Copy, Debug)]
pub enum ClusterView {
    Info,
    Nodes,
    Shards,
    Slots,
}

/// What takes effect as a whole or not at all.
#[derive(Debug)]
pub struct Atomic {
    /// The watched keys with their versions: if one has changed, nothing is done.
    pub guards: Vec<Guard>,
    /// All keys that are watched, read or written, as far as they are known.
    pub keys: Vec<Bytes>,
    pub work: AtomicWork,
}

#[derive(Debug)]
pub enum AtomicWork {
    /// A transaction without scripts.
    Steps(Steps),
    /// A script, or a transaction with scripts. The leader of the shard executes all of it.
    Scripts(Scripts),
}

/// Commands as steps of one write, and how their results become replies.
#[derive(Debug, Default)]
pub struct Steps {
    pub steps: Vec<Step>,
    pub replies: Vec<StepReply>,
    /// Messages that leave when the steps have taken effect, with the places of their replies.
    pub messages: Vec<(usize, Message)>,
    /// The keys of the steps.
    pub keys: Vec<Bytes>,
}

/// How the reply of one command is created.
#[derive(Debug)]
pub enum StepReply {
    /// Encoded already.
    Encoded(Bytes),
    /// An error.
    Failed(CommandError),
    /// Known already, as text.
    Text(String),
    /// From the result of one step.
    Single(ReplyWriter),
    /// The values of this many reads.
    Values(usize),
    /// The number of existing keys among this many reads.
    Count(usize),
    /// The longest common subsequence of two reads.
    Lcs(LcsOptions),
}

/// Scripts, and the other commands of their transaction.
#[derive(Clone, Debug)]
pub struct Scripts {
    /// Where they begin.
    pub database: Database,
    pub request: ScriptRequest,
    /// Places of scripts whose source is not known here.
    pub missing: Vec<usize>,
    /// Places of all `PUBLISH` commands, if their replies count the subscribers of all nodes.
    pub counted: Vec<usize>,
    /// No other keys can be used.
    pub use_only_declared_keys: bool,
    pub are_read_only: bool,
}

impl Compound {
    /// True if it may change data.
    pub fn is_write(&self) -> bool {
        match self {
            Compound::Delete(_) | Compound::Clear(_) => true,
            Compound::Atomic(atomic) => atomic.is_write(),
            _ => false,
        }
    }

    /// The keys that it touches; `None` if it may touch any.
    pub fn keys(&self) -> Option<&[Bytes]> {
        match self {
            Compound::GetMany(keys)
            | Compound::CountExisting(keys)
            | Compound::Delete(keys)
            | Compound::Watch(keys)
            | Compound::Lcs { keys, .. } => Some(keys),
            Compound::Atomic(atomic) => atomic.has_known_effects().then_some(&atomic.keys),
            Compound::KnownScripts(_) | Compound::Pubsub(..) | Compound::Cluster(_) => Some(&[]),
            Compound::Scan(_)
            | Compound::Range(_)
            | Compound::Keys { .. }
            | Compound::RandomKey(..)
            | Compound::Count(..)
            | Compound::CountLiving(_)
            | Compound::Clear(_)
            | Compound::Info(_)
            | Compound::Publish(_)
            | Compound::Users(_)
            | Compound::Notifications(_)
            | Compound::Wait(_) => None,
        }
    }
}

impl Atomic {
    /// True if it may change data.
    pub fn is_write(&self) -> bool {
        !matches!(&self.work, AtomicWork::Scripts(scripts) if scripts.are_read_only)
    }

    /// The name and arguments, if this is one command outside a transaction.
    pub fn sole_command(&self) -> Option<&[Bytes]> {
        let AtomicWork::Scripts(Scripts { request, .. }) = &self.work else { return None };
        match &request.parts[..] {
            [ScriptPart::Command { arguments, .. }] if request.transaction.is_none() => {
                Some(arguments)
            }
            _ => None,
        }
    }

    /// True if it uses only its `keys`, and publishes no messages, which keep their order among all requests.
    pub fn has_known_effects(&self) -> bool {
        match &self.work {
            AtomicWork::Steps(steps) => steps.messages.is_empty(),
            AtomicWork::Scripts(scripts) => scripts.use_only_declared_keys,
        }
    }
}

/// What a command of a script needs.
pub enum ScriptNeed {
    /// Nothing: this is the reply.
    Reply(Bytes),
    /// The execution of a plan.
    Plan(Plan),
    /// The keys that match, and have the type with this name.
    Keys { pattern: Option<Glob>, kind: Option<Bytes>, form: KeysForm },
    /// Another database for the rest of the script.
    Database(Database),
    /// A message to subscribers, when the script has taken effect.
    Publish(Message),
    /// The shard's time.
    Time,
}

impl ScriptNeed {
    /// The reply that `write` writes.
    pub fn reply(write: impl FnOnce(&mut Replies<'_>)) -> ScriptNeed {
        let mut out = BytesMut::new();
        write(&mut Replies::new(&mut out, Protocol::Resp2));
        ScriptNeed::Reply(out.freeze())
    }
}

/// The reply with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysForm {
    List,
    /// With a cursor, which is always at the end.
    Scanned,
    Count,
    /// One of them.
    Random,
}

//! Plans: what remains to be done for a request whose arguments are checked.
//!
//! What is absent: execution (`run`), and replies (`reply`, `answer`).

use super::call::CallPlan;
use super::lcs::LcsOptions;
use super::reply::ReplyWriter;
use super::transaction::TransactionPlan;
use crate::acl::User;
use crate::codec::{Protocol, Replies};
use crate::database::{Database, KeyRanges};
use crate::glob::Glob;
use crate::lua::digest::Digest;
use crate::node_questions::{Endpoint, Question};
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{Operation, Origin, Write};
use std::net::SocketAddr;
use std::sync::Arc;

/// The remaining steps of a command.
#[derive(Debug)]
pub enum Plan {
    /// None: the reply is written.
    Replied,
    /// One operation.
    Single { operation: Operation, reply: ReplyWriter },
    /// A call, which the leader of its keys executes.
    Call(Box<CallPlan>),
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
    /// A transaction that needs no call.
    Transaction(Box<TransactionPlan>),
    /// Waits for all earlier requests, then returns this number.
    Wait(u64),
    /// The number of keys.
    Count(KeyRanges, Viewer),
    /// The same without the shards that do not respond.
    CountPartial(KeyRanges),
    /// Removes all keys there.
    Clear(KeyRanges),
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
    pub ranges: KeyRanges,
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

impl Compound {
    /// True if it may change data.
    pub fn is_write(&self) -> bool {
        matches!(self, Compound::Delete(_) | Compound::Clear(_) | Compound::Transaction(_))
    }

    /// The keys that it touches; `None` if it may touch any.
    pub fn keys(&self) -> Option<&[Bytes]> {
        match self {
            Compound::GetMany(keys)
            | Compound::CountExisting(keys)
            | Compound::Delete(keys)
            | Compound::Watch(keys)
            | Compound::Lcs { keys, .. } => Some(keys),
            // Messages keep their order among all requests.
            Compound::Transaction(plan) => plan.steps.messages.is_empty().then_some(&plan.keys),
            Compound::KnownScripts(_) | Compound::Pubsub(..) | Compound::Cluster(_) => Some(&[]),
            Compound::Scan(_)
            | Compound::Range(_)
            | Compound::Keys { .. }
            | Compound::RandomKey(..)
            | Compound::Count(..)
            | Compound::CountPartial(_)
            | Compound::Clear(_)
            | Compound::Info(_)
            | Compound::Publish(_)
            | Compound::Users(_)
            | Compound::Notifications(_)
            | Compound::Wait(_) => None,
        }
    }
}

/// What the leader has to do for a command of a call that has no [`Run`](crate::call::Run) handler.
pub enum CallAction {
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

impl CallAction {
    /// The reply that `write` writes.
    pub fn reply(write: impl FnOnce(&mut Replies<'_>)) -> CallAction {
        let mut out = BytesMut::new();
        write(&mut Replies::new(&mut out, Protocol::Resp2));
        CallAction::Reply(out.freeze())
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

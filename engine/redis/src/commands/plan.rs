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
    /// Nothing remains to do: the reply is already written.
    Replied,
    /// One operation.
    Single { operation: Operation, reply: ReplyWriter },
    /// A call, which the leader of its keys executes.
    Call(Box<CallPlan>),
    /// A request that needs more than a single operation.
    Compound(Compound),
    /// A change of the client's subscriptions, made after all its earlier requests.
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

/// The user whose ACL rules limit which keys are shown; `None`: all keys are shown.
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
    /// One page of `SCAN`.
    Scan(Scan),
    /// One page of `FLOTILLA.RANGE`.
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
    /// The number of keys, skipping shards that do not respond.
    CountPartial(KeyRanges),
    /// Removes all keys in these ranges.
    Clear(KeyRanges),
    /// The text of `INFO`.
    Info(InfoText),
    /// A change or a query of the cluster's loaded scripts.
    KnownScripts(KnownScriptsRequest),
    /// A message to subscribers.
    Publish(Message),
    /// A query of the cluster's nodes and their addresses.
    Cluster(ClusterRequest),
    /// A `PUBSUB` query, sent to all nodes.
    Pubsub(Question, Viewer),
    /// A change of the cluster's users.
    Users(UsersChange),
    /// A change of keyspace notifications, or the beginning of tracking.
    Notifications(NotificationsRequest),
}

/// A request that needs the feed of key changes to be running.
#[derive(Clone, Copy, Debug)]
pub enum NotificationsRequest {
    /// Sets the classes of keyspace events to publish. `is_same`: this node's copy of the setting
    /// already has that value.
    Set { classes: Classes, is_same: bool },
    /// A client turns key tracking on.
    Track,
}

/// A change of the cluster's users.
#[derive(Debug)]
pub struct UsersChange {
    pub edit: UsersEdit,
    /// True if every copy of the user list is lost, and this change starts a new one.
    pub begins: bool,
    /// The user name and the address of the client that requests the change.
    pub by: (Bytes, SocketAddr),
}

#[derive(Debug)]
pub enum UsersEdit {
    /// Changes a user by rules, or creates it.
    Set(Bytes, Vec<Vec<u8>>),
    /// Removes users.
    Remove(Vec<Bytes>),
}

/// The arguments of a `FLOTILLA.RANGE` read.
#[derive(Debug)]
pub struct RangeRead {
    pub database: Database,
    pub ranges: KeyRanges,
    pub rows_max: u32,
    /// Shards that do not respond are left out.
    pub is_partial: bool,
    pub viewer: Viewer,
}

/// The arguments of one `SCAN` request.
#[derive(Debug)]
pub struct Scan {
    pub database: Database,
    /// The cursor that the previous request returned; 0 starts a scan.
    pub cursor: u64,
    pub pattern: Option<Glob>,
    /// `TYPE`: only keys of the type with this name are returned.
    pub kind: Option<Bytes>,
    /// Maximum number of keys to read.
    pub rows_max: u32,
    pub viewer: Viewer,
}

/// A request to subscribe or unsubscribe, applied in the order of its arguments.
#[derive(Debug)]
pub struct Subscription {
    /// True to subscribe, false to unsubscribe.
    pub begins: bool,
    pub is_pattern: bool,
    /// The channels or patterns. If empty, all that the client subscribes to.
    pub names: Vec<Bytes>,
}

/// The text of `INFO`, whose last lines need a count of the keys.
#[derive(Debug)]
pub struct InfoText {
    /// The text before the lines with key counts.
    pub text: String,
    /// Estimated number of keys.
    pub keys_estimate: u64,
    /// The key count lines of `INFO` to use if there is no time to count the keys.
    pub lines_now: String,
}

/// The `SCRIPT` subcommands that involve the cluster's loaded scripts.
#[derive(Debug)]
pub enum KnownScriptsRequest {
    /// Makes a script known to all nodes.
    Load { digest: Digest, source: Bytes },
    /// Checks which of these scripts are loaded. `None` stands for an invalid digest.
    Exist(Vec<Option<Digest>>),
    /// Forgets all scripts.
    Flush,
}

/// A `CLUSTER` request that lists the nodes.
#[derive(Debug)]
pub struct ClusterRequest {
    pub view: ClusterView,
    /// This node's address, as the client reaches it.
    pub own: Endpoint,
    /// The version of the protocol for the reply.
    pub protocol: Protocol,
}

/// The `CLUSTER` subcommands that describe the nodes.
#[derive(Clone, Copy, Debug)]
pub enum ClusterView {
    Info,
    Nodes,
    Shards,
    Slots,
}

impl Compound {
    /// True if the request may change data.
    pub fn is_write(&self) -> bool {
        matches!(self, Compound::Delete(_) | Compound::Clear(_) | Compound::Transaction(_))
    }

    /// The keys that the request touches; `None` if it may touch any.
    pub fn keys(&self) -> Option<&[Bytes]> {
        match self {
            Compound::GetMany(keys)
            | Compound::CountExisting(keys)
            | Compound::Delete(keys)
            | Compound::Watch(keys)
            | Compound::Lcs { keys, .. } => Some(keys),
            // A transaction that publishes conflicts with all requests, so that messages keep their
            // order.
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

/// The leader's action for a command of a call that has no [`Run`](crate::call::Run) handler.
pub enum CallAction {
    /// Nothing: this is the reply.
    Reply(Bytes),
    /// Execute this plan on the call's overlay.
    Plan(Plan),
    /// List the keys that match `pattern`.
    Keys { pattern: Option<Glob>, form: KeysForm },
    /// Take one step of a scan.
    Scan(Scan),
    /// Select another database for the rest of the script.
    Database(Database),
    /// Publish a message once the call has taken effect.
    Publish(Message),
    /// Reply with the shard's clock.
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

/// The form of the reply to a command that lists keys within a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeysForm {
    List,
    Count,
    /// One random key.
    Random,
}

//! `SUBSCRIBE` and its relatives, `PUBLISH` and `PUBSUB`.
//!
//! What is absent: the delivery of messages (`pubsub`).

use super::answer::CompoundAnswer;
use super::arguments::{Subcommand, check_subcommand, help, subcommand, value};
use super::command::{Command, NO_KEYS, Request, commands};
use super::plan::{CallAction, Compound, Plan, Subscription, Viewer};
use crate::acl::User;
use crate::backend::Backend;
use crate::clients::state::ConnectionState;
use crate::codec::{Arguments, Protocol, Replies};
use crate::context::{ServerContext, ServerState};
use crate::database::Scope;
use crate::error::CommandError;
use crate::limit::Limit;
use crate::node_questions::{Question, counts_of, names_of};
use crate::notifications::classes::notified_key;
use crate::options::RespOptions;
use crate::pubsub::{Interest, Message, Subscriber, name_bytes};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// Maximum number of channels and patterns that one client subscribes to.
const INTERESTS_MAX: usize = 100_000;

/// Maximum total size of the names that one client subscribes to, as [`name_bytes`] counts them.
const NAMES_BYTES_MAX: usize = 8 << 20;

/// The subcommands of `PUBSUB`.
#[derive(Clone, Copy, Debug)]
enum PubsubSubcommand {
    Channels,
    Help,
    NumPat,
    NumSub,
}

const SUBCOMMANDS: [Subcommand<PubsubSubcommand>; 4] = [
    ("channels", -2, PubsubSubcommand::Channels),
    ("help", 2, PubsubSubcommand::Help),
    ("numpat", 2, PubsubSubcommand::NumPat),
    ("numsub", -2, PubsubSubcommand::NumSub),
];

const HELP: [&str; 6] = [
    "CHANNELS [<pattern>]",
    "    Return the channels that clients listen to by name.",
    "NUMPAT",
    "    Return how many patterns clients listen to.",
    "NUMSUB [<channel> ...]",
    "    Return how many clients listen to each channel by its name.",
];

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "pubsub" {
        "psubscribe"   -2 [pubsub noscript loading stale] NO_KEYS Stateful(|request| subscription(request, true, true)).not_in_transactions()
            "2.0.0" "O(N) with N patterns" "Listens to the channels that match patterns.";
        "publish"       3 [pubsub loading stale fast]     NO_KEYS Stateful(|request| Ok(Plan::Compound(Compound::Publish(message(request.scope(), request.arguments)?))))
            .in_scripts(|scope, arguments| Ok(CallAction::Publish(message(scope, arguments)?)))
            "2.0.0" "O(N) with N subscribers and patterns, and one round to all nodes" "Sends a message to all who listen to a channel.";
        "pubsub"       -2 []                              NO_KEYS Stateful(pubsub)
            .of_all_shards().with_subcommands(|arguments| check_subcommand("pubsub", &SUBCOMMANDS, arguments))
            "2.8.0" "O(N) with N channels or patterns, and one round to all nodes" "Tells who listens to what.";
        "punsubscribe" -1 [pubsub noscript loading stale] NO_KEYS Stateful(|request| subscription(request, false, true)).not_in_transactions()
            "2.0.0" "O(N) with N patterns" "Stops listening to patterns.";
        "subscribe"    -2 [pubsub noscript loading stale] NO_KEYS Stateful(|request| subscription(request, true, false)).not_in_transactions()
            "2.0.0" "O(N) with N channels" "Listens to channels.";
        "unsubscribe"  -1 [pubsub noscript loading stale] NO_KEYS Stateful(|request| subscription(request, false, false)).not_in_transactions()
            "2.0.0" "O(N) with N channels" "Stops listening to channels.";
    }
};

/// Refuses commands whose replies a subscribed RESP2 client could not tell from messages.
pub fn check(connection: &ConnectionState, command: &Command) -> Result<(), CommandError> {
    let is_allowed = connection.subscriber.is_none()
        || connection.protocol == Protocol::Resp3
        || command.is_subscription()
        || matches!(command.name, "ping" | "quit" | "reset");
    match is_allowed {
        true => Ok(()),
        false => Err(CommandError::request(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            command.name
        ))),
    }
}

/// `SUBSCRIBE`, `PSUBSCRIBE`, `UNSUBSCRIBE`, `PUNSUBSCRIBE`.
fn subscription(
    request: &Request<'_>,
    begins: bool,
    is_pattern: bool,
) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let subscriber = request.connection.subscriber.as_ref();
    let known = subscriber.map_or(0, |subscriber| subscriber.interests().len());
    let known_bytes = subscriber.map_or(0, Subscriber::name_bytes);
    let bytes: usize = arguments.iter_from(1).map(|name| name_bytes(name, is_pattern)).sum();
    if begins
        && (known + arguments.len() - 1 > INTERESTS_MAX || known_bytes + bytes > NAMES_BYTES_MAX)
    {
        return Err(CommandError::request(format!(
            "ERR a connection listens to at most {INTERESTS_MAX} channels and patterns, with names of 8 MiB together \
             (patterns: 512 KiB)"
        )));
    }
    arguments.iter_from(1).try_for_each(|name| check_name(&request.server.options, name))?;
    // Copy the names, so that they do not keep the receive buffer alive.
    let names = arguments.iter_from(1).map(Bytes::copy_from_slice).collect();
    Ok(Plan::Subscription(Subscription { begins, is_pattern, names }))
}

fn check_name(options: &RespOptions, name: &[u8]) -> Result<(), CommandError> {
    let bytes_max = options.key_bytes_max;
    match name.len() <= bytes_max {
        true => Ok(()),
        false => Err(Limit::Channel { bytes_max }.into()),
    }
}

/// Changes a client's subscriptions, and confirms each change.
pub fn subscribe(
    server: &ServerState,
    connection: &mut ConnectionState,
    change: Subscription,
    replies: &mut Replies<'_>,
) {
    let Subscription { begins, is_pattern, mut names } = change;
    let word = match (begins, is_pattern) {
        (true, false) => "subscribe",
        (true, true) => "psubscribe",
        (false, false) => "unsubscribe",
        (false, true) => "punsubscribe",
    };
    let known = connection.subscriber.take();
    let mut subscriber = known.unwrap_or_else(|| Subscriber::new(server.subscriptions.clone()));
    if names.is_empty() {
        names = subscriber.interests().iter().filter_map(|it| name_of(it, is_pattern)).collect();
        if names.is_empty() {
            replies.push(3);
            replies.bulk(word.as_bytes());
            replies.null();
            replies.integer(subscriber.interests().len() as i64);
        }
    }
    for name in names {
        replies.push(3);
        replies.bulk(word.as_bytes());
        replies.bulk(&name);
        let interest = if is_pattern { Interest::Pattern(name) } else { Interest::Channel(name) };
        match begins {
            true => subscriber.add(interest),
            false => subscriber.remove(&interest),
        }
        replies.integer(subscriber.interests().len() as i64);
    }
    connection.client.note_interests(subscriber.counts());
    connection.subscriber =
        Some(subscriber).filter(|subscriber| !subscriber.interests().is_empty());
}

fn name_of(interest: &Interest, is_pattern: bool) -> Option<Bytes> {
    match interest {
        Interest::Channel(name) if !is_pattern => Some(name.clone()),
        Interest::Pattern(name) if is_pattern => Some(name.clone()),
        _ => None,
    }
}

/// Writes a message to a subscriber, unless it is a keyspace notification about a key that is
/// hidden from its user.
pub fn write_message(
    user: &User,
    pattern: Option<&Bytes>,
    message: &Message,
    replies: &mut Replies<'_>,
) {
    if notified_key(&message.channel, Some(&message.payload)).is_some_and(|key| !user.may_know(key))
    {
        return;
    }
    match pattern {
        None => {
            replies.push(3);
            replies.bulk(b"message");
        }
        Some(pattern) => {
            replies.push(4);
            replies.bulk(b"pmessage");
            replies.bulk(pattern);
        }
    }
    replies.bulk(&message.channel);
    replies.bulk(&message.payload);
}

/// The message of a `PUBLISH`.
fn message(scope: Scope<'_>, arguments: &Arguments) -> Result<Message, CommandError> {
    check_name(scope.options, arguments.get(1))?;
    let payload = Bytes::copy_from_slice(&value(scope, arguments, 2)?);
    Ok(Message { channel: Bytes::copy_from_slice(arguments.get(1)), payload })
}

/// Sends a message to the subscribers on all nodes before this returns. The future yields the
/// number of subscribers.
pub fn publish<B: Backend>(
    context: &ServerContext<B>,
    message: Message,
    deadline: Instant,
) -> impl Future<Output = u64> + Send + 'static {
    let here = context.server.subscriptions.deliver(&message);
    let is_wanted = !context.server.subscriptions.audience.ignores(&message.channel);
    let asked = is_wanted
        .then(|| context.backend.ask_others(Question::Publish(message).encode(), deadline));
    async move {
        let Some(asked) = asked else { return here };
        here + asked.await.iter().flat_map(|answer| counts_of(answer)).sum::<u64>()
    }
}

/// `PUBSUB`.
fn pubsub(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let arguments = request.arguments;
    let question = match subcommand("pubsub", &SUBCOMMANDS, arguments)? {
        PubsubSubcommand::Channels if arguments.len() > 3 => {
            return Err(CommandError::fixed(
                "ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.",
            ));
        }
        PubsubSubcommand::Channels => {
            Question::Channels((arguments.len() == 3).then(|| arguments.share(2)))
        }
        PubsubSubcommand::NumPat => Question::Patterns,
        PubsubSubcommand::NumSub => {
            Question::Listeners((2..arguments.len()).map(|at| arguments.share(at)).collect())
        }
        PubsubSubcommand::Help => {
            help("PUBSUB", &HELP, &mut request.replies());
            return Ok(Plan::Replied);
        }
    };
    Ok(Plan::Compound(Compound::Pubsub(question, request.scope().viewer.cloned())))
}

/// Sends all nodes an RPC that queries their Pub/Sub subscriptions.
pub async fn ask<B: Backend>(
    context: Arc<ServerContext<B>>,
    question: Question,
    viewer: Viewer,
    deadline: Instant,
) -> CompoundAnswer {
    let is_shown = |channel: &[u8]| match (&viewer, notified_key(channel, None)) {
        (Some(user), Some(key)) => user.may_know(key),
        _ => true,
    };
    let mut out = BytesMut::new();
    let mut replies = Replies::new(&mut out, Protocol::Resp2);
    // In cluster mode, clients add up the subscriber counts of the nodes themselves.
    let is_local =
        matches!(question, Question::Listeners(_)) && context.server.endpoint.mode.is_some();
    let mut answers = match is_local {
        true => Vec::new(),
        false => context.backend.ask_others(question.encode(), deadline).await,
    };
    answers.push(question.answer(&context.server.subscriptions));
    match question {
        Question::Listeners(channels) => {
            let counts: Vec<Vec<u64>> = answers.iter().map(|answer| counts_of(answer)).collect();
            replies.array(2 * channels.len());
            for (at, channel) in channels.iter().enumerate() {
                replies.bulk(channel);
                let count: u64 = counts.iter().filter_map(|counts| counts.get(at)).sum();
                replies.integer(if is_shown(channel) { count as i64 } else { 0 });
            }
        }
        _ => {
            let mut names: BTreeSet<Bytes> = answers.into_iter().flat_map(names_of).collect();
            if question == Question::Patterns {
                replies.integer(names.len() as i64);
            } else {
                names.retain(|name| is_shown(name));
                replies.array(names.len());
                names.iter().for_each(|name| replies.bulk(name));
            }
        }
    }
    CompoundAnswer::Encoded(out.freeze())
}

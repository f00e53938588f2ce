//! The lines of a trace, with the names and fields that etcd's trace validation reads.
//!
//! Each line has an ascending number in place of etcd's timestamp, because the validation scripts
//! sort by that field.

use serde::Serialize;

use super::model::{Kind, Message, Node, Role};

/// One line of the trace.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    level: &'static str,
    ts: u64,
    tag: &'static str,
    /// The event.
    pub event: Event,
}

/// An event at one node.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    /// The action.
    pub name: &'static str,
    /// The node.
    pub nid: String,
    /// The node's state: before the action for received messages, after it for all others.
    pub state: State,
    /// The node's role, at the same moment as `state`.
    pub role: &'static str,
    /// The length of the node's log, at the same moment as `state`.
    pub log: u64,
    /// The node's configuration: the voters, and an empty list of outgoing voters.
    pub conf: [Vec<String>; 2],
    /// The message that was sent or received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub msg: Option<Msg>,
}

/// The Raft state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct State {
    /// The node's term.
    pub term: u64,
    /// The candidate that the node voted for; `"0"` if none.
    pub vote: String,
    /// The node's commit index.
    pub commit: u64,
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Msg {
    /// The message's type, as etcd names it.
    pub r#type: &'static str,
    /// The sender's term.
    pub term: u64,
    /// The sender.
    pub from: String,
    /// The receiver.
    pub to: String,
    /// Number of entries.
    pub entries: u64,
    /// The term at `index`.
    pub log_term: u64,
    /// The position before the entries, the candidate's last entry, or the follower's match index.
    pub index: u64,
    /// The leader's commit index.
    pub commit: u64,
    /// Always `"0"`: none of the traced messages uses this field.
    pub vote: String,
    /// True for a rejection.
    pub reject: bool,
    /// Not used by the specification: 0.
    pub reject_hint: u64,
}

impl Line {
    /// The line with this number in the global order.
    pub(super) fn new(number: usize, event: Event) -> Line {
        // All numbers have the same number of digits, because they are sorted as text.
        Line { level: "debug", ts: 1_000_000_000 + number as u64, tag: "trace", event }
    }
}

impl Event {
    /// An event at `id`, in the state of `node`.
    pub(super) fn new(
        name: &'static str,
        id: u64,
        node: &Node,
        voters: &[u64],
        message: Option<&Message>,
    ) -> Event {
        Event {
            name,
            nid: id.to_string(),
            state: State { term: node.term, vote: node.vote.to_string(), commit: node.commit },
            role: match node.role {
                Role::Follower => "StateFollower",
                Role::Candidate => "StateCandidate",
                Role::Leader => "StateLeader",
            },
            log: node.log.len() as u64,
            conf: [voters.iter().map(u64::to_string).collect(), Vec::new()],
            msg: message.map(Msg::new),
        }
    }
}

impl Msg {
    pub(super) fn new(message: &Message) -> Msg {
        Msg {
            r#type: match message.kind {
                Kind::Vote => "MsgVote",
                Kind::VoteReply => "MsgVoteResp",
                Kind::Append => "MsgApp",
                Kind::AppendReply => "MsgAppResp",
            },
            term: message.term,
            from: message.from.to_string(),
            to: message.to.to_string(),
            entries: message.entries.len() as u64,
            log_term: message.log_term,
            index: message.index,
            commit: message.commit,
            vote: "0".to_owned(),
            reject: message.reject,
            reject_hint: 0,
        }
    }
}

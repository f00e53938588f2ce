//! Questions to other nodes that wait for their answers: about the cursors that a node has issued, and those
//! of its servers.
//!
//! Invariants:
//!
//! * The answer to a question never changes: one answer ends all that wait for it.
//! * Only nodes whose release reads format 10 are asked.
//! * A question ends with its answer, its deadline, the connection to the node, or a shutdown.
//!
//! What is absent: repetition. A question is lost with the connection on which it was sent.

use bytes::Bytes;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::oneshot;

/// Positions behind the cursors that this node has issued.
pub trait Positions: Send + Sync {
    /// The key at which the scan continues; `None` if the cursor is unknown or was dropped.
    fn position(&self, cursor: u64) -> Option<Bytes>;
}

/// Answers the questions of other nodes.
pub trait Answers: Send + Sync {
    /// The answer to `question`. Called on transport threads: must not block.
    fn answer(&self, question: Bytes) -> Bytes;
}

/// The first byte of a question of an admin server.
pub(crate) const ADMIN_QUESTION: u8 = 96;

/// Answers the questions of other nodes' admin servers.
pub trait AdminAnswers: Send + Sync {
    /// Calls `respond` with the answer, perhaps later; with nothing if there is none. Called on transport threads:
    /// must not block.
    fn answer(&self, question: Bytes, respond: Box<dyn FnOnce(Bytes) + Send>);
}

/// What a question is about, by which its answer is recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// The key behind this cursor.
    Cursor(u64),
    /// What a server wants to know: the number of the question.
    Server(u64),
}

/// Questions that wait for their answers.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    waiting: Mutex<BTreeMap<(NodeId, Topic), Vec<Waiting>>>,
}

#[derive(Debug)]
struct Waiting {
    deadline: Instant,
    answer: oneshot::Sender<Option<Bytes>>,
}

impl Questions {
    /// Registers a question that is about to be sent. If it ends without an answer, the channel closes.
    pub(crate) fn enter(
        &self,
        node: NodeId,
        topic: Topic,
        deadline: Instant,
    ) -> oneshot::Receiver<Option<Bytes>> {
        let (answer, receiver) = oneshot::channel();
        let waiting = Waiting { deadline, answer };
        self.waiting.lock().entry((node, topic)).or_default().push(waiting);
        receiver
    }

    /// Passes the answer of `node` to all that wait for it.
    pub(crate) fn complete(&self, node: NodeId, topic: Topic, answer: Option<Bytes>) {
        for waiting in self.waiting.lock().remove(&(node, topic)).unwrap_or_default() {
            // The caller may be gone.
            let _ = waiting.answer.send(answer.clone());
        }
    }

    /// Ends all questions to `node`, since its answers may be lost with the connection.
    pub(crate) fn lose_node(&self, node: NodeId) {
        self.waiting.lock().retain(|(asked, _), _| *asked != node);
    }

    /// True if no question waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Ends all questions.
    pub(crate) fn lose_all(&self) {
        self.waiting.lock().clear();
    }

    /// Ends questions whose deadline has passed or whose caller is gone.
    pub(crate) fn sweep(&self, now: Instant) {
        self.waiting.lock().retain(|_, all| {
            all.retain(|waiting| waiting.deadline > now && !waiting.answer.is_closed());
            !all.is_empty()
        });
    }
}

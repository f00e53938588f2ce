//! Questions of a node's servers to those of the other nodes: about their clients, and messages for these.
//!
//! The router carries questions and answers as bytes, without a look into them.
//!
//! Invariants:
//!
//! * The questions of a node reach each other node in the order in which they were asked, and none twice.
//! * Only connected nodes are asked.
//! * A question ends when all have answered, or within [`TIMEOUT`] and the caller's deadline.
//!
//! What is absent: repetition. A question is lost with the connection on which it was sent.

use crate::core::RouterCore;
use crate::forward::questions::{ADMIN_QUESTION, Topic};
pub use crate::forward::questions::{AdminAnswers, Answers};
use crate::peer::PeerMessage;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::NodeId;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The longest wait for a node that is connected and does not answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Has the questions of other nodes answered from now on.
    pub fn answer_questions(&self, answers: Arc<dyn Answers>) {
        self.core.answers.store(Some(Arc::new(answers)));
    }

    /// Asks all other nodes that are connected. They are asked before this returns; the future has the answers that
    /// arrive in time.
    pub fn ask_others(
        &self,
        question: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Vec<Bytes>> + Send + 'static {
        let core = &self.core;
        let deadline = deadline.min(core.environment.now() + TIMEOUT);
        let id = core.question_last.fetch_add(1, Ordering::Relaxed) + 1;
        let ask = |node| {
            let message = PeerMessage::Question { id, question: question.clone() };
            core.ask(node, Topic::Server(id), message, deadline)
        };
        let nodes = core.other_nodes().into_iter();
        let able = nodes.filter(|node| {
            core.answers_questions(*node) == Some(true) && core.transport.is_connected(*node)
        });
        let asked: Vec<_> = able.filter_map(ask).collect();
        async move { join_all(asked).await.into_iter().flatten().flatten().collect() }
    }
}

impl RouterCore {
    pub(crate) fn other_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = match self.cluster.nodes() {
            Some(list) => {
                let admitted = list.nodes.iter().filter(|(_, node)| !node.state.has_left());
                admitted.map(|(node, _)| *node).collect()
            }
            None => {
                let map = self.map.load();
                let replicas = map.pieces().iter().flat_map(|piece| &piece.descriptor.replicas);
                replicas.map(|replica| replica.node).collect()
            }
        };
        nodes.remove(&self.options.node);
        nodes
    }

    /// Answers another node's question; with nothing while no server runs here. `None`: it will answer later.
    pub(crate) fn answer_question(
        self: &Arc<Self>,
        from: NodeId,
        id: u64,
        question: Bytes,
    ) -> Option<PeerMessage> {
        if RouterCore::is_for_survivors(&question) {
            self.answer_later(from, id, question);
            return None;
        }
        if question.first() == Some(&ADMIN_QUESTION)
            && let Some(answers) = &*self.admin_answers.load()
        {
            let transport = self.transport.clone();
            // If it is lost, this node counts as silent.
            let respond =
                move |answer| drop(transport.send(from, vec![PeerMessage::Answer { id, answer }]));
            answers.answer(question.slice(1..), Box::new(respond));
            return None;
        }
        let answers = self.answers.load();
        let answer = answers.as_ref().map(|answers| answers.answer(question));
        Some(PeerMessage::Answer { id, answer: answer.unwrap_or_default() })
    }
}

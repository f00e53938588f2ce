//! Questions of a node's admin server to those of the other nodes, so that one address is enough for an operator.
//!
//! They travel as the [questions](crate::questions) of other servers do, with a first byte of their own. The router does
//! not look into the rest.
//!
//! Invariant: each other node of the cluster is in the result, with its answer or the reason why there is none.

use crate::core::RouterCore;
use crate::forward::questions::{ADMIN_QUESTION, AdminAnswers, Topic};
use crate::peer::PeerMessage;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{FORMAT_WITH_ADMIN_QUESTIONS, NodeId};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::oneshot;

/// Why a node has given no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// There is no connection to it.
    #[error("not connected")]
    Unconnected,
    /// It does not know such questions.
    #[error("it runs an earlier release")]
    EarlierRelease,
    /// The deadline has passed, or the connection broke.
    #[error("no answer in time")]
    Late,
    /// It has answered with nothing.
    #[error("it has no admin server, or that is starting or busy")]
    Unserved,
}

impl Router {
    /// Has the questions of other nodes' admin servers answered from now on.
    pub fn answer_admins(&self, answers: Arc<dyn AdminAnswers>) {
        self.core.admin_answers.store(Some(Arc::new(answers)));
    }

    /// Asks the admin servers of all other nodes that have not left the cluster. They are asked before this returns.
    pub fn ask_admins(
        &self,
        question: &[u8],
        deadline: Instant,
    ) -> impl Future<Output = Vec<(NodeId, Result<Bytes, Silence>)>> + Send + use<> {
        let question = Bytes::from([&[ADMIN_QUESTION], question].concat());
        let ask = |node| {
            let asked = self.core.ask_admin(node, question.clone(), deadline);
            async move {
                let answer = async { asked?.await.ok().flatten().ok_or(Silence::Late) }.await;
                let is_nothing = answer.as_ref().is_ok_and(Bytes::is_empty);
                (node, if is_nothing { Err(Silence::Unserved) } else { answer })
            }
        };
        join_all(self.core.other_nodes().into_iter().map(ask).collect::<Vec<_>>())
    }
}

impl RouterCore {
    fn ask_admin(
        &self,
        node: NodeId,
        question: Bytes,
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Option<Bytes>>, Silence> {
        if !self.transport.is_connected(node) {
            return Err(Silence::Unconnected);
        }
        if self.transport.reads(node) < Some(FORMAT_WITH_ADMIN_QUESTIONS) {
            return Err(Silence::EarlierRelease);
        }
        let id = self.question_last.fetch_add(1, Ordering::Relaxed) + 1;
        let message = PeerMessage::Question { id, question };
        self.ask(node, Topic::Server(id), message, deadline).ok_or(Silence::Unconnected)
    }
}

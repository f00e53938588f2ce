//! The paths and names that earlier releases exported. They stay usable, and are hidden from the documentation.
//!
//! Nothing in this workspace uses them, except for `router/tests/compat.rs`, which checks that they exist.

pub use crate::backup::restore;
pub use crate::cluster::upgrade::{self, Upgrade};
pub use crate::cluster::{handover, users};
pub use crate::route::{transaction, watch};
pub use crate::transport::lobby;
pub use crate::transport::{access, sockets, tls};

#[doc(hidden)]
pub mod admin_questions {
    pub use crate::cluster::rpc::RpcError as Silence;
}

#[doc(hidden)]
pub mod bootstrap {
    pub use crate::cluster::bootstrap::*;
    pub use crate::cluster::bootstrap::{
        AddressProbe as Found, NodeIncarnation as Answering, probe_address as who_answers,
    };
}

#[doc(hidden)]
pub mod change_users {
    pub use crate::cluster::users::Edit;
}

#[doc(hidden)]
pub mod cursors {
    pub use crate::cluster::redis_rpc::{CursorPositions as Positions, ISSUER_BITS, issuer_bits};
}

#[doc(hidden)]
pub mod cut {
    pub use crate::backup::point::{BackupPoint as Cut, BackupPointError as CutError};
}

#[doc(hidden)]
pub mod nodes {
    pub use crate::cluster::ClusterView;
    pub use crate::cluster::membership::{
        ChangeContext as Facts, ChangeRefused, ListedNode, META_GROUP, MemberState, NodeList,
    };
    pub use crate::cluster::planner::{
        NodeProgress, PlanView, Progress, RemainingMoves as Remaining, WaitReason as Waiting, plan,
        settled,
    };

    pub mod absence {
        pub use crate::cluster::planner::Absences;
    }

    pub mod changes {
        pub use crate::cluster::membership::ChangeContext as Facts;
        pub use crate::cluster::membership::*;
    }

    pub mod figures {
        pub use crate::cluster::planner::{
            DeclinedOrders as Declined, LoadStats as Figures, NodeStats as NodeFigures,
            ShardStats as ShardFigures,
        };
    }

    pub mod meter {
        pub use crate::cluster::planner::Meter;
    }

    pub mod order {
        pub use crate::cluster::planner::{Order, OrderKind as Duty};
    }

    pub mod placement {
        pub use crate::cluster::planner::{
            Action, Hold, PlanView, PlannerInput as Outlook, Reason, Step, plan, settled,
        };
    }

    pub mod policy {
        pub use crate::cluster::planner::Policy;
    }

    pub mod progress {
        pub use super::{NodeProgress, Progress, Remaining, Waiting};
    }

    pub mod survey {
        pub use crate::cluster::planner::StatsTable as Survey;
    }

    pub mod view {
        pub use crate::cluster::ClusterView;
    }
}

#[doc(hidden)]
pub mod peer {
    pub use crate::transport::OwnStartHistory as Lineage;
    pub use crate::transport::*;

    pub mod frame {
        pub use crate::transport::frame::*;
        pub use crate::transport::frame::{
            EncodeResult as Encoded, FrameContent as Decoded, FrameLimits as Cut,
            ParseResult as Parsed,
        };
    }
}

#[doc(hidden)]
pub mod questions {
    pub use crate::cluster::redis_rpc::RedisRpcHandler as Answers;

    use crate::Router;
    use crate::cluster::rpc::{Responder, RpcError, RpcHandler, Topic};
    use bytes::Bytes;
    use flotilla_shard::NodeId;
    use std::sync::Arc;
    use std::time::Instant;

    /// The predecessor of [`RpcHandler`] for [`Topic::Admin`].
    pub trait AdminAnswers: Send + Sync {
        /// Calls `respond` with the response, perhaps later, or with empty bytes if there is none.
        /// Must not block.
        fn answer(&self, question: Bytes, respond: Box<dyn FnOnce(Bytes) + Send>);
    }

    impl RpcHandler for Arc<dyn AdminAnswers> {
        fn handle(&self, request: Bytes, responder: Responder<'_>) {
            self.answer(request, responder.defer());
        }
    }

    impl Router {
        /// [`Router::serve_rpc`] for [`Topic::Admin`].
        #[doc(hidden)]
        pub fn answer_admins(&self, answers: Arc<dyn AdminAnswers>) {
            self.serve_rpc(Topic::Admin, Arc::new(answers));
        }

        /// [`Router::broadcast_rpc`] for [`Topic::Admin`].
        #[doc(hidden)]
        pub fn ask_admins(
            &self,
            question: &[u8],
            deadline: Instant,
        ) -> impl Future<Output = Vec<(NodeId, Result<Bytes, RpcError>)>> + Send + use<> {
            self.broadcast_rpc(Topic::Admin, Bytes::copy_from_slice(question), deadline)
        }
    }
}

#[doc(hidden)]
pub mod rarely {
    pub use crate::log_limit::LogLimit as Rarely;
}

#[doc(hidden)]
pub mod recovering {
    pub use crate::cluster::forced_recovery::*;
    pub use crate::cluster::forced_recovery::{
        ForcedRecoveryError as RecoveringError, RecoveryAssessment as Remains,
        ShardPlan as LeftShard,
    };

    pub use crate::cluster::forced_recovery::SetAsideOutcome as AsideOutcome;
    pub use crate::cluster::forced_recovery::SetAsideRows as SetAside;
    pub use crate::cluster::forced_recovery::SetAsideWriter as AsideWriter;

    pub mod plan {
        pub use crate::cluster::forced_recovery::plan::ShardPlan as LeftShard;
        pub use crate::cluster::forced_recovery::plan::*;
    }
}

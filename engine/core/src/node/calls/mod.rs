//! The interpreter of a node or a client: it hands each call to a procedure or to the Redis server.
//!
//! Nodes of one cluster may be different programs. A leader that lacks the code for a call passes it back to the caller,
//! whose router runs it under locks. `docs/internals/procedures.md` has the reasons.
//!
//! | file | subject |
//! | --- | --- |
//! | `procedures` | the known procedures, and the threads that each may take |
//! | `passed_back` | which calls this node passes back, for operators and for the choice of leaders |
//! | `reports` | the same of all nodes, and the leaders that follow from it |
//!
//! What is absent: the types of procedures (`crate::procedure`).

mod passed_back;
mod procedures;
mod reports;

pub(super) use passed_back::PassedBack;
pub(super) use reports::Reports;

use crate::options::Limits;
use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::cluster::rpc::{Responder, RpcHandler, Topic};
use flotilla_shard::calls::{CallEnd, RunCalls, Threads, procedure};
use flotilla_shard::machine::Overlay;
use flotilla_shard::{Call, GroupId, codec};
use procedures::Procedures;
use reports::Report;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

/// The name that stands for all calls of Redis clients. No procedure has it.
const REDIS: &str = "";

/// The names of the engine's own procedures begin with this.
const BUILT_IN: &str = "flotilla/";

/// Runs all kinds of calls, on one pool of threads.
pub(crate) struct Interpreter {
    pub(crate) procedures: Procedures,
    #[cfg(feature = "redis")]
    pub(crate) redis: flotilla_redis::CallRunner,
    pub(super) runs_redis: AtomicBool,
    threads: Threads,
    /// `None` for a client, which leads nothing.
    passed_back: Option<PassedBack>,
}

impl Interpreter {
    /// Creates the interpreter of a client without data.
    pub(crate) fn of_client(router: &Router, limits: Limits) -> Arc<Interpreter> {
        Interpreter::start(router, limits, None)
    }

    /// Creates an interpreter, and gives it to `router`.
    pub(super) fn start(
        router: &Router,
        limits: Limits,
        passed_back: Option<PassedBack>,
    ) -> Arc<Interpreter> {
        let interpreter = Arc::new(Interpreter {
            procedures: Procedures::new(limits),
            #[cfg(feature = "redis")]
            redis: flotilla_redis::CallRunner::new(flotilla_redis::RespOptions::within(
                limits.key_bytes_max,
                limits.value_bytes_max,
                0,
            )),
            runs_redis: AtomicBool::new(cfg!(feature = "redis")),
            threads: Threads::default(),
            passed_back,
        });
        router.run_calls_with(interpreter.clone());
        router.serve_rpc(Topic::Calls, interpreter.clone());
        interpreter
    }

    fn has(&self, name: &str) -> bool {
        if name == REDIS { self.runs_redis.load(Relaxed) } else { self.procedures.has(name) }
    }

    /// The calls that this node has often passed back of late, by shard.
    pub(super) fn missed(&self) -> Vec<(GroupId, String)> {
        let frequent = self.passed_back.iter().flat_map(|it| it.frequent(Instant::now()));
        frequent.filter(|(_, name)| !self.has(name)).collect()
    }

    fn report(&self) -> Report {
        let mut names = self.procedures.names();
        names.extend(self.has(REDIS).then(|| REDIS.to_owned()));
        Report { names, missed: self.missed() }
    }
}

impl RunCalls for Interpreter {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        self.threads.spawn(work);
    }

    /// A program's procedure counts as a script: it too can end its leader, as by a stack overflow.
    fn has_script(&self, call: &Call) -> bool {
        match procedure::parse(call) {
            Some((name, _)) => !name.starts_with(BUILT_IN),
            #[cfg(feature = "redis")]
            None => self.redis.has_script(call),
            #[cfg(not(feature = "redis"))]
            None => false,
        }
    }

    #[cfg(feature = "redis")]
    fn is_write(&self, call: &Call) -> bool {
        procedure::parse(call).is_none() && self.redis.is_write(call)
    }

    #[cfg(feature = "redis")]
    fn intent(&self, call: &Call) -> flotilla_shard::calls::Intent {
        match procedure::parse(call) {
            Some(_) => flotilla_shard::calls::Intent::Writes,
            None => self.redis.intent(call),
        }
    }

    fn can_interrupt(&self, call: &Call) -> bool {
        procedure::parse(call).is_none()
    }

    fn can_run(&self, group: GroupId, call: &Call) -> bool {
        let name = procedure::parse(call).map_or(REDIS, |(name, _)| name);
        let can_run = self.has(name);
        if !can_run && let Some(passed_back) = &self.passed_back {
            passed_back.note(Instant::now(), group, name);
        }
        can_run
    }

    fn run(&self, call: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd {
        match procedure::parse(call) {
            Some((name, input)) => self.procedures.run(name, input, overlay, deadline),
            #[cfg(feature = "redis")]
            None => self.redis.run(call, overlay, deadline),
            #[cfg(not(feature = "redis"))]
            None => CallEnd::passed_back(),
        }
    }
}

impl RpcHandler for Interpreter {
    fn handle(&self, _: Bytes, responder: Responder<'_>) {
        responder.send(Some(codec::to_bytes(&self.report())));
    }
}

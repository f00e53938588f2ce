//! The procedures that a node or a client knows.
//!
//! Rust code cannot be interrupted, so a run that never ends keeps its thread. The limits here leave the other threads to
//! other calls. A call beyond them counts as busy, and its router retries it.

use crate::config::procedure_code::ProcedureCode;
use crate::options::Limits;
use flotilla_router::log_limit::LogLimit;
use flotilla_shard::calls::CallEnd;
use flotilla_shard::machine::Overlay;
use parking_lot::{Condvar, Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most runs of one procedure at a time: a quarter of the threads for calls.
const RUNS_MAX: usize = 16;

/// How long a further run waits for one to end. Refusing it at once would break up its batch.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);

/// While a run is older than this, no other run of its procedure begins. One that uses its rows is ended before.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// Procedures by their names.
pub(crate) struct Procedures {
    limits: Limits,
    known: RwLock<BTreeMap<&'static str, Arc<Known>>>,
}

struct Known {
    code: ProcedureCode,
    /// When the present runs began, the oldest first.
    runs: Mutex<Vec<Instant>>,
    has_ended: Condvar,
    warnings: LogLimit,
}

impl Procedures {
    pub(super) fn new(limits: Limits) -> Procedures {
        Procedures { limits, known: RwLock::default() }
    }

    /// Adds a procedure, unless it is known. Fails if its name is invalid or taken.
    pub(crate) fn register(&self, code: ProcedureCode) -> Result<(), String> {
        if let Some(known) = self.known.read().get(code.name) {
            return code.check(&[known.code]);
        }
        code.check(&[])?;
        let new = Arc::new(Known {
            code,
            runs: Mutex::default(),
            has_ended: Condvar::new(),
            warnings: LogLimit::default(),
        });
        code.check(&[self.known.write().entry(code.name).or_insert(new).code])
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.known.read().contains_key(name)
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.known.read().keys().map(|name| (*name).to_owned()).collect()
    }

    pub(super) fn run(
        &self,
        name: &str,
        input: &[u8],
        overlay: &mut Overlay,
        deadline: Option<Instant>,
    ) -> CallEnd {
        let Some(known) = self.known.read().get(name).cloned() else {
            return CallEnd::passed_back();
        };
        let Some(begun) = known.begin() else { return CallEnd::TooLong };
        let end = (known.code.run)(overlay, input, self.limits, deadline);
        let mut runs = known.runs.lock();
        if let Some(at) = runs.iter().position(|it| *it == begun) {
            runs.remove(at);
        }
        known.has_ended.notify_one();
        end
    }
}

impl Known {
    /// Records the start of a run, if one may begin.
    fn begin(&self) -> Option<Instant> {
        let mut runs = self.runs.lock();
        self.has_ended.wait_while_for(&mut runs, |runs| runs.len() >= RUNS_MAX, TURN_WAIT_MAX);
        let now = Instant::now();
        let is_stuck = runs.first().is_some_and(|oldest| now >= *oldest + STUCK_AFTER);
        if is_stuck && self.warnings.note().is_some() {
            tracing::warn!(
                procedure = self.code.name,
                "a procedure does not end: its calls are refused until it does, or the program restarts"
            );
        }
        if is_stuck || runs.len() >= RUNS_MAX {
            return None;
        }
        runs.push(now);
        Some(now)
    }
}

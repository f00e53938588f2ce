//! A collection command's access to rows, with limits on its run time and its memory.

use crate::error::CommandError;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::calls::{allowance, deadline};
use flotilla_shard::collection::{self, Source};
use flotilla_shard::machine::{Overlay, OverlayError};
use std::cell::{Cell, RefCell};
use std::time::Instant;

/// The deadline is checked once per this many steps.
const STEPS: u32 = 64;

/// A command reserves this much for each step, up to `WORKING_BYTES_MAX`. That covers its cached pages and small tables,
/// and limits how many very long commands run at once.
const BYTES_PER_STEP: usize = 16;
const WORKING_BYTES_MAX: usize = 4 << 20;

/// Why a command ends early.
#[derive(Debug)]
pub enum RunError {
    /// The command fails with this error reply, as in Redis. The call's other commands still run.
    Error(CommandError),
    /// The whole call is aborted.
    Abort(Abort),
}

/// Why a call ends without effect, whatever its commands and scripts do next.
#[derive(Clone, Debug)]
pub enum Abort {
    /// The call cannot continue on this overlay, for example because a key is locked or in another
    /// shard, or the deadline has passed.
    Overlay(OverlayError),
    /// A command that Redis would have executed is refused with this error.
    Refused(CommandError),
    /// A script was ended by `SCRIPT KILL` or for using too much memory. Holds the error reply.
    Killed(&'static str),
    /// A command has panicked, and may have done half of its work.
    Panicked,
}

/// The result of a command's handler. The reply is written separately.
pub type RunResult = Result<(), RunError>;

/// A collection that a command has opened.
pub type Collection<'a> = collection::Collection<&'a RowAccess<'a>>;

impl From<CommandError> for RunError {
    fn from(error: CommandError) -> RunError {
        if error.fails_alone() {
            RunError::Error(error)
        } else {
            RunError::Abort(Abort::Refused(error))
        }
    }
}

impl From<Limit> for RunError {
    fn from(limit: Limit) -> RunError {
        RunError::Abort(Abort::Refused(limit.into()))
    }
}

impl From<OverlayError> for Abort {
    fn from(error: OverlayError) -> Abort {
        Abort::Overlay(error)
    }
}

impl From<OverlayError> for RunError {
    fn from(error: OverlayError) -> RunError {
        RunError::Abort(error.into())
    }
}

/// The call's overlay, shared by a command and the collections that it has opened.
pub struct RowAccess<'a> {
    pub(super) overlay: RefCell<&'a mut Overlay>,
    until: Instant,
    steps: Cell<u32>,
}

impl<'a> RowAccess<'a> {
    /// Creates the row access for one command, with the deadline `until`.
    pub fn new(overlay: &'a mut Overlay, until: Instant) -> RowAccess<'a> {
        RowAccess { overlay: RefCell::new(overlay), until, steps: Cell::new(0) }
    }

    /// Counts one small unit of work, and checks the deadline every `STEPS` units.
    pub(super) fn step(&self) -> RunResult {
        self.steps.set(self.steps.get().wrapping_add(1));
        if self.steps.get().is_multiple_of(STEPS) { self.check_time() } else { Ok(()) }
    }

    pub(super) fn check_time(&self) -> RunResult {
        let bytes =
            (self.steps.get() as usize).saturating_mul(BYTES_PER_STEP).min(WORKING_BYTES_MAX);
        if deadline::has_passed(self.until) || !allowance::allows_work(bytes) {
            Err(OverlayError::TooLong.into())
        } else {
            Ok(())
        }
    }
}

impl Source for &RowAccess<'_> {
    type Error = RunError;

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, RunError> {
        self.step()?;
        Ok(self.overlay.borrow().page(name)?)
    }

    fn draw(&self, key: &[u8]) -> u128 {
        self.overlay.borrow().draw(key)
    }

    fn removal_pages_max(&self) -> Option<u64> {
        self.overlay.borrow().removal_pages_max()
    }

    fn check_written(&self, bytes: usize) -> RunResult {
        if bytes > self.overlay.borrow().written_bytes_max() {
            return Err(OverlayError::TooLarge.into());
        }
        // The pages exist as open nodes, and then as rows.
        if !allowance::allows_work(2 * bytes) {
            return Err(OverlayError::TooLong.into());
        }
        self.step()
    }

    fn broken(&self, _: &[u8]) -> RunError {
        let words = "a page of the collection is missing or invalid: restore the key from a backup, or delete it";
        OverlayError::Unread(words.to_owned()).into()
    }
}

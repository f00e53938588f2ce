//! Handles a stale data directory: one whose history lacks a start of this node that other nodes
//! have seen.
//!
//! Such a directory is an old copy: its replicas have forgotten votes and acknowledged entries.
//! They stop taking part in Raft, and their leaders replace them. The forgotten state then no
//! longer matters, and the other nodes admit this node.
//!
//! Invariant: the directory adopts an unknown start only after its old replicas are durably marked,
//! and none of them takes part in Raft any more.
//!
//! What is absent: copies that were taken while the node ran. Their replicas detect that
//! themselves.

use super::stale_replicas;
use super::start_history::{self, StartHistory};
use crate::checksummed_file;
use flotilla_router::transport::Start;
use flotilla_shard::{GroupId, Lanes, ReplicaId};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Compares the starts that peers have seen of this node with its directory's history, and fences
/// the replicas of a stale directory.
pub(crate) struct StaleDirectoryCheck {
    directory: PathBuf,
    lanes: Lanes,
    /// The operator has accepted the loss of the data that a stale copy of the directory lacks
    /// (`--accept-old-copies`).
    accepts_old_copy: bool,
    /// True once all replicas of the node have been started.
    is_open: AtomicBool,
    /// True once the directory was found to be an old copy, in this run of the node.
    is_old_copy: AtomicBool,
    state: Mutex<State>,
}

struct State {
    start_history: StartHistory,
    /// The replicas that were on this node when its directory was found to be a stale copy.
    marked: Option<Vec<(GroupId, ReplicaId)>>,
}

impl StaleDirectoryCheck {
    pub(crate) fn new(
        directory: PathBuf,
        start_history: StartHistory,
        lanes: Lanes,
        accepts_old_copy: bool,
    ) -> StaleDirectoryCheck {
        StaleDirectoryCheck {
            directory,
            lanes,
            accepts_old_copy,
            is_open: AtomicBool::new(false),
            is_old_copy: AtomicBool::new(false),
            state: Mutex::new(State { start_history, marked: None }),
        }
    }

    /// The current start of this node.
    pub(crate) fn present(&self) -> Option<Start> {
        self.state.lock().start_history.present()
    }

    /// Records that all replicas of the node have been started.
    pub(crate) fn opened(&self) {
        self.is_open.store(true, Relaxed);
    }

    /// True if the directory was found to be an old copy. It may have forgotten that it has founded the meta group.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.is_old_copy.load(Relaxed)
    }

    /// Fences the replicas that were on this node when its directory was found to be a stale copy.
    /// Returns true once each of them is suspect or removed.
    fn exclude(&self, state: &mut State, met: Start) -> bool {
        if !self.is_open.load(Relaxed) {
            return false;
        }
        let marked = match &state.marked {
            Some(marked) => marked,
            None => {
                self.is_old_copy.store(true, Relaxed);
                let present = self.lanes.present();
                if let Err(error) = stale_replicas::save(&self.directory, &present) {
                    tracing::error!(%error, "this directory is an old copy, which cannot be noted: trying again");
                    return false;
                }
                let known = state.start_history.present().map_or(0, |start| start.number);
                self.lanes.mark_old_copy(&format!(
                    "its data directory is an old copy. Other nodes have met this node in start {}, which the \
                     directory does not remember; this is its start {known}. What it has forgotten could cost \
                     acknowledged writes, so the leaders of the shards replace its replicas. If a shard finds no \
                     leader because no other copy is left, --accept-old-copies starts this one as it is",
                    met.number
                ));
                state.marked.insert(present)
            }
        };
        let (present, suspects) = (self.lanes.present(), self.lanes.suspects());
        marked.iter().all(|replica| !present.contains(replica) || suspects.contains(replica))
    }
}

impl flotilla_router::transport::OwnStartHistory for StaleDirectoryCheck {
    fn continues(&self, met: &[Start]) -> bool {
        let mut state = self.state.lock();
        let missing: Vec<Start> =
            met.iter().copied().filter(|met| !state.start_history.remembers(*met)).collect();
        let Some(first) = missing.first() else { return true };
        if !self.accepts_old_copy && !self.exclude(&mut state, *first) {
            return false;
        }
        debug_assert!(
            self.accepts_old_copy || state.marked.is_some(),
            "a start is adopted only after the stale replicas are marked durably"
        );
        missing.into_iter().for_each(|met| state.start_history.adopt(met));
        let saved = checksummed_file::replace(&self.directory, start_history::FILE, |out| {
            state.start_history.encode(out)
        });
        if let Err(error) = saved {
            // Harmless: the next start detects and handles the stale directory again.
            tracing::warn!(%error, "the file `{}` cannot be written", start_history::FILE);
        }
        true
    }
}

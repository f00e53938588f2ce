//! The state machine's rows, as far as the core knows: whether they are usable, and the snapshot that replaces them.

use crate::types::Position;

/// State of the state machine's rows.
pub(crate) struct Rows {
    /// The rows are lost or unreadable.
    pub(crate) lost: bool,
    installing: Option<Installing>,
    /// The position of a snapshot after which the log now begins, while the journal does not
    /// reflect that yet.
    pub(crate) reset: Option<Position>,
}

struct Installing {
    position: Position,
    /// `Ready::install` has asked the caller to install this snapshot.
    asked: bool,
}

impl Rows {
    pub(crate) fn new(lost: bool) -> Self {
        Self { lost, installing: None, reset: None }
    }

    pub(crate) fn installing(&self) -> Option<Position> {
        self.installing.as_ref().map(|installing| installing.position)
    }

    /// True if entries may be applied, and compacted afterwards.
    pub(crate) fn are_usable(&self) -> bool {
        !self.lost && self.installing.is_none()
    }

    /// Records that the snapshot that ends at `position` will replace the rows.
    pub(crate) fn begin_install(&mut self, position: Position) {
        assert!(self.installing.is_none(), "two snapshots at a time");
        self.installing = Some(Installing { position, asked: false });
    }

    /// Returns the snapshot to install, only once.
    pub(crate) fn take_install(&mut self) -> Option<Position> {
        let installing = self.installing.as_mut().filter(|installing| !installing.asked)?;
        installing.asked = true;
        Some(installing.position)
    }

    /// Ends the installation. True if the caller had been asked to install the snapshot at
    /// `position`.
    pub(crate) fn end_install(&mut self, position: Position) -> bool {
        let installing = self.installing.take();
        installing.is_some_and(|it| it.asked && it.position == position)
    }

    /// Gives up an installation.
    pub(crate) fn cancel_install(&mut self) {
        self.installing = None;
    }
}

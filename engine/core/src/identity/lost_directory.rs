//! Detects that a cluster's first node has lost its data directory, and has founded a second, empty
//! cluster.
//!
//! The first node is started without `--join`, so it cannot know by itself. But the other nodes
//! connect to its old address, and expect the lost directory. The node must then not serve clients:
//! their writes would never be seen again.
//!
//! A node with its own data is not affected if another cluster connects to it by mistake. So the
//! file `claimed` marks only a directory for which this happened during its first start, before it
//! had data.
//!
//! What is absent: `/readyz` and the verdict of `flotilla status`, which report every such
//! connection.

use crate::checksummed_file;
use flotilla_router::Router;
use std::path::PathBuf;

const FILE: &str = "claimed";

/// Advice for a single node that another cluster takes for a member.
pub(crate) const LOST_DIRECTORY: &str = "if its data directory was lost, stop it, move this directory away, and start it with \
                              --join; if not, correct the peer addresses of the other cluster";

/// Keeps clients away from a node that has lost its directory.
pub(crate) struct LostDirectoryGuard {
    directory: PathBuf,
    router: Router,
    /// The directory may have replaced a lost one: this is its first start, or it has the file
    /// `claimed`.
    is_doubtful: bool,
    is_refusing: bool,
}

impl LostDirectoryGuard {
    /// `is_first_start`: the directory was created by this start of the node.
    pub(crate) fn new(
        directory: PathBuf,
        router: Router,
        is_first_start: bool,
    ) -> LostDirectoryGuard {
        let is_doubtful = is_first_start || directory.join(FILE).exists();
        LostDirectoryGuard { directory, router, is_doubtful, is_refusing: false }
    }

    /// Starts or stops refusing clients. `claim` is set while nodes of another cluster take this
    /// node for their member.
    pub(crate) fn note(&mut self, claim: Option<String>) {
        let claim = claim.filter(|_| self.is_doubtful);
        if claim.is_some() == self.is_refusing {
            return;
        }
        self.is_refusing = claim.is_some();
        let Some(claim) = claim else {
            tracing::info!("no other cluster claims this node any more: it serves clients again");
            return self.router.set_unfit(None);
        };
        tracing::error!("this node serves no clients: {claim}: {LOST_DIRECTORY}");
        self.router.set_unfit(Some(format!("{claim}: {LOST_DIRECTORY}")));
        if let Err(error) = checksummed_file::replace(&self.directory, FILE, |out| out.u8(1)) {
            tracing::warn!(%error, "the file `{FILE}` cannot be written");
        }
    }
}

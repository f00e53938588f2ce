//! Automatic placement: shown, paused and resumed.

use super::Engine;
use crate::error::Error;
use crate::placement::PlacementPlan;

impl Engine {
    /// Says which shards split, merge or move next, and why. Any node can be asked.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if too few nodes respond.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub async fn placement_plan(&self) -> Result<PlacementPlan, Error> {
        let placing = self.node("placement")?.placing()?;
        PlacementPlan::look(&placing, self.deadline(None)).await
    }

    /// Stops automatic splits, merges and moves, and the replacement of nodes that are away: in the whole cluster, and
    /// until [`Engine::resume_placement`], also across restarts. Splits and merges that have begun are completed.
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if too few nodes respond, or the cluster has not risen to the data format of this release.
    /// * [`Error::Shutdown`] if the engine has ended.
    pub async fn pause_placement(&self) -> Result<(), Error> {
        self.node("placement")?.placing()?.set_paused(true, self.deadline(None)).await
    }

    /// Lets shards split, merge and move by themselves. New clusters begin so; those of earlier releases begin paused.
    ///
    /// # Errors
    ///
    /// As [`Engine::pause_placement`].
    pub async fn resume_placement(&self) -> Result<(), Error> {
        self.node("placement")?.placing()?.set_paused(false, self.deadline(None)).await
    }
}

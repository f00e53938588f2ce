//! One cluster's part of the check, and the alerts that it must show.

use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;

use super::stage::Props;

/// The alerts that fired for their causes.
pub(super) type Fired = Vec<&'static str>;

/// One cluster's part of the check.
pub(super) struct Scene {
    pub(super) name: &'static str,
    /// All times of the rules are divided by this. The windows of its alerts must still hold several scrapes.
    pub(super) factor: u32,
    /// What it needs that a machine may lack; such scenes run only on request.
    pub(super) needs: Option<&'static str>,
    /// The alerts whose causes it makes.
    pub(super) alerts: &'static [&'static str],
    pub(super) steps: fn(Props) -> LocalBoxFuture<'static, anyhow::Result<Fired>>,
}

impl Scene {
    /// Runs the steps; fails unless they saw each of its alerts.
    pub(super) async fn play(&self, props: Props) -> anyhow::Result<()> {
        let needs = self.needs.map(|needs| format!(", which needs {needs}")).unwrap_or_default();
        let fired = (self.steps)(props).await;
        let fired = fired.with_context(|| format!("scene {}{needs}", self.name))?;
        for alert in self.alerts {
            ensure!(fired.contains(alert), "scene {} makes no cause for {alert}", self.name);
        }
        Ok(())
    }
}

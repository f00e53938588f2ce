//! Reloads certificates while a node runs, and keeps warnings about them for the operator.
//!
//! Invariant: new files replace the present ones only if they pass every check that the present ones pass.

use super::contents::{CERTIFICATE, CertsError, Contents};
use super::own_certificate::{Check, Holder};
use super::{Configs, Tls, TlsState};
use flotilla_shard::process::long_wait::LongWait;
use std::sync::Arc;

/// Interval at which the certificate files are checked for changes.
const RELOAD_INTERVAL: LongWait = LongWait::from_secs(10);

const NOT_USED: &str = "new certificates are not used, and the former ones still are";

/// Certificate files that were rejected on reload.
struct RejectedFiles {
    contents: Contents,
    /// The warning for the operator. It is set only when the same files are seen a second time,
    /// since at first they may have been replaced only in part.
    report: Option<String>,
}

impl Tls {
    /// Reloads changed certificate files periodically, for as long as the future is polled. Files
    /// that do not match each other are ignored, since they are usually replaced one after the
    /// other.
    pub async fn watch(self) {
        self.watch_for(Arc::new(|| Holder::ANY)).await;
    }

    /// Like [`Tls::watch`], for the node that `holder` describes. `holder` may block.
    pub async fn watch_for(self, holder: Arc<dyn Fn() -> Holder + Send + Sync>) {
        let Some(certified) = self.0 else { return };
        let mut refused = None;
        loop {
            let (certified, holder) = (certified.clone(), holder.clone());
            let looking = tokio::task::spawn_blocking(move || certified.look(holder(), refused));
            let Ok(next) = looking.await else { return };
            refused = next;
            tokio::time::sleep(RELOAD_INTERVAL.get()).await;
        }
    }

    /// Warnings for the operator about the certificates, one sentence each, as of the last check by
    /// [`Tls::watch`].
    pub fn warnings(&self) -> Vec<String> {
        self.0.as_ref().map(|certified| certified.warnings.load().to_vec()).unwrap_or_default()
    }
}

impl TlsState {
    /// Checks the certificate files once. `before` has the files rejected at the previous check,
    /// and the result has the files rejected now.
    fn look(&self, holder: Holder, before: Option<RejectedFiles>) -> Option<RejectedFiles> {
        let refused = match self.renewed(holder) {
            Ok(None) => None,
            Ok(Some(configs)) => {
                self.install_configs(configs);
                None
            }
            Err((contents, error)) => {
                let before = before.filter(|before| before.contents == contents);
                if before.as_ref().is_some_and(|before| before.report.is_none()) {
                    tracing::error!(%error, "{NOT_USED}");
                }
                let report = before.map(|_| format!("{NOT_USED} until the next restart: {error}"));
                Some(RejectedFiles { contents, report })
            }
        };
        let current = self.current.load();
        let objections = current.own.objections(holder.node).into_iter();
        let warnings = objections
            .filter(|objection| holder.has_peers || objection.check == Check::Time)
            .map(|objection| objection.to_string())
            .chain(current.own.reminder())
            .chain(refused.as_ref().and_then(|refused| refused.report.clone()));
        self.warnings.store(Arc::new(warnings.collect()));
        refused
    }

    fn install_configs(&self, configs: Configs) {
        tracing::info!("took up new certificates");
        configs.log_objections();
        // Only warn: host names may also be dropped on purpose.
        let hosts = self.current.load().own.hosts_missing_in(&configs.own).join(", ");
        if !hosts.is_empty() {
            tracing::warn!(hosts, "clients that use these names refuse the new {CERTIFICATE}");
        }
        self.current.store(Arc::new(configs));
    }

    /// The configurations for new contents of the files; `None` if they are the present ones.
    pub(super) fn renewed(
        &self,
        holder: Holder,
    ) -> Result<Option<Configs>, (Contents, CertsError)> {
        let current = self.current.load();
        let contents = match (self.read)() {
            Ok(contents) if contents == current.contents => return Ok(None),
            Ok(contents) => contents,
            Err(error) => return Err((Contents::default(), error)),
        };
        let judged = Configs::new(contents.clone(), &self.cluster).and_then(|renewed| {
            let known = current.own.objections(holder.node);
            let mut objections = renewed.own.objections(holder.node);
            objections.retain(|new| known.iter().all(|old| old.check != new.check));
            // A node without peers never acts as a TLS client, and its authority may issue only
            // `serverAuth` certificates.
            objections.retain(|new| holder.has_peers || new.check != Check::AsClient);
            match objections.first() {
                Some(first) => Err(CertsError { file: CERTIFICATE, problem: first.problem() }),
                None => Ok(renewed),
            }
        });
        judged.map(Some).map_err(|error| (contents, error))
    }
}

//! Takes up new certificates while a node runs, and remembers what its operator should know about them.
//!
//! Invariant: new files replace the present ones only if they pass every check that the present ones pass.

use super::contents::{CERTIFICATE, CertsError, Contents};
use super::own_certificate::{Check, Holder};
use super::{Configs, Tls, TlsState};
use flotilla_shard::process::long_wait::LongWait;
use std::sync::Arc;

/// Interval of looking for new certificates.
const RELOAD_INTERVAL: LongWait = LongWait::from_secs(10);

const NOT_USED: &str = "new certificates are not used, and the former ones still are";

/// Files that were refused.
struct RejectedFiles {
    contents: Contents,
    /// Set when they are seen for the second time. Before, they may have been replaced only in part.
    report: Option<String>,
}

impl Tls {
    /// Takes up new certificates soon after they are written, for as long as it is polled. Files that do not belong
    /// together change nothing: they are usually replaced one after the other.
    pub async fn watch(self) {
        self.watch_for(Arc::new(|| Holder::ANY)).await;
    }

    /// As [`Tls::watch`], for the node that `holder` describes. That function may block.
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

    /// What the operator should do about the certificates, a sentence each, as of the last look of [`Tls::watch`].
    pub fn warnings(&self) -> Vec<String> {
        self.0.as_ref().map(|certified| certified.warnings.load().to_vec()).unwrap_or_default()
    }
}

impl TlsState {
    /// Reads the files once. Takes and returns those that were refused at the last look.
    fn look(&self, holder: Holder, before: Option<RejectedFiles>) -> Option<RejectedFiles> {
        let refused = match self.renewed(holder) {
            Ok(None) => None,
            Ok(Some(configs)) => {
                self.take_up(configs);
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

    fn take_up(&self, configs: Configs) {
        tracing::info!("took up new certificates");
        configs.log_objections();
        // Names are also dropped on purpose, so this refuses nothing.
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
            // A node without others never acts as a client, and its authority may issue nothing but serverAuth.
            objections.retain(|new| holder.has_peers || new.check != Check::AsClient);
            match objections.first() {
                Some(first) => Err(CertsError { file: CERTIFICATE, problem: first.problem() }),
                None => Ok(renewed),
            }
        });
        judged.map(Some).map_err(|error| (contents, error))
    }
}

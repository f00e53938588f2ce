//! `flotilla serve`: runs one node until a signal stops it or it stops itself.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use flotilla_router::Removal;

use super::limits::keep_files_private;
use super::limits::{allow_many_files, use_small_pages};
use super::{Failure, Listeners, RunningNode, SettingsArgs, Signals};
use crate::settings::{Loaded, Settings};

/// How long a node that stopped itself may take to shut down the rest.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `flotilla serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    #[command(flatten)]
    settings: SettingsArgs,
}

/// Runs a node until a signal stops it or it stops itself. Logs go to standard error; when the node
/// is ready, a line with its addresses goes to standard output.
///
/// # Errors
///
/// If the settings are wrong, the node cannot start, or it stopped itself.
pub fn serve(args: &ServeArgs) -> Result<(), Failure> {
    allow_many_files();
    flotilla_engine::host::check_spare_files().map_err(Failure::runtime)?;
    // This runtime serves the admin port, signals, and Redis clients until the node is ready. After
    // that the lanes serve Redis clients.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("flotilla-serve")
        .enable_all()
        .build()
        .map_err(|error| Failure::runtime(format!("cannot start threads: {error}")))?;
    // Install the handlers first: signals that a running server survives must not kill it during
    // its start either.
    let signals = {
        let _context = runtime.enter();
        Signals::listen()?
    };
    let loaded = args.settings.load()?;
    super::logging::start_logs(&loaded.settings.log, &loaded.settings.audit_log)?;
    warn(&loaded);
    keep_files_private(&loaded.settings.data_dir);
    use_small_pages();

    let result = runtime.block_on(run(&loaded.settings, signals));
    runtime.shutdown_timeout(Duration::from_secs(1));
    // Flush the log: the caller may end the process next.
    super::finish_logging();
    result
}

async fn run(settings: &Settings, mut signals: Signals) -> Result<(), Failure> {
    let starting = async {
        let bound = settings.clone();
        // Blocks while a previous node shuts down; signals are handled meanwhile.
        let binding = tokio::task::spawn_blocking(move || Listeners::bind(&bound));
        let listeners = binding.await.map_err(Failure::runtime)??;
        RunningNode::start(settings, listeners).await
    };
    let node = tokio::select! {
        started = starting => started?,
        signal = signals.next() => {
            tracing::info!(signal, "stopped before the node was ready");
            return Ok(());
        }
    };
    // A closed standard output is no reason to fail or panic.
    let _ = writeln!(
        std::io::stdout().lock(),
        "node {} of cluster {} serves: redis {} admin {}://{}",
        node.engine().status().node_id,
        settings.cluster_name,
        node.resp_address(),
        if settings.certs.as_os_str().is_empty() { "http" } else { "https" },
        node.admin_address()
    );

    tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, "stopping; a second signal stops at once");
            tokio::select! {
                stopped = node.stop() => stopped,
                signal = signals.next() => {
                    Err(Failure::runtime(format!("{signal} while stopping: stopped at once")))
                }
            }
        }
        reason = node.failed() => {
            let removal = node.removal();
            if removal.is_none() {
                tracing::error!(reason, "the node stopped itself");
            }
            // Best effort: the reason is what matters, and the journal has stopped already.
            let _ = tokio::time::timeout(FAILED_STOP_TIMEOUT, node.stop()).await;
            ended_by_itself(removal, &reason)
        }
    }
}

/// The result of a node that ended without a signal. Removal by an operator is not a failure, so
/// that a service manager which restarts failed services leaves the node alone.
fn ended_by_itself(removal: Option<Removal>, reason: &str) -> Result<(), Failure> {
    match removal {
        Some(Removal::Now) => {
            super::complain(format_args!("flotilla: stopped as ordered: {reason}"));
            Ok(())
        }
        Some(Removal::BeforeStart) => Err(Failure::usage(reason)),
        None => Err(Failure::runtime(format!(
            "THE NODE STOPPED ITSELF: {reason}. Nothing that was acknowledged is lost while a \
             majority of the cluster's nodes keep their disks. Find the cause (a failing disk?) \
             before starting it again"
        ))),
    }
}

fn warn(loaded: &Loaded) {
    for variable in &loaded.ignored_variables {
        tracing::warn!(variable, "unknown environment variable ignored");
    }
    for note in &loaded.notes {
        tracing::warn!("{note}");
    }
    let settings = &loaded.settings;
    let exposed = settings.open_addresses();
    if exposed.is_empty() {
        return;
    }
    let listed: Vec<String> =
        exposed.iter().map(|(key, address)| format!("{key} {address}")).collect();
    let line = "!".repeat(80);
    let reason = match (settings.certs.as_os_str(), settings.password_file.as_os_str()) {
        (_, password) if !password.is_empty() => {
            "Plain text is permitted: anyone on the way can read data and passwords."
        }
        (certs, _) if certs.is_empty() => {
            "There is no encryption and no authentication: anyone who can connect can read\n\
             !!  and change everything."
        }
        _ => "There is no password: anyone who can connect can read and change everything.",
    };
    super::complain(format_args!(
        "{line}\n!!  INSECURE: {} can be reached from other machines.\n\
         !!  {reason} Keep them inside a network that you trust.\n{line}",
        listed.join(", ")
    ));
    tracing::warn!(addresses = listed.join(", "), "listening beyond loopback without protection");
}

//! Signal handling of a server: SIGTERM and SIGINT stop it; signals that scripts and terminals send
//! for other reasons do not.
//!
//! By default the system ends a process on SIGHUP, SIGUSR1 and SIGUSR2. Log rotation, supervisors
//! and closed terminals send them to servers, which are expected to survive. SIGPIPE is ignored by
//! every Rust program. SIGQUIT keeps its default: it ends the process at once and leaves a core
//! dump for debugging.

use super::Failure;
use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives signals from its creation on, so that none is missed between calls of
/// [`Signals::next`].
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
    ends_on_hangup: bool,
    user: [Signal; 2],
    file_size: Signal,
}

impl Signals {
    /// Starts listening, as a server: from now on SIGTERM, SIGINT, SIGHUP, SIGUSR1 and SIGUSR2 do
    /// not end the process by themselves. Needs a tokio runtime with IO.
    ///
    /// # Errors
    ///
    /// If the system refuses to install a handler.
    pub fn listen() -> Result<Signals, Failure> {
        Signals::with_hangup(Some(listen(Number::HUP)?), false)
    }

    /// Like `listen`, for a program that belongs to its terminal: SIGHUP stops it too, unless it
    /// was started by `nohup`.
    ///
    /// # Errors
    ///
    /// If the system refuses to install a handler.
    pub fn listen_in_terminal() -> Result<Signals, Failure> {
        // A handler would undo `nohup`.
        let hangup = if outlives_terminal() { None } else { Some(listen(Number::HUP)?) };
        Signals::with_hangup(hangup, true)
    }

    fn with_hangup(hangup: Option<Signal>, ends_on_hangup: bool) -> Result<Signals, Failure> {
        Ok(Signals {
            interrupt: listen(Number::INT)?,
            terminate: listen(Number::TERM)?,
            hangup,
            ends_on_hangup,
            user: [listen(Number::USR1)?, listen(Number::USR2)?],
            file_size: listen(Number::XFSZ)?,
        })
    }

    /// Waits for the next signal that stops the process and returns its name. Others are only
    /// logged.
    pub async fn next(&mut self) -> &'static str {
        loop {
            let [user_1, user_2] = &mut self.user;
            let hangup = async {
                match &mut self.hangup {
                    Some(hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            let signal = tokio::select! {
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.terminate.recv() => return "SIGTERM",
                _ = hangup => "SIGHUP",
                _ = user_1.recv() => "SIGUSR1",
                _ = user_2.recv() => "SIGUSR2",
                _ = self.file_size.recv() => {
                    tracing::error!("a file reached the size limit of this process: raise `ulimit -f` (LimitFSIZE)");
                    continue;
                }
            };
            if signal == "SIGHUP" && self.ends_on_hangup {
                return signal;
            }
            tracing::info!(
                signal,
                "signal ignored: settings are read at start only, and the log goes to standard error; SIGTERM stops the node"
            );
        }
    }
}

fn listen(number: Number) -> Result<Signal, Failure> {
    signal(SignalKind::from_raw(number.as_raw()))
        .map_err(|error| Failure::runtime(format!("cannot listen for {number:?}: {error}")))
}

/// Whether SIGHUP was ignored when this process started, as `nohup` arranges. True if the system
/// does not report it: then the default is right in both cases. Call it before a handler for SIGHUP
/// is installed.
pub fn outlives_terminal() -> bool {
    const HANGUP: u64 = 1;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_none_or(|mask| mask & HANGUP != 0)
}

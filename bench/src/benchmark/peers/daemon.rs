//! A third-party server program, started for one run.
//!
//! Invariants:
//!
//! * Only processes started here receive signals, by their ids, and all of them have ended when a
//!   [`Daemon`] is dropped.
//! * A program's output goes into a file next to its data; every error includes the end of it.

use std::fs::{self, File};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::cluster::log_end;

/// Timeout for a started server to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(50);

/// Directories that are searched in addition to the `PATH`: Debian installs servers there.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/sbin", "/usr/local/sbin"];

/// The path of `program`, if it is installed.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path);
    let directories = directories.chain(SYSTEM_DIRECTORIES.iter().map(PathBuf::from));
    directories.map(|directory| directory.join(program)).find(|file| file.is_file())
}

/// A running server program.
pub(crate) struct Daemon {
    name: String,
    log: PathBuf,
    child: Child,
}

impl Daemon {
    /// Starts `program` with `arguments` in `directory`, which is created. Its output goes to the
    /// file `{name}.log` next to that directory.
    pub(crate) fn spawn(
        program: &Path,
        arguments: &[String],
        directory: &Path,
        name: &str,
    ) -> anyhow::Result<Daemon> {
        fs::create_dir_all(directory)?;
        let log = directory.with_file_name(format!("{name}.log"));
        let output =
            File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir(directory).stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output);
        // etcd and NATS read settings from environment variables, which must not affect a run.
        let foreign = |name: &str| ["ETCD_", "GO", "NATS_"].iter().any(|own| name.starts_with(own));
        for (variable, _) in std::env::vars_os() {
            if variable.to_str().is_none_or(foreign) {
                command.env_remove(variable);
            }
        }
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {}", program.display()))?;
        Ok(Daemon { name: name.to_owned(), log, child })
    }

    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }

    /// Fails with the end of the log if the process has exited.
    pub(super) fn assert_alive(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("{} ended with {status}\n{}", self.name, self.log_end()),
        }
    }

    fn log_end(&self) -> String {
        log_end(&self.log)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // An error means that the process has exited already. Its directory is temporary, so it
        // needs no clean shutdown.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Retries `open` until it succeeds, while all of `daemons` are alive.
pub(crate) async fn wait_open<T, F>(
    daemons: &mut [Daemon],
    mut open: impl FnMut() -> F,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        for daemon in daemons.iter_mut() {
            daemon.assert_alive()?;
        }
        let error = match open().await {
            Ok(opened) => return Ok(opened),
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            let ends: Vec<String> = daemons.iter().map(Daemon::log_end).collect();
            return Err(
                error.context(format!("not ready within {READY_TIMEOUT:?}\n{}", ends.join("\n")))
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(directory: &Path, script: &str) -> Daemon {
        let arguments = ["-c".to_owned(), script.to_owned()];
        Daemon::spawn(&find("sh").unwrap(), &arguments, &directory.join("data"), "shell").unwrap()
    }

    #[tokio::test]
    async fn the_error_for_an_ended_program_includes_its_log() {
        let directory = tempfile::tempdir().unwrap();
        let mut daemons = [shell(directory.path(), "echo no port; exit 3")];
        let opened: anyhow::Result<()> =
            wait_open(&mut daemons, || async { anyhow::bail!("refused") }).await;
        let error = format!("{:#}", opened.unwrap_err());
        assert!(error.contains("no port") && error.contains("exit status: 3"), "{error}");
    }

    #[tokio::test]
    async fn a_dropped_program_has_ended() {
        let directory = tempfile::tempdir().unwrap();
        let mut daemon = [shell(directory.path(), "sleep 600")];
        let process = wait_open(&mut daemon, || async { Ok(1) }).await.map(|_| daemon[0].process());
        let status = format!("/proc/{}/status", process.unwrap());
        assert!(Path::new(&status).exists());
        drop(daemon);
        assert!(!Path::new(&status).exists());
    }

    #[test]
    fn programs_that_are_not_installed_are_not_found() {
        assert!(find("sh").is_some());
        assert_eq!(find("no-such-program-anywhere"), None);
    }
}

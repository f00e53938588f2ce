//! One server process.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::admin;

/// Number of log lines in the error if a process failed.
const LOG_LINES_SHOWN: usize = 20;

/// The readiness endpoint. It excludes the disk check, because a node with a full disk still serves
/// reads.
const READY: &str = "/readyz?exclude=disk";

/// The addresses on which a server listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// The address for other nodes.
    pub peer: SocketAddr,
    /// The address for Redis clients.
    pub resp: SocketAddr,
    /// The address of the admin port.
    pub admin: SocketAddr,
}

/// A server's settings, and its process if it is running.
pub struct Server {
    pub(super) id: u64,
    binary: PathBuf,
    arguments: Vec<String>,
    pub(super) addresses: Addresses,
    /// A program with arguments that replaces itself by the server (exec); empty: the server is
    /// started directly.
    wrapper: Vec<String>,
    pub(super) data_directory: PathBuf,
    pub(super) log: PathBuf,
    child: Option<Child>,
}

impl Server {
    pub(super) fn new(
        id: u64,
        binary: PathBuf,
        arguments: Vec<String>,
        addresses: Addresses,
        data_directory: PathBuf,
        log: PathBuf,
    ) -> Server {
        let wrapper = Vec::new();
        Server { id, binary, arguments, addresses, wrapper, data_directory, log, child: None }
    }

    /// Uses another binary from the next start on.
    pub(super) fn set_release(&mut self, binary: PathBuf, subcommand: &str) {
        self.binary = binary;
        subcommand.clone_into(&mut self.arguments[0]);
    }

    /// Omits the flag that has one of these names, and its value, from the next start on.
    pub(super) fn remove_flag(&mut self, names: &[&str]) {
        if let Some(at) = self.arguments.iter().position(|it| names.contains(&it.as_str())) {
            self.arguments.drain(at..at + 2);
        }
    }

    pub(super) fn wrapped(mut self, wrapper: Vec<String>) -> Server {
        self.wrapper = wrapper;
        self
    }

    /// True from [`Server::spawn`] until the harness stops or kills the process, or takes its exit
    /// status.
    pub(super) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The server's process id; `None` unless the server is started.
    pub(super) fn process(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(super) fn spawn(&mut self) -> anyhow::Result<()> {
        assert!(self.child.is_none(), "node {} runs already", self.id);
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = match self.wrapper.split_first() {
            None => Command::new(&self.binary),
            Some((wrapper, arguments)) => {
                let mut command = Command::new(wrapper);
                command.args(arguments).arg(&self.binary);
                command
            }
        };
        let child = command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", self.binary.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Sends SIGKILL and does not wait.
    pub(super) fn send_kill(&mut self) {
        if let Some(child) = &mut self.child {
            // An error means that the process has exited already.
            let _ = child.kill();
        }
    }

    /// Kills the process and waits until it is gone.
    pub(super) fn kill(&mut self) {
        self.send_kill();
        if let Some(mut child) = self.child.take() {
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(super) async fn terminate(&mut self, timeout: Duration) -> anyhow::Result<()> {
        if !self.is_started() {
            return Ok(());
        }
        self.send(Signal::TERM)?;
        let Some(child) = &mut self.child else { return Ok(()) };
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = child.try_wait()? {
                self.child = None;
                return match status.success() {
                    true => Ok(()),
                    false => bail!("node {} stopped with {status}\n{}", self.id, self.log_end()),
                };
            }
            if Instant::now() >= deadline {
                bail!("node {} does not stop within {timeout:?}\n{}", self.id, self.log_end());
            }
            admin::pause().await;
        }
    }

    /// Sends a signal to the server's running process.
    pub(super) fn send(&self, signal: Signal) -> anyhow::Result<()> {
        let process = self.process().with_context(|| format!("node {} does not run", self.id))?;
        let process = i32::try_from(process).ok().and_then(Pid::from_raw);
        kill_process(process.context("a process id is a positive number")?, signal)?;
        Ok(())
    }

    /// The exit status if the process exited by itself; returned once.
    pub(super) fn take_exit(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub(super) async fn is_ready(&self) -> bool {
        matches!(admin::get(self.addresses.admin, READY).await, Ok((200, _)))
    }

    pub(super) async fn wait_ready(&mut self, deadline: Instant) -> anyhow::Result<()> {
        loop {
            self.assert_alive()?;
            let reply = admin::get(self.addresses.admin, READY).await;
            if matches!(reply, Ok((200, _))) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let last = match reply {
                    Ok((code, body)) => format!("{code} {}", String::from_utf8_lossy(&body)),
                    Err(error) => format!("{error:#}"),
                };
                bail!("node {} is not ready in time: {last}\n{}", self.id, self.log_end());
            }
            admin::pause().await;
        }
    }

    pub(super) fn assert_alive(&mut self) -> anyhow::Result<()> {
        if !self.is_started() {
            bail!("node {} does not run", self.id);
        }
        match self.take_exit()? {
            None => Ok(()),
            Some(status) => bail!("node {} ended with {status}\n{}", self.id, self.log_end()),
        }
    }

    pub(super) fn log_end(&self) -> String {
        log_end(&self.log)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The last lines of a process's log, for error messages.
pub(crate) fn log_end(path: &Path) -> String {
    let log = match fs::read(path) {
        Ok(log) => String::from_utf8_lossy(&log).into_owned(),
        Err(error) => return format!("{}: {error}", path.display()),
    };
    let lines: Vec<&str> = log.lines().collect();
    let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
    format!("the end of {}:\n{}", path.display(), shown.join("\n"))
}

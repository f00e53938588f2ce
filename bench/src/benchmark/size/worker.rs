//! The process that makes the requests. An embedded engine runs in it, and can thus be limited,
//! measured and killed like a server.
//!
//! The worker reads lines of JSON: a [`Setup`], then phases. It answers each line with an [`Outcome`], and
//! exits at the first error.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail};
use flotilla::{BlockingEngine, Engine};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::requests::{Client, Outcome};
use super::rows::Rows;

/// Where the rows are stored.
#[derive(Serialize, Deserialize)]
pub(super) enum Store {
    Embedded { directory: PathBuf, no_splits: bool },
    Servers { peers: Vec<SocketAddr>, admin: SocketAddr },
}

/// The first message to a worker.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) store: Store,
    pub(super) rows: Rows,
}

/// Runs as the worker until the standard input ends.
///
/// # Errors
///
/// If the store fails, or returns a wrong row.
pub fn work() -> anyhow::Result<()> {
    let mut lines = std::io::stdin().lines();
    let Setup { store, rows } = serde_json::from_str(&lines.next().context("no setup")??)?;
    let (engine, admin) = match store {
        Store::Embedded { directory, no_splits: false } => (BlockingEngine::open(directory)?, None),
        Store::Embedded { directory, no_splits: true } => {
            (Engine::builder(directory).split_bytes(0).split_load(0).start_blocking()?, None)
        }
        Store::Servers { peers, admin } => {
            (BlockingEngine::connect(peers.iter().map(ToString::to_string))?, Some(admin))
        }
    };
    let mut client = Client::new(engine, admin, rows);
    send(std::io::stdout(), &Outcome::default())?;
    for line in lines {
        send(std::io::stdout(), &client.run(&serde_json::from_str(&line?)?)?)?;
    }
    Ok(())
}

fn send(mut pipe: impl Write, message: &impl Serialize) -> anyhow::Result<()> {
    Ok(writeln!(pipe, "{}", serde_json::to_string(message)?)?)
}

/// A running worker. Dropping it kills the process.
pub(super) struct Worker {
    child: Child,
    replies: mpsc::Receiver<String>,
}

impl Worker {
    /// Starts the process through `wrapper`, and waits until it has opened the store.
    pub(super) async fn start(wrapper: &[String], setup: &Setup) -> anyhow::Result<Worker> {
        let own = std::env::current_exe().context("cannot find the path of this program")?;
        let words: Vec<PathBuf> = wrapper.iter().map(PathBuf::from).chain([own]).collect();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("size-worker").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("cannot start the worker")?;
        let output = BufReader::new(child.stdout.take().expect("the output is a pipe"));
        let (sender, replies) = mpsc::channel(1);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
        });
        let mut worker = Worker { child, replies };
        worker.call(setup).await?;
        Ok(worker)
    }

    pub(super) async fn call(&mut self, message: &impl Serialize) -> anyhow::Result<Outcome> {
        let input = self.child.stdin.as_ref().context("the worker was killed")?;
        send(input, message).context("the worker has ended")?;
        match self.replies.recv().await {
            Some(line) => Ok(serde_json::from_str(&line)?),
            None => bail!("the worker ended with {}", self.child.wait()?),
        }
    }

    pub(super) fn process(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub(super) fn kill(&mut self) {
        // An error means that the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}

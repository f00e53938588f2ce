//! Processes under test: their output is read, their logs are shown if the test fails, and they are always stopped.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};

use super::http::{self, Response};
use super::{Client, DEADLINE, SHORT_WAITS, eventually, prepare_process, such_that};

/// A command with arguments, without this process's `FLOTILLA_` environment variables and the user's contexts.
pub fn flotilla(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla"));
    command.args(arguments).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("FLOTILLA_") {
            command.env_remove(name);
        }
    }
    command.env("FLOTILLA_CONTEXT_FILE", "/dev/null");
    command
}

/// The output of a process that ended.
#[derive(Debug)]
pub struct Ended {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a command to its end.
pub fn run(command: &mut Command) -> Ended {
    Process::start(command).wait()
}

/// Runs `flotilla` with these arguments to its end.
pub fn run_with(arguments: &[&str]) -> Ended {
    run(&mut flotilla(arguments))
}

/// Repeats `flotilla` with these arguments until it succeeds.
#[track_caller]
pub fn await_success(arguments: &[&str]) -> Ended {
    eventually(&format!("{arguments:?} succeeds"), || {
        such_that(run_with(arguments), |ended| ended.code == Some(0))
    })
}

/// A path as an argument.
pub fn path_text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A running process. Killed when dropped.
pub struct Process {
    child: Child,
    /// The prefix of each line of the process's log in the test's output.
    name: String,
    stdout: Receiver<String>,
    stderr: Receiver<String>,
    said: String,
}

impl Process {
    pub fn start(command: &mut Command) -> Process {
        Process::start_with_log(command, Stdio::piped())
    }

    /// Like `start`, with the log redirected to `log`.
    pub fn start_with_log(command: &mut Command, log: Stdio) -> Process {
        prepare_process();
        let spawned = command.stdout(Stdio::piped()).stderr(log).spawn();
        let mut child = spawned.unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let name = format!("{} {}", name_of(command), child.id());
        let stdout = lines(child.stdout.take().unwrap(), None);
        let stderr = match child.stderr.take() {
            Some(log) => lines(log, Some(name.clone())),
            None => mpsc::channel().1,
        };
        Process { child, name, stdout, stderr, said: String::new() }
    }

    /// Waits for a line on standard output for which `wanted` returns a value.
    #[track_caller]
    pub fn await_line<T>(&mut self, mut wanted: impl FnMut(&str) -> Option<T>) -> T {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let line = match next_line(&self.stdout, deadline) {
                Ok(line) => line,
                Err(error) => {
                    panic!("{} did not print the line: {error}\n{}", self.name, self.said)
                }
            };
            self.said.push_str(&line);
            self.said.push('\n');
            if let Some(found) = wanted(&line) {
                return found;
            }
        }
    }

    /// Waits for a line of the process's log that contains `words`. The lines up to that one are
    /// not in [`Ended::stderr`].
    #[track_caller]
    pub fn await_log(&self, words: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            match next_line(&self.stderr, deadline) {
                Ok(line) if line.contains(words) => return,
                Ok(_) => {}
                Err(error) => panic!("{} did not log {words:?}: {error}", self.name),
            }
        }
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
    }

    /// The process status that Linux reports.
    #[cfg(target_os = "linux")]
    pub fn system_status(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap()
    }

    /// Waits until the process has exited, which closes its streams, and returns its output.
    pub fn wait(mut self) -> Ended {
        let deadline = Instant::now() + DEADLINE;
        let rest = |channel: &Receiver<String>| {
            let mut text = String::new();
            loop {
                match next_line(channel, deadline) {
                    Ok(line) => text = text + &line + "\n",
                    Err(RecvTimeoutError::Disconnected) => return text,
                    Err(RecvTimeoutError::Timeout) => {
                        panic!("{} did not end:\n{}{text}", self.name, self.said)
                    }
                }
            }
        };
        let stdout = rest(&self.stdout);
        let stderr = rest(&self.stderr);
        let status = self.child.wait().unwrap();
        let stdout = std::mem::take(&mut self.said) + &stdout;
        Ended { code: status.code(), stdout, stderr }
    }

    /// Sends a signal, and waits until the process has exited.
    pub fn end_by(self, signal: Signal) -> Ended {
        self.signal(signal);
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The name of a process in the test's output: a node's data directory, such as `node2`, or the
/// first word of another command.
fn name_of(command: &Command) -> String {
    let first = command.get_args().next().unwrap_or(command.get_program());
    let directory = command.get_args().skip_while(|word| *word != "--data-dir").nth(1);
    let name = directory.filter(|_| first == "serve").and_then(|it| Path::new(it).file_name());
    name.unwrap_or(first).to_string_lossy().into_owned()
}

/// Reads lines in a thread. With a `name`, it also copies them to the captured output of the test.
fn lines(source: impl Read + Send + 'static, name: Option<String>) -> Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(source).lines().map_while(Result::ok) {
            if let Some(name) = &name {
                eprintln!("[{name}] {line}");
            }
            // Ignore a closed channel, so that the last lines of a dropped process are still
            // copied.
            let _ = sender.send(line);
        }
    });
    receiver
}

fn next_line(lines: &Receiver<String>, deadline: Instant) -> Result<String, RecvTimeoutError> {
    lines.recv_timeout(
        deadline.checked_duration_since(Instant::now()).ok_or(RecvTimeoutError::Timeout)?,
    )
}

/// A serving node.
pub struct Node {
    pub process: Process,
    pub resp: String,
    pub admin: String,
}

impl Node {
    /// Starts `flotilla serve` on free ports with these further arguments, and waits until it
    /// serves.
    pub fn serve(data_dir: &Path, arguments: &[&str]) -> Node {
        Node::of(Process::start(&mut serve(data_dir, arguments)))
    }

    /// Like `serve`, with [`SHORT_WAITS`].
    pub fn serve_with_short_waits(data_dir: &Path, arguments: &[&str]) -> Node {
        Node::of(Process::start(serve(data_dir, arguments).env(SHORT_WAITS, "1")))
    }

    /// Waits until a started process serves.
    pub fn of(mut process: Process) -> Node {
        let (resp, admin) = process.await_line(|line| {
            let (_, addresses) = line.split_once(" serves: redis ")?;
            let (resp, admin) = addresses.split_once(" admin ")?;
            let (_, admin) = admin.split_once("://")?;
            Some((resp.to_owned(), admin.to_owned()))
        });
        Node { process, resp, admin }
    }

    /// Requests a path of the admin port.
    #[track_caller]
    pub fn get(&self, path: &str) -> Response {
        http::get(&self.admin, path).unwrap()
    }

    /// The value of a metric without labels, if the node shows it.
    #[track_caller]
    pub fn metric(&self, name: &str) -> Option<f64> {
        let text = self.get("/metrics").text();
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    #[track_caller]
    pub fn await_ready(&self) {
        eventually(&format!("{} is ready", self.process.name), || {
            let response = self.get("/readyz");
            if response.code == 200 { Ok(()) } else { Err(response.text()) }
        });
    }

    /// Waits until the response of the admin port at `path` contains `words`.
    #[track_caller]
    pub fn await_body(&self, path: &str, words: &str) {
        eventually(&format!("{path} of {} contains {words:?}", self.process.name), || {
            such_that(self.get(path).text(), |body| body.contains(words))
        });
    }

    /// Waits until this node has noticed that the nodes `ids` are gone.
    #[track_caller]
    pub fn await_disconnected(&self, ids: &[u64]) {
        eventually(&format!("{} has no connection to {ids:?}", self.process.name), || {
            such_that(self.get("/status").json()["nodes"].take(), |nodes| {
                let mut named = nodes
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter(|node| ids.iter().any(|id| node["node_id"] == *id));
                named.all(|node| node["connected"] == false)
            })
        });
    }

    pub fn client(&self) -> Client {
        Client::connect(&self.resp)
    }

    /// Sends inline requests, one per line, over a new connection, and returns their replies.
    #[track_caller]
    pub fn redis(&self, requests: &str) -> String {
        let mut client = self.client();
        client.send_inline(&format!("{requests}\r\nQUIT"));
        let replies = client.rest();
        replies.strip_suffix("+OK\r\n").unwrap_or(&replies).to_owned()
    }

    /// Repeats [`Node::redis`] until the replies contain `words`, and returns them.
    #[track_caller]
    pub fn await_reply(&self, requests: &str, words: &str) -> String {
        eventually(&format!("the reply to {requests:?} contains {words:?}"), || {
            such_that(self.redis(requests), |replies| replies.contains(words))
        })
    }
}

/// `flotilla serve` on free ports with these further arguments, not started.
pub fn serve(data_dir: &Path, arguments: &[&str]) -> Command {
    let data_dir = data_dir.to_str().unwrap();
    let mut command = flotilla(&["serve", "--data-dir", data_dir]);
    for (flag, value) in [("--resp-addr", "127.0.0.1:0"), ("--admin-addr", "127.0.0.1:0")] {
        if !arguments.contains(&flag) {
            command.args([flag, value]);
        }
    }
    // Other tests may run nodes on the default port.
    if !arguments.iter().any(|argument| ["--peers", "--peer-addr"].contains(argument)) {
        command.args(["--peer-addr", "127.0.0.1:0"]);
    }
    command.args(arguments);
    command
}

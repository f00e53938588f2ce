//! Pipelines commands to a node, and retries them until the node has executed them.
//!
//! Only for idempotent commands: reads, and writes of whole values. Commands may execute in any
//! order, because only the failed ones are retried. So no two writes of one call may have the same
//! key.

use std::thread::sleep;
use std::time::{Duration, Instant};

use flotilla::server::process::Failure;
use flotilla_redis::error_text::is_unknown_command;

use super::collections::from_server::Server;
use crate::client::resp::{Client, ClientError, Reply};
use crate::client::target::Target;

/// Maximum number of commands in flight. A node executes that many concurrently.
pub const COMMANDS_MAX: usize = 1000;
/// How long to retry while no command succeeds. Covers the restart of a node.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The backoff between retries doubles from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The codes of transient errors, after which a command is retried. After `INDOUBT` it may have
/// been executed.
const TEMPORARY: [&str; 4] = ["BUSY ", "INDOUBT ", "LOADING ", TRY_AGAIN];
/// A node replies with this code if a shard does not respond.
const TRY_AGAIN: &str = "TRYAGAIN ";

/// Encoded commands that are sent and retried as a unit: a single command, or a transaction from
/// `MULTI` to `EXEC`.
pub struct Request {
    pub bytes: Vec<u8>,
    pub commands: usize,
}

/// A borrowed `Request`: its bytes and its number of commands.
type RequestRef<'a> = (&'a [u8], usize);

/// A pipelined connection to one database of a node, which reconnects when it breaks.
pub struct Pipeline<'a> {
    target: &'a Target,
    db: u8,
    client: Client,
    /// Set while replies are outstanding, and after an error. The connection must then be replaced,
    /// or stale replies would be taken for those of later commands.
    is_broken: bool,
    patience: Duration,
}

impl<'a> Pipeline<'a> {
    /// Connects to the node and selects `db`. Fails without a retry if the node is unreachable or
    /// refuses the database.
    pub fn connect(target: &'a Target, db: u8) -> Result<Pipeline<'a>, Failure> {
        let mut connection = target.connect()?;
        connection.select(db)?;
        Ok(Pipeline { target, db, client: connection.client, is_broken: false, patience: TIMEOUT })
    }

    /// Shortens the retry period to the target's timeout, so that the pipeline gives up as soon as
    /// a single command would.
    pub fn impatient(self) -> Pipeline<'a> {
        Pipeline { patience: self.target.timeout, ..self }
    }

    /// Executes encoded commands, and returns their replies in the same order. Transient errors are
    /// retried, so any error reply is permanent.
    pub fn call(&mut self, commands: &[Vec<u8>]) -> Result<Vec<Reply>, Failure> {
        self.call_each(&commands.iter().map(|command| (&command[..], 1)).collect::<Vec<_>>())
    }

    /// As [`Pipeline::call`]. The reply to a transaction is the first error of its commands, or that of `EXEC`.
    pub fn request(&mut self, requests: &[Request]) -> Result<Vec<Reply>, Failure> {
        self.call_each(&requests.iter().map(|it| (&it.bytes[..], it.commands)).collect::<Vec<_>>())
    }

    /// As [`Pipeline::call`], for one command. If a shard does not respond, the failure ends with `hint`.
    pub fn call_with_hint(&mut self, command: &[u8], hint: &str) -> Result<Vec<Reply>, Failure> {
        self.call_together(&[(command, 1)], hint)
    }

    fn call_each(&mut self, commands: &[RequestRef<'_>]) -> Result<Vec<Reply>, Failure> {
        let mut replies = Vec::with_capacity(commands.len());
        for commands in commands.chunks(COMMANDS_MAX) {
            replies.extend(self.call_together(commands, "")?);
        }
        Ok(replies)
    }

    /// The failure for an error reply.
    pub fn refused(&self, error: &str) -> Failure {
        let hint = match is_unknown_command(error) {
            true => " (is it the Redis port of a Flotilla node?)",
            false => "",
        };
        Failure::runtime(format!("{} replied: {error}{hint}", self.target.addr))
    }

    /// The failure for a reply that has the wrong form for `command`.
    pub fn confused(&self, command: &str) -> Failure {
        Failure::runtime(format!("{} sent an invalid reply to {command}", self.target.addr))
    }

    fn call_together(
        &mut self,
        commands: &[RequestRef<'_>],
        hint: &str,
    ) -> Result<Vec<Reply>, Failure> {
        let mut replies: Vec<Option<Reply>> = commands.iter().map(|_| None).collect();
        let mut left = commands.len();
        let (mut since, mut pause) = (Instant::now(), PAUSE_MIN);
        loop {
            let reason = match self.attempt(commands, &mut replies) {
                Ok(reason) => reason,
                Err(ClientError::Io(error)) => Some(ClientError::Io(error).to_string()),
                Err(error) => return Err(self.target.failed("query", &error)),
            };
            let Some(reason) = reason else {
                return Ok(replies.into_iter().flatten().collect());
            };
            let still_left = replies.iter().filter(|reply| reply.is_none()).count();
            if still_left < left {
                (left, since, pause) = (still_left, Instant::now(), PAUSE_MIN);
            } else if since.elapsed() >= self.patience {
                let hint = if reason.starts_with(TRY_AGAIN) { hint } else { "" };
                return Err(Failure::runtime(format!(
                    "{} has executed nothing for {:?}: {reason}{hint}",
                    self.target.addr, self.patience
                )));
            }
            sleep(pause);
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Sends the commands that have no final reply yet. Returns the transient error if some still
    /// have none.
    fn attempt(
        &mut self,
        commands: &[RequestRef<'_>],
        replies: &mut [Option<Reply>],
    ) -> Result<Option<String>, ClientError> {
        if self.is_broken
            && let Some(refusal) = self.renew()?
        {
            return Ok(Some(refusal));
        }
        self.is_broken = true;
        let open = || commands.iter().zip(&*replies).filter(|(_, reply)| reply.is_none());
        self.client.send(open().map(|((bytes, _), _)| *bytes))?;
        let mut reason = None;
        for ((_, count), reply) in commands.iter().zip(replies).filter(|(_, it)| it.is_none()) {
            let mut received = self.client.receive()?;
            for _ in 1..*count {
                let next = self.client.receive()?;
                if !matches!(received, Reply::Error(_)) {
                    received = next;
                }
            }
            match received {
                Reply::Error(text) if TEMPORARY.iter().any(|code| text.starts_with(code)) => {
                    reason = Some(text);
                }
                received => *reply = Some(received),
            }
        }
        self.is_broken = false;
        Ok(reason)
    }

    /// Reconnects and selects the database. Returns the node's error if it refuses the database.
    fn renew(&mut self) -> Result<Option<String>, ClientError> {
        self.client = self.target.open()?;
        if self.db == 0 {
            return Ok(None);
        }
        match self.client.call(&[b"SELECT", self.db.to_string().as_bytes()])? {
            Reply::Error(error) => Ok(Some(error)),
            _ => Ok(None),
        }
    }
}

impl Server for Pipeline<'_> {
    fn call_all(&mut self, commands: &[Vec<u8>]) -> Result<Vec<Reply>, Failure> {
        self.call(commands)
    }

    fn failure(&self, error: &str) -> Failure {
        self.refused(error)
    }

    fn has_expire_time(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::client::resp::encode;

    /// A server that sends each connection one canned reply for all its commands, and returns what
    /// it received.
    fn serve(replies: &'static [&'static str]) -> (Target, std::thread::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let serving = std::thread::spawn(move || {
            let mut received = Vec::new();
            for reply in replies {
                let (mut stream, _) = listener.accept().unwrap();
                let mut bytes = [0; 1024];
                for part in reply.split('|') {
                    let count = stream.read(&mut bytes).unwrap();
                    received.push(String::from_utf8_lossy(&bytes[..count]).replace("\r\n", " "));
                    stream.write_all(part.as_bytes()).unwrap();
                }
            }
            received
        });
        (Target { addr, timeout: Duration::from_secs(20), is_node: true }, serving)
    }

    #[test]
    fn only_commands_without_a_final_reply_are_repeated() {
        let (target, serving) = serve(&[
            "+OK\r\n-BUSY later\r\n-INDOUBT lost\r\n-ERR no\r\n|:2\r\n",
            "-LOADING soon\r\n|:3\r\n",
        ]);
        let mut pipeline = Pipeline::connect(&target, 0).unwrap();
        let commands = ["A", "B", "C", "D"].map(|name| encode(&[name.as_bytes()]));
        let replies = pipeline.call(&commands).unwrap();
        let no = Reply::Error("ERR no".to_owned());
        assert_eq!(
            replies,
            [Reply::Simple(b"OK".to_vec()), Reply::Integer(2), Reply::Integer(3), no]
        );
        let sent =
            |names: &str| names.chars().map(|name| format!("*1 $1 {name} ")).collect::<String>();
        assert_eq!(serving.join().unwrap(), ["ABCD", "BC", "C", "C"].map(sent));
    }

    #[test]
    fn a_transaction_is_repeated_as_a_whole() {
        let (target, serving) =
            serve(&["+OK\r\n-LOADING soon\r\n-EXECABORT no\r\n|+OK\r\n+QUEUED\r\n*1\r\n:1\r\n"]);
        let mut pipeline = Pipeline::connect(&target, 0).unwrap();
        let bytes = ["MULTI", "A", "EXEC"].map(|name| encode(&[name.as_bytes()])).concat();
        let replies = pipeline.request(&[Request { bytes, commands: 3 }]).unwrap();
        assert_eq!(replies, [Reply::List(vec![Reply::Integer(1)])]);
        assert_eq!(serving.join().unwrap(), ["*1 $5 MULTI *1 $1 A *1 $4 EXEC "; 2]);
    }

    /// A new connection starts in database 0, so a reconnect must select the database again.
    #[test]
    fn commands_are_repeated_in_their_database() {
        let (target, serving) = serve(&["+OK\r\n|-INDOUBT lost\r\n|", "+OK\r\n|:1\r\n"]);
        let mut pipeline = Pipeline::connect(&target, 3).unwrap();
        assert_eq!(pipeline.call(&[encode(&[b"A"])]).unwrap(), [Reply::Integer(1)]);
        let select = "*2 $6 SELECT $1 3 ";
        assert_eq!(serving.join().unwrap(), [select, "*1 $1 A ", "*1 $1 A ", select, "*1 $1 A "]);
    }

    #[test]
    fn a_node_that_never_has_time_is_a_failure_with_its_reason() {
        let (target, serving) = serve(&["-BUSY try later\r\n"]);
        let mut pipeline = Pipeline::connect(&target, 0).unwrap();
        pipeline.patience = Duration::ZERO;
        let failure = pipeline.call(&[encode(&[b"A"])]).unwrap_err();
        assert!(failure.to_string().contains("BUSY try later"), "{failure}");
        serving.join().unwrap();
    }

    #[test]
    fn only_a_silent_shard_gets_the_hint() {
        let (target, serving) = serve(&["-TRYAGAIN no leader\r\n|-BUSY not: TRYAGAIN now\r\n"]);
        let mut pipeline = Pipeline::connect(&target, 0).unwrap();
        pipeline.patience = Duration::ZERO;
        for end in ["no leader. Hint", "now"] {
            let failure = pipeline.call_with_hint(&encode(&[b"A"]), ". Hint").unwrap_err();
            assert!(failure.to_string().ends_with(end), "{failure}");
        }
        serving.join().unwrap();
    }
}

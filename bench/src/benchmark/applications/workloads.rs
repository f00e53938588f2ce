//! What the clients of each application do, and what they must find.

use anyhow::{anyhow, ensure};
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::load::connection::Connection;

const ADD_JOB: &str = "local id = redis.call('INCR', KEYS[1]) \
    redis.call('HSET', 'queue:' .. id, 'data', ARGV[1]) \
    return redis.call('LPUSH', KEYS[2], id)";

const TAKE_JOB: &str = "local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2]) \
    redis.call('SET', 'queue:' .. id .. ':lock', ARGV[1], 'PX', 60000) \
    return {id, redis.call('HGET', 'queue:' .. id, 'data')}";

const FINISH_JOB: &str = "redis.call('DEL', KEYS[3] .. ':lock') \
    redis.call('HSET', KEYS[3], 'result', 'sent') \
    redis.call('ZADD', KEYS[2], ARGV[1], ARGV[1]) \
    return redis.call('LREM', KEYS[1], -1, ARGV[1])";

const LOOK_UP: &str = "return redis.call('GET', 'inode:' .. redis.call('HGET', KEYS[1], ARGV[1]))";

/// The data of a job, the attributes of a file, and the state of a session.
const VALUE: &str = "a value of about the size that the rows of such applications have, which is a hundred bytes or so";

const FILES_PER_DIRECTORY: u64 = 100;

/// Sessions have numbers of four digits, and live for this many milliseconds at most.
const SESSIONS: u32 = 10_000;
const SESSION_MS_MAX: u32 = 4000;

/// An application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Three scripts add, take and finish a job of one queue.
    Queue,
    /// A transaction creates a file and counts it, and a script looks it up.
    Files,
    /// A pipeline renews an expiring session, and reads four others.
    Sessions,
}

/// Why an operation has not succeeded.
pub(super) enum Failure {
    /// The server has answered with this error, or not at all.
    Error(String),
    /// The server has given these replies, which no correct one gives.
    Wrong(Vec<String>),
}

impl From<String> for Failure {
    fn from(error: String) -> Failure {
        Failure::Error(error)
    }
}

impl Workload {
    /// A border that cuts the application's requests.
    pub(super) fn border(self) -> &'static str {
        match self {
            Workload::Queue => "queue:a",
            Workload::Files => "j",
            Workload::Sessions => "session:5",
        }
    }

    /// Checks that each of the operations that are `done` has counted once, and each that has `failed` at most once.
    pub(super) async fn check(
        self,
        connection: &mut Connection,
        done: u64,
        failed: u64,
    ) -> anyhow::Result<()> {
        let counts: &[&[&str]] = match self {
            Workload::Queue => &[&["GET", "queue:id"], &["ZCARD", "queue:completed"]],
            Workload::Files => &[&["GET", "total"]],
            Workload::Sessions => &[],
        };
        for count in connection.pipeline(counts).await.map_err(|error| anyhow!(error))? {
            ensure!(
                (done..=done + failed).contains(&count.parse().unwrap_or(0)),
                "{done} operations succeeded and {failed} failed, but {count} are stored"
            );
        }
        Ok(())
    }
}

/// One client, with one operation at a time.
pub(super) struct Client {
    pub(super) connection: Connection,
    number: u32,
    operations: u64,
    random: SmallRng,
}

impl Client {
    pub(super) fn new(connection: Connection, number: u32) -> Client {
        Client { connection, number, operations: 0, random: SmallRng::seed_from_u64(number.into()) }
    }

    pub(super) async fn operate(&mut self, workload: Workload) -> Result<(), Failure> {
        self.operations += 1;
        match workload {
            Workload::Queue => self.process_job().await,
            Workload::Files => self.create_file().await,
            Workload::Sessions => self.use_sessions().await,
        }
    }

    async fn process_job(&mut self) -> Result<(), Failure> {
        let (connection, worker) = (&mut self.connection, self.number.to_string());
        connection.pipeline(&[&["EVAL", ADD_JOB, "2", "queue:id", "queue:wait", VALUE]]).await?;
        let taken = connection
            .pipeline(&[&["EVAL", TAKE_JOB, "2", "queue:wait", "queue:active", &worker]])
            .await?;
        let id = expect(taken, |it| it.len() == 2 && it[1] == VALUE)?.swap_remove(0);
        let finish = [
            "EVAL",
            FINISH_JOB,
            "3",
            "queue:active",
            "queue:completed",
            &format!("queue:{id}"),
            &id,
        ];
        expect(connection.pipeline(&[&finish]).await?, |it| it == ["1"]).map(drop)
    }

    async fn create_file(&mut self) -> Result<(), Failure> {
        let directory = format!("names:{}:{}", self.number, self.operations / FILES_PER_DIRECTORY);
        let (name, inode) =
            (format!("file{}", self.operations), format!("{}:{}", self.number, self.operations));
        let (store, link) =
            (["SET", &format!("inode:{inode}"), VALUE], ["HSET", &directory, &name, &inode]);
        self.connection
            .pipeline(&[&["MULTI"], &store, &link, &["INCR", "total"], &["EXEC"]])
            .await?;
        let found = self.connection.pipeline(&[&["EVAL", LOOK_UP, "1", &directory, &name]]).await?;
        expect(found, |it| it == [VALUE]).map(drop)
    }

    async fn use_sessions(&mut self) -> Result<(), Failure> {
        let keys =
            [(); 5].map(|()| format!("session:{:04}", self.random.random_range(0..SESSIONS)));
        let lifetime = self.random.random_range(1..=SESSION_MS_MAX).to_string();
        let (renew, read) = (
            ["SET", &keys[0], VALUE, "PX", &lifetime],
            ["MGET", &keys[1], &keys[2], &keys[3], &keys[4]],
        );
        let replies = self.connection.pipeline(&[&renew, &read]).await?;
        expect(replies, |it| it.len() == 5 && it[1..].iter().all(|it| it.is_empty() || it == VALUE))
            .map(drop)
    }
}

fn expect(
    replies: Vec<String>,
    is_right: impl Fn(&[String]) -> bool,
) -> Result<Vec<String>, Failure> {
    if is_right(&replies) { Ok(replies) } else { Err(Failure::Wrong(replies)) }
}

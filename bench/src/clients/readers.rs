//! Clients that read the writers' keys during the load.
//!
//! Each reader reads keys of one shard and has one request in flight, so that a gap in its replies
//! shows an outage of that shard. The values are checked afterwards against the recorded history,
//! because a read concurrent with a write cannot be checked in isolation.

use std::collections::BTreeMap;
use std::time::Instant;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::clients::replies::{ReplyRecord, of_read};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::Stop;
use crate::clients::writers::{REFUSAL_PAUSE, REPLY_TIMEOUT, WriterKeys};
use crate::judge::history::{Invocation, Recorder};
use crate::load::connection::{Connection, ReadResult};

/// Added to a reader's id, so that its client number differs from those of writers.
const FIRST_CLIENT: u64 = 100_000;

/// A reading client with its replies.
pub struct Reader {
    /// The reader's number.
    pub id: u32,
    /// The shard of all keys that this reader reads.
    pub shard: u32,
    /// Replies in the current run.
    pub replies: Vec<ReplyRecord>,
    /// Refusals and lost connections by kind, in all runs.
    pub problems: BTreeMap<String, u64>,
    names: Vec<WriterKeys>,
    recorder: Option<Recorder>,
}

impl Reader {
    /// Creates `count` readers, spread over the shards of the writers' keys in `names`.
    pub fn spread(count: u32, names: &[WriterKeys], recorder: Option<&Recorder>) -> Vec<Reader> {
        let mut shards: BTreeMap<u32, Vec<WriterKeys>> = BTreeMap::new();
        for name in names {
            shards.entry(name.shard()).or_default().push(name.clone());
        }
        let shards: Vec<(u32, Vec<WriterKeys>)> = shards.into_iter().collect();
        let reader = |id: u32| {
            let (shard, names) = shards[id as usize % shards.len()].clone();
            let recorder = recorder.cloned();
            let problems = BTreeMap::new();
            Reader { id, shard, replies: Vec::new(), problems, names, recorder }
        };
        (0..count).map(reader).collect()
    }

    /// Reads until `stop`. The reader's number selects the first server.
    pub async fn run(mut self, servers: Servers, stop: Stop) -> Reader {
        self.replies.clear();
        let mut rng = SmallRng::seed_from_u64(u64::from(self.id));
        let mut connection = RotatingConnection::new(servers, self.id as usize, REPLY_TIMEOUT);
        while !stop.is_requested() {
            let open = match connection.get().await {
                Ok(open) => open,
                Err(error) => {
                    *self.problems.entry(format!("connect: {}", error.kind())).or_default() += 1;
                    tokio::time::sleep(REFUSAL_PAUSE).await;
                    continue;
                }
            };
            let was_refused = self.read(&mut rng, open).await;
            if was_refused && !open.is_broken() {
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
        }
        self
    }

    /// Reads one key. Returns true if the read was refused or lost.
    async fn read(&mut self, rng: &mut SmallRng, connection: &mut Connection) -> bool {
        let names = self.names.choose(rng).expect("every shard has writers");
        let key = names.key(rng.random_range(names.recent()));
        let client = FIRST_CLIENT + u64::from(self.id);
        let begin = |recorder: &Recorder| recorder.begin(client, &key, Invocation::Get);
        let token = self.recorder.as_ref().and_then(begin);
        let sent = Instant::now();
        let result = connection.get(&key).await;
        let (kind, returned) = of_read(&result);
        self.replies.push(ReplyRecord::now(sent, kind));
        if let (Some(recorder), Some(token)) = (&self.recorder, token) {
            recorder.end(token, returned);
        }
        match result {
            ReadResult::Value(_) => false,
            ReadResult::Refused(kind) | ReadResult::Lost(kind) => {
                *self.problems.entry(format!("read: {kind}")).or_default() += 1;
                true
            }
        }
    }
}

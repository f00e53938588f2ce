//! A bucket in memory, whose requests a test can fail, repeat and interleave.

use crate::backup::storage::CLIENTS;
use crate::backup::storage::bucket::{BucketClient, Object};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Neither this request nor any later one arrives.
    Kill,
    /// This request alone does not arrive.
    Refusal,
    /// The request takes effect, and fails.
    LostReply,
    /// The request takes effect twice.
    Retry,
}

#[derive(Clone, Debug, Default)]
pub struct State {
    pub objects: BTreeMap<String, (Bytes, SystemTime)>,
    pub now: Duration,
    pub requests: usize,
    /// What happens to the request with this number.
    pub fault: Option<(usize, Fault)>,
    /// An object that vanishes when the next marker arrives.
    pub doomed: Option<String>,
}

#[derive(Debug, Default)]
pub struct MemoryBucket(pub Mutex<State>);

impl MemoryBucket {
    /// A new bucket, and the URL of its folder `prod/`.
    pub fn register() -> (Arc<MemoryBucket>, PathBuf) {
        let (bucket, name) = (Arc::<MemoryBucket>::default(), rand::random::<u64>().to_string());
        CLIENTS.lock().insert(name.clone(), bucket.clone());
        (bucket, format!("s3://{name}/prod/").into())
    }

    fn serve<T>(&self, request: impl Fn(&mut State) -> T) -> io::Result<T> {
        let state = &mut *self.0.lock();
        (state.requests, state.now) = (state.requests + 1, state.now + Duration::from_millis(1));
        let fault = state
            .fault
            .filter(|(at, fault)| {
                *at == state.requests || *at < state.requests && *fault == Fault::Kill
            })
            .map(|it| it.1);
        if matches!(fault, Some(Fault::LostReply | Fault::Retry)) {
            request(state);
        }
        match fault {
            None | Some(Fault::Retry) => Ok(request(state)),
            Some(Fault::Refusal) => Err(io::Error::other("access denied")),
            Some(_) => Err(ErrorKind::TimedOut.into()),
        }
    }
}

impl BucketClient for MemoryBucket {
    fn list(&self, prefix: &str, descends: bool) -> io::Result<Vec<Object>> {
        let is_listed = |key: &str| {
            key.strip_prefix(prefix).is_some_and(|rest| descends || !rest.contains('/'))
        };
        self.serve(|state| {
            let listed = state.objects.iter().rev().filter(|it| is_listed(it.0));
            listed
                .map(|(key, (content, written))| Object {
                    key: key.clone(),
                    bytes: content.len() as u64,
                    written: *written,
                })
                .collect()
        })
    }

    fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let (content, _) =
            self.serve(|state| state.objects.get(key).cloned())?.ok_or(ErrorKind::NotFound)?;
        Ok(content.slice(range.start as usize..range.end as usize))
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        self.serve(|state| {
            if let Some(doomed) = state.doomed.take_if(|_| key.contains(".backup.")) {
                state.objects.remove(&doomed);
            }
            state.objects.insert(key.to_owned(), (content.clone(), UNIX_EPOCH + state.now));
        })
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        self.serve(|state| drop(state.objects.remove(key)))
    }
}

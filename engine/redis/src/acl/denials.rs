//! Recently denied requests and logins, for `ACL LOG`. Repeats of a denial are counted in one
//! entry.

use super::user::User;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of entries in `ACL LOG`, as in Redis.
const ENTRIES_MAX: usize = 128;

/// Identical denials within this interval are counted in one entry.
const SAME_WITHIN: Duration = Duration::from_secs(60);

/// How many of the newest entries are searched for an identical denial.
const COMPARED: usize = 10;

/// Keys, channels and names in an entry are truncated to this many bytes.
const OBJECT_BYTES_MAX: usize = 256;

/// Where a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialContext {
    TopLevel,
    Transaction,
}

impl DenialContext {
    /// The name of this context in `ACL LOG`, as in Redis.
    pub fn name(self) -> &'static str {
        match self {
            DenialContext::TopLevel => "toplevel",
            DenialContext::Transaction => "multi",
        }
    }
}

/// An entry of `ACL LOG`.
#[derive(Clone, Debug)]
pub struct Denial {
    pub count: u64,
    /// `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    pub place: DenialContext,
    /// The command, key or channel.
    pub object: Bytes,
    pub user: Bytes,
    /// The client, as in `CLIENT LIST`.
    pub client: String,
    pub at: Instant,
}

impl Denial {
    /// The most bytes of each name in the description of the client.
    pub const NAME_BYTES_MAX: usize = OBJECT_BYTES_MAX;

    /// The denied command, key or channel as shown to `reader`. Empty for a key that `reader` has
    /// no access to, unless the denied request was its own.
    pub fn object_for(&self, reader: &User) -> &[u8] {
        // Patterns cannot be matched against a key that was shortened.
        let is_known = self.object.len() < OBJECT_BYTES_MAX && reader.may_know(&self.object);
        let is_shown =
            self.reason != "key" || is_known || reader.may_know_all() || self.user == reader.name;
        if is_shown { &self.object } else { &[] }
    }
}

/// A server's recent ACL denials, newest first.
#[derive(Debug, Default)]
pub struct Denials(Mutex<VecDeque<Denial>>);

impl Denials {
    pub fn add(&self, mut denial: Denial) {
        let mut entries = self.0.lock();
        // A slice would keep the whole request in memory.
        denial.object =
            Bytes::copy_from_slice(&denial.object[..denial.object.len().min(OBJECT_BYTES_MAX)]);
        denial.user =
            Bytes::copy_from_slice(&denial.user[..denial.user.len().min(OBJECT_BYTES_MAX)]);
        let is_same = |known: &Denial| {
            (known.reason, known.place) == (denial.reason, denial.place)
                && (&known.object, &known.user) == (&denial.object, &denial.user)
                && denial.at.saturating_duration_since(known.at) <= SAME_WITHIN
        };
        let same = entries.iter().take(COMPARED).position(is_same);
        if let Some(same) = same.and_then(|place| entries.remove(place)) {
            denial.count += same.count;
        }
        entries.push_front(denial);
        entries.truncate(ENTRIES_MAX);
    }

    /// The newest `count` denials.
    pub fn newest(&self, count: usize) -> Vec<Denial> {
        self.0.lock().iter().take(count).cloned().collect()
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

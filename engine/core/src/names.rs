//! The names of sessions and of their writes.

use std::num::NonZeroU64;
use std::time::SystemTime;

/// The name of a session: a unique random number and its time of creation. To repeat a call, the program
/// needs both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionName {
    /// A number that identifies the session, best chosen at random.
    pub id: NonZeroU64,
    /// Time of creation. Shards drop sessions that were unused for an hour, or earlier if there are
    /// thousands. After that they admit no session of that age.
    pub born: SystemTime,
}

impl SessionName {
    /// Creates a name from a random number and the present time.
    pub fn new() -> SessionName {
        SessionName { id: rand::random(), born: SystemTime::now() }
    }
}

impl Default for SessionName {
    fn default() -> SessionName {
        SessionName::new()
    }
}

/// The name of one write within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteName {
    /// A number from 1. Use each for one write only, on whatever key, and again only to repeat that write.
    pub sequence: u64,
    /// The caller will repeat no write with a lower sequence, so that shards may drop their results. At
    /// most `sequence`. Starts at 1, and grows as results arrive.
    pub lowest_unacknowledged: u64,
}

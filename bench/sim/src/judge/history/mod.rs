//! Histories: the operations of all clients, with results and times.
//!
//! A history is a file with one JSON object per line, one for each operation on a key:
//!
//! ```text
//! {"f":"put","k":"a","v":"c0003s00000017","c":3,"call":1200,"ret":2900,"unk":0}
//! {"f":"get","k":"a","r":"c0003s00000017","c":7,"call":3000,"ret":3400,"unk":0}
//! {"f":"cas","k":"a","old":"1","v":"2","r":true,"c":7,"call":3000,"ret":3400,"unk":0}
//! ```
//!
//! * `f`: `get`, `put`, `del`, `cas`, `rmw` (reads and replaces atomically), `incr` (adds `v`,
//!   returns the sum), `renew` (sets a new time to live and reads the value), or `scan` and
//!   `batch`, which concern several keys and are not checked.
//! * `k`: the key; `v`: the written value; `old`: the value that a `cas` expected, null for an
//!   absent key.
//! * `r`: for `get` and `rmw` the value that was read, null for an absent key; for `cas` whether it
//!   swapped; for `del` whether the key existed, if the store reports it; for `incr` the sum.
//! * `ttl`: only with `put` and `renew` of keys that expire: the key keeps its value for at least
//!   this many nanoseconds from the call on. Without it a `put` never expires.
//! * `c`: the client; `call` and `ret`: nanoseconds of one monotonic clock, before the request was
//!   sent and after the reply arrived.
//! * `unk` 1: the outcome is unknown; the operation may take effect at any later time, and `ret` is
//!   when the client stopped waiting.
//!
//! Operations that certainly had no effect are not in the file: if their value is read later, no
//! recorded write explains it. Reads without a reply are not recorded either.
//!
//! Keys are sampled ([`sample`]): a sampled key has all its operations in the file, from the
//! initial fill on. Bytes are written as text ([`text`]): long values by their beginning and a
//! hash.
//!
//! What is absent: the check, which is in [`linearizable`](crate::judge::linearizable).

pub mod line;
pub mod read;
pub mod record;
pub mod sample;
pub mod text;
pub mod value_name;

pub use line::{Action, Line, LineError};
pub use read::{HistoryError, read};
pub use record::{HistorySummary, Invocation, RecordError, Recorder, Response, Token};
pub use sample::Sample;

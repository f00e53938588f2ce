//! What the harness and its programs tell each other, as one line of JSON each.

use serde::{Deserialize, Serialize};

/// An order to a program.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Never release the next lock, and write under it until the fence refuses that.
    Hold,
    /// Complete the current command and call, and begin no more.
    Stop,
    /// Report [`Event::Totals`].
    Count,
}

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    Command,
    Call,
    Lock,
    Read,
}

/// An observation in or about one program. Commands, calls and holders have unique ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The copy has applied a command. `digest` covers all commands up to `index`.
    Applied { command: u64, index: u64, digest: u64 },
    /// The copy has restored a snapshot.
    Restored { index: u64, digest: u64 },
    /// The result of a linearizable read of the copy.
    Read { index: u64, digest: u64 },
    /// A command was acknowledged.
    Executed { command: u64, index: u64 },
    /// A command failed with an error that promises no effect.
    Refused { command: u64 },
    /// A call is about to be sent.
    Calling { call: u64 },
    /// A call, or its repetition, has returned the new value of the calls' counter.
    Called { call: u64, count: i64 },
    /// A fenced write has returned the new value of the holders' counter.
    Wrote { holder: u64, token: u64, count: i64 },
    /// The fence has refused a write.
    FencedOff,
    /// A request has failed for lack of a leader, a reply or a readable store.
    Unavailable(Work),
    /// A request was refused for a full disk.
    NoSpace(Work),
    /// The node counts its own disk as full.
    DiskFull,
    /// The size of all the machine's rows.
    Log { bytes: usize },
    /// The anonymous resident memory and the open descriptors of the process.
    Usage { mebibytes: u64, descriptors: u64 },
    /// A split is complete.
    Split,
    /// A merge is complete.
    Merged,
    /// The reply to [`Order::Hold`], once the lock is taken.
    Holding,
    /// The reply to [`Order::Stop`].
    Stopped,
    /// The copy's index and the calls' counter, by linearizable reads.
    Totals { index: u64, calls: i64 },
}

/// An event with the id of its node.
pub type Record = (u64, Event);

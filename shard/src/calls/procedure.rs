//! Calls of procedures, the Rust functions of an embedding program: their bytes, and how a run ends.
//!
//! Invariants:
//!
//! * Every reply is validated like a write, also an error: it may rest on rows of a batch that never commits.
//! * Unless the procedure is read-only, every reply is logged. Otherwise a late duplicate could succeed after the caller
//!   has got an error.
//! * Only the shard of the smallest declared key records the reply, so that every retry finds it.
//!
//! What is absent: the functions and the types of their arguments, which are the engine's.

use super::CallEnd;
use crate::codec;
use crate::command::Call;
use crate::machine::{Overlay, OverlayError};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};

/// The first byte of the body. No call of a Redis client begins with it.
const TAG: u8 = 128;

/// The longest name of a procedure.
pub const NAME_BYTES_MAX: usize = u8::MAX as usize;

/// The largest output or error. Shards keep replies of up to 1 MiB for retries.
pub const REPLY_BYTES_MAX: usize = 1_000_000;

/// The result of a procedure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// It has succeeded with this output.
    Output(Bytes),
    /// It has returned this error of its own, and written nothing.
    Error(Bytes),
    /// It has panicked or broken a rule, and written nothing.
    Failure(String),
}

codec! {
    enum Reply, unknown "unknown reply of a procedure" {
        [0] => Output(output),
        [1] => Error(error),
        [2] => Failure(why),
    }
}

impl Reply {
    /// Reads the bytes of a [`CallEnd`]; `None` if they are no reply of a procedure.
    pub fn decode(bytes: Bytes) -> Option<Reply> {
        codec::from_bytes(bytes).ok()
    }
}

/// A call of the procedure `name`, which has at most [`NAME_BYTES_MAX`] bytes.
pub fn call(name: &str, keys: Vec<Bytes>, input: &[u8]) -> Call {
    debug_assert!(name.len() <= NAME_BYTES_MAX, "names are checked when they are registered");
    let body = [&[TAG, name.len() as u8][..], name.as_bytes(), input].concat();
    Call { keys, guards: Vec::new(), body: body.into() }
}

/// The name and the input; `None` if `call` is not for a procedure.
pub fn parse(call: &Call) -> Option<(&str, &[u8])> {
    let [TAG, length, rest @ ..] = &call.body[..] else { return None };
    let (name, input) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(name).ok()?, input))
}

/// Ends a run on `overlay` that has a reply, or that the overlay has interrupted.
pub fn conclude(
    overlay: &mut Overlay,
    is_read_only: bool,
    result: Result<Reply, OverlayError>,
) -> CallEnd {
    let reply = match result {
        Ok(Reply::Output(bytes) | Reply::Error(bytes)) if bytes.len() > REPLY_BYTES_MAX => {
            let bytes = bytes.len();
            Reply::Failure(format!(
                "its result has {bytes} bytes: return at most {REPLY_BYTES_MAX}"
            ))
        }
        Ok(reply) => reply,
        Err(OverlayError::TooLarge) => Reply::Failure(
            "it reads or writes more than a transaction may: divide the work among several calls"
                .to_owned(),
        ),
        // A script would move to the other shard, where a retry would not look for its reply.
        Err(OverlayError::Elsewhere(_)) => return CallEnd::passed_back(),
        Err(OverlayError::Locked(holder)) => return CallEnd::Locked(holder),
        Err(OverlayError::Unread(error)) => return CallEnd::Unread(error),
        Err(OverlayError::Restoring) => return CallEnd::Restoring,
        Err(OverlayError::TooLong) => return CallEnd::TooLong,
    };
    let bytes = codec::to_bytes(&reply);
    if !matches!(reply, Reply::Output(_)) {
        overlay.forget();
        if planted(Mutation::TrustFailedCall) {
            return CallEnd::Failed(bytes);
        }
    }
    if is_read_only {
        return CallEnd::Read(bytes);
    }
    if !planted(Mutation::ForgetFailedCall) {
        overlay.insist_on_log();
    }
    CallEnd::Done(bytes)
}

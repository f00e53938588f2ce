//! The replies that are no result, but tell a router how to send its request again.

use crate::command::{CommandFailure, Write, WriteOutcome};
use crate::request::{Answer, Operation, Refusal};
use std::time::Duration;

/// The refusal of a request that is a long call or waits for one. Its router may restart the timeout, and sends it
/// again. Routers of earlier releases retry it like any other `Busy`.
pub const DEFERRED: Refusal = Refusal::Busy { retry_after: Duration::from_nanos(1) };

/// As [`DEFERRED`], but the router first waits until its node has room for a large reply.
pub const DEFERRED_FOR_REPLY: Refusal = Refusal::Busy { retry_after: Duration::from_nanos(2) };

/// The outcome of a call that its router must run as a transaction. It is never recorded in a session.
pub(crate) const PASSED_BACK: WriteOutcome = WriteOutcome::Failed(CommandFailure::Locked);

/// The error with which a leader refuses a call that it can neither run nor pass back, as in earlier
/// releases. Routers of other nodes match on this exact text.
pub const NO_INTERPRETER: &str = "the leader of the shard runs no scripts";

/// The refusal of a parcel whose requests must be sent alone.
#[doc(hidden)]
pub const DISSOLVED: Refusal = Refusal::Locked;

/// What a leader asks of a router, instead of answering its request.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directive {
    /// The request is a long call, or waits for one or for a long transaction. The router sends it again.
    Deferred {
        /// The router first waits until its node has room for a large reply.
        is_for_reply: bool,
    },
    /// The leader lacks the code of a call, or the call keeps meeting locks or conflicts. The router runs it as a
    /// transaction, under the same request id.
    PassedBack,
    /// The leader lacks the code of a call, and cannot pass it back. A router that has the code runs it as a transaction.
    NoInterpreter,
    /// The requests of a parcel must be sent alone.
    Dissolved,
}

impl Directive {
    /// The directive in the `reply` to `operation`, if it has one.
    pub fn of(
        operation: &Operation,
        is_parcel: bool,
        reply: &Result<Answer, Refusal>,
    ) -> Option<Directive> {
        let is_call = matches!(operation, Operation::Write(Write::Call(_)));
        match reply {
            Ok(Answer::Written(PASSED_BACK)) if is_call => Some(Directive::PassedBack),
            Err(refusal) if *refusal == DEFERRED => {
                Some(Directive::Deferred { is_for_reply: false })
            }
            Err(refusal) if *refusal == DEFERRED_FOR_REPLY => {
                Some(Directive::Deferred { is_for_reply: true })
            }
            Err(DISSOLVED) if is_parcel => Some(Directive::Dissolved),
            Err(Refusal::Storage(text)) if text == NO_INTERPRETER => Some(Directive::NoInterpreter),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_storage::KeyRange;

    #[test]
    fn the_borrowed_forms_keep_their_own_meanings() {
        let write = Operation::Write(Write::DeleteRange { range: KeyRange::whole() });
        let of = |reply| Directive::of(&write, false, &reply);
        let busy = |nanos| Err(Refusal::Busy { retry_after: Duration::from_nanos(nanos) });
        assert_eq!(of(busy(1)), Some(Directive::Deferred { is_for_reply: false }));
        assert_eq!(of(busy(2)), Some(Directive::Deferred { is_for_reply: true }));
        assert_eq!([of(busy(0)), of(busy(3))], [None, None]);
        assert_eq!(of(Err(Refusal::Storage("no disk".to_owned()))), None);
        assert_eq!(of(Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::Locked)))), None);
        assert_eq!(of(Err(Refusal::Locked)), None);
        assert_eq!(Directive::of(&write, true, &Err(Refusal::Locked)), Some(Directive::Dissolved));
    }
}

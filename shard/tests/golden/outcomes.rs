//! The golden bytes of the outcomes of writes, alone and as the session table stores them.

use super::parts::*;
use super::{check, whole, written};
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::{
    CommandFailure, HandoverOutcome, Locked, Origin, StepOutcome, TransactionOutcome, WriteOutcome,
};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::Samples;

fn failures() -> Samples<CommandFailure> {
    let samples = Samples::of([
        ("not_an_integer", CommandFailure::NotAnInteger),
        ("overflow", CommandFailure::Overflow),
        ("too_large", CommandFailure::TooLarge),
        ("out_of_range", CommandFailure::OutOfRange),
        ("not_a_float", CommandFailure::NotAFloat),
        ("not_finite", CommandFailure::NotFinite),
        ("no_such_key", CommandFailure::NoSuchKey),
        ("row_damaged", CommandFailure::RowDamaged),
        ("acknowledged", CommandFailure::Acknowledged),
        ("session_expired", CommandFailure::SessionExpired { watermark_ms: NOW_MS }),
        ("restoring", CommandFailure::Restoring),
        ("restore_over", CommandFailure::RestoreOver),
        ("locked", CommandFailure::Locked),
        ("wrong_type", CommandFailure::WrongType),
    ]);
    every_variant!(
        samples,
        CommandFailure,
        [
            NotAnInteger,
            Overflow,
            TooLarge,
            OutOfRange,
            NotAFloat,
            NotFinite,
            NoSuchKey,
            RowDamaged,
            Acknowledged,
            SessionExpired,
            Restoring,
            RestoreOver,
            Locked,
            WrongType,
        ]
    )
}

fn transaction_outcomes() -> Samples<TransactionOutcome> {
    let locked = |guards_hold| {
        TransactionOutcome::Locked(Box::new(Locked {
            version: VERSION,
            now_ms: NOW_MS,
            value_bytes_max: 8 << 20,
            guards_hold,
            rows: vec![Some(entry()), None],
        }))
    };
    let samples = Samples::of([
        ("locked", locked(true)),
        ("locked.guards_fail", locked(false)),
        ("conflict", TransactionOutcome::Conflict),
        ("committed", TransactionOutcome::Committed),
        ("aborted", TransactionOutcome::Aborted),
        ("owed", TransactionOutcome::Owed(Box::new(decision()))),
        ("done", TransactionOutcome::Done),
    ]);
    every_variant!(samples, TransactionOutcome, [Locked, Conflict, Committed, Aborted, Owed, Done])
}

fn plain_outcomes() -> Samples<WriteOutcome> {
    let version = VERSION;
    let steps = Samples::of([
        ("written", StepOutcome::Written(WriteOutcome::Length(1))),
        ("value", StepOutcome::Value(Some(entry()))),
        ("absent", StepOutcome::Value(None)),
    ]);
    let steps = every_variant!(steps, StepOutcome, [Written, Value]).values().cloned().collect();
    Samples::of([
        ("put", WriteOutcome::Put { version, written: true, previous: None }),
        ("put.kept", WriteOutcome::Put { version, written: false, previous: Some(entry()) }),
        ("deleted", WriteOutcome::Deleted { version, count: 2 }),
        ("swap", WriteOutcome::Swap { version, swapped: true, current: None }),
        ("swap.kept", WriteOutcome::Swap { version, swapped: false, current: Some(entry()) }),
        ("number", WriteOutcome::Number(-3)),
        ("length", WriteOutcome::Length(4)),
        ("batch", WriteOutcome::Batch { version, written: true }),
        ("batch.kept", WriteOutcome::Batch { version, written: false }),
        ("range_deleted", WriteOutcome::RangeDeleted { version }),
        ("float", WriteOutcome::Float("1.5".into())),
        ("expired", WriteOutcome::Expired { version, changed: true, entry: None }),
        ("expired.kept", WriteOutcome::Expired { version, changed: false, entry: Some(entry()) }),
        ("taken", WriteOutcome::Taken(Some(entry()))),
        ("taken.absent", WriteOutcome::Taken(None)),
        ("renamed", WriteOutcome::Renamed { version, renamed: true }),
        ("renamed.kept", WriteOutcome::Renamed { version, renamed: false }),
        ("copied", WriteOutcome::Copied { version, copied: true }),
        ("copied.kept", WriteOutcome::Copied { version, copied: false }),
        ("atomic", WriteOutcome::Atomic { version, outcomes: Some(steps) }),
        ("atomic.guards_fail", WriteOutcome::Atomic { version, outcomes: None }),
        ("reaped", WriteOutcome::Reaped { count: 5 }),
        ("restored", WriteOutcome::Restored),
        ("called", WriteOutcome::Called { reply: "+OK\r\n".into() }),
        ("elsewhere", WriteOutcome::Elsewhere { key: key() }),
        ("unmet", WriteOutcome::Unmet { key: key() }),
    ])
}

pub fn outcomes() -> Samples<WriteOutcome> {
    let handovers = Samples::of([
        ("done", HandoverOutcome::Done),
        ("later", HandoverOutcome::Later),
        ("refused", HandoverOutcome::Refused),
        ("reserved", HandoverOutcome::Reserved(15)),
    ]);
    let handovers = every_variant!(handovers, HandoverOutcome, [Done, Later, Refused, Reserved]);
    let samples = plain_outcomes()
        .nest("failed", failures(), WriteOutcome::Failed)
        .nest("transaction", transaction_outcomes(), WriteOutcome::Transaction)
        .nest("handover", handovers, WriteOutcome::Handover);
    every_variant!(
        samples,
        WriteOutcome,
        [
            Put,
            Deleted,
            Swap,
            Number,
            Length,
            Batch,
            RangeDeleted,
            Failed,
            Float,
            Expired,
            Taken,
            Renamed,
            Copied,
            Atomic,
            Reaped,
            Restored,
            Called,
            Elsewhere,
            Unmet,
            Transaction,
            Handover,
        ]
    )
}

fn session_tables() -> Samples<SessionTable> {
    let table_of = |answers: &[(Origin, WriteOutcome)]| {
        let mut table = SessionTable::refusing(NOW_MS - 6);
        answers.iter().for_each(|(origin, outcome)| table.record(origin, NOW_MS, outcome));
        table
    };
    let several = [
        (ORIGIN, WriteOutcome::Number(7)),
        (Origin { sequence: 23, ..ORIGIN }, WriteOutcome::Length(8)),
        (Origin { session: 9, ..ORIGIN }, WriteOutcome::Restored),
    ];
    Samples::of([("empty", SessionTable::default()), ("several", table_of(&several))]).nest(
        "with",
        outcomes(),
        |outcome| table_of(&[(ORIGIN, outcome)]),
    )
}

#[test]
fn outcomes_and_session_tables_keep_their_bytes() {
    check("outcomes", |file| {
        let (encode, decode) = (written(WriteOutcome::encode), whole(WriteOutcome::decode));
        file.codec("outcome", outcomes(), encode, decode).tag_at(0);
        let (encode, decode) = (written(SessionTable::encode), whole(SessionTable::decode));
        file.codec("sessions", session_tables(), encode, decode);
    });
}

//! Every message decodes to the value that was encoded, and hostile bytes never cause a panic.

use crate::common::steps;
use crate::machine::support::Fixture;
use bytes::{Bytes, BytesMut};
use flotilla_shard::codec::{Reader, Writer};
use flotilla_shard::command::Change;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::*;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::time::Duration;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn range() -> impl Strategy<Value = KeyRange> {
    (bytes(), option::of(bytes())).prop_map(|(start, end)| match end {
        Some(end) if end < start => KeyRange { start: end, end: Some(start) },
        end => KeyRange { start, end },
    })
}

fn expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        Just(Expiry::Keep),
        Just(Expiry::Never),
        any::<u64>().prop_map(Expiry::At),
        any::<u64>().prop_map(Expiry::After)
    ]
}

fn write() -> impl Strategy<Value = Write> {
    let step = prop_oneof![
        simple_write().prop_map(Step::Write),
        bytes().prop_map(|key| Step::Get { key })
    ];
    prop_oneof![
        4 => simple_write(),
        1 => range().prop_map(|range| Write::DeleteRange { range }),
        1 => (any::<u64>(), range(), restore_step())
            .prop_map(|(restore, range, step)| Write::Restore { restore, range, step: Box::new(step) }),
        1 => (guards(), vec(step, 0..5))
            .prop_map(|(guards, steps)| Write::Atomic { guards, steps }),
        1 => (vec(requirement(), 0..3), new_rows())
            .prop_map(|(requirements, rows)| Write::Conditional { requirements, rows }),
        3 => (range(), transaction_step())
            .prop_map(|(range, step)| Write::Transaction { range, step: Box::new(step) }),
        1 => range().prop_map(|range| Write::Watch { range }),
        1 => (vec(requirement(), 0..3), vec(simple_write(), 0..9)).prop_map(|(requirements, mut steps)| {
            steps.retain(|it| matches!(it, Write::Put { .. } | Write::Add { .. } | Write::Expire { .. }));
            Write::Steps { requirements, steps }
        }),
        2 => handover_step().prop_map(|step| Write::Handover(Box::new(step))),
    ]
}

fn changes() -> impl Strategy<Value = Changes> {
    let entry = |value, version| Entry {
        value,
        version,
        expires_at_ms: None,
        left_ms: None,
        kind: flotilla_shard::Kind::String,
    };
    let what = prop_oneof![
        (bytes(), bytes(), any::<u64>())
            .prop_map(move |(key, value, at)| Happened::Put(key, entry(value, at))),
        bytes().prop_map(Happened::Deleted),
        range().prop_map(Happened::Cleared),
    ];
    let change = (any::<u64>(), what).prop_map(|(version, what)| KeyChange { version, what });
    let next = (vec(change, 0..4), any::<Option<u64>>())
        .prop_map(|(changes, through)| Changes::Next { changes, through });
    prop_oneof![1 => Just(Changes::Gone), 4 => next]
}

fn guards() -> impl Strategy<Value = Vec<Guard>> {
    vec((bytes(), any::<u64>()).prop_map(|(key, version)| Guard { key, version }), 0..3)
}

fn expect() -> impl Strategy<Value = Expect> {
    prop_oneof![
        Just(Expect::Absent),
        bytes().prop_map(Expect::Value),
        any::<u64>().prop_map(Expect::Version)
    ]
}

fn requirement() -> impl Strategy<Value = Requirement> {
    (bytes(), option::of(expect())).prop_map(|(key, expect)| Requirement { key, expect })
}

fn new_rows() -> impl Strategy<Value = Vec<NewRow>> {
    let row = (bytes(), option::of(bytes()), expiry());
    vec(
        row.prop_map(|(key, value, expiry)| NewRow {
            key,
            value,
            expiry,
            kind: flotilla_shard::Kind::String,
        }),
        0..4,
    )
}

fn decision() -> impl Strategy<Value = Decision> {
    (any::<u64>(), new_rows()).prop_map(|(version, rows)| Decision { version, rows })
}

fn origin() -> impl Strategy<Value = Origin> {
    any::<[u64; 4]>().prop_map(|[session, session_born_ms, sequence, lowest_unacknowledged]| {
        Origin { session, session_born_ms, sequence, lowest_unacknowledged }
    })
}

fn lock() -> impl Strategy<Value = Lock> {
    let transaction = (origin(), bytes(), any::<u32>())
        .prop_map(|(name, anchor, lifetime_ms)| Transaction { name, anchor, lifetime_ms });
    let keys = || vec(bytes(), 0..3);
    (transaction, keys(), keys(), guards(), vec(range(), 0..3), any::<[bool; 2]>()).prop_map(
        |(transaction, keys, reads, guards, ranges, [waits, stores])| Lock {
            transaction,
            keys,
            reads,
            guards,
            ranges,
            waits,
            stores,
        },
    )
}

fn transaction_step() -> BoxedStrategy<TransactionStep> {
    let id = || origin().prop_map(|name| TransactionId::of(&name));
    prop_oneof![
        lock().prop_map(TransactionStep::Lock),
        (id(), new_rows(), decision(), outcome())
            .prop_map(|(id, rows, owed, reply)| TransactionStep::Commit { id, rows, owed, reply }),
        origin().prop_map(|name| TransactionStep::Resolve { name }),
        (origin(), decision())
            .prop_map(|(name, decision)| TransactionStep::Release { name, decision }),
        vec(id(), 0..4).prop_map(TransactionStep::Forget),
    ]
    .boxed()
}

fn transaction_outcome() -> impl Strategy<Value = TransactionOutcome> {
    let locked = (any::<[u64; 3]>(), any::<bool>(), vec(entry(), 0..4)).prop_map(
        |([version, now_ms, value_bytes_max], guards_hold, rows)| {
            Box::new(Locked { version, now_ms, value_bytes_max, guards_hold, rows })
        },
    );
    prop_oneof![
        locked.prop_map(TransactionOutcome::Locked),
        Just(TransactionOutcome::Conflict),
        Just(TransactionOutcome::Committed),
        Just(TransactionOutcome::Aborted),
        decision().prop_map(|decision| TransactionOutcome::Owed(Box::new(decision))),
        Just(TransactionOutcome::Done),
    ]
}

fn handover() -> impl Strategy<Value = Handover> {
    (descriptor(), any::<u64>().prop_map(GroupId), range(), any::<bool>()).prop_map(
        |(giver, taker, range, is_downward)| Handover { giver, taker, range, is_downward },
    )
}

fn piece() -> impl Strategy<Value = HandedPiece> {
    (range(), stored_rows(), bytes(), any::<[u64; 4]>(), any::<i64>()).prop_map(
        |(range, rows, sessions, numbers, ahead_ms)| {
            let [rows_version, range_version, latest_restore, clock_ms] = numbers;
            HandedPiece {
                range,
                rows,
                sessions,
                rows_version,
                range_version,
                latest_restore,
                clock_ms,
                ahead_ms,
            }
        },
    )
}

fn handover_step() -> BoxedStrategy<HandoverStep> {
    prop_oneof![
        handover().prop_map(HandoverStep::Expect),
        (handover(), range()).prop_map(|(handover, keys)| HandoverStep::Give(handover, keys)),
        (handover(), piece()).prop_map(|(handover, piece)| HandoverStep::Take(handover, piece)),
        handover().prop_map(HandoverStep::Withdraw),
        handover().prop_map(HandoverStep::Finish),
        Just(HandoverStep::Retire),
        (any::<[u64; 3]>(), range()).prop_map(|([version, next_version, rows_version], range)| {
            HandoverStep::Assign { version, next_version, range, rows_version }
        }),
    ]
    .boxed()
}

fn wait() -> impl Strategy<Value = Wait> {
    let stay = |(ticket, tried, waits)| WaitStep::Stay { ticket, tried, waits };
    let step = prop_oneof![
        Just(WaitStep::Arrive),
        any::<(u64, u64, bool)>().prop_map(stay),
        Just(WaitStep::Leave)
    ];
    (any::<(u64, u32)>(), vec(bytes(), 0..3), bytes(), step)
        .prop_map(|((waiter, takes), keys, queue, step)| Wait { waiter, keys, queue, takes, step })
}

fn handover_query() -> BoxedStrategy<HandoverQuery> {
    let piece = (handover().prop_map(Box::new), range(), any::<u32>()).prop_map(
        |(handover, range, bytes_max)| HandoverQuery::Piece { handover, range, bytes_max },
    );
    prop_oneof![Just(HandoverQuery::State), Just(HandoverQuery::Middle), piece].boxed()
}

fn handover_answer() -> BoxedStrategy<HandoverAnswer> {
    let role = prop_oneof![
        Just(HandoverRole::Idle),
        handover().prop_map(Box::new).prop_map(HandoverRole::Giving),
        handover().prop_map(Box::new).prop_map(HandoverRole::Taking),
        Just(HandoverRole::Ended),
    ];
    let state = (descriptor(), role, any::<[u64; 2]>(), any::<[bool; 3]>()).prop_map(
        |(
            mut descriptor,
            role,
            [keys_estimate, rows_version],
            [has_room, is_pinned, is_restoring],
        )| {
            descriptor.replicas =
                vec![ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) }];
            let members = Members::of_voters(descriptor.replicas.clone());
            let report = ShardReport { descriptor, members };
            HandoverState {
                report,
                role,
                keys_estimate,
                rows_version,
                has_room,
                is_pinned,
                is_restoring,
            }
        },
    );
    prop_oneof![
        state.prop_map(Box::new).prop_map(HandoverAnswer::State),
        option::of(bytes()).prop_map(HandoverAnswer::Middle),
        option::of(piece().prop_map(Box::new)).prop_map(HandoverAnswer::Piece),
    ]
    .boxed()
}

fn stored_rows() -> impl Strategy<Value = Vec<(Bytes, Row)>> {
    let row = (any::<u64>(), any::<u8>(), option::of(any::<u64>()), bytes()).prop_map(
        |(version, flags, expires_at_ms, value)| Row { version, flags, expires_at_ms, value },
    );
    vec((bytes(), row), 0..5)
}

fn restore_step() -> impl Strategy<Value = RestoreStep> {
    prop_oneof![
        (any::<u64>(), range()).prop_map(|(backup, range)| RestoreStep::Begin { backup, range }),
        stored_rows().prop_map(RestoreStep::Rows),
        any::<u64>().prop_map(|refuse_until_ms| RestoreStep::Complete { refuse_until_ms }),
        any::<u64>().prop_map(|refuse_until_ms| RestoreStep::Open { refuse_until_ms }),
        Just(RestoreStep::Cancel),
    ]
}

fn simple_write() -> impl Strategy<Value = Write> {
    prop_oneof![old_write(), new_write()]
}

fn new_write() -> impl Strategy<Value = Write> {
    let condition = prop_oneof![
        Just(ExpireCondition::Always),
        Just(ExpireCondition::IfNone),
        Just(ExpireCondition::IfSome),
        Just(ExpireCondition::IfGreater),
        Just(ExpireCondition::IfLess),
        Just(ExpireCondition::IfSomeAndLess),
    ];
    prop_oneof![
        (bytes(), bytes()).prop_map(|(key, delta)| Write::AddFloat { key, delta }),
        (bytes(), any::<u64>(), bytes()).prop_map(|(key, offset, value)| Write::SetRange {
            key,
            offset,
            value
        }),
        (bytes(), expiry(), condition, any::<bool>()).prop_map(
            |(key, expiry, condition, return_value)| Write::Expire {
                key,
                expiry,
                condition,
                return_value
            }
        ),
        bytes().prop_map(|key| Write::Take { key }),
        (bytes(), bytes(), any::<bool>()).prop_map(|(from, to, only_if_absent)| Write::Rename {
            from,
            to,
            only_if_absent
        }),
        (bytes(), bytes(), any::<bool>()).prop_map(|(from, to, replace)| Write::Copy {
            from,
            to,
            replace
        }),
        vec(bytes(), 0..5).prop_map(|keys| Write::Reap { keys }),
    ]
}

/// Generates the kinds of writes that exist in the first format, including fields that were added
/// later.
fn old_write() -> impl Strategy<Value = Write> {
    let condition =
        prop_oneof![Just(Condition::Always), Just(Condition::IfAbsent), Just(Condition::IfPresent)];
    let change = prop_oneof![
        (bytes(), bytes()).prop_map(|(key, value)| BatchChange::Put { key, value }),
        bytes().prop_map(|key| BatchChange::Delete { key })
    ];
    prop_oneof![
        (bytes(), bytes(), condition, any::<bool>(), expiry()).prop_map(
            |(key, value, condition, return_previous, expiry)| Write::Put {
                key,
                value,
                condition,
                return_previous,
                expiry
            }
        ),
        vec(bytes(), 0..5).prop_map(|keys| Write::Delete { keys }),
        (bytes(), expect(), option::of(bytes()), expiry()).prop_map(
            |(key, expect, new, expiry)| { Write::CompareAndSwap { key, expect, new, expiry } }
        ),
        (bytes(), any::<i64>()).prop_map(|(key, delta)| Write::Add { key, delta }),
        (bytes(), bytes()).prop_map(|(key, value)| Write::Append { key, value }),
        (vec(change, 0..5), any::<bool>())
            .prop_map(|(changes, if_all_absent)| Write::Batch { changes, if_all_absent }),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        write().prop_map(Operation::Write),
        bytes().prop_map(|key| Operation::Get { key }),
        vec(bytes(), 0..5).prop_map(|keys| Operation::GetMany { keys }),
        vec(bytes(), 0..5).prop_map(|keys| Operation::Watch { keys }),
        (vec(bytes(), 0..5), any::<u64>(), any::<bool>()).prop_map(
            |(keys, bytes_max, keys_only)| Operation::GetWithin { keys, bytes_max, keys_only }
        ),
        (range(), any::<u32>(), any::<u64>(), any::<bool>(), any::<bool>()).prop_map(
            |(range, rows_max, bytes_max, reverse, keys_only)| Operation::Page {
                range,
                rows_max,
                bytes_max,
                reverse,
                keys_only
            }
        ),
        (vec(bytes(), 0..5), any::<u64>(), any::<bool>()).prop_map(
            |(keys, bytes_max, keys_only)| Operation::GetMarked { keys, bytes_max, keys_only }
        ),
        (range(), any::<(u32, u64, bool)>()).prop_map(
            |(range, (rows_max, bytes_max, keys_only))| {
                Operation::LockedPage { range, rows_max, bytes_max, keys_only }
            }
        ),
        (any::<u64>(), range(), vec(range(), 0..3)).prop_map(|(cut, range, lost)| {
            Operation::Cut { cut, range, step: CutStep::Drain { lost } }
        }),
        range().prop_map(|range| Operation::Count { range }),
        handover_query().prop_map(Operation::Handover),
        (range(), any::<(u64, u32, u32)>()).prop_map(|(range, (version, bytes_max, wait_ms))| {
            Operation::Changes { seen: Box::new(Seen::new(range, version)), bytes_max, wait_ms }
        }),
        wait().prop_map(|wait| Operation::Wait(Box::new(wait))),
        range().prop_map(|range| Operation::HasKeys { range }),
        range().prop_map(|range| Operation::Restoring { range }),
    ]
}

fn descriptor() -> impl Strategy<Value = Descriptor> {
    (any::<u64>(), range(), any::<(u64, u64)>(), vec(any::<(u64, u64)>(), 0..4)).prop_map(
        |(group, range, (version, conf_version), replicas)| Descriptor {
            group: GroupId(group),
            range,
            epoch: Epoch { version, conf_version },
            replicas: replicas
                .into_iter()
                .map(|(node, replica)| ReplicaDescriptor {
                    node: NodeId(node),
                    replica: ReplicaId(replica),
                })
                .collect(),
        },
    )
}

fn present() -> impl Strategy<Value = Entry> {
    (bytes(), any::<u64>(), option::of(any::<u64>())).prop_map(|(value, version, expires_at_ms)| {
        Entry { value, version, expires_at_ms, left_ms: None, kind: flotilla_shard::Kind::String }
    })
}

fn entry() -> impl Strategy<Value = Option<Entry>> {
    option::of(present())
}

fn outcome() -> impl Strategy<Value = WriteOutcome> {
    let step = prop_oneof![
        simple_outcome().prop_map(StepOutcome::Written),
        entry().prop_map(StepOutcome::Value)
    ];
    prop_oneof![
        4 => simple_outcome(),
        1 => (any::<u64>(), option::of(vec(step, 0..4)))
            .prop_map(|(version, outcomes)| WriteOutcome::Atomic { version, outcomes }),
        1 => bytes().prop_map(|key| WriteOutcome::Unmet { key }),
        3 => transaction_outcome().prop_map(WriteOutcome::Transaction),
        1 => prop::sample::select(&[HandoverOutcome::Done, HandoverOutcome::Later, HandoverOutcome::Refused][..])
            .prop_map(WriteOutcome::Handover),
    ]
}

fn simple_outcome() -> impl Strategy<Value = WriteOutcome> {
    let failure = prop_oneof![
        Just(CommandFailure::NotAnInteger),
        Just(CommandFailure::Overflow),
        Just(CommandFailure::TooLarge),
        Just(CommandFailure::OutOfRange),
        Just(CommandFailure::NotAFloat),
        Just(CommandFailure::NotFinite),
        Just(CommandFailure::NoSuchKey),
        Just(CommandFailure::Acknowledged),
        Just(CommandFailure::RowDamaged),
        Just(CommandFailure::Restoring),
        Just(CommandFailure::RestoreOver),
        Just(CommandFailure::Locked),
        any::<u64>().prop_map(|watermark_ms| CommandFailure::SessionExpired { watermark_ms }),
    ];
    prop_oneof![
        (any::<u64>(), any::<bool>(), entry()).prop_map(|(version, written, previous)| {
            WriteOutcome::Put { version, written, previous }
        }),
        any::<(u64, u64)>().prop_map(|(version, count)| WriteOutcome::Deleted { version, count }),
        (any::<u64>(), any::<bool>(), entry()).prop_map(|(version, swapped, current)| {
            WriteOutcome::Swap { version, swapped, current }
        }),
        any::<i64>().prop_map(WriteOutcome::Number),
        Just(WriteOutcome::Restored),
        any::<u64>().prop_map(WriteOutcome::Length),
        any::<(u64, bool)>()
            .prop_map(|(version, written)| WriteOutcome::Batch { version, written }),
        any::<u64>().prop_map(|version| WriteOutcome::RangeDeleted { version }),
        failure.prop_map(WriteOutcome::Failed),
        bytes().prop_map(WriteOutcome::Float),
        (any::<u64>(), any::<bool>(), entry()).prop_map(|(version, changed, entry)| {
            WriteOutcome::Expired { version, changed, entry }
        }),
        entry().prop_map(WriteOutcome::Taken),
        any::<(u64, bool)>()
            .prop_map(|(version, renamed)| WriteOutcome::Renamed { version, renamed }),
        any::<(u64, bool)>().prop_map(|(version, copied)| WriteOutcome::Copied { version, copied }),
        any::<u64>().prop_map(|count| WriteOutcome::Reaped { count }),
    ]
}

fn restores() -> impl Strategy<Value = Box<Restores>> {
    (any::<(u64, u64)>(), option::of(restoring()))
        .prop_map(|((latest, opened), current)| Box::new(Restores { latest, opened, current }))
}

fn restoring() -> impl Strategy<Value = Restoring> {
    let last = option::of(bytes());
    (any::<[u64; 3]>(), range(), last, option::of(any::<u64>())).prop_map(
        |([restore, backup, rows], range, last, complete)| Restoring {
            restore,
            backup,
            range,
            rows,
            last,
            complete,
        },
    )
}

fn result() -> impl Strategy<Value = Result<Answer, Refusal>> {
    let row = (bytes(), present());
    let answer = prop_oneof![
        outcome().prop_map(Answer::Written),
        entry().prop_map(Answer::Value),
        vec(entry(), 0..4).prop_map(Answer::Values),
        (vec(entry(), 0..4), any::<[u64; 3]>()).prop_map(
            |(values, [group, version, written_at])| {
                Answer::Marked {
                    values,
                    marks: Marks { group: GroupId(group), version, written_at },
                }
            }
        ),
        (vec(row, 0..4), option::of(range())).prop_map(|(rows, rest)| Answer::Page { rows, rest }),
        any::<u64>().prop_map(Answer::Count),
        handover_answer().prop_map(Answer::Handover),
        changes().prop_map(Answer::Changes),
        any::<(u64, Option<(u32, u64)>)>().prop_map(|(ticket, turn)| {
            let turn = turn.map(|(key, number)| Turn { key, number });
            Answer::Standing(Standing { ticket, turn })
        }),
        any::<bool>().prop_map(Answer::HasKeys),
        (any::<u8>(), restores())
            .prop_map(|(format, restores)| Answer::Restoring { format, restores }),
    ];
    let refusal = prop_oneof![
        option::of(any::<u64>())
            .prop_map(|leader| Refusal::NotLeader { leader: leader.map(NodeId) }),
        vec(descriptor(), 0..3).prop_map(|descriptors| Refusal::EpochMismatch { descriptors }),
        Just(Refusal::GroupNotFound),
        descriptor().prop_map(|descriptor| Refusal::OutOfRange { descriptor }),
        any::<u64>().prop_map(|nanos| Refusal::Busy { retry_after: Duration::from_nanos(nanos) }),
        any::<bool>().prop_map(|maybe_committed| Refusal::Timeout { maybe_committed }),
        any::<(u64, u64)>().prop_map(|(bytes, bytes_max)| Refusal::TooLarge { bytes, bytes_max }),
        ".*".prop_map(Refusal::Storage),
        ".*".prop_map(Refusal::Corrupt),
        Just(Refusal::Suspect),
        Just(Refusal::Shutdown),
        Just(Refusal::Restoring),
    ];
    prop_oneof![answer.prop_map(Ok), refusal.prop_map(Err)]
}

fn encoded(encode: impl FnOnce(&mut Writer<'_>)) -> Bytes {
    let mut buffer = BytesMut::new();
    encode(&mut Writer::new(&mut buffer));
    buffer.freeze()
}

/// The length of a proper prefix of `bytes` that `decode` accepts, if there is one.
fn accepted_prefix<T>(
    bytes: &Bytes,
    decode: impl Fn(Bytes) -> Result<T, DecodeError>,
) -> Option<usize> {
    (0..bytes.len()).find(|length| decode(bytes.slice(..*length)).is_ok())
}

proptest! {
    #[test]
    fn writes_and_other_operations_round_trip_only_whole(write in write(), other in operation()) {
        for operation in [Operation::Write(write), other] {
            let bytes = encoded(|out| operation.encode(out));
            let decode = |bytes| Operation::decode(&mut Reader::new(bytes));
            prop_assert_eq!(accepted_prefix(&bytes, decode), None);
            prop_assert_eq!(decode(bytes).unwrap(), operation);
        }
    }

    #[test]
    fn outcomes_and_other_results_round_trip_only_whole(outcome in outcome(), other in result()) {
        for result in [Ok(Answer::Written(outcome)), other] {
            let bytes = encoded(|out| encode_result(&result, out));
            let decode = |bytes| decode_result(&mut Reader::new(bytes));
            prop_assert_eq!(accepted_prefix(&bytes, decode), None);
            prop_assert_eq!(decode(bytes).unwrap(), result);
        }
    }

    #[test]
    fn operations_round_trip(operation in operation()) {
        let mut input = Reader::new(encoded(|out| operation.encode(out)));
        prop_assert_eq!(Operation::decode(&mut input).unwrap(), operation);
        input.finish().unwrap();
    }

    #[test]
    fn results_round_trip(result in result()) {
        let mut input = Reader::new(encoded(|out| encode_result(&result, out)));
        prop_assert_eq!(decode_result(&mut input).unwrap(), result);
        input.finish().unwrap();
    }

    #[test]
    fn commands_round_trip(write in write(), other in option::of(any::<u64>()), n in any::<u64>()) {
        let change = match other {
            Some(ms) if ms % 2 == 0 => Change::Ceiling { ms },
            Some(ahead) => Change::Time { ahead_ms: ahead.cast_signed() },
            None => Change::Write(write),
        };
        let origin = Origin {
            session: n,
            session_born_ms: n.rotate_left(7),
            sequence: n.rotate_left(13),
            lowest_unacknowledged: n.rotate_left(29),
        };
        let command = Command { origin, stamp_ms: n ^ 77, value_bytes_max: n ^ 99, change };
        prop_assert_eq!(accepted_prefix(&command.encode(), Command::decode), None);
        prop_assert_eq!(Command::decode(command.encode()).unwrap(), command);
    }

    #[test]
    fn descriptors_round_trip(descriptor in descriptor()) {
        let mut input = Reader::new(descriptor.to_bytes());
        prop_assert_eq!(Descriptor::decode(&mut input).unwrap(), descriptor);
        input.finish().unwrap();
    }

    /// Flipped, missing or invented bytes may give an error or another value, but never a panic.
    #[test]
    fn hostile_bytes_never_panic(junk in vec(any::<u8>(), 0..200), operation in operation(),
                                 at in any::<usize>(), flip in 1u8..) {
        let _ = Operation::decode(&mut Reader::new(Bytes::from(junk.clone())));
        let _ = decode_result(&mut Reader::new(Bytes::from(junk.clone())));
        let _ = Command::decode(Bytes::from(junk.clone()));
        let _ = Descriptor::decode(&mut Reader::new(Bytes::from(junk)));
        let mut bent = encoded(|out| operation.encode(out)).to_vec();
        let at = at % bent.len();
        bent[at] ^= flip;
        let _ = Operation::decode(&mut Reader::new(Bytes::from(bent.clone())));
        bent.truncate(at);
        let _ = Operation::decode(&mut Reader::new(Bytes::from(bent)));
    }
}

/// Uses the smallest possible locks and owed rows: the decoder's sanity check of element counts
/// must accept them.
#[test]
fn a_shard_record_with_locks_and_owed_rows_round_trips_only_whole() {
    use steps::{commit, deleted, lock_of, row, take};
    let mut shard = Fixture::new();
    shard.log(Change::RaiseFormat { format: FORMAT_19 });
    let smallest = |n| {
        let transaction = Transaction { anchor: Bytes::new(), ..steps::transaction(n) };
        take(Lock { transaction, ..lock_of(n, &[]) })
    };
    let expiring = NewRow { expiry: Expiry::After(5), ..row("z", "1") };
    for write in [
        smallest(1),
        commit(1, &[], &[deleted("")]),
        smallest(2),
        take(Lock { ranges: vec![KeyRange::prefix("r/")], ..lock_of(3, &["c", "b"]) }),
        steps::lock_reading(3, &["b", "d"]),
        steps::lock(4, &["a"]),
        commit(4, &[row("a", "1")], &[deleted("y"), expiring]),
    ] {
        shard.write(write);
        let meta = shard.machine.meta();
        assert!(!meta.transactions.is_empty());
        assert_eq!(accepted_prefix(&meta.encode(), ShardMeta::decode), None);
        assert_eq!(ShardMeta::decode(meta.encode()).unwrap(), meta);
    }
    assert_eq!(shard.machine.transactions().unfinished().count(), 4);
}

/// The decoder's sanity check of element counts must accept a list of the smallest possible
/// descriptors.
#[test]
fn a_refusal_may_contain_the_smallest_descriptor() {
    let smallest = Descriptor {
        group: GroupId(0),
        range: KeyRange { start: Bytes::new(), end: None },
        epoch: Epoch { version: 0, conf_version: 0 },
        replicas: Vec::new(),
    };
    let result = Err(Refusal::EpochMismatch { descriptors: vec![smallest; 3] });
    let mut buffer = BytesMut::new();
    encode_result(&result, &mut Writer::new(&mut buffer));
    assert_eq!(decode_result(&mut Reader::new(buffer.freeze())).unwrap(), result);
}

//! The golden bytes of the Raft log: commands, bundles, and the writes in them.

use super::check;
use super::parts::*;
use bytes::Bytes;
use flotilla_shard::command::{Bundle, Change, Commands, MembersChange};
use flotilla_shard::raft::Index;
use flotilla_shard::{
    BatchChange, Call, Called, CalledRow, Command, Condition, ExpireCondition, Expiry,
    HandoverStep, Lock, Members, NewRow, OfferedGift, Origin, Requirement, RestoreStep,
    StagedPages, Step, Transaction, TransactionId, TransactionStep, Write, WriteOutcome,
};
use flotilla_testkit::golden::Samples;
use flotilla_testkit::{every_variant, unit_variants};

const VALUE_BYTES_MAX: u64 = 8 << 20;
/// The offset of a command's kind: it follows the version, the origin, the timestamp and the value
/// size limit.
const KIND_AT: usize = 49;

fn put(condition: Condition, return_previous: bool, expiry: Expiry) -> Write {
    Write::Put { key: key(), value: value(), condition, return_previous, expiry }
}

fn batch(if_all_absent: bool) -> Write {
    let changes = Samples::of([
        ("put", BatchChange::Put { key: key(), value: value() }),
        ("delete", BatchChange::Delete { key: "deleted".into() }),
    ]);
    let changes = every_variant!(changes, BatchChange, [Put, Delete]);
    Write::Batch { changes: changes.values().cloned().collect(), if_all_absent }
}

fn expire(condition: ExpireCondition, return_value: bool) -> Write {
    Write::Expire { key: key(), expiry: Expiry::After(1), condition, return_value }
}

fn requirements() -> Vec<Requirement> {
    vec![
        Requirement { key: "present".into(), expect: None },
        Requirement { key: "required".into(), expect: Some(flotilla_shard::Expect::Version(2)) },
    ]
}

fn writes_of_one_key() -> Samples<Write> {
    let conditions =
        unit_variants!(Condition, [always = Always, if_absent = IfAbsent, if_present = IfPresent]);
    let expire_conditions = unit_variants!(
        ExpireCondition,
        [
            always = Always,
            if_none = IfNone,
            if_some = IfSome,
            if_greater = IfGreater,
            if_less = IfLess,
            if_some_and_less = IfSomeAndLess,
        ]
    );
    let swap = |expect, new, expiry| Write::CompareAndSwap { key: key(), expect, new, expiry };
    Samples::of([
        ("add", Write::Add { key: key(), delta: -3 }),
        ("add_float", Write::AddFloat { key: key(), delta: "1.5".into() }),
        ("append", Write::Append { key: key(), value: value() }),
        ("set_range", Write::SetRange { key: key(), offset: 4, value: value() }),
        ("take", Write::Take { key: key() }),
        ("expire.returning", expire(ExpireCondition::IfGreater, true)),
    ])
    .nest("put", conditions, |condition| put(condition, false, Expiry::Never))
    .nest("put.returning", expiries(), |expiry| put(Condition::IfPresent, true, expiry))
    .nest("swap", expectations(), |expect| swap(expect, Some(value()), Expiry::Never))
    .nest("swap.deleting", expiries(), |it| swap(flotilla_shard::Expect::Version(5), None, it))
    .nest("expire", expire_conditions, |condition| expire(condition, false))
}

fn writes_of_many_keys() -> Samples<Write> {
    let rename = |only_if_absent| Write::Rename { from: key(), to: "new".into(), only_if_absent };
    let copy = |replace| Write::Copy { from: key(), to: "new".into(), replace };
    let steps = Samples::of([
        ("write", Step::Write(Write::Take { key: key() })),
        ("get", Step::Get { key: "read".into() }),
    ]);
    let steps = every_variant!(steps, Step, [Write, Get]).values().cloned().collect();
    let batch_steps = vec![
        put(Condition::Always, false, Expiry::Never),
        put(Condition::Always, false, Expiry::After(6)),
        Write::Delete { keys: keys() },
        batch(false),
        Write::Add { key: key(), delta: 7 },
        expire(ExpireCondition::Always, false),
    ];
    let conditional = |kind| {
        let row = NewRow { key: key(), value: Some(value()), expiry: Expiry::Keep, kind };
        Write::Conditional { requirements: Vec::new(), rows: vec![row] }
    };
    Samples::of([
        ("delete", Write::Delete { keys: keys() }),
        ("rename", rename(false)),
        ("rename.if_absent", rename(true)),
        ("copy", copy(false)),
        ("copy.replacing", copy(true)),
        ("batch", batch(false)),
        ("batch.if_all_absent", batch(true)),
        ("atomic", Write::Atomic { guards: guards(), steps }),
        ("reap", Write::Reap { keys: keys() }),
        ("delete_range", Write::DeleteRange { range: range() }),
        ("delete_range.open", Write::DeleteRange { range: open_range() }),
        ("conditional", Write::Conditional { requirements: requirements(), rows: new_rows() }),
        ("steps", Write::Steps { requirements: requirements(), steps: batch_steps }),
        ("watch", Write::Watch { range: range() }),
        ("sweep", Write::Sweep { pages: keys() }),
        ("call", Write::Call(Box::new(Call { keys: keys(), guards: guards(), body: value() }))),
    ])
    .nest("conditional", kinds(), conditional)
}

fn called_rows() -> Samples<CalledRow> {
    let put = |expires_at_ms, kind| CalledRow::Put { value: value(), expires_at_ms, kind };
    let samples = Samples::of([("deleted", CalledRow::Deleted)])
        .nest("put", kinds(), |kind| put(None, kind))
        .nest("put.expiring", kinds(), |kind| put(Some(NOW_MS), kind));
    every_variant!(samples, CalledRow, [Deleted, Put])
}

fn restore_steps() -> Samples<RestoreStep> {
    let samples = Samples::of([
        ("begin", RestoreStep::Begin { backup: VERSION, range: open_range() }),
        ("rows", RestoreStep::Rows(stored_rows())),
        ("complete", RestoreStep::Complete { refuse_until_ms: NOW_MS }),
        ("open", RestoreStep::Open { refuse_until_ms: NOW_MS }),
        ("cancel", RestoreStep::Cancel),
    ]);
    every_variant!(samples, RestoreStep, [Begin, Rows, Complete, Open, Cancel])
}

fn transaction_steps() -> Samples<TransactionStep> {
    let lock = |waits, stores| {
        TransactionStep::Lock(Lock {
            transaction: Transaction { name: ORIGIN, anchor: "anchor".into(), lifetime_ms: 3000 },
            keys: keys(),
            reads: vec!["read".into()],
            guards: guards(),
            ranges: vec![open_range()],
            waits,
            stores,
        })
    };
    let id = |sequence| TransactionId { session: VERSION, sequence };
    let reply = WriteOutcome::Number(-9);
    let samples = Samples::of([
        ("lock.waits", lock(true, false)),
        ("lock.stores", lock(false, true)),
        (
            "commit",
            TransactionStep::Commit { id: id(8), rows: new_rows(), owed: decision(), reply },
        ),
        ("resolve", TransactionStep::Resolve { name: ORIGIN }),
        ("release", TransactionStep::Release { name: ORIGIN, decision: decision() }),
        ("release.of_group", TransactionStep::Release { name: ORIGIN, decision: group_decision() }),
        ("forget", TransactionStep::Forget(vec![id(10), id(11)])),
    ]);
    every_variant!(samples, TransactionStep, [Lock, Commit, Resolve, Release, Forget])
}

fn handover_steps() -> Samples<HandoverStep> {
    let assign =
        HandoverStep::Assign { version: 12, next_version: 13, range: range(), rows_version: 14 };
    let staged = StagedPages { number: 15, serial: 16, pages: numbered_pages(), removed: vec![17] };
    let given_at = flotilla_shard::raft::Position::new(19, 20);
    let offer = OfferedGift { handover: handover(true), given_at, clock_ms: 21, ahead_ms: -22 };
    let take_reserved = HandoverStep::TakeReserved {
        handover: handover(true),
        piece: piece(),
        number: 15,
        pieces: 18,
    };
    let samples = Samples::of([
        ("expect", HandoverStep::Expect(handover(false))),
        ("give", HandoverStep::Give(handover(true), open_range())),
        ("take", HandoverStep::Take(handover(true), piece())),
        ("withdraw", HandoverStep::Withdraw(handover(true))),
        ("finish", HandoverStep::Finish(handover(true))),
        ("retire", HandoverStep::Retire),
        ("assign", assign),
        ("reserve", HandoverStep::Reserve { key: key(), is_incoming: true }),
        ("stage", HandoverStep::Stage(staged)),
        ("unreserve", HandoverStep::Unreserve { number: 15 }),
        ("take_reserved", take_reserved),
        ("expect_gift", HandoverStep::ExpectGift(handover(true))),
        ("give_whole", HandoverStep::GiveWhole(handover(true))),
        ("adopt", HandoverStep::Adopt(offer)),
    ]);
    every_variant!(
        samples,
        HandoverStep,
        [
            Expect,
            Give,
            Take,
            Withdraw,
            Finish,
            Retire,
            Assign,
            Reserve,
            Stage,
            Unreserve,
            TakeReserved,
            ExpectGift,
            GiveWhole,
            Adopt
        ]
    )
}

pub fn writes() -> Samples<Write> {
    let called = |row| {
        let (rows, replies) = (vec![(key(), row)], vec![(ORIGIN, "+OK\r\n".into())]);
        Write::Called(Box::new(Called { guards: guards(), rows, replies }))
    };
    let restore = |step| Write::Restore { restore: 15, range: range(), step: Box::new(step) };
    let transaction = |step| Write::Transaction { range: range(), step: Box::new(step) };
    let samples = writes_of_one_key()
        .and(writes_of_many_keys())
        .nest("called", called_rows(), called)
        .nest("restore", restore_steps(), restore)
        .nest("transaction", transaction_steps(), transaction)
        .nest("handover", handover_steps(), |step| Write::Handover(Box::new(step)));
    every_variant!(
        samples,
        Write,
        [
            Put,
            Delete,
            CompareAndSwap,
            Add,
            AddFloat,
            Append,
            SetRange,
            Expire,
            Take,
            Rename,
            Copy,
            Batch,
            Atomic,
            Reap,
            DeleteRange,
            Call,
            Called,
            Restore,
            Conditional,
            Transaction,
            Handover,
            Steps,
            Watch,
            Sweep,
        ]
    )
}

fn command(origin: Origin, change: Change) -> Command {
    Command { origin, stamp_ms: NOW_MS, value_bytes_max: VALUE_BYTES_MAX, change }
}

fn commands() -> Samples<Command> {
    let change = |members| {
        let (at, previous) = (Index(17), Index(16));
        Change::Members(Box::new(MembersChange { at, previous, conf_version: 18, members }))
    };
    let slice = flotilla_shard::command::Slice { id: 21, after: Some("key".into()), bytes_max: 22 };
    let samples = Samples::of([
        ("ceiling", Change::Ceiling { ms: NOW_MS + 19 }),
        ("time", Change::Time { ahead_ms: -20 }),
        ("compare", Change::Compare(Box::new(slice))),
        ("watch.keys", Change::Watch(flotilla_shard::WatchKind::Keys)),
        ("watch.expiries", Change::Watch(flotilla_shard::WatchKind::Expiries)),
        ("raise_format", Change::RaiseFormat { format: 19 }),
        ("members", change(Members::of_voters(vec![replica(1)]))),
        ("members.joint", change(members())),
    ])
    .nest("write", writes(), Change::Write);
    every_variant!(samples, Change, [Write, Ceiling, Time, RaiseFormat, Members, Compare, Watch])
        .map(|change| command(ORIGIN, change))
}

fn bundle(commands: &[Command]) -> Bytes {
    let mut bundle = Bundle::new(NOW_MS, VALUE_BYTES_MAX, 0);
    for Command { origin, change, .. } in commands {
        let Change::Write(write) = change else { panic!("a bundle has only writes") };
        bundle.push(origin, write);
    }
    bundle.finish()
}

#[test]
fn commands_keep_their_bytes() {
    let bundled = vec![
        command(ORIGIN, Change::Write(put(Condition::Always, false, Expiry::After(1)))),
        command(Origin { sequence: 46, ..ORIGIN }, Change::Write(batch(false))),
    ];
    check("commands", |file| {
        file.codec("command", commands(), Command::encode, Command::decode).tag_at(KIND_AT);
        let bundles = Samples::of([("put_and_batch", bundled)]);
        file.codec("bundle", bundles, |it| bundle(it), |bytes| Commands::of(bytes)?.collect());
    });
}

fn group_decision() -> flotilla_shard::Decision {
    let mut decision = decision();
    decision.rows.insert(0, flotilla_shard::NewRow::version_mark(decision.rows[0].key.clone(), 3));
    decision
}

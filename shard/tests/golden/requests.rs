//! The golden bytes of the operations in requests, and of the answers and refusals in replies.

use super::commands::writes;
use super::outcomes::outcomes;
use super::parts::*;
use super::{check, whole, written};
use flotilla_shard::raft::Index;
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::{
    Answer, ChangedPages, Changes, CutAnswer, CutStep, Descriptor, Entry, ForeignLocks, GiftState,
    GroupId, HandoverAnswer, HandoverQuery, HandoverRole, HandoverState, HandoverSummary, Happened,
    KeyChange, KeyRange, Marks, NodeId, Operation, PinnedChunk, PinnedShard, ReadPointStep,
    Refusal, Restores, Restoring, Seen, ShardMoment, ShardReport, Standing, TransactionId, Turn,
    Wait, WaitStep,
};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::Samples;
use std::time::Duration;

fn backup_steps() -> Samples<CutStep> {
    let chunk = |after| CutStep::Chunk { after, since: 1, bytes_max: 2 };
    let samples = Samples::of([
        ("drain", CutStep::Drain { lost: vec![range(), open_range()] }),
        ("pin", CutStep::Pin),
        ("confirm", CutStep::Confirm),
        ("record", CutStep::Record),
        ("chunk.first", chunk(None)),
        ("chunk.next", chunk(Some(key()))),
        ("keep", CutStep::Keep),
        ("release", CutStep::Release),
        (
            "locked_page_back",
            CutStep::LockedPageBack { rows_max: 3, bytes_max: 4, keys_only: true },
        ),
    ])
    .nest("read_point", read_point_steps(), |step| CutStep::ReadPoint(Box::new(step)));
    every_variant!(
        samples,
        CutStep,
        [Drain, Pin, Confirm, Record, Chunk, Keep, Release, ReadPoint, LockedPageBack]
    )
}

fn foreign_locks() -> Vec<ForeignLocks> {
    let id = TransactionId { session: 1, sequence: 2 };
    vec![ForeignLocks { id, anchor: key(), keys: keys(), ranges: vec![range()] }]
}

fn read_point_steps() -> Samples<ReadPointStep> {
    let (applied, rows_max, bytes_max) = (Index(3), 4, 5);
    let page =
        ReadPointStep::Page { applied, rows_max, bytes_max, reverse: true, keys_only: false };
    let samples = Samples::of([
        ("open", ReadPointStep::Open),
        ("prepare", ReadPointStep::Prepare),
        ("mark", ReadPointStep::Mark { born_ms: NOW_MS }),
        ("confirm", ReadPointStep::Confirm { applied, locks: foreign_locks() }),
        ("get", ReadPointStep::Get { applied, keys: keys(), keys_only: true }),
        ("page", page),
        ("keep", ReadPointStep::Keep(vec![(applied, 6)])),
        ("release", ReadPointStep::Release { applied: Some(applied) }),
    ]);
    every_variant!(samples, ReadPointStep, [Open, Prepare, Mark, Confirm, Get, Page, Keep, Release])
}

fn handover_queries() -> Samples<HandoverQuery> {
    let handover = || Box::new(handover(true));
    let samples = Samples::of([
        ("state", HandoverQuery::State),
        ("middle", HandoverQuery::Middle),
        ("piece", HandoverQuery::Piece { handover: handover(), range: open_range(), bytes_max: 3 }),
        ("pages", HandoverQuery::Pages { handover: handover(), first: key(), bytes_max: 4 }),
        ("changed", HandoverQuery::Changed { first: key(), since: 5, bytes_max: 6 }),
        ("summary", HandoverQuery::Summary { checkpoints: true }),
        ("halves", HandoverQuery::Halves),
    ]);
    every_variant!(samples, HandoverQuery, [State, Middle, Piece, Pages, Changed, Summary, Halves])
}

fn wait_steps() -> Samples<WaitStep> {
    let samples = Samples::of([
        ("arrive", WaitStep::Arrive),
        ("stay", WaitStep::Stay { ticket: 5, tried: 6, waits: false }),
        ("stay.waiting", WaitStep::Stay { ticket: 5, tried: 6, waits: true }),
        ("leave", WaitStep::Leave),
    ]);
    every_variant!(samples, WaitStep, [Arrive, Stay, Leave])
}

fn reads() -> Samples<Operation> {
    let (rows_max, bytes_max) = (7, 8);
    let within = |keys_only| Operation::GetWithin { keys: keys(), bytes_max, keys_only };
    let marked = |keys_only| Operation::GetMarked { keys: keys(), bytes_max, keys_only };
    let locked =
        |keys_only| Operation::LockedPage { range: range(), rows_max, bytes_max, keys_only };
    let page = |reverse, keys_only| Operation::Page {
        range: range(),
        rows_max,
        bytes_max,
        reverse,
        keys_only,
    };
    let unstarted = Box::new(Seen::unstarted(range(), flotilla_shard::WatchKind::Keys));
    let mut seen = Seen::new(range(), 9);
    seen.raise(&KeyRange::new("middle", None), 10);
    Samples::of([
        ("get", Operation::Get { key: key() }),
        ("get_many", Operation::GetMany { keys: keys() }),
        ("get_within", within(false)),
        ("get_within.keys_only", within(true)),
        ("get_marked", marked(false)),
        ("get_marked.keys_only", marked(true)),
        ("locked_page", locked(false)),
        ("locked_page.keys_only", locked(true)),
        ("watch", Operation::Watch { keys: keys() }),
        ("page.reverse", page(true, false)),
        ("page.keys_only", page(false, true)),
        ("count_slice", Operation::count_slice(range())),
        ("count", Operation::Count { range: range() }),
        ("has_keys", Operation::HasKeys { range: range() }),
        ("restoring", Operation::Restoring { range: range() }),
        ("changes.keys", Operation::Changes { seen: unstarted, bytes_max: 11, wait_ms: 12 }),
        ("changes", Operation::Changes { seen: Box::new(seen), bytes_max: 11, wait_ms: 12 }),
    ])
}

fn operations() -> Samples<Operation> {
    let wait =
        |step| Wait { waiter: VERSION, keys: keys(), queue: "queue".into(), takes: 13, step };
    let samples = reads()
        .nest("backup", backup_steps(), |step| Operation::Cut {
            cut: VERSION,
            range: range(),
            step,
        })
        .nest("handover", handover_queries(), Operation::Handover)
        .nest("wait", wait_steps(), |step| Operation::Wait(Box::new(wait(step))))
        .nest("write", writes(), Operation::Write);
    every_variant!(
        samples,
        Operation,
        [
            Write, Get, GetMany, GetWithin, GetMarked, LockedPage, Watch, Page, Count, Cut,
            HasKeys, Restoring, Handover, Changes, Wait,
        ]
    )
}

fn entries() -> Samples<Option<Entry>> {
    Samples::of([
        ("absent", None),
        ("lasting", Some(Entry { expires_at_ms: None, left_ms: None, ..entry() })),
        ("expiring", Some(Entry { left_ms: None, ..entry() })),
    ])
    .nest("time_left", kinds(), |kind| Some(Entry { kind, ..entry() }))
}

fn backup_answers() -> Samples<CutAnswer> {
    let chunk = |last| PinnedChunk { last, older: 1, digest: VERSION, rows: "rows".into() };
    let pinned = PinnedShard { node: NodeId(2), version: 3, keys_estimate: 4 };
    let moment = ShardMoment {
        node: NodeId(2),
        group: GroupId(3),
        range: range(),
        applied: Index(4),
        locks: foreign_locks(),
    };
    let samples = Samples::of([
        ("pinned", CutAnswer::Pinned(pinned)),
        ("done", CutAnswer::Done),
        ("record", CutAnswer::Record("record".into())),
        ("chunk", CutAnswer::Chunk(chunk(Some(key())))),
        ("chunk.last", CutAnswer::Chunk(chunk(None))),
        ("over", CutAnswer::Over),
        ("moment", CutAnswer::Moment(Box::new(moment))),
        ("owed", CutAnswer::Owed(vec![(key(), Some(entry())), (key(), None)])),
    ]);
    every_variant!(samples, CutAnswer, [Pinned, Done, Record, Chunk, Over, Moment, Owed])
}

fn handover_answers() -> Samples<HandoverAnswer> {
    let roles = Samples::of([
        ("idle", HandoverRole::Idle),
        ("giving", HandoverRole::Giving(Box::new(handover(true)))),
        ("taking", HandoverRole::Taking(Box::new(handover(false)))),
        ("ended", HandoverRole::Ended),
    ]);
    let roles = every_variant!(roles, HandoverRole, [Idle, Giving, Taking, Ended]);
    let state = |role, [has_room, is_pinned, is_restoring]: [bool; 3]| {
        HandoverAnswer::State(Box::new(HandoverState {
            report: ShardReport { descriptor: descriptor(), members: members() },
            role,
            keys_estimate: 5,
            rows_version: 6,
            has_room,
            is_pinned,
            is_restoring,
        }))
    };
    let (pages, unchanged) = (numbered_pages(), vec![38]);
    let changed = ChangedPages {
        conf_version: 1,
        head_version: 2,
        last_page: 40,
        pages,
        unchanged,
        next: Some(39),
    };
    let samples = Samples::of([
        ("state.pinned", state(HandoverRole::Idle, [false, true, false])),
        ("state.restoring", state(HandoverRole::Idle, [false, false, true])),
        ("middle", HandoverAnswer::Middle(Some(key()))),
        ("middle.none", HandoverAnswer::Middle(None)),
        ("piece", HandoverAnswer::Piece(Some(Box::new(piece())))),
        ("piece.none", HandoverAnswer::Piece(None)),
        ("changed", HandoverAnswer::Changed(Some(Box::new(changed)))),
        ("changed.none", HandoverAnswer::Changed(None)),
        ("halves", HandoverAnswer::Halves { middle: Some(key()), bytes: 40 }),
    ])
    .nest("summary", gift_states(), summary)
    .nest("state", roles, |role| state(role, [true, false, false]));
    every_variant!(samples, HandoverAnswer, [State, Middle, Piece, Changed, Summary, Halves])
}

fn gift_states() -> Samples<GiftState> {
    let samples = Samples::of([
        ("none", GiftState::None),
        ("expected", GiftState::Expected),
        ("declined", GiftState::Declined),
        ("adopted", GiftState::Adopted(Index(41))),
    ]);
    every_variant!(samples, GiftState, [None, Expected, Declined, Adopted])
}

fn summary(gift: GiftState) -> HandoverAnswer {
    HandoverAnswer::Summary(Box::new(HandoverSummary {
        format: 20,
        bytes: 42,
        clock_ms: 43,
        ahead_ms: -44,
        is_merging: gift == GiftState::None,
        may_have_pages: gift == GiftState::Expected,
        gift,
        are_members_ready: gift != GiftState::None,
        is_sweeping: gift == GiftState::Declined,
    }))
}

fn changes() -> Samples<Changes> {
    let happened = Samples::of([
        ("put", Happened::Put(key(), entry())),
        ("deleted", Happened::Deleted(key())),
        ("cleared", Happened::Cleared(range())),
    ]);
    let happened = every_variant!(happened, Happened, [Put, Deleted, Cleared]);
    let next =
        |what| Changes::Next { changes: vec![KeyChange { version: 7, what }], through: None };
    let samples = Samples::of([
        ("gone", Changes::Gone),
        ("through", Changes::Next { changes: Vec::new(), through: Some(VERSION) }),
    ])
    .nest("next", happened, next);
    every_variant!(samples, Changes, [Next, Gone])
}

fn restores() -> Samples<Restores> {
    let restoring = |last, complete| {
        Some(Restoring { restore: 8, backup: VERSION, range: range(), rows: 9, last, complete })
    };
    Samples::of([
        ("none", None),
        ("loading", restoring(Some(key()), None)),
        ("complete", restoring(None, Some(NOW_MS))),
    ])
    .map(|current| Restores { latest: 10, opened: 11, current })
}

fn answers() -> Samples<Answer> {
    let values = || vec![Some(entry()), None];
    let marks = Marks { group: GroupId(12), version: 13, written_at: 14 };
    let turn = Some(Turn { key: 15, number: 16 });
    let samples = Samples::of([
        ("values", Answer::Values(values())),
        ("marked", Answer::Marked { values: values(), marks }),
        ("page", Answer::Page { rows: vec![(key(), entry())], rest: Some(range()) }),
        ("page.last", Answer::Page { rows: Vec::new(), rest: None }),
        ("counted", Answer::counted(3, Some(range()))),
        ("count", Answer::Count(VERSION)),
        ("has_keys", Answer::HasKeys(true)),
        ("has_keys.none", Answer::HasKeys(false)),
        ("standing", Answer::Standing(Standing { ticket: 17, turn: None })),
        ("standing.turn", Answer::Standing(Standing { ticket: 17, turn })),
    ])
    .nest("value", entries(), Answer::Value)
    .nest("backup", backup_answers(), Answer::Cut)
    .nest("restoring", restores(), |it| Answer::Restoring { format: 19, restores: Box::new(it) })
    .nest("handover", handover_answers(), Answer::Handover)
    .nest("changes", changes(), Answer::Changes)
    .nest("written", outcomes(), Answer::Written);
    every_variant!(
        samples,
        Answer,
        [
            Written, Value, Values, Marked, Page, Count, Cut, HasKeys, Restoring, Handover,
            Changes, Standing
        ]
    )
}

fn refusals() -> Samples<Refusal> {
    let descriptors = vec![descriptor(), Descriptor { range: open_range(), ..descriptor() }];
    let samples = Samples::of([
        ("not_leader", Refusal::NotLeader { leader: Some(NodeId(1)) }),
        ("not_leader.unknown", Refusal::NotLeader { leader: None }),
        ("epoch_mismatch", Refusal::EpochMismatch { descriptors }),
        ("group_not_found", Refusal::GroupNotFound),
        ("out_of_range", Refusal::OutOfRange { descriptor: descriptor() }),
        ("busy", Refusal::Busy { retry_after: Duration::new(2, 3) }),
        ("timeout", Refusal::Timeout { maybe_committed: false }),
        ("timeout.maybe_committed", Refusal::Timeout { maybe_committed: true }),
        ("too_large", Refusal::TooLarge { bytes: 5, bytes_max: 4 }),
        ("storage", Refusal::Storage("failed".to_owned())),
        ("corrupt", Refusal::Corrupt("damaged".to_owned())),
        ("suspect", Refusal::Suspect),
        ("shutdown", Refusal::Shutdown),
        ("disk_full", Refusal::DiskFull),
        ("damaged", Refusal::Damaged),
        ("restoring", Refusal::Restoring),
        ("locked", Refusal::Locked),
    ]);
    every_variant!(
        samples,
        Refusal,
        [
            NotLeader,
            EpochMismatch,
            GroupNotFound,
            OutOfRange,
            Busy,
            Timeout,
            TooLarge,
            Storage,
            Corrupt,
            Suspect,
            Shutdown,
            DiskFull,
            Damaged,
            Restoring,
            Locked,
        ]
    )
}

#[test]
fn operations_and_results_keep_their_bytes() {
    let results = Samples::of([]).nest("answer", answers(), Ok).nest("refusal", refusals(), Err);
    check("requests", |file| {
        let (encode, decode) = (written(Operation::encode), whole(Operation::decode));
        file.codec("operation", operations(), encode, decode).tag_at(0);
        file.codec("result", results, written(encode_result), whole(decode_result)).tag_at(0);
    });
}

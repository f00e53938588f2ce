//! The router drives a handover between two scripted shards.

use crate::route::world::{World, late};
use bytes::Bytes;
use flotilla_router::cluster::handover::HandoverError;
use flotilla_shard::pages::{self, HAS_PAGES, PageId};
use flotilla_shard::{
    Answer, Descriptor, FORMAT_20, GiftState, HandedPiece, Handover, HandoverAnswer,
    HandoverOutcome, HandoverQuery, HandoverRole, HandoverState, HandoverStep, HandoverSummary,
    KeyRange, Kind, Members, Operation, Request, Row, ShardReport, Write, WriteOutcome,
};
use flotilla_testkit::DEADLINE;
use tokio::sync::mpsc;

/// The number of pages of the collection. Each moves in a piece of its own.
const PAGES: u64 = 3;

/// The time by which the giver's clock advances while one page is copied.
const PAGE_MS: u64 = 10_000;

/// A giver that has given away a large collection, and a taker that expects it.
struct Shards {
    handover: Handover,
    taker: Descriptor,
    /// The giver's clock.
    clock_ms: u64,
    /// Gets each piece that the taker is sent.
    taken: mpsc::UnboundedSender<HandedPiece>,
}

impl Shards {
    fn serve(&mut self, request: &Request) -> Answer {
        let answer = match &request.operation {
            Operation::Handover(HandoverQuery::State) => {
                HandoverAnswer::State(Box::new(self.state(request.group == self.taker.group)))
            }
            Operation::Handover(HandoverQuery::Piece { range, .. }) => {
                self.piece(range.clone(), Some(("queue".into(), Kind::List)))
            }
            Operation::Handover(HandoverQuery::Pages { first, .. }) => {
                let exists = PageId::of(first).unwrap().page < PAGES;
                self.piece(KeyRange::empty(), exists.then(|| (first.clone(), Kind::String)))
            }
            Operation::Write(Write::Handover(step)) => {
                let HandoverStep::Take(_, piece) = &**step else { panic!("{step:?}") };
                self.clock_ms += PAGE_MS;
                let _ = self.taken.send(piece.clone());
                return Answer::Written(WriteOutcome::Handover(HandoverOutcome::Done));
            }
            _ => return Answer::Value(None),
        };
        Answer::Handover(answer)
    }

    fn state(&self, of_taker: bool) -> HandoverState {
        let handover = Box::new(self.handover.clone());
        let (descriptor, role) = match of_taker {
            true => (self.taker.clone(), HandoverRole::Taking(handover)),
            false => {
                let giver = Descriptor { range: KeyRange::empty(), ..handover.giver.clone() };
                (giver, HandoverRole::Giving(handover))
            }
        };
        let members = Members::of_voters(descriptor.replicas.clone());
        HandoverState {
            report: ShardReport { descriptor, members },
            role,
            keys_estimate: 0,
            rows_version: 1,
            has_room: true,
            is_pinned: false,
            is_restoring: false,
        }
    }

    fn piece(&self, range: KeyRange, row: Option<(Bytes, Kind)>) -> HandoverAnswer {
        let row = row.map(|(key, kind)| {
            let value = Bytes::from(vec![HAS_PAGES; 17]);
            (key, Row { value, version: 1, expires_at_ms: None, flags: kind as u8 })
        });
        HandoverAnswer::Piece(Some(Box::new(HandedPiece {
            range,
            rows: row.into_iter().collect(),
            sessions: Bytes::new(),
            rows_version: 1,
            range_version: 1,
            latest_restore: 0,
            clock_ms: self.clock_ms,
            ahead_ms: 0,
        })))
    }
}

/// The taker adds the age of a piece's clock to the expiry times in it.
#[tokio::test]
async fn the_head_of_a_collection_carries_the_clock_from_after_the_copy_of_its_pages() {
    let (world, (taken, mut pieces)) = (World::new(&["m"]), mpsc::unbounded_channel());
    {
        let mut shared = world.shared.lock();
        let [taker, giver] = <[Descriptor; 2]>::try_from(shared.descriptors.clone()).unwrap();
        let range = giver.range.clone();
        let handover = Handover { giver, taker: taker.group, range, is_downward: false };
        shared.takers.push(taker.clone());
        let mut shards = Shards { handover, taker, clock_ms: 0, taken };
        shared.script = Some(Box::new(move |request| shards.serve(request)));
    }
    let mut next = async || tokio::time::timeout(DEADLINE, pieces.recv()).await.unwrap().unwrap();
    for _ in 0..PAGES {
        assert!(pages::is_name(&next().await.rows[0].0));
    }
    let head = next().await;
    assert!(head.lacks_pages().is_some());
    assert_eq!(head.clock_ms, PAGES * PAGE_MS);
}

/// Orders a split by size of a half that stores 8 GiB with the pages of the other one, and has
/// `live` GiB. The order is `age` range versions old. Returns the number of scans before the refusal.
async fn scans_before_refusal(is_sweeping: bool, live: u64, age: u64) -> usize {
    let world = World::new(&[]);
    let descriptor = world.shared.lock().descriptors[0].clone();
    let version = descriptor.epoch.version - age;
    let (group, members) = (descriptor.group, Members::of_voters(descriptor.replicas.clone()));
    let state = HandoverState {
        report: ShardReport { descriptor, members },
        role: HandoverRole::Idle,
        keys_estimate: 0,
        rows_version: 1,
        has_room: true,
        is_pinned: false,
        is_restoring: false,
    };
    let summary = HandoverSummary {
        format: FORMAT_20,
        bytes: 8 << 30,
        clock_ms: 0,
        ahead_ms: 0,
        is_merging: false,
        may_have_pages: true,
        gift: GiftState::None,
        are_members_ready: true,
        is_sweeping,
    };
    world.shared.lock().script = Some(Box::new(move |request| {
        let Operation::Handover(query) = &request.operation else { return Answer::Value(None) };
        Answer::Handover(match query {
            HandoverQuery::State => HandoverAnswer::State(Box::new(state.clone())),
            HandoverQuery::Summary { .. } => HandoverAnswer::Summary(Box::new(summary.clone())),
            _ => HandoverAnswer::Halves { middle: Some("m".into()), bytes: live << 30 },
        })
    }));
    world.router(1).cluster().note_risen(FORMAT_20);
    let result = world.router(1).split_large(group, version, late()).await;
    let refusal =
        if age > 0 { HandoverError::Busy(group) } else { HandoverError::Shrinking(group) };
    assert_eq!(result, Err(refusal));
    let scan = Operation::Handover(HandoverQuery::Halves);
    world.shared.lock().seen.iter().filter(|seen| seen.operation == scan).count()
}

#[tokio::test]
async fn a_half_is_neither_scanned_nor_split_again_while_it_sweeps() {
    assert_eq!(scans_before_refusal(true, 6, 0).await, 0);
}

#[tokio::test]
async fn a_half_of_mostly_pages_is_not_split_again_while_its_size_lags_behind_the_sweep() {
    assert!(scans_before_refusal(false, 4, 0).await > 0);
}

#[tokio::test]
async fn an_order_from_before_the_last_split_is_refused() {
    assert_eq!(scans_before_refusal(false, 8, 1).await, 0);
}

//! Programs that embed a node: they take read points, run optimistic transactions and call a
//! procedure, as the engine does through its router.
//!
//! * `table`: the rows that only these programs use, and the history of that use.
//! * `transaction`: optimistic transactions. `procedure`: calls.
//! * `cart`: transactions on rows that expire together.
//! * `workload`: the random choices of simulated runs. Scenes make their own.
//!
//! An operation returns `None` if a fault has ended it.
//!
//! What is absent: the rule for the history ([`crate::judge::serializable`]).

pub mod cart;
pub mod procedure;
pub mod table;
pub mod transaction;
pub mod workload;

use std::ops::Range;
use std::time::{Duration, Instant};

use flotilla_router::route::read_point::{ReadPoint, ReadPointError};
use flotilla_router::{PageOptions, RouteError, Router};
use flotilla_shard::KeyRange;

use self::table::{History, keys_of, range_of, rows_in, value_of};
use crate::judge::serializable::Transaction;

/// Pages are short, so that a scan needs several in one shard.
const PAGE: PageOptions =
    PageOptions { rows_max: 2, bytes_max: 1 << 20, reverse: false, keys_only: false };

/// A program on one node.
#[derive(Clone)]
pub struct Program {
    /// The node's router.
    pub router: Router,
    /// The history that all programs share.
    pub history: History,
    /// The deadline of all its operations.
    pub deadline: Instant,
}

/// What a program reads at a read point.
#[derive(Clone, Debug, Default)]
pub struct Reads {
    /// The rows that it reads by key.
    pub rows: Vec<usize>,
    /// The rows that it scans.
    pub span: Range<usize>,
    /// The direction of the scan.
    pub reverse: bool,
    /// How long it waits before it reads, while the rows change and move.
    pub pause: Duration,
}

impl Reads {
    /// Reads of `rows` by key, at once.
    pub fn of(rows: &[usize]) -> Reads {
        Reads { rows: rows.to_vec(), ..Reads::default() }
    }
}

impl Program {
    /// Takes a read point, and reads at it.
    pub async fn snapshot(self, reads: Reads) -> Option<()> {
        let Reads { rows, span, reverse, pause } = reads;
        let (keys, mut rest) = (keys_of(&rows), range_of(&span));
        let called = self.history.now();
        let point =
            self.read_point(keys.iter().map(KeyRange::only).chain(rest.clone()).collect()).await?;
        let returned = Some(self.history.now());
        self.pause(pause).await?;
        let found = self.at_point(point.get_many(keys, self.deadline).await)?;
        let values = found.iter().map(|entry| entry.as_ref().map(value_of));
        let mut reads: Vec<_> = rows.into_iter().zip(values).collect();
        while let Some(range) = rest {
            let page = point.page(range.clone(), PageOptions { reverse, ..PAGE }, self.deadline);
            let page = self.at_point(page.await)?;
            reads.extend(rows_in(&table::covered(range, &page, reverse), &page));
            rest = page.rest;
        }
        self.history.add(Transaction { called, returned, reads, writes: Vec::new() });
        self.history.count("read points of rows");
        Some(())
    }

    async fn read_point(&self, ranges: Vec<KeyRange>) -> Option<ReadPoint> {
        self.at_point(self.router.read_point(ranges, self.deadline).await)
    }

    async fn pause(&self, pause: Duration) -> Option<()> {
        self.router.environment().after(pause).await.ok()
    }

    fn at_point<T>(&self, result: Result<T, ReadPointError>) -> Option<T> {
        match result.inspect_err(|_| self.history.count("read points that failed")) {
            Ok(found) => Some(found),
            Err(ReadPointError::Over) => None,
            Err(ReadPointError::Route(error)) => unless_fault(Err(error)),
            Err(error) => panic!("no fault explains the end of a read point: {error:?}"),
        }
    }
}

/// The result of a request, whose error must be one that a fault explains.
#[track_caller]
fn unless_fault<T>(result: Result<T, RouteError>) -> Option<T> {
    let place = std::panic::Location::caller();
    assert!(!matches!(result, Err(RouteError::CrossShard)), "a shard border shows at {place}");
    result.ok()
}

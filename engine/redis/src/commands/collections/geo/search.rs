//! Finding the members in an area, and returning or storing them.

use super::grid::Place;
use super::query::{Form, Order, Query};
use super::texts::{write_distance, write_place};
use crate::call::{Run, RunError, RunResult};
use crate::commands::collections::sorted_sets::{ScoredMember, SortedSet};
use crate::commands::collections::sorter::{Element, Sorter};
use bytes::Bytes;
use std::cmp::Ordering;

/// A member in the area.
struct Hit {
    scored: ScoredMember,
    /// The distance from the center, in the client's unit.
    distance: f64,
}

impl Element for Hit {
    fn heap_bytes(&self) -> usize {
        self.scored.heap_bytes()
    }
}

pub fn search(run: &mut Run<'_>, form: Form) -> RunResult {
    let set = SortedSet::at_argument(run, form.source())?;
    let query = Query::read(run, form, &set)?;
    let hits = find(run, &set, &query)?;
    let Some(destination) = query.destination else { return write(run, &query, &hits) };
    let stored = |Hit { scored, distance }| match query.stores_distances {
        true => ScoredMember { score: distance, ..scored },
        false => scored,
    };
    let (key, members) = (run.key(destination)?, hits.into_iter().map(stored));
    let event = if form.is_search() { "geosearchstore" } else { "georadiusstore" };
    SortedSet::store(run, &key, members.len() as u64, members.map(Ok), event)
}

/// The members that the query returns, in their order.
fn find(run: &Run<'_>, set: &SortedSet<'_>, query: &Query) -> Result<Vec<Hit>, RunError> {
    let Some(area) = query.area() else { return Ok(Vec::new()) };
    let order = |one: &Hit, other: &Hit| match query.order {
        Some(Order::NearestFirst) => one.distance.total_cmp(&other.distance),
        Some(Order::FarthestFirst) => other.distance.total_cmp(&one.distance),
        None => Ordering::Equal,
    };
    let (mut hits, mut found) = (Sorter::new(run, query.count.unwrap_or(usize::MAX), order), 0);
    for cell in area.cells() {
        let scores = cell.scores();
        for scored in set.range(set.rank(scores.start, b"")?..set.rank(scores.end, b"")?, false) {
            run.check()?;
            let scored = scored?;
            let Some(meters) = area.meters_to(Place::of_score(scored.score)) else { continue };
            let scored = ScoredMember { member: Bytes::copy_from_slice(&scored.member), ..scored };
            hits.add(Hit { scored, distance: meters / area.unit })?;
            found += 1;
            if query.takes_any && query.count == Some(found) {
                return hits.finish();
            }
        }
    }
    hits.finish()
}

fn write(run: &mut Run<'_>, query: &Query, hits: &[Hit]) -> RunResult {
    run.replies().array(hits.len());
    for Hit { scored, distance } in hits {
        run.check()?;
        let mut replies = run.replies();
        if query.properties() > 0 {
            replies.array(1 + query.properties());
        }
        replies.bulk(&scored.member);
        if query.with_distance {
            write_distance(&mut replies, *distance);
        }
        if query.with_score {
            replies.integer(scored.score as i64);
        }
        if query.with_place {
            write_place(&mut replies, Place::of_score(scored.score));
        }
    }
    Ok(())
}

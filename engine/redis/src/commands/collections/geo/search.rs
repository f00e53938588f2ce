//! Finding the members in an area, and returning or storing them.

use super::grid::Place;
use super::query::{Form, Order, Query};
use super::texts::{write_distance, write_place};
use crate::call::{Run, RunError, RunResult};
use crate::commands::collections::sorted_sets::{ScoredMember, SortedSet};

/// A member in the area.
struct Hit {
    scored: ScoredMember,
    /// The distance from the center, in the client's unit.
    distance: f64,
}

pub fn search(run: &mut Run<'_>, form: Form) -> RunResult {
    let set = SortedSet::at_argument(run, form.source())?;
    let query = Query::read(run, form, &set)?;
    let mut hits = find(run, &set, &query)?;
    match query.order {
        Some(Order::NearestFirst) => hits.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Order::FarthestFirst) => hits.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    hits.truncate(query.count.unwrap_or(usize::MAX));
    let Some(destination) = query.destination else { return write(run, &query, &hits) };
    let stored = |Hit { scored, distance }| match query.stores_distances {
        true => ScoredMember { score: distance, ..scored },
        false => scored,
    };
    let (key, members) = (run.key(destination)?, hits.into_iter().map(stored).collect::<Vec<_>>());
    let event = if form.is_search() { "geosearchstore" } else { "georadiusstore" };
    SortedSet::store(run, &key, &members, event)
}

fn find(run: &Run<'_>, set: &SortedSet<'_>, query: &Query) -> Result<Vec<Hit>, RunError> {
    let mut hits = Vec::new();
    let Some(area) = query.area() else { return Ok(hits) };
    for cell in area.cells() {
        let scores = cell.scores();
        for scored in set.range(set.rank(scores.start, b"")?..set.rank(scores.end, b"")?, false) {
            run.check()?;
            let scored = scored?;
            let Some(meters) = area.meters_to(Place::of_score(scored.score)) else { continue };
            hits.push(Hit { scored, distance: meters / area.unit });
            if query.takes_any && query.count == Some(hits.len()) {
                return Ok(hits);
            }
        }
    }
    Ok(hits)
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

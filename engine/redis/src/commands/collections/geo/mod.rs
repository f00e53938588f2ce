//! Geospatial commands: sorted sets whose scores are places on the earth.
//!
//! | file | has |
//! | --- | --- |
//! | `grid`, `area` | the geometry |
//! | `texts`, `query` | arguments and replies |
//! | `search` | `GEOSEARCH`, `GEORADIUS` and their relatives |

mod area;
mod grid;
mod query;
mod search;
mod texts;

use super::sorted_sets::{AddOptions, SortedSet};
use crate::call::{Run, RunResult};
use crate::codec::Replies;
use crate::commands::command::{Command, ONE_KEY, TWO_KEYS, commands};
use crate::error::CommandError;
use grid::Place;
use query::Form;
use search::search;

const EACH: &str = "O(log N) for each member";
const NEAR: &str = "O(log N + M log M) for M members in and around the area";

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "geo" {
        "geoadd"               -5 [write denyoom]             ONE_KEY        Call(geoadd)  "3.2.0" EACH "Adds members with their places.";
        "geodist"              -4 [readonly]                  ONE_KEY        Call(geodist) "3.2.0" EACH "Returns the distance between two members.";
        "geohash"              -2 [readonly]                  ONE_KEY        Call(geohash) "3.2.0" EACH "Returns the places of members as geohashes.";
        "geopos"               -2 [readonly]                  ONE_KEY        Call(geopos)  "3.2.0" EACH "Returns the longitudes and latitudes of members.";
        "geosearch"            -7 [readonly]                  ONE_KEY        Call(|run| search(run, Form::Search))
            "6.2.0" NEAR "Returns the members in a circle or a box.";
        "geosearchstore"       -8 [write denyoom]             TWO_KEYS       Call(|run| search(run, Form::SearchStore))
            "6.2.0" NEAR "Stores the members in a circle or a box.";
        "georadius"            -6 [write denyoom movablekeys] ONE_KEY+Stored Call(|run| search(run, Form::Radius { may_store: true }))
            "3.2.0" NEAR "Returns or stores the members around a place.";
        "georadius_ro"         -6 [readonly]                  ONE_KEY        Call(|run| search(run, Form::Radius { may_store: false }))
            "3.2.10" NEAR "Returns the members around a place.";
        "georadiusbymember"    -5 [write denyoom movablekeys] ONE_KEY+Stored Call(|run| search(run, Form::RadiusByMember { may_store: true }))
            "3.2.0" NEAR "Returns or stores the members around a member.";
        "georadiusbymember_ro" -5 [readonly]                  ONE_KEY        Call(|run| search(run, Form::RadiusByMember { may_store: false }))
            "3.2.10" NEAR "Returns the members around a member.";
    }
};

fn geoadd(run: &mut Run<'_>) -> RunResult {
    let arguments = run.arguments;
    let (mut adding, mut first) = (AddOptions::default(), 2);
    loop {
        match first {
            at if run.is(at, "nx") => adding.only_new = true,
            at if run.is(at, "xx") => adding.only_existing = true,
            at if run.is(at, "ch") => adding.counts_changed = true,
            _ => break,
        }
        first += 1;
    }
    let rest = arguments.len() - first;
    if rest == 0 || !rest.is_multiple_of(3) || (adding.only_new && adding.only_existing) {
        return Err(CommandError::SYNTAX.into());
    }
    let mut members = Vec::with_capacity(rest / 3);
    for at in (first..arguments.len()).step_by(3) {
        members.push((texts::place(run, at)?.score(), arguments.get(at + 2)));
    }
    adding.add(run, &members)
}

fn geodist(run: &mut Run<'_>) -> RunResult {
    let unit = match run.arguments.len() {
        4 => 1.0,
        5 => texts::unit(run, 4)?,
        _ => return Err(CommandError::SYNTAX.into()),
    };
    let set = SortedSet::at_argument(run, 1)?;
    match set.score(run.arguments.get(2))?.zip(set.score(run.arguments.get(3))?) {
        Some((from, to)) => {
            let meters = Place::of_score(from).meters_to(Place::of_score(to));
            texts::write_distance(&mut run.replies(), meters / unit);
        }
        None => run.replies().null(),
    }
    Ok(())
}

fn geohash(run: &mut Run<'_>) -> RunResult {
    write_places(run, |replies, place| match place {
        Some(place) => replies.bulk(&place.geohash()),
        None => replies.null(),
    })
}

fn geopos(run: &mut Run<'_>) -> RunResult {
    write_places(run, |replies, place| match place {
        Some(place) => texts::write_place(replies, place),
        None => replies.null_array(),
    })
}

/// Replies with an element for each member that the arguments name.
fn write_places(run: &mut Run<'_>, write: fn(&mut Replies<'_>, Option<Place>)) -> RunResult {
    let (set, arguments) = (SortedSet::at_argument(run, 1)?, run.arguments);
    run.replies().array(arguments.len() - 2);
    for member in arguments.iter_from(2) {
        write(&mut run.replies(), set.score(member)?.map(Place::of_score));
        run.check()?;
    }
    Ok(())
}

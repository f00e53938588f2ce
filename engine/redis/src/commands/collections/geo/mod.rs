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

use super::sorted_sets::{Adding, SortedSet};
use crate::acl::MovableKeys;
use crate::call::{Done, Run};
use crate::codec::Replies;
use crate::commands::command::{Command, ONE_KEY, STORE, TWO_KEYS, at_leader};
use crate::error::CommandError;
use grid::Place;
use query::Form;
use search::search;

const LOOK: &[&str] = &["readonly"];
const MAY_STORE: &[&str] = &["write", "denyoom", "movablekeys"];
const READS: &[&str] = &["@read", "@geo", "@slow"];
const WRITES: &[&str] = &["@write", "@geo", "@slow"];

const EACH: &str = "O(log N) for each member";
const NEAR: &str = "O(log N + M log M) for M members in and around the area";

pub const COMMANDS: &[Command] = &[
    at_leader("geoadd", -5, STORE, ONE_KEY, WRITES, geoadd).documented(
        "geo",
        "3.2.0",
        EACH,
        "Adds members with their places.",
    ),
    at_leader("geodist", -4, LOOK, ONE_KEY, READS, geodist).documented(
        "geo",
        "3.2.0",
        EACH,
        "Returns the distance between two members.",
    ),
    at_leader("geohash", -2, LOOK, ONE_KEY, READS, geohash).documented(
        "geo",
        "3.2.0",
        EACH,
        "Returns the places of members as geohashes.",
    ),
    at_leader("geopos", -2, LOOK, ONE_KEY, READS, geopos).documented(
        "geo",
        "3.2.0",
        EACH,
        "Returns the longitudes and latitudes of members.",
    ),
    at_leader("geosearch", -7, LOOK, ONE_KEY, READS, |run| search(run, Form::Search)).documented(
        "geo",
        "6.2.0",
        NEAR,
        "Returns the members in a circle or a box.",
    ),
    at_leader("geosearchstore", -8, STORE, TWO_KEYS, WRITES, |run| search(run, Form::SearchStore))
        .documented("geo", "6.2.0", NEAR, "Stores the members in a circle or a box."),
    at_leader("georadius", -6, MAY_STORE, ONE_KEY, WRITES, |run| {
        search(run, Form::Radius { may_store: true })
    })
    .with_keys(MovableKeys::Stored)
    .documented("geo", "3.2.0", NEAR, "Returns or stores the members around a place."),
    at_leader("georadius_ro", -6, LOOK, ONE_KEY, READS, |run| {
        search(run, Form::Radius { may_store: false })
    })
    .documented("geo", "3.2.10", NEAR, "Returns the members around a place."),
    at_leader("georadiusbymember", -5, MAY_STORE, ONE_KEY, WRITES, |run| {
        search(run, Form::RadiusByMember { may_store: true })
    })
    .with_keys(MovableKeys::Stored)
    .documented("geo", "3.2.0", NEAR, "Returns or stores the members around a member."),
    at_leader("georadiusbymember_ro", -5, LOOK, ONE_KEY, READS, |run| {
        search(run, Form::RadiusByMember { may_store: false })
    })
    .documented("geo", "3.2.10", NEAR, "Returns the members around a member."),
];

fn geoadd(run: &mut Run<'_>) -> Done {
    let arguments = run.arguments;
    let (mut adding, mut first) = (Adding::default(), 2);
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

fn geodist(run: &mut Run<'_>) -> Done {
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

fn geohash(run: &mut Run<'_>) -> Done {
    write_places(run, |replies, place| match place {
        Some(place) => replies.bulk(&place.geohash()),
        None => replies.null(),
    })
}

fn geopos(run: &mut Run<'_>) -> Done {
    write_places(run, |replies, place| match place {
        Some(place) => texts::write_place(replies, place),
        None => replies.null_array(),
    })
}

/// Replies with an element for each member that the arguments name.
fn write_places(run: &mut Run<'_>, write: fn(&mut Replies<'_>, Option<Place>)) -> Done {
    let (set, arguments) = (SortedSet::at_argument(run, 1)?, run.arguments);
    run.replies().array(arguments.len() - 2);
    for member in arguments.iter_from(2) {
        write(&mut run.replies(), set.score(member)?.map(Place::of_score));
        run.check()?;
    }
    Ok(())
}

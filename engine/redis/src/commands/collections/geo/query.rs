//! The arguments of `GEOSEARCH`, `GEORADIUS` and their relatives.

use super::area::{Area, Shape};
use super::grid::Place;
use super::texts;
use crate::call::{Run, RunError};
use crate::commands::collections::sorted_sets::SortedSet;
use crate::error::CommandError;

const NO_MEMBER: CommandError = CommandError::fixed("ERR could not decode requested zset member");
const NO_COUNT: CommandError = CommandError::fixed("ERR COUNT must be > 0");
const ANY_WITHOUT_COUNT: CommandError =
    CommandError::fixed("ERR the ANY argument requires COUNT argument");

/// The commands that search.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Radius { may_store: bool },
    RadiusByMember { may_store: bool },
    Search,
    SearchStore,
}

impl Form {
    /// The argument index of the key that is searched.
    pub fn source(self) -> usize {
        if self == Form::SearchStore { 2 } else { 1 }
    }

    /// True if the area is given by options.
    pub fn is_search(self) -> bool {
        matches!(self, Form::Search | Form::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(self, Form::Radius { may_store: true } | Form::RadiusByMember { may_store: true })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    NearestFirst,
    FarthestFirst,
}

/// The parsed arguments of a geo search.
#[derive(Default)]
pub struct Query {
    center: Option<Place>,
    is_around_member: bool,
    /// The shape of the area, and the length of its unit in meters.
    shape: Option<(Shape, f64)>,
    pub with_distance: bool,
    pub with_score: bool,
    pub with_place: bool,
    pub order: Option<Order>,
    pub count: Option<usize>,
    /// `ANY`: the search ends as soon as it has found `count` members.
    pub takes_any: bool,
    /// The argument index of the key in which the results are stored.
    pub destination: Option<usize>,
    pub stores_distances: bool,
}

impl Query {
    pub fn read(run: &Run<'_>, form: Form, set: &SortedSet<'_>) -> Result<Query, RunError> {
        let mut query = Query::default();
        let mut at = match form {
            Form::Radius { .. } => {
                query.center = Some(texts::place(run, 2)?);
                query.shape = Some(texts::circle(run, 4)?);
                6
            }
            // Redis checks neither the member nor the radius if the key does not exist.
            Form::RadiusByMember { .. } if set.is_empty() => 5,
            Form::RadiusByMember { .. } => {
                query.center = Some(place_of_member(run, 2, set)?);
                query.shape = Some(texts::circle(run, 3)?);
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.destination = Some(1);
                3
            }
        };
        while at < run.arguments.len() {
            let values = match query.read_option(run, at, form)? {
                Some(values) => values,
                None if form.is_search() => query.read_area(run, at, set)?,
                None => return Err(CommandError::SYNTAX.into()),
            };
            at += 1 + values;
        }
        query.check(run, form)?;
        if query.count.is_some() && !query.takes_any {
            query.order.get_or_insert(Order::NearestFirst);
        }
        Ok(query)
    }

    /// The area to search. May be `None` if the sorted set is empty.
    pub fn area(&self) -> Option<Area> {
        let (center, (shape, unit)) = self.center.zip(self.shape)?;
        Some(Area { center, shape, unit })
    }

    /// The number of properties that are returned with each member.
    pub fn properties(&self) -> usize {
        [self.with_distance, self.with_score, self.with_place].into_iter().map(usize::from).sum()
    }

    /// Reads an option about the results, if one is at `at`; returns the number of its values.
    fn read_option(
        &mut self,
        run: &Run<'_>,
        at: usize,
        form: Form,
    ) -> Result<Option<usize>, RunError> {
        let has_value = at + 1 < run.arguments.len();
        let is = |word| run.is(at, word);
        if is("count") && has_value {
            let count = usize::try_from(run.integer(at + 1)?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or(NO_COUNT)?);
            return Ok(Some(1));
        }
        if (is("store") || is("storedist")) && has_value && form.may_store() {
            (self.destination, self.stores_distances) = (Some(at + 1), is("storedist"));
            return Ok(Some(1));
        }
        match form {
            _ if is("withdist") => self.with_distance = true,
            _ if is("withhash") => self.with_score = true,
            _ if is("withcoord") => self.with_place = true,
            _ if is("any") => self.takes_any = true,
            _ if is("asc") => self.order = Some(Order::NearestFirst),
            _ if is("desc") => self.order = Some(Order::FarthestFirst),
            Form::SearchStore if is("storedist") => self.stores_distances = true,
            _ => return Ok(None),
        }
        Ok(Some(0))
    }

    /// Parses the option at `at` that gives the center or the shape; returns the number of its
    /// values. An option may be repeated, but not mixed with its alternative.
    fn read_area(
        &mut self,
        run: &Run<'_>,
        at: usize,
        set: &SortedSet<'_>,
    ) -> Result<usize, RunError> {
        let is = |word, values: usize| run.is(at, word) && at + values < run.arguments.len();
        if is("frommember", 1) && (self.center.is_none() || self.is_around_member) {
            let center =
                if set.is_empty() { Place::default() } else { place_of_member(run, at + 1, set)? };
            (self.center, self.is_around_member) = (Some(center), true);
            Ok(1)
        } else if is("fromlonlat", 2) && !self.is_around_member {
            self.center = Some(texts::place(run, at + 1)?);
            Ok(2)
        } else if is("byradius", 2) && !matches!(self.shape, Some((Shape::Box { .. }, _))) {
            self.shape = Some(texts::circle(run, at + 1)?);
            Ok(2)
        } else if is("bybox", 3) && !matches!(self.shape, Some((Shape::Circle { .. }, _))) {
            self.shape = Some(texts::rectangle(run, at + 1)?);
            Ok(3)
        } else {
            Err(CommandError::SYNTAX.into())
        }
    }

    /// Checks that the options fit together.
    fn check(&self, run: &Run<'_>, form: Form) -> Result<(), CommandError> {
        let lacks = |options: &str| {
            let name = String::from_utf8_lossy(run.arguments.get(0));
            CommandError::request(format!(
                "ERR exactly one of {options} can be specified for {name}"
            ))
        };
        if self.destination.is_some() && self.properties() > 0 {
            let what =
                if form.is_search() { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            Err(CommandError::request(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )))
        } else if form.is_search() && self.center.is_none() {
            Err(lacks("FROMMEMBER or FROMLONLAT"))
        } else if form.is_search() && self.shape.is_none() {
            Err(lacks("BYRADIUS and BYBOX"))
        } else if self.takes_any && self.count.is_none() {
            Err(ANY_WITHOUT_COUNT)
        } else {
            Ok(())
        }
    }
}

fn place_of_member(run: &Run<'_>, at: usize, set: &SortedSet<'_>) -> Result<Place, RunError> {
    Ok(Place::of_score(set.score(run.arguments.get(at))?.ok_or(NO_MEMBER)?))
}

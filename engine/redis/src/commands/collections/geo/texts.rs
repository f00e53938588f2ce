//! Places, lengths and units in arguments and in replies.

use super::area::Shape;
use super::grid::Place;
use crate::call::Run;
use crate::codec::Replies;
use crate::commands::numbers::parse_double;
use crate::error::CommandError;

const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
const NO_UNIT: CommandError =
    CommandError::fixed("ERR unsupported unit provided. please use M, KM, FT, MI");

/// Reads a longitude and a latitude.
pub fn place(run: &Run<'_>, at: usize) -> Result<Place, CommandError> {
    let degrees = |at| parse_double(run.arguments.get(at)).ok_or(CommandError::NOT_A_FLOAT);
    let (longitude, latitude) = (degrees(at)?, degrees(at + 1)?);
    let place = Place { longitude, latitude };
    if !place.is_on_grid() {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError::request(text));
    }
    Ok(place)
}

/// Parses a unit and returns its length in meters.
pub fn unit(run: &Run<'_>, at: usize) -> Result<f64, CommandError> {
    UNITS.iter().find(|(name, _)| run.is(at, name)).map(|(_, meters)| *meters).ok_or(NO_UNIT)
}

/// Reads a radius and its unit.
pub fn circle(run: &Run<'_>, at: usize) -> Result<(Shape, f64), CommandError> {
    let radius = length(run, at, "radius")?;
    if radius < 0.0 {
        return Err(CommandError::fixed("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, unit(run, at + 1)?))
}

/// Reads a width, a height and their unit.
pub fn rectangle(run: &Run<'_>, at: usize) -> Result<(Shape, f64), CommandError> {
    let (width, height) = (length(run, at, "width")?, length(run, at + 1, "height")?);
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::fixed("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box { width, height }, unit(run, at + 2)?))
}

fn length(run: &Run<'_>, at: usize, name: &str) -> Result<f64, CommandError> {
    let number = parse_double(run.arguments.get(at));
    number.ok_or_else(|| CommandError::request(format!("ERR need numeric {name}")))
}

/// Writes a distance with four decimals, as a string in both protocols.
pub fn write_distance(replies: &mut Replies<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    replies.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

/// Writes a longitude and a latitude with up to 17 decimals.
pub fn write_place(replies: &mut Replies<'_>, place: Place) {
    replies.array(2);
    for degrees in [place.longitude, place.latitude] {
        replies.double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

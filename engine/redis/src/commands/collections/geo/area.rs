//! Circles and boxes: which places they contain, and which cells have to be read for them.
//!
//! The cells and their order are those that Redis reads, since they decide the order of results that
//! are not sorted, and which ones `ANY` returns.

use super::grid::{Cell, EARTH_RADIUS_METERS, FINEST, Place};
use std::ops::Range;

/// Half of the equator in the Mercator projection.
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

/// A cell and its neighbours, as columns to the east and rows to the north.
const NEIGHBOURS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The shape of a search area. Lengths are in the area's unit.
#[derive(Clone, Copy)]
pub enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// Where a command searches.
#[derive(Clone, Copy)]
pub struct Area {
    pub center: Place,
    pub shape: Shape,
    /// The length of the client's unit in meters.
    pub unit: f64,
}

impl Area {
    /// The distance in meters from the center to `place`; `None` if `place` is outside the area.
    pub fn meters_to(&self, place: Place) -> Option<f64> {
        let meters = self.center.meters_to(place);
        let (east, north) = self.reach();
        let is_inside = match self.shape {
            Shape::Circle { .. } => meters <= north,
            Shape::Box { .. } => {
                let abreast = Place { longitude: self.center.longitude, ..place };
                place.meters_north_or_south(self.center) <= north
                    && place.meters_to(abreast) <= east
            }
        };
        is_inside.then_some(meters)
    }

    /// Up to nine distinct grid cells that cover the area.
    pub fn cells(&self) -> Vec<Cell> {
        let (longitudes, latitudes) = self.degrees();
        let mut level = self.level();
        let mut middle = Cell::around(self.center, level);
        let falls_short = middle.moved(0, 1).latitudes().end < latitudes.end
            || middle.moved(0, -1).latitudes().start > latitudes.start
            || middle.moved(1, 0).longitudes().end < longitudes.end
            || middle.moved(-1, 0).longitudes().start > longitudes.start;
        if falls_short && level > 1 {
            level -= 1;
            middle = Cell::around(self.center, level);
        }
        // At level 1 the neighbours on both sides are the same cell.
        let ends_within = |side: i32, cell: Range<f64>, area: &Range<f64>| {
            level > 1
                && ((side < 0 && cell.start < area.start) || (side > 0 && cell.end > area.end))
        };
        let mut cells = Vec::new();
        for (east, north) in NEIGHBOURS {
            let is_needless = ends_within(east, middle.longitudes(), &longitudes)
                || ends_within(north, middle.latitudes(), &latitudes);
            let cell = middle.moved(east, north);
            if !is_needless && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    /// The meters from the center to the eastern and to the northern edge.
    fn reach(&self) -> (f64, f64) {
        match self.shape {
            Shape::Circle { radius } => (radius * self.unit, radius * self.unit),
            Shape::Box { width, height } => (width / 2.0 * self.unit, height / 2.0 * self.unit),
        }
    }

    /// The ranges of longitudes and latitudes that the area spans.
    fn degrees(&self) -> (Range<f64>, Range<f64>) {
        let Place { longitude, latitude } = self.center;
        let (east, north) = self.reach();
        let north = (north / EARTH_RADIUS_METERS).to_degrees();
        // The area spans the most longitudes at the edge that is nearer to a pole.
        let edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = (east / EARTH_RADIUS_METERS / edge.to_radians().cos()).to_degrees();
        (longitude - east..longitude + east, latitude - north..latitude + north)
    }

    /// The level whose cells are about as large as the area.
    fn level(&self) -> u32 {
        let (east, north) = self.reach();
        let radius = match self.shape {
            Shape::Circle { .. } => north,
            Shape::Box { .. } => east.hypot(north),
        };
        if radius == 0.0 {
            return FINEST;
        }
        let doubled = std::iter::successors(Some(radius), |meters| Some(meters * 2.0));
        let doublings = doubled.take_while(|meters| *meters < HALF_EQUATOR_METERS).count() as u32;
        // Cells get narrower towards the poles.
        let latitude = self.center.latitude.abs();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(coarser).clamp(1, FINEST)
    }
}

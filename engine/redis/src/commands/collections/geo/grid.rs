//! Places on the earth, the distances between them, and the grid that turns them into scores.
//!
//! A grid of level n divides both longitudes and latitudes into 2^n parts. A cell's number
//! interleaves the bits of its column and row. Scores are the cell numbers of level 26, so the
//! places in any cell form one range of scores.
//!
//! Invariant: formulas round as those of Redis do, because clients see all digits.

use std::ops::Range;

/// The finest grid level, whose cell numbers are the scores.
pub const FINEST: u32 = 26;
pub const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;

/// An axis of the grid, given by its extent in degrees on either side of zero.
#[derive(Clone, Copy)]
struct Axis(f64);

const LONGITUDES: Axis = Axis(180.0);
/// The latitudes of the Web Mercator projection.
const LATITUDES: Axis = Axis(85.051_128_78);
/// The latitudes of standard geohashes.
const ALL_LATITUDES: Axis = Axis(90.0);

impl Axis {
    /// The column or row that contains `degrees` at `level`. The axis's upper limit maps to an
    /// index just beyond the grid.
    fn part(self, degrees: f64, level: u32) -> u32 {
        ((degrees + self.0) / (2.0 * self.0) * f64::from(1u32 << level)) as u32
    }

    fn degrees(self, part: u32, level: u32) -> Range<f64> {
        let border =
            |part: u32| f64::from(part) / f64::from(1u32 << level) * (2.0 * self.0) - self.0;
        border(part)..border(part.wrapping_add(1))
    }

    fn middle(self, part: u32) -> f64 {
        let Range { start, end } = self.degrees(part, FINEST);
        ((start + end) / 2.0).clamp(-self.0, self.0)
    }
}

/// A place, in degrees.
#[derive(Clone, Copy, Default)]
pub struct Place {
    pub longitude: f64,
    pub latitude: f64,
}

impl Place {
    /// The middle of the cell that `score` names. Any score gives some place.
    pub fn of_score(score: f64) -> Place {
        let number = score as i64 as u64;
        let (column, row) = (even_bits(number >> 1), even_bits(number));
        Place { longitude: LONGITUDES.middle(column), latitude: LATITUDES.middle(row) }
    }

    pub fn is_on_grid(self) -> bool {
        self.longitude.abs() <= LONGITUDES.0 && self.latitude.abs() <= LATITUDES.0
    }

    pub fn score(self) -> f64 {
        Cell::around(self, FINEST).number() as f64
    }

    /// The place's standard geohash. Scores have bits for ten characters; the eleventh is always
    /// `0`.
    pub fn geohash(self) -> [u8; 11] {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let row = ALL_LATITUDES.part(self.latitude, FINEST);
        let number = Cell { row, ..Cell::around(self, FINEST) }.number();
        std::array::from_fn(|at| match (2 * FINEST as usize).checked_sub(5 * (at + 1)) {
            Some(shift) => LETTERS[(number >> shift) as usize % LETTERS.len()],
            None => b'0',
        })
    }

    /// The distance along a meridian to the latitude of `other`.
    pub fn meters_north_or_south(self, other: Place) -> f64 {
        EARTH_RADIUS_METERS * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }

    /// The distance on a sphere, by the haversine formula.
    pub fn meters_to(self, other: Place) -> f64 {
        let half_sine = |from: f64, to: f64| ((to.to_radians() - from.to_radians()) / 2.0).sin();
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.meters_north_or_south(other);
        }
        let along = half_sine(self.latitude, other.latitude);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let haversine = along * along + cosines * across * across;
        2.0 * EARTH_RADIUS_METERS * haversine.min(1.0).sqrt().asin()
    }
}

/// A cell of a grid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    column: u32,
    row: u32,
    level: u32,
}

impl Cell {
    pub fn around(place: Place, level: u32) -> Cell {
        let column = LONGITUDES.part(place.longitude, level);
        Cell { column, row: LATITUDES.part(place.latitude, level), level }
    }

    /// The cell `east` columns east and `north` rows north of this one. Both axes wrap around.
    pub fn moved(self, east: i32, north: i32) -> Cell {
        let moved = |part: u32, by: i32| match by {
            0 => part,
            _ => part.wrapping_add_signed(by) % (1 << self.level),
        };
        Cell { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    pub fn longitudes(self) -> Range<f64> {
        LONGITUDES.degrees(self.column, self.level)
    }

    pub fn latitudes(self) -> Range<f64> {
        LATITUDES.degrees(self.row, self.level)
    }

    /// The range of scores of the places in this cell.
    pub fn scores(self) -> Range<f64> {
        let (number, shift) = (self.number(), 2 * (FINEST - self.level));
        (number << shift) as f64..((number + 1) << shift) as f64
    }

    fn number(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }
}

/// Moves bit n to bit 2n.
fn spread(bits: u32) -> u64 {
    (0..u32::BITS).fold(0, |spread, at| spread | u64::from(bits >> at & 1) << (2 * at))
}

/// Moves bit 2n to bit n.
fn even_bits(bits: u64) -> u32 {
    (0..u32::BITS).fold(0, |even, at| even | ((bits >> (2 * at)) as u32 & 1) << at)
}

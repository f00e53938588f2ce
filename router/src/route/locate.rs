//! Finds the shard that holds all keys of an operation, according to a map.
//!
//! What is absent: the shard's leader, and whether the map is up to date.

use crate::route::map::{Piece, RangeMap};
use flotilla_shard::Operation;
use flotilla_shard::pages::is_alias;
use flotilla_shard::request::Target;

/// Result of [`locate`]: one piece with all keys, keys in several pieces, or keys that the map does not
/// cover.
pub(crate) enum Located<'a> {
    In(&'a Piece),
    Across,
    Unknown,
}

/// Finds the piece of `map` that holds all keys of `operation`.
pub(crate) fn locate<'a>(map: &'a RangeMap, operation: &Operation) -> Located<'a> {
    let mut spot = Spot { map, found: None };
    match operation.target() {
        Target::Keys(keys) => keys.iter().for_each(|key| spot.key(key)),
        // The anchor of a transaction. A border may lie between a key and its alias.
        Target::Range(range) if operation.is_write() && is_alias(&range.start) => {
            spot.key(&range.start);
        }
        Target::Range(range) => {
            return match map.lookup_bound(&range.start) {
                Some(piece) if piece.range.covers(range) => Located::In(piece),
                Some(_) => Located::Across,
                None => Located::Unknown,
            };
        }
        Target::Write(write) => write.for_each_key(|key| spot.key(key)),
    }
    // An operation without keys can run on any shard.
    spot.found.or_else(|| map.pieces().first().map(Located::In)).unwrap_or(Located::Unknown)
}

/// Collects the piece that holds all keys seen so far.
struct Spot<'a> {
    map: &'a RangeMap,
    found: Option<Located<'a>>,
}

impl Spot<'_> {
    fn key(&mut self, key: &[u8]) {
        match &self.found {
            None => {
                self.found = Some(self.map.lookup(key).map_or(Located::Unknown, Located::In));
            }
            Some(Located::In(piece)) if !piece.range.contains(key) => {
                self.found = Some(Located::Across);
            }
            Some(_) => {}
        }
    }
}

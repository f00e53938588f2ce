//! The latest changes of the keys that are watched. A shard without watchers keeps nothing.
//!
//! A log entry says which keys are watched, so all replicas keep their changes, and a new leader
//! can continue serving the watchers. How many changes a replica keeps is a local decision: no
//! outcome of a command depends on it.
//!
//! Each [`WatchKind`] has a `track` of its own, so that large values displace no keys, and plain
//! writes no expiry times.
//!
//! What is absent: watchers, and waiting for changes (`replica::watchers`).

mod track;

use crate::codec::{DecodeError, Reader, Writer};
use crate::command::{Changes, Seen, WatchKind};
use crate::format::Format;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::KeyRange;
use flotilla_storage::store::RowChange;
use track::Track;

/// Keys stay watched for this long after a watcher last renewed the watch.
pub const WATCHED_FOR_MS: u64 = 3_600_000;

/// The most bytes of changes that one track keeps.
const TRACK_BYTES_MAX: usize = 16 << 20;

/// Begins the encoding of all tracks, from format 20 on. That of the values alone begins with a
/// count, which is never this high.
const ALL_TRACKS: u32 = u32::MAX;

/// The watched ranges of a shard, and the latest changes of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// One track for each [`WatchKind`]. Most shards are never watched, and have none.
    tracks: Vec<Track>,
}

impl History {
    fn of(tracks: Vec<Track>) -> History {
        let mut history = History { tracks };
        history.free_if_unwatched();
        history
    }

    fn free_if_unwatched(&mut self) {
        if self.tracks.iter().all(Track::is_empty) {
            self.tracks = Vec::new();
        }
    }

    fn track(&self, kind: WatchKind) -> Option<&Track> {
        self.tracks.get(kind as usize)
    }

    fn track_mut(&mut self, kind: WatchKind) -> &mut Track {
        self.tracks.resize_with(WatchKind::ALL.len(), Track::default);
        &mut self.tracks[kind as usize]
    }

    /// True while no key is watched.
    pub(crate) fn is_empty(&self) -> bool {
        self.tracks.is_empty()
    }

    /// The keys whose watchers must see each value.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.track(WatchKind::Values).map(Track::ranges).unwrap_or_default()
    }

    /// True if watchers must see each value of `key`.
    pub(crate) fn is_watched(&self, key: &[u8]) -> bool {
        self.track(WatchKind::Values).is_some_and(|track| track.is_watched(key))
    }

    /// The time until which all of `range` is watched; `None` if a part of it is not watched.
    pub(crate) fn watched_until_ms(&self, kind: WatchKind, range: &KeyRange) -> Option<u64> {
        self.track(kind)?.watched_until_ms(range)
    }

    /// The memory that the kept changes occupy.
    pub(crate) fn bytes(&self) -> usize {
        self.tracks.iter().map(Track::bytes).sum()
    }

    /// The version of the newest change; 0 without one.
    pub(crate) fn latest(&self) -> u64 {
        self.tracks.iter().map(Track::latest).max().unwrap_or(0)
    }

    /// Starts or renews keeping the changes of `range` after `version`. `shard` is the shard's
    /// whole range.
    pub(super) fn watch(
        &mut self,
        format: Format,
        kind: WatchKind,
        range: &KeyRange,
        shard: &KeyRange,
        version: u64,
        stamp_ms: u64,
    ) {
        if let Some(range) = range.clip(shard) {
            self.track_mut(kind).watch(format, &range, shard, version, stamp_ms);
        }
    }

    /// Ends the watches that were not renewed in time.
    pub(super) fn advance(&mut self, from_ms: u64, to_ms: u64) {
        if from_ms != to_ms {
            self.tracks.iter_mut().for_each(|track| track.advance(from_ms, to_ms));
            self.free_if_unwatched();
        }
    }

    /// Copies the watched ones of the `changes` of a command. [`History::commit`] must follow.
    pub(super) fn stage(&mut self, changes: &[RowChange]) {
        for (track, kind) in self.tracks.iter_mut().zip(WatchKind::ALL) {
            if !track.is_empty() {
                changes.iter().for_each(|change| track.stage(kind, change));
            }
        }
    }

    /// Records the staged changes as those of the command with `version`.
    pub(super) fn commit(&mut self, version: u64) {
        let watched = self.tracks.iter_mut().filter(|track| !track.is_empty());
        watched.for_each(|track| track.commit(version));
    }

    /// Drops the oldest changes beyond `bytes_max`. Each track gets an equal share of what the
    /// smaller ones leave.
    pub(crate) fn trim(&mut self, mut bytes_max: usize) {
        if self.bytes() <= bytes_max.min(TRACK_BYTES_MAX) {
            return;
        }
        let mut kinds = WatchKind::ALL;
        kinds.sort_by_key(|kind| self.track(*kind).map(Track::bytes));
        for (trimmed, kind) in kinds.into_iter().enumerate() {
            let track = self.track_mut(kind);
            track.trim((bytes_max / (kinds.len() - trimmed)).min(TRACK_BYTES_MAX));
            bytes_max -= track.bytes();
        }
    }

    /// The watches and newest changes of `range`, limited in size, for a handover.
    pub(crate) fn newest_of(&self, range: &KeyRange) -> History {
        History::of(self.tracks.iter().map(|track| track.newest_of(range)).collect())
    }

    /// All watches, but only the changes of values. Each flush and merge step writes the record again, and the other kinds
    /// serve feeds that lag by milliseconds. One that lags behind a restart learns that it has missed changes.
    pub(super) fn for_checkpoint(&self) -> History {
        let recorded = |(track, kind): (&Track, WatchKind)| match kind {
            WatchKind::Values => track.newest_of(&KeyRange::whole()),
            _ => track.without_changes(),
        };
        History::of(self.tracks.iter().zip(WatchKind::ALL).map(recorded).collect())
    }

    /// Keeps only the watches and the changes within `ranges`, which are in key order.
    pub(super) fn keep(&mut self, ranges: &[KeyRange]) {
        self.tracks.iter_mut().for_each(|track| track.keep(ranges));
        self.free_if_unwatched();
    }

    /// Merges in another shard's history of `range`, whose keys are moving to this shard. This
    /// history must contain nothing about those keys yet.
    pub(super) fn absorb(&mut self, other: History, range: &KeyRange) {
        for (mut track, kind) in other.tracks.into_iter().zip(WatchKind::ALL) {
            if planted(Mutation::TakeWithoutChanges)
                || kind != WatchKind::Values && planted(Mutation::TakeWithoutKeyChanges)
            {
                track.lose_changes();
            }
            self.track_mut(kind).absorb(track, range);
        }
        self.free_if_unwatched();
    }

    /// The next changes that a watcher at `seen` lacks, up to the change that reaches `bytes_max`.
    /// `version` is the shard's current version.
    pub(crate) fn next(&self, seen: &Seen, version: u64, bytes_max: usize) -> Changes {
        let next =
            |kind| self.track(kind).map_or(Changes::Gone, |it| it.next(seen, version, bytes_max));
        match next(seen.kind()) {
            // A watcher that began before the upgrade to format 20 has watched the values. It
            // reads on in them until it reaches the beginning of its own track.
            Changes::Gone => next(WatchKind::Values),
            changes => changes,
        }
    }

    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        match self.tracks.split_first() {
            None => Track::default().encode(out),
            Some((values, others)) if others.iter().all(Track::is_empty) => values.encode(out),
            Some(_) => {
                out.u32(ALL_TRACKS);
                self.tracks.iter().for_each(|track| track.encode(out));
            }
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<History, DecodeError> {
        let has_all = input.unread().starts_with(&ALL_TRACKS.to_le_bytes());
        if has_all {
            input.u32()?;
        }
        let track = |kind| match has_all || kind == WatchKind::Values {
            true => Track::decode(input),
            false => Ok(Track::default()),
        };
        WatchKind::ALL.into_iter().map(track).collect::<Result<_, _>>().map(History::of)
    }
}

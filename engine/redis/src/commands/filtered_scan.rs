//! Ordered key scans for a user whose ACL key patterns hide some keys.
//!
//! Invariants:
//!
//! * Hidden keys count against no limit, and the position to continue from is derived from the
//!   user's visible keys and patterns. So a reply is the same with and without hidden keys.
//! * The exception is a read that runs out of time within a long run of hidden keys. Its position
//!   is the prefix that at least [`RUN_MIN`] of them share, plus one byte. Likewise after
//!   pages without progress, as over many empty shards or large hidden values: the position then differs
//!   from the start in its last byte only.
//!
//! What is absent: the commands (`keyspace`, `range`).

use super::plan::Viewer;
use crate::acl::User;
use crate::backend::Backend;
use crate::database::{Database, KeyRanges};
use bytes::Bytes;
use flotilla_router::{PageOptions, RouteError};
use flotilla_shard::{Entry, KeyRange};
use std::time::Instant;

/// A read may stop within a run of hidden keys only if the run is at least this long, so that the
/// position reveals little about them.
const RUN_MIN: u32 = 10_000;

/// A read that has found no position to continue from may stop only after this many pages. One slow page may
/// merely have waited for a leader.
const PAGES_MIN: u32 = 2;

/// A page requests one extra row for each hidden key seen so far, up to this many.
const EXTRA_ROWS_MAX: u32 = 4096;

/// The user, if its ACL rules may hide the names of some keys; otherwise `None`.
pub fn restricted_user(viewer: &Viewer) -> Option<&User> {
    viewer.as_deref().filter(|user| !user.may_know_all())
}

/// Narrows `ranges` to the prefixes of the user's key patterns. Without a user they are unchanged.
pub fn restrict_ranges(ranges: KeyRanges, database: Database, user: Option<&User>) -> KeyRanges {
    let Some(user) = user else { return ranges };
    let range = |prefix: Vec<u8>| KeyRange::prefix(database.stored(prefix.into()));
    ranges.within(&user.key_prefixes().into_iter().map(range).collect::<Vec<_>>())
}

/// The result of [`read_filtered`].
pub struct FilteredPage {
    /// The rows, with their keys as clients see them.
    pub rows: Vec<(Bytes, Entry)>,
    /// The stored key to continue from; `None` at the end.
    pub next: Option<Bytes>,
    /// Set if a page could not be read.
    pub failure: Option<PageFailure>,
}

/// A page that could not be read.
pub struct PageFailure {
    pub error: RouteError,
    /// The range that was requested. Its start may be a key that is hidden from the user.
    pub range: KeyRange,
    /// True if earlier pages had used up most of the time, so the shard may be healthy.
    pub was_late: bool,
}

/// A run of consecutive keys that are hidden from the user.
#[derive(Default)]
struct HiddenKeys {
    first: Bytes,
    last: Bytes,
    count: u32,
}

impl HiddenKeys {
    fn add(&mut self, key: Bytes) {
        if self.count == 0 {
            self.first = key.clone();
        }
        (self.last, self.count) = (key, self.count.saturating_add(1));
    }

    /// A position to continue from within the run: the shortest key after its first key and not
    /// after its last. `None` if the run is too short.
    fn position(&self) -> Option<Bytes> {
        (self.count >= RUN_MIN).then(|| shortest_between(&self.first, &self.last))?
    }
}

/// The shortest key after `first` that is not after `last`.
fn shortest_between(first: &[u8], last: &Bytes) -> Option<Bytes> {
    let shared = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    (first < &last[..]).then(|| last.slice(..=shared))
}

/// After this time a scan answers with what it has.
pub fn halfway_to(deadline: Instant) -> Instant {
    Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2
}

/// Reads the first rows of `ranges` that are visible to the user, up to the limits of `options`.
pub async fn read_filtered(
    backend: &impl Backend,
    database: Database,
    user: &User,
    mut ranges: KeyRanges,
    options: PageOptions,
    deadline: Instant,
) -> FilteredPage {
    let (late, start) = (halfway_to(deadline), ranges.start().cloned());
    let mut read = FilteredPage { rows: Vec::new(), next: start.clone(), failure: None };
    let (mut run, mut extra_rows, mut bytes, mut pages) = (HiddenKeys::default(), 0, 0, 0);
    // After a page of only hidden rows, values are not read until the next visible key is found.
    let mut is_seeking = false;
    while let Some(range) = ranges.take(false) {
        let was_late = Instant::now() > late;
        if was_late {
            read.next = run.position().map(|key| database.stored(key)).max(read.next);
            let stuck_at = start.as_ref().filter(|_| read.next == start && pages >= PAGES_MIN);
            read.next = stuck_at.and_then(|at| shortest_between(at, &range.start)).max(read.next);
            if read.next != start {
                return read;
            }
        }
        pages += 1;
        let rows_max = options.rows_max - read.rows.len() as u32 + extra_rows;
        let asked = PageOptions { rows_max, keys_only: options.keys_only || is_seeking, ..options };
        let mut page = match backend.page(range.clone(), asked, deadline).await {
            Ok(page) => page,
            Err(error) => {
                return FilteredPage {
                    failure: Some(PageFailure { error, range, was_late }),
                    ..read
                };
            }
        };
        let mut has_own = false;
        for (stored, entry) in page.rows {
            let key = database.shown(stored);
            if !user.may_know(&key) {
                extra_rows = (extra_rows + 1).min(EXTRA_ROWS_MAX);
                run.add(key);
                continue;
            }
            (has_own, run) = (true, HiddenKeys::default());
            if is_seeking {
                page.rest = Some(KeyRange { start: database.stored(key), end: range.end });
                break;
            }
            bytes += (key.len() + entry.value.len()) as u64;
            read.next = Some(database.stored(KeyRange::successor(&key)));
            read.rows.push((key, entry));
            if read.rows.len() as u32 == options.rows_max || bytes >= options.bytes_max {
                return read;
            }
        }
        is_seeking = !options.keys_only && !has_own && run.count > 0;
        match page.rest {
            None => read.next = ranges.start().cloned(),
            rest => ranges.put_back(rest, false),
        }
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_run_has_a_position_and_that_is_a_shared_prefix() {
        let mut run = HiddenKeys::default();
        for number in 0..RUN_MIN {
            assert_eq!(run.position(), None);
            run.add(format!("session:{number:04}-token").into());
        }
        assert_eq!(run.position(), Some("session:9".into()));
    }
}

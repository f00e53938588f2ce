//! Whether a read of several shards *straddles* an expiry: it may show one key as expired, and another that expires no later
//! as present, because their shards were asked at different times.

use crate::route::transaction::expiry::expires_within;
use flotilla_shard::Entry;
use std::time::Duration;

/// The clocks of two shards usually differ by less than this, since both follow the same wall clocks.
pub(crate) const CLOCK_JITTER: Duration = Duration::from_millis(3);

/// The version and the expiry time of each key of an attempt; `None` if it was absent.
pub(super) type Stamps = Vec<Option<(u64, Option<u64>)>>;

pub(super) fn stamps(values: &[Option<Entry>]) -> Stamps {
    values.iter().map(|row| row.as_ref().map(|it| (it.version, it.expires_at_ms))).collect()
}

/// True if `values`, whose read `took` this long, may straddle an expiry. The `earlier` attempt has ended at least
/// [`CLOCK_JITTER`] before.
pub(super) fn may_straddle(
    values: &[Option<Entry>],
    earlier: Option<&Stamps>,
    took: Duration,
) -> bool {
    let present = values.iter().enumerate().filter_map(|(at, row)| Some((at, row.as_ref()?)));
    let mut expiring = present.filter(|(_, entry)| expires_within(entry, took + CLOCK_JITTER));
    let first_ms = expiring.clone().filter_map(|(_, entry)| entry.expires_at_ms).min();
    let Some(first_ms) = first_ms.filter(|_| values.contains(&None)) else { return false };
    let Some(earlier) = earlier else { return true };
    // A new row may have been written together with a key that is absent again.
    if expiring.any(|(at, entry)| earlier[at].is_none_or(|(version, _)| version != entry.version)) {
        return true;
    }
    let mut vanished =
        values.iter().zip(earlier).filter_map(|(row, stamp)| stamp.filter(|_| row.is_none()));
    vanished.any(|(_, at_ms)| {
        at_ms.is_none_or(|it| first_ms < it.saturating_add(CLOCK_JITTER.as_millis() as u64))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::Kind;

    /// A row that was read at the time 100.
    fn row(version: u64, at_ms: u64) -> Option<Entry> {
        let (expires_at_ms, left_ms) = (Some(at_ms), Some(at_ms.saturating_sub(100)));
        Some(Entry { value: "v".into(), version, expires_at_ms, left_ms, kind: Kind::String })
    }

    #[test]
    fn an_earlier_attempt_shows_which_absent_keys_are_harmless() {
        let took = Duration::from_millis(20);
        let after = |earlier: [Option<Entry>; 2]| {
            may_straddle(&[row(1, 105), None], Some(&stamps(&earlier)), took)
        };
        assert!(may_straddle(&[row(1, 105), None], None, took));
        assert!(!may_straddle(&[row(1, 500), None], None, took));
        assert!(!after([row(1, 105), None]), "it was absent before");
        assert!(!after([row(1, 105), row(1, 99)]), "it has expired well before the other");
        assert!(after([row(1, 105), row(1, 105)]), "they expire together");
        assert!(after([row(1, 105), row(1, 115)]), "the present one expires first");
        assert!(
            after([None, None]) && after([row(0, 105), None]),
            "both may have been written since"
        );
    }
}

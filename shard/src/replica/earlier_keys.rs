//! Renaming the keys that releases without collections have stored where pages belong now.
//!
//! Scans, handovers and deletions of ranges pass over that part of the key space, so such keys cannot stay there. The
//! search for dead pages meets them, and the leader renames them by ordinary writes.

use super::Replica;
use crate::command::{Origin, Write};
use crate::format::{FORMAT_20, Format};
use crate::replica::effects::Now;
use crate::replica::state::sweeping::Round;
use bytes::Bytes;
use flotilla_storage::store::{StoreError, View};
use flotilla_storage::{KeyRange, pages};

/// The most keys that one search finds. Each takes an entry of the log.
pub(super) const KEYS_MAX: usize = 1024;

/// The aliases of `key` and of its [new name](pages::renamed).
fn names(key: Bytes) -> Option<(Bytes, Bytes)> {
    let to = pages::renamed(&key).map(pages::alias)?;
    Some((pages::alias(key), to))
}

/// True if a shard with this range and format can rename `key`. The search passes over all others, or they would hide the
/// pages behind them.
pub(super) fn can_rename(
    key: &Bytes,
    (range, format): (&KeyRange, Format),
    view: &View,
) -> Result<bool, StoreError> {
    let Some((from, to)) = names(key.clone()) else { return Ok(false) };
    let is_early = format < FORMAT_20 && pages::is_alias(&from);
    Ok(!is_early && range.contains(&from) && range.contains(&to) && view.get(&to)?.is_none())
}

impl Replica {
    /// Proposes to give `keys` their new names. A later round finds those again whose write fails.
    pub(super) fn rename_earlier_keys(&mut self, now: &Now, keys: Vec<Bytes>, round: &mut Round) {
        if keys.is_empty() {
            return;
        }
        (round.has_met_dead, round.has_met_keys) = (true, true);
        tracing::warn!(
            group = self.group.0,
            keys = keys.len(),
            "renaming keys of an earlier release that begin with \\xff\\xffredis\\xff: see docs/operate/upgrading.md"
        );
        for (from, to) in keys.into_iter().filter_map(names) {
            let mut write = Write::Rename { from, to, only_if_absent: true };
            let Ok(position) = self.propose_write(now, &Origin::default(), &mut write) else {
                return;
            };
            self.sweeping.removed_at = position.index;
        }
    }

    /// True if `keys` must not leave yet: a handover would pass over those among them that are still to be renamed.
    pub(super) fn hides_earlier_keys_in(&self, keys: &KeyRange) -> bool {
        self.machine.may_hide_keys() && keys.clip(&pages::range()).is_some()
    }
}

//! Renaming the keys that releases without collections have stored where pages belong now.
//!
//! Scans, handovers and deletions of ranges pass over that part of the key space, so such keys cannot stay there. The
//! search for dead pages meets them, and the leader renames them by ordinary writes.

use super::Replica;
use crate::command::{Origin, Write};
use crate::format::FORMAT_20;
use crate::replica::effects::Now;
use crate::replica::state::sweeping::Round;
use bytes::Bytes;
use flotilla_storage::pages;

/// The most keys that one search finds. Each takes an entry of the log.
pub(super) const KEYS_MAX: usize = 1024;

impl Replica {
    /// Proposes to give `keys` their [new names](pages::renamed). A later round finds those again whose write fails.
    pub(super) fn rename_earlier_keys(&mut self, now: &Now, keys: Vec<Bytes>, round: &mut Round) {
        round.has_met_pages |= !keys.is_empty();
        let may_have_more = keys.len() == KEYS_MAX;
        for key in keys {
            let Some(to) = pages::renamed(&key).map(pages::alias) else { continue };
            let (from, range) = (pages::alias(key), &self.descriptor().range);
            let is_early = self.machine.format() < FORMAT_20 && pages::is_alias(&from);
            if is_early || !range.contains(&from) || !range.contains(&to) {
                continue;
            }
            round.has_met_dead |= may_have_more;
            let mut write = Write::Rename { from, to, only_if_absent: true };
            let Ok(position) = self.propose_write(now, &Origin::default(), &mut write) else {
                return;
            };
            self.sweeping.removed_at = position.index;
        }
    }
}

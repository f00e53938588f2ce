//! Checks that a backup is a point-in-time copy: all that it shows existed at one time.
//!
//! An increment takes effect at some time between its call and its response. So a backup that shows
//! a counter's value was taken after the call that produced this value, and before the response
//! with the next value. There must be a time that satisfies this for all counters.

use std::collections::BTreeMap;

use super::{Rule, Violation};

/// The call and response times of each increment, by counter and by the value that the increment
/// returned.
#[derive(Debug, Default)]
pub(super) struct IncrementTimes {
    counters: BTreeMap<Vec<u8>, BTreeMap<u64, (u64, u64)>>,
}

impl IncrementTimes {
    pub(super) fn increment_lasted(&mut self, key: &[u8], value: u64, called: u64, ended: u64) {
        self.counters.entry(key.to_vec()).or_default().insert(value, (called, ended));
    }

    /// Checks a backup that was made between `began` and `ended` and has the counter values
    /// `shown`. Absent counters have the value 0.
    pub(super) fn backed_up(
        &mut self,
        began: u64,
        ended: u64,
        shown: &BTreeMap<Vec<u8>, u64>,
    ) -> Result<(), Violation> {
        let (mut earliest, mut latest) =
            ((began, "its begin".to_owned()), (ended, "its end".to_owned()));
        for (key, increments) in &self.counters {
            let value = shown.get(key).copied().unwrap_or(0);
            let name = |is: u64| format!("counter {} at {is}", String::from_utf8_lossy(key));
            if let Some((last, (called, _))) =
                increments.range(..=value).max_by_key(|(_, (called, _))| *called)
                && *called > earliest.0
            {
                earliest = (*called, name(*last));
            }
            if let Some((next, (_, ended))) =
                increments.range(value + 1..).min_by_key(|(_, (_, ended))| *ended)
                && *ended < latest.0
            {
                latest = (*ended, name(*next));
            }
        }
        if earliest.0 <= latest.0 {
            return Ok(());
        }
        let text = format!(
            "a backup shows {}, from after {}, but not {}, which had ended at {}",
            earliest.1, earliest.0, latest.1, latest.0
        );
        Err(Violation::new(Rule::OneMoment, text))
    }
}

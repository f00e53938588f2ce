//! When the values of a key may expire.
//!
//! Expiry is modelled as a swap from the value to nothing by a client that received no reply: it
//! may happen at any time from a certain moment on, or never. So the search needs no special rule,
//! and the consequences follow: an expired key stays absent, and a key that is absent too early is
//! not linearizable.
//!
//! What is absent: a check for late expiry. The delay depends on the faults of the store.

use super::recorded::RecordedCall;
use crate::judge::history::Action;
use std::collections::HashMap;

/// The earliest expiry of a value.
#[derive(Debug, PartialEq, Eq)]
pub struct Expiry<'a> {
    /// The value.
    pub value: &'a String,
    /// The earliest time at which the value may expire.
    pub from: u64,
    /// The client of the operation that set the time to live.
    pub client: u64,
    /// The line of the operation that set the time to live.
    pub line: usize,
}

/// The earliest expiry of each value of a key that has a time to live.
pub fn expiries(call: &[RecordedCall]) -> Vec<Expiry<'_>> {
    let mut renewals: HashMap<&String, Vec<&RecordedCall>> = HashMap::new();
    let mut unknown = Vec::new();
    for call in call {
        match &call.action {
            Action::Renew(Some(Some(value))) => renewals.entry(value).or_default().push(call),
            // A renewal of unknown outcome may have changed the time to live of any value.
            Action::Renew(None) => unknown.push(call),
            _ => {}
        }
    }
    let mut expiries = Vec::new();
    for writing in call {
        let (Action::Put(value) | Action::CompareAndSwap { new: value, .. }) = &writing.action
        else {
            continue;
        };
        // A renewal that found the value replaces the time to live of the write. Only the last
        // renewal counts; concurrent ones all count as possibly the last.
        let found = renewals.get(value).map_or(&[][..], Vec::as_slice);
        let is_last = |one: &&&RecordedCall| found.iter().all(|other| one.ret >= other.call);
        let last = found.iter().filter(is_last).copied();
        let written = found.is_empty().then_some(writing);
        let sources = written.into_iter().chain(last).chain(unknown.iter().copied());
        let from = |call: &RecordedCall| call.ttl.map(|ttl| call.call.saturating_add(ttl));
        let first = sources
            .filter_map(|call| from(call).map(|from| (from, call)))
            .min_by_key(|(from, _)| *from);
        if let Some((from, call)) = first {
            let from = from.max(writing.call);
            expiries.push(Expiry { value, from, client: call.client, line: call.line });
        }
    }
    expiries
}

#[cfg(test)]
mod tests {
    use super::super::{Options, judge};
    use crate::judge::history::Line;

    /// True if `lines`, without their key and client, are linearizable.
    fn is_linearizable(lines: &[&str]) -> bool {
        let lines: Vec<(usize, Line)> = (1..)
            .zip(lines)
            .map(|(number, line)| {
                let text = format!("{{{line},\"k\":\"a\",\"c\":{number}}}");
                (number, Line::parse(&text).expect("a line"))
            })
            .collect();
        judge(&lines, Options::default()).expect("a history").is_linearizable()
    }

    const PUT: &str = r#""f":"put","v":"x","ttl":100,"call":0,"ret":10,"unk":0"#;
    const GONE: &str = r#""f":"get","r":null,"call":150,"ret":160,"unk":0"#;

    #[test]
    fn a_key_expires_at_its_time_or_later_and_stays_absent() {
        assert!(is_linearizable(&[PUT, GONE]));
        let early = r#""f":"get","r":null,"call":50,"ret":99,"unk":0"#;
        assert!(!is_linearizable(&[PUT, early]));
        let late = r#""f":"get","r":"x","call":900,"ret":910,"unk":0"#;
        assert!(is_linearizable(&[PUT, late]));
        assert!(!is_linearizable(&[PUT, GONE, late]), "it came back");
        let lasting = r#""f":"put","v":"x","call":0,"ret":10,"unk":0"#;
        assert!(!is_linearizable(&[lasting, GONE]));
    }

    #[test]
    fn a_renewal_counts_from_its_own_call() {
        let renewed = r#""f":"renew","r":"x","ttl":100,"call":90,"ret":95,"unk":0"#;
        assert!(!is_linearizable(&[PUT, renewed, GONE]));
        let later = r#""f":"get","r":null,"call":189,"ret":195,"unk":0"#;
        assert!(is_linearizable(&[PUT, renewed, later]));
        let missed = r#""f":"renew","r":null,"ttl":100,"call":90,"ret":120,"unk":0"#;
        assert!(is_linearizable(&[PUT, missed, GONE]));
        // Of two concurrent renewals either may be the last.
        let other = r#""f":"renew","r":"x","ttl":50,"call":92,"ret":99,"unk":0"#;
        assert!(is_linearizable(&[PUT, renewed, other, GONE]));
        let after = r#""f":"renew","r":"x","ttl":90,"call":96,"ret":99,"unk":0"#;
        assert!(!is_linearizable(&[PUT, renewed, after, GONE]));
    }

    #[test]
    fn a_renewal_of_unknown_outcome_may_have_limited_any_value() {
        let lasting = r#""f":"put","v":"x","call":0,"ret":10,"unk":0"#;
        let unknown = r#""f":"renew","ttl":100,"call":20,"ret":30,"unk":1"#;
        assert!(is_linearizable(&[lasting, unknown, GONE]));
        let early = r#""f":"get","r":null,"call":50,"ret":99,"unk":0"#;
        assert!(!is_linearizable(&[lasting, unknown, early]));
    }
}

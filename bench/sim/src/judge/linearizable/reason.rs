//! Explains a contradiction in words.
//!
//! The text names the most likely violation. It is only certain that no order explains the
//! operations.

use super::Contradiction;
use super::diagram::{describe, name};
use super::model::{Call, Content, KeyHistory, Transition};

/// A sentence about `contradiction`.
pub fn reason(contradiction: &Contradiction) -> String {
    let history = &contradiction.history;
    let first = if contradiction.is_cut { None } else { unwritten(history) };
    first
        .or_else(|| too_early(history))
        .or_else(|| replaced_twice(contradiction))
        .or_else(|| gone_back(history))
        .or_else(|| overwritten(history))
        .or_else(|| miscounted(history))
        .unwrap_or_else(|| "no order of these operations explains their results".to_owned())
}

fn calls_requiring_content(history: &KeyHistory) -> impl Iterator<Item = (&Call, Content)> {
    let certain = history.calls.iter().filter(|call| call.is_certain());
    certain.filter_map(|call| Some((call, call.transition.needs()?)))
}

fn calls_setting(history: &KeyHistory, content: Content) -> impl Iterator<Item = &Call> {
    history.calls.iter().filter(move |call| call.transition.leaves() == Some(content))
}

/// Describes a call with its client and line, such as `client 3 (line 7) read "a"`.
fn describe_with_client(history: &KeyHistory, call: &Call) -> String {
    format!("client {} (line {}) {}", call.client, call.line, describe(history, call))
}

fn unwritten(history: &KeyHistory) -> Option<String> {
    if history.is_counter {
        return None;
    }
    let (finder, content) = calls_requiring_content(history).find(|(_, content)| {
        *content != history.initial && calls_setting(history, *content).count() == 0
    })?;
    Some(format!(
        "{}, but no operation that may have had an effect wrote {}: the write was refused, the value \
         is damaged, or it belongs to another key (use --initial any for keys that existed before \
         the history)",
        describe_with_client(history, finder),
        name(history, content)
    ))
}

fn too_early(history: &KeyHistory) -> Option<String> {
    let (finder, content) = calls_requiring_content(history).find(|(finder, content)| {
        *content != history.initial
            && calls_setting(history, *content).count() > 0
            && calls_setting(history, *content).all(|leaver| finder.precedes(leaver))
    })?;
    let leaver = calls_setting(history, content).next()?;
    Some(format!(
        "{} before {} had begun",
        describe_with_client(history, finder),
        describe_with_client(history, leaver)
    ))
}

fn replaced_twice(contradiction: &Contradiction) -> Option<String> {
    let Contradiction { history, is_cut, .. } = contradiction;
    let replaces =
        |call: &&Call| call.is_certain() && matches!(call.transition, Transition::Replace(..));
    let replaced = |content| {
        let calls = history.calls.iter().filter(replaces);
        calls.filter(move |call| call.transition.needs() == Some(content)).collect::<Vec<&Call>>()
    };
    let (content, calls) = calls_requiring_content(history).find_map(|(_, content)| {
        let left = calls_setting(history, content).count();
        let was_there = content == history.initial || *is_cut && left == 0;
        let times = left + usize::from(was_there);
        let calls = replaced(content);
        (times == 1 && calls.len() > 1).then_some((content, calls))
    })?;
    let (one, other) = (calls[0], calls[1]);
    Some(format!(
        "{} was written once, but replaced twice: {} and {}; one of the two updates is lost",
        name(history, content),
        describe_with_client(history, one),
        describe_with_client(history, other)
    ))
}

/// True if `overwriter` certainly replaced `content` for the last time.
fn is_last_overwrite(history: &KeyHistory, content: Content, overwriter: &Call) -> bool {
    overwriter.is_certain()
        && overwriter.transition.leaves().is_some_and(|left| left != content)
        && calls_setting(history, content).all(|leaver| leaver.precedes(overwriter))
}

/// An old value was read after a newer one had been read.
fn gone_back(history: &KeyHistory) -> Option<String> {
    for (late, old) in calls_requiring_content(history) {
        for (early, new) in calls_requiring_content(history) {
            if new == old || !early.precedes(late) {
                continue;
            }
            let is_newer =
                calls_setting(history, new).all(|leaver| is_last_overwrite(history, old, leaver));
            if is_newer && calls_setting(history, new).count() == 1 {
                return Some(format!(
                    "{} after {}, which is newer: the read is stale, or the write of {} took effect \
                     twice",
                    describe_with_client(history, late),
                    describe_with_client(history, early),
                    name(history, old)
                ));
            }
        }
    }
    None
}

/// An old value was read after a newer one had been acknowledged.
fn overwritten(history: &KeyHistory) -> Option<String> {
    for (late, old) in calls_requiring_content(history) {
        let over = history
            .calls
            .iter()
            .find(|call| is_last_overwrite(history, old, call) && call.precedes(late));
        let Some(over) = over else { continue };
        let left = over.transition.leaves()?;
        let seen = calls_requiring_content(history).any(|(_, content)| content == left);
        let verdict = match seen {
            true => "the read is stale",
            false => "the read is stale, or that update is lost",
        };
        return Some(format!(
            "{} although {} and was acknowledged before: {verdict}",
            describe_with_client(history, late),
            describe_with_client(history, over)
        ));
    }
    None
}

fn miscounted(history: &KeyHistory) -> Option<String> {
    let sum = |call: &Call| match call.transition {
        Transition::Add(_, sum) => sum.filter(|_| call.is_certain()),
        _ => None,
    };
    let mut sums: Vec<(i64, &Call)> =
        history.calls.iter().filter_map(|call| Some((sum(call)?, call))).collect();
    sums.sort_by_key(|(sum, call)| (*sum, call.line));
    if let Some(pair) = sums.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Some(format!(
            "{} and {} cannot both be: one of them is lost",
            describe_with_client(history, pair[0].1),
            describe_with_client(history, pair[1].1)
        ));
    }
    history.is_counter.then(|| {
        "no order of the additions gives these numbers: one counted twice, or one that was refused \
         counted, or a reply is stale"
            .to_owned()
    })
}

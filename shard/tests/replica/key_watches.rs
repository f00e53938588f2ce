//! Watches without values: what they report, and what they leave alone.

use crate::common::*;
use crate::replica::ready;
use bytes::Bytes;
use flotilla_shard::*;

fn changes(seen: Seen) -> Operation {
    Operation::Changes { seen: Box::new(seen), bytes_max: u32::MAX, wait_ms: 0 }
}

fn start(kind: WatchKind) -> Operation {
    changes(Seen::unstarted(KeyRange::whole(), kind))
}

fn after(kind: WatchKind, version: u64) -> Operation {
    changes(Seen::new(KeyRange::whole(), version).with_kind(kind))
}

fn set(key: &'static str, expiry: Expiry) -> Operation {
    let (key, value, condition) = (key.into(), "v".into(), Condition::Always);
    Operation::Write(Write::Put { key, value, condition, return_previous: false, expiry })
}

/// The changes in an answer, as `key=value` or `-key`.
fn listed(answer: Result<Answer, Refusal>) -> Vec<String> {
    let Ok(Answer::Changes(Changes::Next { changes, .. })) = answer else { panic!("{answer:?}") };
    let text = |change: KeyChange| match change.what {
        Happened::Put(key, entry) => {
            format!("{}={}", key.escape_ascii(), entry.value.escape_ascii())
        }
        Happened::Deleted(key) => format!("-{}", key.escape_ascii()),
        Happened::Cleared(range) => format!("{range:?}"),
    };
    changes.into_iter().map(text).collect()
}

#[test]
fn each_kind_reports_its_changes_and_calls_share_their_entry() {
    let (mut group, leader) = ready();
    for kind in [WatchKind::Keys, WatchKind::Expiries] {
        assert!(matches!(group.answer(leader, start(kind)), Err(Refusal::Busy { .. })));
        group.settle();
        assert!(listed(group.answer(leader, start(kind))).is_empty());
    }
    let begun = group.member(leader).replica.version();
    let delete = Operation::Write(Write::Delete { keys: vec!["a".into()] });
    for write in [set("a", Expiry::Never), set("b", Expiry::After(600_000)), delete] {
        assert!(group.answer(leader, write).is_ok());
    }
    let call = |key: &'static str| {
        let call = Call { keys: vec![key.into()], guards: Vec::new(), body: Bytes::new() };
        Operation::Write(Write::Call(Box::new(call)))
    };
    HOLD_CALLS.set(true);
    let _asked = ["m", "n", "n", "n"].map(|key| group.ask(leader, call(key)));
    HOLD_CALLS.set(false);
    HELD_CALLS.take().into_iter().for_each(|(n, batch)| group.run_calls(n, batch));
    group.settle();
    assert_eq!(group.value(leader, "n").as_deref(), Some("3"));
    let keys = listed(group.answer(leader, after(WatchKind::Keys, begun)));
    assert_eq!(keys, ["a=", "b=", "-a", "m=", "n="]);
    assert_eq!(listed(group.answer(leader, after(WatchKind::Expiries, begun))), ["b=", "-a"]);
}

/// This is what a watcher does when its cluster is upgraded.
#[test]
fn a_watch_of_values_continues_without_them_and_misses_nothing() {
    let (mut group, leader) = ready();
    let watch = Operation::Write(Write::Watch { range: KeyRange::whole() });
    assert!(group.answer(leader, watch).is_ok());
    for (key, reported) in [("a", "a=v"), ("b", "b=")] {
        let seen = group.member(leader).replica.version();
        assert!(group.answer(leader, set(key, Expiry::Never)).is_ok());
        assert_eq!(listed(group.answer(leader, after(WatchKind::Keys, seen))), [reported]);
        group.settle();
    }
}

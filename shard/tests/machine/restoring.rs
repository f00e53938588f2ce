//! Restoring a backup into a shard: the restored range refuses other requests meanwhile, and every
//! step is idempotent.

use crate::machine::support::*;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::*;

const CLOSED: WriteOutcome = WriteOutcome::Failed(CommandFailure::Restoring);
const OVER: WriteOutcome = WriteOutcome::Failed(CommandFailure::RestoreOver);

fn prefix(text: &'static str) -> KeyRange {
    KeyRange::prefix(text)
}

fn step(restore: u64, step: RestoreStep) -> Write {
    Write::Restore { restore, range: KeyRange::whole(), step: Box::new(step) }
}

fn begin(restore: u64, range: KeyRange) -> Write {
    step(restore, RestoreStep::Begin { backup: 9, range })
}

fn rows(restore: u64, keys: &[(&'static str, u64)]) -> Write {
    let row = |version| Row { version, flags: 0, expires_at_ms: None, value: bytes("old") };
    let rows = keys.iter().map(|(key, version)| (bytes(key), row(*version)));
    step(restore, RestoreStep::Rows(rows.collect()))
}

fn open(refuse_until_ms: u64) -> RestoreStep {
    RestoreStep::Open { refuse_until_ms }
}

fn put(key: &str) -> Write {
    Write::Put {
        key: bytes(key),
        value: bytes("new"),
        condition: Condition::Always,
        return_previous: false,
        expiry: Expiry::Never,
    }
}

#[test]
fn restored_rows_keep_their_versions_and_later_writes_have_higher_ones() {
    let mut fixture = Fixture::new();
    fixture.set("other", "value", Expiry::Never);
    assert_eq!(fixture.write(begin(1, prefix("r/"))), WriteOutcome::Restored);
    for _ in 0..2 {
        // Send the rows twice, as after a lost response.
        assert_eq!(fixture.write(rows(1, &[("r/a", 70), ("r/b", 3)])), WriteOutcome::Restored);
    }
    assert_eq!(fixture.write(rows(1, &[("r/b", 3), ("r/c", 50)])), WriteOutcome::Restored);
    assert_eq!(fixture.machine.restoring().unwrap().rows, 3);
    for is_on_disk in [false, true] {
        if is_on_disk {
            fixture.checkpoint();
        }
        let view = fixture.machine.shard().view();
        let version = |key: &str| view.get(key.as_bytes()).unwrap().map(|row| row.version);
        assert_eq!(["r/a", "r/b", "r/c"].map(version), [Some(70), Some(3), Some(50)]);
    }
    assert_eq!(fixture.write(step(1, open(0))), WriteOutcome::Restored);
    let WriteOutcome::Put { version, .. } = fixture.write(put("r/b")) else { panic!("it is open") };
    assert!(version > 70);
}

#[test]
fn only_the_restored_range_is_closed_and_only_for_others() {
    let mut fixture = Fixture::new();
    fixture.write(begin(1, prefix("r/")));
    let inside = Write::Atomic {
        guards: vec![Guard { key: bytes("a"), version: 0 }],
        steps: vec![Step::Get { key: bytes("r/x") }],
    };
    let both = Write::Copy { from: bytes("a"), to: bytes("r/x"), replace: true };
    let all = Write::DeleteRange { range: KeyRange::whole() };
    for closed in [put("r/x"), inside, both, all] {
        // The refusal is not stored in the session, so a later retry takes effect.
        assert_eq!(fixture.write_as(origin(7, 1, 1), closed.clone()), CLOSED, "{closed:?}");
    }
    assert_ne!(fixture.write(put("r")), CLOSED);
    assert_ne!(fixture.write(Write::Reap { keys: vec![bytes("r/x")] }), CLOSED);
    assert_eq!(fixture.write(step(1, open(0))), WriteOutcome::Restored);
    assert_ne!(fixture.write_as(origin(7, 1, 1), put("r/x")), CLOSED);
    assert_eq!(fixture.text("r/x").as_deref(), Some("new"));
}

#[test]
fn a_restore_is_cancelled_or_taken_over_until_it_is_complete() {
    let mut fixture = Fixture::new();
    fixture.set("r/client", "value", Expiry::Never);
    // A restore that has added no rows must not delete the client's key when it is cancelled.
    fixture.write(begin(1, prefix("r/")));
    assert_eq!(fixture.write(step(1, RestoreStep::Cancel)), WriteOutcome::Restored);
    assert_eq!(fixture.text("r/client").as_deref(), Some("value"));
    fixture.write(Write::Delete { keys: vec![bytes("r/client")] });

    fixture.write(begin(2, prefix("r/")));
    fixture.write(rows(2, &[("r/a", 1)]));
    assert_eq!(fixture.write(begin(4, prefix("s/"))), CLOSED);
    assert_eq!(fixture.write(begin(4, prefix("r/"))), WriteOutcome::Restored);
    assert_eq!(fixture.text("r/a"), None);
    for late in [rows(2, &[("r/b", 1)]), step(2, open(0)), step(2, RestoreStep::Cancel)] {
        assert_eq!(fixture.write(late), OVER);
    }
    assert_eq!(fixture.write(rows(4, &[("client", 1)])), OVER, "a key of others");
    fixture.write(rows(4, &[("r/c", 1)]));
    // The delayed start of an older restore must not delete the rows of a newer one.
    assert_eq!(fixture.write(begin(3, prefix("r/"))), OVER);
    let complete = RestoreStep::Complete { refuse_until_ms: 5 };
    fixture.write(step(4, complete.clone()));
    assert_eq!(fixture.write(begin(5, prefix("r/"))), CLOSED);
    assert_eq!(fixture.write(step(4, RestoreStep::Cancel)), CLOSED);
    assert_eq!(fixture.write(step(4, open(5))), WriteOutcome::Restored);
    assert_eq!(fixture.machine.restores().opened, 4);
    assert_eq!(fixture.text("r/c").as_deref(), Some("old"));
    assert_eq!(fixture.write(step(4, open(5))), WriteOutcome::Restored, "it may come again");
    assert_eq!(fixture.write(rows(4, &[("r/d", 1)])), OVER);
    assert_eq!(fixture.write(step(4, complete)), OVER);
    // The start of a restore arrives after its cancellation.
    fixture.write(step(6, RestoreStep::Cancel));
    assert_eq!(fixture.write(begin(6, prefix("s/"))), OVER);
}

/// The backup may contain writes of older sessions, so their retries could take effect twice.
#[test]
fn sessions_from_before_the_backup_are_refused() {
    let mut fixture = Fixture::new();
    let known = Origin { session_born_ms: START_MS - 50, ..origin(1, 1, 1) };
    fixture.write_as(known, put("k"));
    fixture.write(begin(1, KeyRange::whole()));
    fixture.write(step(1, open(START_MS)));
    let unknown = Origin { session_born_ms: START_MS, ..origin(2, 1, 1) };
    let refused = WriteOutcome::Failed(CommandFailure::SessionExpired { watermark_ms: START_MS });
    // Even the known session is refused: it may have written more in other shards.
    for early in [Origin { sequence: 2, ..known }, unknown] {
        assert_eq!(fixture.write_as(early, put("k")), refused);
    }
    let later = Origin { session_born_ms: START_MS + 1, ..unknown };
    assert!(matches!(fixture.write_as(later, put("k")), WriteOutcome::Put { .. }));
}

/// A restore in progress survives a restart and is part of snapshots.
#[test]
fn a_restore_is_part_of_the_record_once_the_shard_has_risen() {
    let mut fixture = Fixture::new();
    fixture.write_as(origin(1, 1, 1), begin(1, prefix("r/")));
    fixture.write_as(origin(1, 2, 1), rows(1, &[("r/a", 1)]));
    fixture.write_as(origin(1, 3, 1), step(1, RestoreStep::Complete { refuse_until_ms: 5 }));
    let mut meta = fixture.machine.meta();
    for (format, restores) in
        [(FORMAT_FOUNDED, Restores::default()), (FORMAT_10, meta.restores.clone())]
    {
        meta.format = format;
        let decoded = ShardMeta::decode(meta.encode()).unwrap();
        assert_eq!(decoded, ShardMeta { restores, ..meta.clone() });
    }
}

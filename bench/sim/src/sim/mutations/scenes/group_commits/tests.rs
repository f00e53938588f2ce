//! Group commits meet merges, snapshots, backups, full disks and clocks. Each increment must count once.

use flotilla_shard::{Condition, Expiry, rows_of};
use flotilla_storage::store::row_of;

use super::*;
use crate::sim::world::stage::Started;

type Orders = Started<Vec<Result<Option<u64>, RouteError>>>;

/// Lets a group of node 2 take its locks, and holds its commit back.
fn lock_group(stage: &mut Stage) -> Result<Orders, Violation> {
    stage.hold(|_, _, message| is_group_commit(message));
    let orders = stage.start(2, |it| place_orders(it, |_| Vec::new()));
    stage.await_held()?;
    Ok(orders)
}

/// Lets a group commit, and kills its router while the anchor still owes the rows of the counter.
fn orphan_group(stage: &mut Stage) -> Result<(), Violation> {
    let orders = lock_group(stage)?;
    stage.release();
    stage.hold(|_, _, message| is_release_of_locks(message));
    assert!(stage.finish(&orders)?.iter().all(Result::is_ok));
    stage.await_held()?;
    stage.kill(2);
    stage.lose_held();
    Ok(())
}

#[test]
fn the_shards_of_a_group_merge() -> Result<(), Violation> {
    for [giver, taker] in [SHARDS, [SHARDS[1], SHARDS[0]]] {
        let mut stage = Stage::new()?;
        lock_group(&mut stage)?;
        let merge = stage.start(0, move |it| async move {
            it.router.merge(giver, taker, it.deadline).await.ok()
        });
        stage.wait(100)?;
        stage.release();
        stage.hold(|from, _, message| from == 2 && is_release_of_locks(message));
        stage.finish(&merge)?;
        stage.release();
        counter_must_be(&mut stage, WRITES)?;
    }
    Ok(())
}

#[test]
fn a_backup_has_the_rows_that_a_group_owes() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    orphan_group(&mut stage)?;
    let counts = stage.run(0, |it| async move {
        let (point, mut counts) = (it.router.take_cut(it.deadline).await.ok()?, Vec::new());
        for (at, key) in [COUNTER, ANCHOR].into_iter().enumerate() {
            let rows = rows_of(&point.chunk(at, None, 0, 1 << 20).await.ok()?.rows).ok()?;
            let (key, stored) = rows.iter().find(|row| row.0 == key)?;
            counts.push(number(&row_of(key, stored).ok()?.value));
        }
        Some(counts)
    })?;
    assert_eq!(counts, [WRITES; 2]);
    Ok(())
}

#[test]
fn an_anchor_learns_from_a_snapshot_what_it_owes() -> Result<(), Violation> {
    let is_for_laggard = |to, message: &PeerMessage| {
        to == 0 && matches!(message, PeerMessage::Raft(it) if it.group == SHARDS[1])
    };
    let mut stage = Stage::with(|it| {
        (it.log_share_bytes, it.segment_bytes, it.checkpoint_age) =
            (0, 64 << 10, Duration::from_millis(50))
    })?;
    let orders = lock_group(&mut stage)?;
    stage.release();
    // The counter's shard neither gets the decision, nor can it ask for it.
    let is_step = |message: &PeerMessage| {
        matches!(operation(message), Some(Operation::Write(Write::Transaction { .. })))
            && !is_group_commit(message)
    };
    stage.hold(move |_, to, message| is_step(message) || is_for_laggard(to, message));
    assert!(stage.finish(&orders)?.iter().all(Result::is_ok));
    for _ in 0..100 {
        let put = Operation::Write(Write::Put {
            key: "01/ballast".into(),
            value: vec![7; 10_000].into(),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        });
        stage.run(1, |it| async move { it.router.start(put, it.deadline).await.ok() })?;
        stage.wait(50)?;
    }
    stage.lose_held();
    stage.hold(move |_, _, message| is_step(message));
    stage.lead(SHARDS[1], 0)?;
    assert!(stage.count("snapshots asked for") > 0);
    stage.kill(2);
    stage.lose_held();
    counter_must_be(&mut stage, WRITES)
}

#[test]
fn owed_rows_arrive_on_full_disks_and_after_a_step_of_the_clocks() -> Result<(), Violation> {
    let faults: [fn(&mut Stage); 3] = [
        Stage::fill_disks,
        |it| it.set_wall_clocks(86_400_000),
        |it| it.set_wall_clocks(-86_400_000),
    ];
    for fault in faults {
        let mut stage = Stage::new()?;
        orphan_group(&mut stage)?;
        fault(&mut stage);
        let found = stage.run(1, |it| async move {
            it.router.get_many(vec![COUNTER.into()], it.deadline).await.ok()?.pop()?
        })?;
        assert_eq!(number(&found.value), WRITES);
    }
    Ok(())
}

#[test]
fn no_node_starves_while_all_form_groups() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    let repeat = |it: Program| async move {
        let until = it.router.environment().now() + Duration::from_secs(1);
        let client = async |at| {
            let mut done = 0;
            while it.router.environment().now() < until {
                it.router.start(order(at, Vec::new()), it.deadline).await.ok()?;
                done += 1;
            }
            Some(done)
        };
        join_all((0..WRITES).map(client)).await.into_iter().sum::<Option<i64>>()
    };
    let started = [0, 1, 2].map(|at| stage.start(at, repeat));
    let counts = started.iter().map(|it| stage.finish(it)).collect::<Result<Vec<_>, _>>()?;
    let all = counts.iter().sum();
    assert!(counts.iter().all(|count| count * 6 > all), "{counts:?}");
    counter_must_be(&mut stage, all)
}

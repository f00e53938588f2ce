//! A few simulation runs, short enough for every test run. `flotilla-bench sim` does more and
//! longer runs.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_bench::sim::{
    Options, Report, Trace, damage, disputes, live, regressions, restored_backups, slow_snapshots,
};

fn lived(seed: u64, seconds: u64) -> Report {
    live(Options::of(seed, Some(Duration::from_secs(seconds))), Trace::new(None))
}

#[test]
#[ignore = "slow"]
fn lives_of_any_kind_break_no_rule() {
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let reports = std::thread::scope(|scope| {
        let lives: Vec<_> = (1..=16).map(|seed| scope.spawn(move || lived(seed, 40))).collect();
        lives.into_iter().map(|life| life.join().unwrap()).collect::<Vec<Report>>()
    });
    for (seed, report) in (1..).zip(reports) {
        assert_eq!(report.violation, None, "flotilla-bench sim --seed {seed} --life 40");
        report.faults.iter().for_each(|(kind, count)| *faults.entry(kind).or_default() += count);
        report.counts.iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    // Without faults the test would prove nothing.
    for kind in ["power_loss_in_io", "kill_in_effects", "isolation", "stall", "failed_sync"] {
        assert!(faults.contains_key(kind), "no {kind} among {faults:?}");
    }
    for what in ["operations done", "snapshots installed", "checkpoint steps", "splits", "merges"] {
        assert!(counts.contains_key(what), "no {what} among {counts:?}");
    }
    assert!(counts.contains_key("replicas that caught up over a narrow link"), "{counts:?}");
    assert!(counts["operations done"] > 10_000, "{counts:?}");
}

/// Splits that adopt tables meet all faults, also together with backups, upgrades and forced recoveries.
#[test]
#[ignore = "slow"]
fn splits_that_adopt_tables_break_no_rule() {
    let life = |seed: u64| {
        let length = Some(Duration::from_secs(12));
        let plain = Options::plain(seed, length);
        let mut options = if seed <= 2 { plain.combine(length) } else { plain };
        options.changes.starts_newest |= seed > 2;
        (options.handover_interval_max, options.adopt_bytes_min) = (Duration::from_millis(300), 0);
        let report = live(options, Trace::new(None));
        assert_eq!(report.violation, None, "seed {seed}");
        report.counts.get("gifts adopted").copied().unwrap_or(0)
    };
    assert!((2..=4).map(life).sum::<u64>() > 0);
}

/// Read points, optimistic transactions and procedures meet splits, merges and changes of leader, and
/// do so alike each time.
#[test]
fn embedding_programs_break_no_rule() {
    let mut options = Options::plain(1, Some(Duration::from_secs(12)));
    (options.nodes, options.replicas, options.groups, options.clients) = (3, 3, 4, 1);
    (options.faults, options.changes) = Default::default();
    (options.changes.starts_newest, options.has_worst_day, options.transactions) =
        (true, false, 500);
    let ms = Duration::from_millis;
    (options.latency.1, options.sync_max, options.lost) = (ms(2), ms(2), 0);
    (options.faults.transfer, options.fault_interval_max) = (1000, ms(500));
    (options.handover_interval_max, options.embedding.interval_max) = (ms(500), ms(200));
    options.embedding.without_procedure = 0b011;
    let [first, second] = [(); 2].map(|()| live(options.clone(), Trace::new(None)));
    assert_eq!(first.violation, None);
    assert_eq!(first.to_string(), second.to_string());
    for what in [
        "read points of rows",
        "read points of accounts",
        "optimistic commits that wrote",
        "optimistic commits that only read",
        "optimistic commits that were dropped",
        "optimistic commits without effect",
        "procedures that wrote",
        "procedures that returned an error",
        "calls passed back",
        "transactions on expiring rows",
        "transactions of programs judged",
    ] {
        assert!(first.counts.contains_key(what), "no {what} in {first}");
    }
}

/// Moving a sorted set to another shard takes a round trip for each level of its trees, and so longer than clients wait here.
#[test]
fn a_write_in_doubt_ends_although_it_outlasts_its_first_timeout() {
    let ms = Duration::from_millis;
    let mut options = Options::plain(1, Some(Duration::from_secs(30)));
    (options.nodes, options.replicas, options.groups, options.clients) = (3, 3, 4, 8);
    (options.faults, options.changes) = Default::default();
    (options.changes.starts_newest, options.has_worst_day, options.has_sorted_sets) =
        (true, false, true);
    (options.latency, options.patience, options.think_max) = ((ms(30), ms(40)), ms(300), ms(20));
    (options.faults.kill, options.fault_interval_max) = (1000, ms(3000));
    let report = live(options, Trace::new(None));
    assert_eq!(report.violation, None);
    assert!(report.counts.contains_key("writes repeated under their name"), "{report}");
}

#[test]
fn a_split_on_slow_disks_is_reported_as_done() {
    assert_eq!(regressions::a_split_ends_before_its_first_reply(), Ok(()));
}

#[test]
fn restored_backups_equal_their_source_whatever_wall_clocks_did() {
    assert_eq!(restored_backups::after_a_correction(), Ok(()));
    assert_eq!(restored_backups::under_wrong_wall_clocks(), Ok(()));
}

#[test]
fn a_merge_under_way_copies_no_disputed_row() {
    assert_eq!(disputes::a_merge_is_under_way(), Ok(()));
}

#[test]
fn no_snapshot_replaces_a_disputed_copy() {
    assert_eq!(disputes::the_other_copy_needs_a_snapshot(), Ok(()));
}

#[test]
fn a_copy_of_disputed_rows_decides_nothing() {
    assert_eq!(disputes::the_absent_voter_needs_a_snapshot(), Ok(()));
}

#[test]
fn a_slow_record_is_sent_once() {
    assert_eq!(slow_snapshots::the_findings_are_being_read(), Ok(()));
}

#[test]
fn a_slow_record_is_sent_once_without_a_meta_leader() {
    assert_eq!(slow_snapshots::the_meta_group_has_no_leader(), Ok(()));
}

#[test]
fn a_slow_record_of_an_empty_shard_is_sent_once() {
    assert_eq!(slow_snapshots::the_shard_is_empty(), Ok(()));
}

#[test]
fn a_slow_record_of_a_disputed_shard_is_sent_once() {
    assert_eq!(disputes::the_absent_voter_has_a_slow_link(), Ok(()));
}

#[test]
fn a_rebuild_does_not_replay_the_disputed_entry() {
    assert_eq!(disputes::the_log_has_the_wrong_entry(), Ok(()));
}

/// Torn journal tails are too rare in a few general runs, so this test provokes them.
#[test]
fn torn_tails_are_cut() {
    let is_torn = |seed| {
        let mut options = Options::plain(seed, Some(Duration::from_secs(10)));
        options.faults = Default::default();
        options.faults.power_loss_in_io = 1000;
        options.fault_interval_max = Duration::from_millis(200);
        let report = live(options, Trace::new(None));
        assert_eq!(report.violation, None, "seed {seed}");
        report.counts.contains_key("torn tails cut")
    };
    assert!((1..=40).any(is_torn));
}

#[test]
#[ignore = "slow"]
fn a_seed_lives_the_same_life_each_time() {
    let (first, second) = (lived(7, 30), lived(7, 30));
    assert_eq!(first.to_string(), second.to_string());
    assert_ne!(first.hash, lived(8, 30).hash);
}

/// Paused nodes and stalled disks continue when the faults end, however long the pause would have
/// lasted.
#[test]
fn nobody_stands_still_after_the_faults() {
    for seed in 1..=6 {
        let mut options = Options::plain(seed, Some(Duration::from_secs(20)));
        options.faults = Default::default();
        (options.faults.pause, options.faults.stall) = (1000, 1000);
        options.fault_interval_max = Duration::from_millis(400);
        let most = options.patience + options.election_timeout * 10 + Duration::from_secs(4);
        let report = live(options, Trace::new(None));
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.well_after < most, "seed {seed}: well after {:?}", report.well_after);
    }
}

#[test]
#[ignore = "slow"]
fn damage_costs_only_what_it_touched() {
    let counts = damage::lives(1..17).unwrap();
    for what in ["blocks harmed", "crashes", "failed reads", "guesses", "discards", "splits"] {
        assert!(counts.contains_key(what), "no {what} among {counts:?}");
    }
}

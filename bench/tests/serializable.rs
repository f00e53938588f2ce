//! Tests of the checker for strict serializability: known anomalies, each beside a history that
//! differs in one point and is correct, and a comparison with trying all orders.

use flotilla_bench::judge::serializable::{Rejection, Transaction, judge};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Rows with their values; 0 stands for an absent row.
type Rows<'a> = &'a [(usize, u64)];

fn unknown(called: u64, reads: Rows<'_>, writes: Rows<'_>) -> Transaction {
    let rows =
        |rows: Rows<'_>| rows.iter().map(|&(row, it)| (row, (it > 0).then_some(it))).collect();
    Transaction { called, returned: None, reads: rows(reads), writes: rows(writes) }
}

fn commit(called: u64, returned: u64, reads: Rows<'_>, writes: Rows<'_>) -> Transaction {
    Transaction { returned: Some(returned), ..unknown(called, reads, writes) }
}

fn read(called: u64, returned: u64, reads: Rows<'_>) -> Transaction {
    commit(called, returned, reads, &[])
}

#[track_caller]
fn tells_apart(before: &[Transaction], good: Transaction, bad: Transaction) {
    assert_eq!(judge(&[before, &[good]].concat()), Ok(()));
    let verdict = judge(&[before, &[bad]].concat());
    assert!(matches!(verdict, Err(Rejection::Anomaly(_))), "{verdict:?}");
}

#[test]
fn write_skew_and_lost_updates_are_found() {
    let both = &[(0, 1), (1, 2)];
    let before = [commit(1, 2, &[], both), commit(3, 6, both, &[(0, 3)])];
    tells_apart(&before, commit(4, 5, &[(1, 2)], &[(1, 4)]), commit(4, 5, both, &[(1, 4)]));
    tells_apart(&before, commit(4, 5, &[(0, 3)], &[(0, 4)]), commit(4, 5, &[(0, 1)], &[(0, 4)]));
}

#[test]
fn phantoms_are_found() {
    let empty = &[(0, 0), (1, 0), (2, 0)];
    let insert = |span| commit(2, 3, span, &[(2, 2)]);
    tells_apart(&[commit(1, 4, empty, &[(0, 1)])], insert(&empty[1..]), insert(&empty[..]));
}

#[test]
fn torn_snapshots_are_found() {
    let whole = [commit(2, 3, &[], &[(0, 1), (1, 2)])];
    tells_apart(&whole, read(1, 9, &[(0, 0), (1, 0)]), read(1, 9, &[(0, 1), (1, 0)]));
    let in_turn = [commit(2, 3, &[], &[(0, 1)]), commit(4, 5, &[], &[(1, 2)])];
    tells_apart(&in_turn, read(1, 9, &[(0, 1), (1, 0)]), read(1, 9, &[(0, 0), (1, 2)]));
}

#[test]
fn stale_snapshots_are_found() {
    let deleted = [commit(1, 2, &[], &[(0, 1)]), commit(3, 5, &[], &[(0, 0)])];
    tells_apart(&deleted, read(4, 7, &[(0, 1)]), read(6, 7, &[(0, 1)]));
}

#[test]
fn snapshots_that_see_writes_in_opposite_orders_are_found() {
    let before =
        [commit(1, 9, &[], &[(0, 1)]), commit(1, 9, &[], &[(1, 2)]), read(1, 9, &[(0, 1), (1, 0)])];
    tells_apart(&before, read(1, 9, &[(0, 1), (1, 2)]), read(1, 9, &[(0, 0), (1, 2)]));
}

#[test]
fn an_unanswered_commit_takes_effect_wholly_once_and_only_if_its_reads_hold() {
    let lost = || unknown(1, &[(2, 0)], &[(0, 1), (1, 2)]);
    let late = [lost(), read(2, 3, &[(0, 0)])];
    tells_apart(&late, read(4, 5, &[(0, 1), (1, 2)]), read(4, 5, &[(0, 1), (1, 0)]));
    let deleted = [lost(), commit(2, 3, &[(0, 1)], &[(0, 0)])];
    tells_apart(&deleted, read(4, 5, &[(0, 0)]), read(4, 5, &[(0, 1)]));
    let overtaken = [lost(), commit(2, 3, &[(0, 0)], &[(2, 3)])];
    tells_apart(&overtaken, read(4, 5, &[(0, 0)]), read(4, 5, &[(0, 1)]));
}

#[test]
fn the_effect_of_a_refused_transaction_is_found() {
    tells_apart(&[], read(1, 2, &[(0, 0)]), read(1, 2, &[(0, 1)]));
}

#[test]
fn outcomes_that_stay_unknown_do_not_multiply() {
    let round = |value: u64| {
        let (time, row) = (value * 10, [(0, value)]);
        let delete = || unknown(time + 2, &row, &[(0, 0)]);
        [commit(time, time + 1, &[(0, 0)], &row), delete(), delete()]
    };
    assert_eq!(judge(&(1..500).flat_map(round).collect::<Vec<_>>()), Ok(()));
}

fn has_order(left: &[Transaction], rows: [Option<u64>; 2]) -> bool {
    let may_be_first = |at: usize| {
        let (mut rest, mut next) = (left.to_vec(), rows);
        let first = rest.remove(at);
        first.writes.iter().for_each(|(row, value)| next[*row] = *value);
        rest.iter().all(|it| it.returned.is_none_or(|returned| returned >= first.called))
            && first.reads.iter().all(|(row, value)| rows[*row] == *value)
            && has_order(&rest, next)
    };
    left.iter().all(|it| it.returned.is_none()) || (0..left.len()).any(may_be_first)
}

#[test]
fn the_search_agrees_with_trying_all_orders() {
    let (mut random, mut verdicts) = (SmallRng::seed_from_u64(1), [0; 2]);
    for _ in 0..3000 {
        // A serial history, whose times are then blurred so much that they may contradict it.
        let (mut history, mut rows) = (Vec::new(), [0; 2]);
        for value in 1..=7 {
            let reads: Vec<_> =
                rows.into_iter().enumerate().filter(|_| random.random_bool(0.7)).collect();
            let written = if random.random_bool(0.3) { 0 } else { value };
            let writes: Vec<_> =
                (0..2).filter(|_| random.random_bool(0.5)).map(|row| (row, written)).collect();
            if random.random_bool(0.9) {
                writes.iter().for_each(|(row, value)| rows[*row] = *value);
            }
            let called = value + random.random_range(0..6_u64);
            let returned = random.random_bool(0.7).then(|| called + random.random_range(0..4_u64));
            history.push(Transaction { returned, ..unknown(called, &reads, &writes) });
        }
        let is_correct = has_order(&history, [None; 2]);
        assert_eq!(judge(&history).is_ok(), is_correct, "{history:#?}");
        verdicts[usize::from(is_correct)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 300), "{verdicts:?}");
}

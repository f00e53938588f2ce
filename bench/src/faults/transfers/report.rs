//! The statistics of a run, and the check that each transfer counts once.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::clients::{AMOUNT_MAX, Bank, PROBED_AT_ONCE, Record, name};
use super::nemesis::Fault;
use crate::clients::gaps::longest_gap;
use crate::judge::ledger::{self, Kind, Transaction};
use crate::load::latency::Latencies;
use crate::report::format::{count, duration, number};

/// Maximum number of accounts with wrong counts that are reported.
const SHOWN_MAX: usize = 8;

/// Prints throughput and latencies of the requests answered in the `measured` period, and the
/// failures.
pub fn print_load(bank: &Bank, record: &Record, measured: &Range<Instant>) {
    let seconds = (measured.end - measured.start).as_secs_f64();
    let row = |[name, answered, rate, p50, p99, max]: [&str; 6]| {
        println!("{name:<14}{answered:>11}{rate:>12}{p50:>10}{p99:>10}{max:>10}");
    };
    row([&format!("in {seconds:.1} s"), "answered", "per second", "p50", "p99", "max"]);
    for kind in [Kind::Transfer, Kind::Looks, Kind::Read] {
        let mut latencies = Latencies::new();
        for it in record.history.iter().filter(|it| it.kind == kind) {
            if measured.contains(&(bank.begin + Duration::from_nanos(it.returned))) {
                latencies.record(Duration::from_nanos(it.returned - it.called));
            }
        }
        let all = latencies.summary();
        let [p50, p99, max] = [all.p50_ms, all.p99_ms, all.max_ms].map(duration);
        let rate = number(all.operations as f64 / seconds);
        row([name(kind), &count(all.operations), &rate, &p50, &p99, &max]);
    }
    record.problems.iter().for_each(|(problem, count)| println!("  {problem}: {count}"));
}

/// Prints the longest periods in which one of the probed `accounts` could not be read through any
/// node. All accounts count as read at `end`.
pub fn print_gaps(
    bank: &Bank,
    record: &Record,
    title: &str,
    accounts: &Range<usize>,
    faults: &[(Fault, Instant)],
    end: Instant,
) {
    let mut parts = vec![Vec::new(); accounts.len().div_ceil(PROBED_AT_ONCE)];
    let mut slowest = Duration::ZERO;
    for (first, time) in record.probes.iter().filter(|(first, _)| accounts.contains(first)) {
        parts[(first - accounts.start) / PROBED_AT_ONCE].push(time.end);
        slowest = slowest.max(time.end - time.start);
    }
    let text = |gap: Duration| duration(gap.as_secs_f64() * 1e3);
    println!("longest time in which {title} was not read:");
    if faults.is_empty() {
        let longest = text(longest_read_gap(&parts, bank.measured_from..end, end));
        println!("  without faults: {longest}; the slowest probe took {}", text(slowest));
    }
    let nexts = faults.iter().skip(1).map(|(_, start)| *start).chain([end]);
    let gap = |(&(fault, start), next)| (fault, longest_read_gap(&parts, start..next, end));
    let gaps: Vec<(Fault, Duration)> = faults.iter().zip(nexts).map(gap).collect();
    for (kind, name) in
        [(Fault::Kill, "kill"), (Fault::Stop, "stop"), (Fault::Partition, "partition")]
    {
        let mine = gaps.iter().filter(|(fault, _)| *fault == kind).map(|(_, gap)| *gap);
        if let Some(longest) = mine.clone().max() {
            println!("  after a {name} ({} in all): {}", mine.count(), text(longest));
        }
    }
}

/// The longest gap between successful reads of any one of the `parts`, among gaps that begin in
/// `period`. A gap counts in full even if it lasts beyond the period.
fn longest_read_gap(parts: &[Vec<Instant>], period: Range<Instant>, end: Instant) -> Duration {
    let longest = |reads: &Vec<Instant>| {
        let to = reads.iter().copied().filter(|at| *at >= period.end).fold(end, Instant::min);
        longest_gap(reads.iter().copied(), period.start, to).length
    };
    parts.iter().map(longest).max().unwrap_or_default()
}

/// The expected state of one account, according to the clients' records.
#[derive(Clone, Copy, Default)]
struct ExpectedAccount {
    acknowledged: i64,
    unknown: i64,
    /// The sum of the acknowledged amounts.
    balance: i64,
}

/// Returns violations unless, in each of the `last` reads, each account has all its acknowledged transfers, and at
/// most those of unknown outcome in addition.
pub fn check_counts(record: &Record, last: &[Transaction], accounts: usize) -> Vec<String> {
    let mut expected = vec![ExpectedAccount::default(); accounts];
    for (account, amount) in &record.acknowledged {
        expected[*account].acknowledged += 1;
        expected[*account].balance += amount;
    }
    record.unknown.iter().for_each(|(account, _)| expected[*account].unknown += 1);
    if let Some(read) = last.last() {
        let found: u64 = read.seen.iter().map(|(_, value)| ledger::count(*value)).sum();
        let (acknowledged, unknown) = (record.acknowledged.len() / 2, record.unknown.len() / 2);
        println!(
            "transfers with warm-up: {acknowledged} acknowledged, {unknown} unknown, {} found",
            found / 2
        );
    }
    let wrong = |&(account, value): &(usize, i64)| {
        let ExpectedAccount { acknowledged, unknown, balance } = expected[account];
        let (changes, found) = (ledger::count(value) as i64, ledger::balance(value));
        let excess = changes - acknowledged;
        let what = match excess {
            ..0 => "transfers are lost",
            _ if excess > unknown => "transfers counted twice, or although they were refused",
            _ if (found - balance).abs() > excess * AMOUNT_MAX => "the balance is wrong",
            _ => return None,
        };
        Some(format!(
            "account {account}: {what}: it has {found} after {changes} changes; \
             {balance} after {acknowledged} were acknowledged, and {unknown} are unknown"
        ))
    };
    last.iter().flat_map(|read| &read.seen).filter_map(wrong).take(SHOWN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_transfer_counts_once() {
        let record = Record {
            acknowledged: vec![(0, 5), (0, -2)],
            unknown: vec![(0, 7)],
            ..Record::default()
        };
        let verdict = |amounts: &[i64]| {
            let seen = vec![(0, amounts.iter().copied().map(ledger::change).sum())];
            let read = Transaction { called: 0, returned: 1, kind: Kind::Looks, seen };
            check_counts(&record, &[read], 1).concat()
        };
        assert_eq!(verdict(&[5, -2]), "");
        assert_eq!(verdict(&[5, -2, 7]), "", "the unknown one took effect");
        assert!(verdict(&[5]).contains("lost"));
        assert!(verdict(&[5, -2, 7, 7]).contains("twice"));
        assert!(verdict(&[5, 7]).contains("balance"), "the unknown one hides a lost one");
    }

    #[test]
    fn a_gap_counts_completely_for_the_fault_after_which_it_begins() {
        let zero = Instant::now();
        let at = |seconds: u64| zero + Duration::from_secs(seconds);
        let parts = [[1, 2, 8, 9].map(at).to_vec(), (0..10).map(at).collect()];
        assert_eq!(longest_read_gap(&parts, at(0)..at(5), at(10)).as_secs(), 6);
        assert_eq!(longest_read_gap(&parts, at(5)..at(10), at(10)).as_secs(), 3);
    }
}

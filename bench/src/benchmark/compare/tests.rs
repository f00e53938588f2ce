//! Error rates of comparisons over many generated pairs of documents with the noise of a shared
//! machine: rounds that differ by some per cent, rounds that other load slows by a fifth, and tails
//! that differ by more.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::report::result::{Machine, RunResult, sample};

/// Number of generated document pairs from which each error rate is estimated.
const PAIRS: u64 = 200;

fn document(results: Vec<RunResult>) -> Document {
    Document { results, ..sample::document() }
}

fn verdict_of(before: Vec<RunResult>, after: Vec<RunResult>) -> Verdict {
    let (before, after) = (document(before), document(after));
    judge(&matched(&before, &after, false).unwrap(), 0.1)
}

/// The share of document pairs for which a regression is reported after `change`. Within a pair,
/// the machine's speed drifts by up to 4 %.
fn reported_share(rounds: u32, change: impl Fn(&mut RunResult)) -> f64 {
    let mut random = StdRng::seed_from_u64(u64::from(rounds));
    let worse = (0..PAIRS).filter(|pair| {
        let drift = 1.0 + random.random_range(-0.04..0.04);
        let before = sample::rounds(rounds, 1.0, 2 * pair);
        let mut after = sample::rounds(rounds, drift, 2 * pair + 1);
        after.iter_mut().for_each(&change);
        !verdict_of(before, after).is_well()
    });
    worse.count() as f64 / PAIRS as f64
}

/// Slows the client-side throughput and latencies to 80 % speed.
fn slow_clients(result: &mut RunResult) {
    result.per_second_total *= 0.8;
    for operation in result.operations.values_mut() {
        operation.p50_ms /= 0.8;
        operation.p99_ms /= 0.8;
    }
}

#[test]
fn two_runs_of_the_same_build_are_rarely_reported() {
    // Allow more false alarms with fewer rounds: a single round does not show whether other load on
    // the machine slowed the run.
    for (rounds, most) in [(1, 0.10), (3, 0.05), (5, 0.03), (9, 0.02)] {
        let share = reported_share(rounds, |_| {});
        println!("{rounds} rounds: {:.1} % false alarms", share * 100.0);
        assert!(share <= most, "{rounds} rounds: {share}");
    }
}

/// Failed operations and missing keys are regressions, even if no throughput or latency comparison
/// shows them.
#[test]
fn a_store_without_successes_or_with_missing_keys_is_worse() {
    let before = || sample::rounds(5, 1.0, 1);
    let failing = |result: &mut RunResult| {
        result.operations.clear();
        result.per_second_total = 0.0;
    };
    let missing = |result: &mut RunResult| result.misses = result.operations_total() / 2;
    for (spoil, words) in [
        (&failing as &dyn Fn(&mut RunResult), "nothing succeeded in 1 round"),
        (&missing, "operations failed"),
    ] {
        let mut after = before();
        spoil(&mut after[2]);
        assert!(!after[2].is_clean());
        let verdict = verdict_of(before(), after);
        assert!(!verdict.is_well());
        assert!(verdict.failures.iter().any(|failure| failure.contains(words)), "{verdict:?}");
    }
}

#[test]
fn a_planted_slowdown_of_a_fifth_is_found() {
    let costly = |result: &mut RunResult| {
        slow_clients(result);
        *result.cost.server_cpu_us_per_op.as_mut().unwrap() /= 0.8;
    };
    for (rounds, least) in [(1, 0.95), (3, 0.97), (5, 0.99), (9, 1.0)] {
        let share = reported_share(rounds, costly);
        println!("{rounds} rounds: {:.1} % found", share * 100.0);
        assert!(share >= least, "{rounds} rounds: {share}");
    }
}

#[test]
fn a_planted_slowdown_without_cpu_time_is_found() {
    for (rounds, least) in [(1, 0.6), (3, 0.75), (5, 0.9), (9, 0.97)] {
        let share = reported_share(rounds, slow_clients);
        println!("{rounds} rounds: {:.1} % found by the clients' figures", share * 100.0);
        assert!(share >= least, "{rounds} rounds: {share}");
    }
    // Throughput alone, as if clients were blocked between operations.
    for (rounds, least) in [(1, 0.5), (3, 0.7), (5, 0.85), (9, 0.95)] {
        let share = reported_share(rounds, |result| result.per_second_total *= 0.8);
        println!("{rounds} rounds: {:.1} % found by throughput", share * 100.0);
        assert!(share >= least, "{rounds} rounds: {share}");
    }
}

#[test]
fn an_improvement_is_never_reported_as_a_regression() {
    let share = reported_share(5, |result| result.per_second_total *= 1.25);
    assert!(share <= 0.02, "{share}");
    let verdict = verdict_of(sample::rounds(7, 1.0, 1), sample::rounds(7, 1.5, 2));
    assert_eq!(verdict.rows[0].measure, "throughput");
    assert_eq!(verdict.rows[0].change, Change::Better);
}

#[test]
fn the_text_has_the_regressions_with_their_size() {
    let verdict = verdict_of(sample::rounds(5, 1.0, 3), sample::rounds(5, 0.6, 4));
    let text = verdict.text(140);
    for part in ["WORSE ycsb-a: throughput went from ", "% worse (± ", "WORSE", "5 and 5 rounds"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let verdict = verdict_of(sample::rounds(5, 1.0, 3), sample::rounds(5, 1.0, 3));
    let text = verdict.text(140);
    assert!(text.contains("within noise") && text.contains("nothing is worse"), "{text}");
    let single = verdict_of(sample::rounds(1, 1.0, 3), sample::rounds(1, 1.0, 4)).text(140);
    assert!(single.contains("a single round says nothing about noise"), "{single}");
}

#[test]
fn each_figure_alone_can_get_worse() {
    let worse = |change: fn(&mut RunResult)| -> Vec<String> {
        let mut after = sample::rounds(5, 1.0, 5);
        after.iter_mut().for_each(change);
        let verdict = verdict_of(sample::rounds(5, 1.0, 6), after);
        let rows = verdict.rows.iter().filter(|row| row.change == Change::Worse);
        rows.map(|row| row.measure.clone()).collect()
    };
    assert_eq!(worse(|_| {}), [] as [&str; 0]);
    assert_eq!(worse(|result| result.per_second_total *= 0.7), ["throughput"]);
    assert_eq!(
        worse(|result| *result.cost.server_cpu_us_per_op.as_mut().unwrap() *= 1.3),
        ["server CPU per operation"]
    );
    assert_eq!(
        worse(|result| *result.cost.written_bytes_per_logical_byte.as_mut().unwrap() *= 1.3),
        ["bytes written per byte"]
    );
    assert_eq!(
        worse(|result| result.operations.get_mut("put").unwrap().p50_ms *= 1.4),
        ["put p50"]
    );
    assert_eq!(
        worse(|result| result.operations.get_mut("get").unwrap().p99_ms *= 1.8),
        ["get p99"]
    );
}

#[test]
fn more_failures_are_a_regression() {
    let mut after = sample::rounds(5, 1.0, 5);
    after[2].errors.insert("BUSY".to_owned(), 20_000);
    let verdict = verdict_of(sample::rounds(5, 1.0, 6), after);
    assert!(!verdict.is_well() && verdict.text(120).contains("% of the operations failed"));
}

#[test]
fn alternating_rounds_detect_smaller_differences() {
    let at = |mut results: Vec<RunResult>, minute: usize| {
        for (number, result) in results.iter_mut().enumerate() {
            result.started_at = format!("2026-11-21T12:{:02}:00Z", minute + 2 * number);
        }
        results
    };
    let judge = |first: usize| {
        let before = at(sample::rounds(20, 1.0, 5), 0);
        let after = at(sample::rounds(20, 0.93, 6), first);
        let (before, after) = (document(before), document(after));
        judge(&matched(&before, &after, false).unwrap(), 0.02)
    };
    assert!(judge(40).rows[0].change == Change::Unclear, "{}", judge(40).text(120));
    assert!(judge(1).rows[0].change == Change::Worse, "{}", judge(1).text(120));
}

#[test]
fn a_noisy_comparison_is_inconclusive() {
    let wild = |seed| {
        let mut results = sample::rounds(5, 1.0, seed);
        for (number, result) in results.iter_mut().enumerate() {
            result.per_second_total *= [1.0, 0.4, 2.0, 0.7, 1.5][number];
        }
        results
    };
    let verdict = verdict_of(wild(1), wild(2));
    let text = verdict.text(140);
    assert!(verdict.is_well() && verdict.is_unclear(), "{text}");
    assert!(text.contains("CANNOT TELL ycsb-a: throughput is known to ± "), "{text}");
    assert!(!text.contains("nothing is worse"), "{text}");
    // A regression counts, however noisy other metrics are.
    let mut worse = wild(2);
    worse.iter_mut().for_each(|result| *result.cost.server_cpu_us_per_op.as_mut().unwrap() *= 1.4);
    let verdict = verdict_of(wild(1), worse);
    assert!(!verdict.is_well() && !verdict.is_unclear(), "{}", verdict.text(140));
    assert!(!verdict_of(sample::rounds(7, 1.0, 1), sample::rounds(7, 1.0, 2)).is_unclear());
}

#[test]
fn alternating_rounds_work_on_a_noisy_machine() {
    let pace = [1.0, 0.5, 1.8, 0.7, 1.3, 0.9, 0.6];
    let side = |factor: f64, offset: usize| {
        let mut results = sample::rounds(7, factor, 7 + offset as u64);
        for (number, result) in results.iter_mut().enumerate() {
            result.per_second_total = 40_000.0 * factor * pace[number];
            result.started_at = format!("2026-11-21T12:{:02}:00Z", 2 * number + offset);
        }
        results
    };
    let slower = verdict_of(side(1.0, 0), side(0.8, 1));
    assert_eq!(slower.rows[0].change, Change::Worse, "{}", slower.text(140));
    let same = verdict_of(side(1.0, 0), side(1.0, 1));
    assert_eq!(same.rows[0].change, Change::WithinNoise, "{}", same.text(140));
}

#[tokio::test]
async fn files_are_compared_and_errors_have_their_own_exit_code() {
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        args: CompareArgs,
    }
    let directory = tempfile::tempdir().unwrap();
    let store = |name: &str, results: Vec<RunResult>| {
        document(results).write(&directory.path().join(name)).unwrap()
    };
    let mut elsewhere = sample::rounds(5, 1.0, 3);
    elsewhere.iter_mut().for_each(|result| result.machine = Machine::default());
    let (same, slow) =
        (store("same", sample::rounds(5, 1.0, 2)), store("slow", sample::rounds(5, 0.6, 4)));
    let (before, elsewhere) =
        (store("before", sample::rounds(5, 1.0, 1)), store("else", elsewhere));
    let missing = directory.path().join("missing");
    for (after, more, code) in [
        (&same, None, 0),
        (&slow, None, 1),
        (&slow, Some("--max-regress=90%"), 0),
        (&elsewhere, None, 2),
        (&elsewhere, Some("--force"), 0),
        (&missing, None, 2),
    ] {
        let arguments = ["compare".into(), before.clone(), after.clone()];
        let cli =
            Cli::try_parse_from(arguments.into_iter().chain(more.map(PathBuf::from))).unwrap();
        let ended = run(&cli.args).await;
        assert_eq!(
            format!("{ended:?}"),
            format!("{:?}", ExitCode::from(code)),
            "{after:?} {more:?}"
        );
    }
    let unmeasured = ["compare", "--binary-a", "/bin/true", "--binary-b", "/bin/true"];
    let ended = run(&Cli::try_parse_from(unmeasured).unwrap().args).await;
    assert_eq!(format!("{ended:?}"), format!("{:?}", ExitCode::from(2)));
    for arguments in [&["compare", "a"][..], &["compare"], &["compare", "--binary-a", "x"]] {
        assert!(Cli::try_parse_from(arguments).is_err(), "{arguments:?}");
    }
    assert!(
        Cli::try_parse_from(["compare", "--binary-a", "x", "--binary-b", "y", "--", "--seed", "2"])
            .is_ok()
    );
    assert!(percent("x").is_err() && percent("5").unwrap() == 0.05);
}

//! One thread loads rows in random order, reads them, and closes and opens the store.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;

use super::EmbeddedArgs;
use super::stores::{Kind, Store};
use crate::load::scratch::scratch_directory;
use crate::measure::sampling::{disk_bytes, resident_bytes};

const VALUE_BYTES: usize = 256;
const BATCH_ROWS: u64 = 1_000;
const SCANNED_ROWS: u64 = 100_000;
const GETS: u64 = 50_000;

/// Number of times each read measurement is repeated; the median is reported.
const ROUNDS: usize = 5;

const HEADER: &str = "\
store       load   get, µs          scan, ms          close   open   memory, MiB     disk
               s   newest     any   forward    back       s      s   open  closed     MiB";

fn key(number: u64) -> [u8; 16] {
    (u128::from(number.wrapping_mul(0x9E37_79B9_7F4A_7C15)) << 64 | u128::from(number))
        .to_be_bytes()
}

pub(super) fn run(args: &EmbeddedArgs) -> anyhow::Result<()> {
    if let Some(kind) = args.store {
        return measure(args, kind);
    }
    let scanned = SCANNED_ROWS.min(args.rows);
    println!(
        "{} rows of {VALUE_BYTES} bytes, in synced batches of {BATCH_ROWS}; scans of {scanned}\n{HEADER}",
        args.rows
    );
    for kind in Kind::value_variants().iter().filter_map(ValueEnum::to_possible_value) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "embedded",
            "rows",
            "--store",
            kind.get_name(),
            "--rows",
            &args.rows.to_string(),
        ]);
        args.dir.iter().for_each(|dir| _ = command.arg("--dir").arg(dir));
        ensure!(command.status()?.success(), "{} has failed", kind.get_name());
    }
    Ok(())
}

fn timed<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
    let begun = Instant::now();
    work().map(|result| (result, begun.elapsed().as_secs_f64()))
}

fn median_seconds(mut work: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let mut times =
        (0..ROUNDS).map(|_| Ok(timed(&mut work)?.1)).collect::<anyhow::Result<Vec<_>>>()?;
    times.sort_by(f64::total_cmp);
    Ok(times[ROUNDS / 2])
}

fn measure(args: &EmbeddedArgs, kind: Kind) -> anyhow::Result<()> {
    let (directory, rows) =
        (scratch_directory("flotilla-embedded-", args.dir.as_deref())?, args.rows);
    // Random values, so that no store gains from compression.
    let values: Vec<u8> = std::iter::repeat_with(rand::random).take(1 << 20).collect();
    let value = |number: u64| {
        &values[(number * 7919) as usize % (values.len() - VALUE_BYTES)..][..VALUE_BYTES]
    };
    let store = Store::open(kind, directory.path())?;
    let batch = |first: u64| {
        store.write((first..rows.min(first + BATCH_ROWS)).map(|it| (key(it), value(it))))
    };
    let ((), load) = timed(|| (0..rows).step_by(BATCH_ROWS as usize).try_for_each(batch))?;
    // Give the stores time to finish their background work.
    std::thread::sleep(Duration::from_micros(rows * 5));
    let get = |store: &Store, number: u64| {
        let is_right = store.get(&key(number), |found| found == value(number))?;
        is_right.filter(|it| *it).map(drop).with_context(|| format!("row {number} is wrong"))
    };
    let gets = |among: u64| {
        let all =
            || (0..GETS).try_for_each(|_| get(&store, rows - 1 - rand::random_range(0..among)));
        median_seconds(all).map(|seconds| seconds * 1e6 / GETS as f64)
    };
    let (newest, any) = (gets(BATCH_ROWS)?, gets(rows)?);
    let scanned = SCANNED_ROWS.min(rows) as usize;
    let scans = |reverse| {
        let all =
            || (store.scan(scanned, reverse)? == scanned).then_some(()).context("rows are missing");
        median_seconds(all).map(|seconds| seconds * 1e3)
    };
    let (forward, back) = (scans(false)?, scans(true)?);
    let memory = resident_bytes(std::process::id())? >> 20;
    let ((), close) = timed(|| store.close())?;
    // The allocator returns free memory with a delay.
    std::thread::sleep(Duration::from_secs(2));
    let (left, disk) =
        (resident_bytes(std::process::id())? >> 20, disk_bytes(directory.path())? >> 20);
    let reopen = || {
        Store::open(kind, directory.path()).and_then(|store| get(&store, rows - 1).map(|()| store))
    };
    let (store, open) = timed(reopen)?;
    let name = format!("{kind:?}").to_lowercase();
    println!(
        "{name:<9} {load:>6.1} {newest:>8.2} {any:>7.2} {forward:>9.1} {back:>7.1} {close:>7.2} {open:>6.2} {memory:>6} \
         {left:>7} {disk:>7}"
    );
    store.close()
}

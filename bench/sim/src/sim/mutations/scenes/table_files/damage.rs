//! Files and records are damaged or replaced: no old row appears, and no file goes that may be needed.

use std::path::{Path, PathBuf};

use flotilla_storage::fs::FileSystem;
use flotilla_storage::store::{Store, StoreError, StoreMetrics};

use super::host::{
    FIRST, Host, Model, SECOND, Verdict, case, cut, deletes, ensure, failed, key, meta, options,
    puts, scan,
};
use super::volume::Volume;
use crate::sim::judges::Rule;
use crate::sim::node::disk::{self, STORE_FILE};

const ROWS: u32 = 60;

/// Two shards. The first has tombstones and a row of `round` above its base, in the returned file.
fn with_tombstones(round: u64) -> Verdict<(Host, PathBuf)> {
    let mut host = Host::with_files()?;
    [FIRST, SECOND].into_iter().try_for_each(|group| host.flush(group, puts(0..ROWS, 0)))?;
    host.flush(FIRST, [deletes((0..ROWS).step_by(5)), puts(1..2, round)].concat())?;
    let newest = host.tables_of(FIRST).pop_last().expect("the shard has files");
    Ok((host, newest))
}

/// Each read of the first shard fails, or agrees with the model.
fn check_no_wrong_row(host: &Host) -> Verdict {
    let (shard, rows) = &host.shards[&FIRST];
    for key in (0..ROWS).map(key) {
        let Ok(found) = shard.view().get(&key) else { continue };
        let is_right = found.map(|row| row.value).as_ref() == rows.get(&key);
        ensure(is_right, Rule::Linearizability, format_args!("{key:?} has an old state"))?;
    }
    let mut scans =
        [false, true].into_iter().filter_map(|reverse| scan(&shard.view(), reverse).ok());
    ensure(scans.all(|found| found == *rows), Rule::Linearizability, "a scan has wrong rows")
}

/// Reads, writes and merges after `damage` to a file of the first shard, and then repairs it with a snapshot.
fn live_with(origin: &Host, damage: impl Fn(&Volume)) -> Verdict {
    let read = origin.copy(1, &damage)?;
    check_no_wrong_row(&read)?;
    ensure(
        read.store.check_table_files(FIRST).is_err(),
        Rule::DurableLog,
        "the check finds nothing",
    )?;
    // Here a merge is the first to meet the damage.
    let mut host = origin.copy(1, &damage)?;
    for round in 1..3 {
        host.write(FIRST, puts(ROWS..ROWS + 40, round))?;
    }
    check_no_wrong_row(&host)?;
    host.submit(FIRST, vec![cut(3..33)]);
    host.write(SECOND, puts(0..5, 1))?;
    check_no_wrong_row(&host)?;
    host.check_shard(SECOND)?;
    host.import(FIRST, origin.export(FIRST)?)?;
    host.check_at_rest()
}

/// A file of tombstones, or one of the base, has a flipped bit in each of its parts, or a bad sector; or it comes
/// from a copy of the directory that has gone its own way.
///
/// # Errors
///
/// If a deleted row returns, another shard suffers, or a snapshot does not repair the shard.
pub fn a_bad_block_hides_older_rows() -> Verdict {
    let (origin, newest) = with_tombstones(1)?;
    let oldest = origin.tables_of(FIRST).pop_first().expect("the shard has files");
    for (path, stride) in [(&newest, 37), (&oldest, 997)] {
        let (content, name) = (origin.volume.content(path), path.display());
        for at in (0..content.len() as u64).rev().step_by(stride) {
            let flip = |volume: &Volume| volume.fs.flip(path, at, 4).expect("the byte exists");
            case(format!("byte {at} of {name}"), || live_with(&origin, flip))?;
        }
        let spoil = |volume: &Volume| volume.fs.fail_reads(path, 0).expect("the file exists");
        case(format!("a bad sector in {name}"), || live_with(&origin, spoil))?;
    }
    // This file has the same name, length and keys.
    let foreign = with_tombstones(2)?.0.volume.content(&newest);
    case("a file of a copy", || live_with(&origin, |volume| volume.fs.put(&newest, &foreign)))
}

/// Writes and restarts beside the damaged first shard, none of whose files may go.
fn work_beside_damage(origin: &Host, mut host: Host) -> Verdict<Host> {
    let needed = &origin.tables_of(FIRST) & &host.volume.tables();
    for round in 1..3 {
        let is_reported = host.store.damaged().iter().map(|shard| shard.group).eq([FIRST]);
        ensure(is_reported, Rule::DurableLog, "the damage is not reported at the start")?;
        host.write(SECOND, puts(0..ROWS, round))?;
        host.store.reopen().map_err(failed)?;
        host.write(SECOND, puts(0..ROWS, round + 2))?;
        host.check_shard(SECOND)?;
        let is_kept = needed.is_subset(&host.volume.tables());
        ensure(is_kept, Rule::DurableLog, "files of a damaged record are removed")?;
        host = host.crash()?;
    }
    Ok(host)
}

/// A file is missing or truncated, a record or the whole catalogue is damaged, or the catalogue is older than the files.
///
/// # Errors
///
/// If a file goes that a repair may need, or stays after the repair.
pub fn a_damaged_record_keeps_its_files() -> Verdict {
    let (mut origin, newest) = with_tombstones(1)?;
    let path = Path::new(STORE_FILE);
    origin = origin.kill()?;
    let (catalogue, model) = (origin.volume.content(path), origin.model.clone());
    case("a missing file", || {
        let host = origin.copy(1, |volume| volume.fs.remove(&newest).expect("the file exists"))?;
        let mut host = work_beside_damage(&origin, host)?;
        let put_back = |volume: &Volume| volume.fs.put(&newest, &origin.volume.content(&newest));
        host.copy(2, put_back)?.check_at_rest()?;
        // A forced recovery gives the shard up.
        host.store.abandon(FIRST).map_err(failed)?;
        host.write(FIRST, puts(0..ROWS, 9))?;
        host.check_no_leftovers()?;
        host.crash()?.check()
    })?;
    case("a truncated file", || {
        let half = |volume: &Volume| volume.fs.put(&newest, &volume.content(&newest)[..500]);
        work_beside_damage(&origin, origin.copy(1, half)?)
    })?;
    case("a damaged record", || {
        let meta = meta(FIRST);
        let host = origin.copy(1, |volume| {
            for (at, _) in (0..).zip(catalogue.windows(meta.len())).filter(|(_, it)| **it == meta) {
                volume.fs.flip(path, at, 1).expect("the byte exists");
            }
        })?;
        let mut host = work_beside_damage(&origin, host)?;
        host.import(FIRST, origin.export(FIRST)?)?;
        host.settle()?;
        host.check_no_leftovers()?;
        host.crash()?.check()
    })?;
    case("a damaged catalogue", || {
        let volume = origin.volume.copy(1);
        volume.fs.put(path, &vec![7; catalogue.len()]);
        let opened = Store::open_file(Box::new(volume.clone()), options(), StoreMetrics::new());
        ensure(
            matches!(opened, Err(StoreError::Unreadable { .. })),
            Rule::DurableLog,
            "it is read",
        )?;
        disk::set_store_aside(&volume.fs).expect("the simulated disk works");
        let mut fresh = Host::open(volume.clone(), Model::default(), options())?;
        fresh.store.use_table_files();
        (1..3).try_for_each(|round| fresh.write(FIRST, puts(0..ROWS, round)))?;
        fresh.crash()?.check()?;
        volume.fs.put(path, &catalogue);
        Host::open(volume, model.clone(), options())?.check()
    })?;
    origin.write(FIRST, puts(0..ROWS, 1))?;
    case("an older catalogue", || {
        let volume = origin.volume.copy(1);
        volume.fs.put(path, &catalogue);
        work_beside_damage(&origin, Host::open(volume, model, options())?).map(drop)
    })
}

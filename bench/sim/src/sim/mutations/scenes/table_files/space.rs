//! Deleted rows give their space back: from shared files, from sparse files, and on a full disk.

use flotilla_storage::store::{RowsSum, StoreOptions};

use super::host::{
    FIRST, Host, SECOND, Verdict, case, cut, deletes, ensure, failed, options, puts, sized_puts,
};
use crate::sim::judges::Rule;

/// The disk's reserve, which holds eight files as on a node.
const RESERVE_BYTES: u64 = 256 << 10;

/// A gift outlasts a merge of its giver and a restart. The taker then shrinks to one extent, and is written.
///
/// # Errors
///
/// If the sums differ from those of a replica without files, or space does not return.
pub fn a_taker_shrinks_to_one_file() -> Verdict {
    let play = |mut host: Host| -> Verdict<Vec<RowsSum>> {
        host.write(FIRST, puts(0..200, 0))?;
        host.write(FIRST, deletes((20..200).step_by(7)))?;
        host.give(FIRST, SECOND)?;
        (1..3).try_for_each(|round| host.write(FIRST, puts(0..200, round)))?;
        host = host.crash()?;
        host.adopt(SECOND)?;
        host.check()?;
        host.write(SECOND, vec![cut(15..999)])?;
        let extents = host.store.state(SECOND).map_or(0, |state| state.extents.len());
        ensure(extents == 1, Rule::Liveness, format_args!("the taker has {extents} extents"))?;
        host = host.crash()?;
        host.check()?;
        host.write(SECOND, [puts(3..4, 3), deletes(7..8)].concat())?;
        host.write(FIRST, vec![cut(0..190)])?;
        host.check_at_rest()?;
        let bytes = host.volume.table_bytes();
        ensure(bytes < 20_000, Rule::Liveness, format_args!("24 rows take {bytes} bytes"))?;
        let views = host.shards.values().map(|(shard, _)| shard.view());
        views.map(|view| view.pin_rows().sum(None, u64::MAX).map_err(failed)).collect()
    };
    let is_same = play(Host::with_files()?)? == play(Host::without_files(options())?)?;
    ensure(is_same, Rule::SameContents, "replicas with and without files have different sums")
}

/// Most rows of two shards that share files are deleted: by ranges, and by keys on a disk that fills at some point of
/// the conversion.
///
/// # Errors
///
/// If the space does not return without help.
pub fn deleted_rows_free_the_disk() -> Verdict {
    let mut host = Host::with_files()?;
    host.write(FIRST, puts(0..400, 0))?;
    host.give(FIRST, SECOND)?;
    host.adopt(SECOND)?;
    let before = host.volume.table_bytes();
    for group in [FIRST, SECOND] {
        host.write(group, (0..20).map(|file| cut(file * 20 + 2..file * 20 + 20)).collect())?;
    }
    host.check_at_rest()?;
    let bytes = host.volume.table_bytes();
    ensure(bytes < before / 2, Rule::Liveness, format_args!("{bytes} of {before} bytes are left"))?;

    for (turns, kept) in [(Some(0), 10), (Some(50), 2), (Some(80), 10), (None, 2), (None, 10)] {
        case(format!("a full disk after {turns:?} turns, 1/{kept}"), || {
            fill_the_disk(turns, kept)
        })?;
    }
    Ok(())
}

/// The conversion runs for `turns`; with `None` the store has had files from the start, so redb has no free pages to
/// offer. One row in `kept` stays.
fn fill_the_disk(turns: Option<usize>, kept: u32) -> Verdict {
    let mut host = Host::without_files(StoreOptions {
        free_bytes_min: RESERVE_BYTES,
        piece_bytes: RESERVE_BYTES / 8,
        levels_max: 6,
        ..options()
    })?;
    host.shard(FIRST).0.use_levels();
    if turns.is_none() {
        host.store.use_table_files();
    }
    host.flush(FIRST, sized_puts(0..600, 0, 3000))?;
    host.store.use_table_files();
    (0..turns.unwrap_or(0)).try_for_each(|_| host.turn().map(drop))?;
    for level in 1..=12 {
        host.flush(FIRST, sized_puts((level..600).step_by(40), level.into(), 3000))?;
    }
    host.give(FIRST, SECOND)?;
    host.adopt(SECOND)?;
    host.flush(FIRST, vec![cut(300..600)])?;
    host.flush(SECOND, vec![cut(0..300)])?;

    host.volume.leave_free(0);
    host.store.set_disk_full(true);
    for group in [FIRST, SECOND] {
        host.submit(group, deletes((0..600).filter(|row| row % kept != 0)));
    }
    let is_flushed = |host: &Host| host.shards.values().all(|(shard, _)| shard.frozen_count() == 0);
    host.work_until(is_flushed)?;
    host.check()?;
    // The journal gives up its reserve.
    host.volume.leave_free(RESERVE_BYTES / 2);
    ensure(host.work_until(is_flushed)?, Rule::Liveness, "deletions cannot be flushed")?;

    let mut host = host.crash()?;
    let before = (host.volume.free_bytes(), host.store.live_bytes());
    host.store.set_disk_full(true);
    host.check_at_rest()?;
    let after = (host.volume.free_bytes(), host.store.live_bytes());
    let is_freed =
        after.0 + host.store.reusable_bytes() > RESERVE_BYTES * 3 / 2 && after.1 < before.1 * 2 / 3;
    ensure(
        is_freed,
        Rule::Liveness,
        format_args!("free and live bytes: {before:?}, then {after:?}"),
    )?;
    host.store.set_disk_full(false);
    (0..6).try_for_each(|at| host.write(FIRST, sized_puts(at * 30..at * 30 + 30, 20, 3000)))?;
    host.crash()?.check()
}

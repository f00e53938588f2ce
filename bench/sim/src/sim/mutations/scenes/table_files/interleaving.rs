//! Records change between the steps of a merge, and below readers that take long.

use flotilla_storage::KeyRange;
use flotilla_storage::store::{NextTurn, RowChange, StoreOptions};

use super::host::{
    FIRST, Host, SECOND, THIRD, Verdict, case, cut, deletes, ensure, failed, options, puts, scan,
    sized_puts,
};
use crate::sim::judges::Rule;

#[derive(Clone, Copy, Debug)]
enum Change {
    Flush,
    Cut,
    Clear,
    Import,
    Recreate,
    Split,
}

impl Change {
    fn make(self, host: &mut Host) -> Verdict {
        match self {
            Change::Flush => host.submit(FIRST, [puts(30..40, 9), deletes(40..50)].concat()),
            Change::Cut => host.submit(FIRST, vec![cut(10..70), cut(75..76)]),
            Change::Clear => {
                host.submit(FIRST, vec![RowChange::DeleteRange(KeyRange::whole())]);
                host.submit(FIRST, puts(20..50, 9));
            }
            Change::Import => host.import(FIRST, host.export(SECOND)?)?,
            Change::Recreate => {
                host.remove(FIRST)?;
                host.submit(FIRST, puts(20..50, 9));
            }
            Change::Split => {
                host.give(FIRST, THIRD)?;
                host.adopt(THIRD)?;
                host.submit(FIRST, vec![cut(50..999)]);
                host.submit(THIRD, vec![cut(0..50)]);
            }
        }
        Ok(())
    }
}

/// After each step of a merge, into the base or above it, the shard is changed in each way. Then the power fails.
///
/// # Errors
///
/// If a row returns or is lost, or an applied index falls.
pub fn a_record_changes_between_merge_steps() -> Verdict {
    use Change::{Clear, Cut, Flush, Import, Recreate, Split};
    for (rows, stride) in [(80, 2), (330, 17)] {
        let mut origin = Host::with_files()?;
        origin.flush(FIRST, puts(0..rows, 0))?;
        for round in 1..4 {
            let (put, deleted) = ((round..rows).step_by(stride), (round * 7..rows).step_by(21));
            origin.flush(FIRST, [puts(put, round.into()), deletes(deleted)].concat())?;
        }
        (4..6).try_for_each(|round| origin.flush(SECOND, puts(0..50, round)))?;
        for change in [Flush, Cut, Clear, Import, Recreate, Split] {
            let play = |turns| {
                let mut host = origin.copy(turns, |_| ())?;
                host.store.set_merge_threads(2);
                let next = (0..turns).try_fold(NextTurn::Now, |_, _| host.turn())?;
                change.make(&mut host)?;
                host.check_at_rest()?;
                host.crash()?.check()?;
                Ok(next == NextTurn::Now)
            };
            let mut turns = 0;
            while case(format!("a {change:?} of {rows} rows after {turns} turns"), || play(turns))?
            {
                turns += 1;
            }
        }
    }
    Ok(())
}

/// A read point, pinned rows and an export outlast all files of their shard's record, and the read point a compaction of
/// redb too. No file is kept open.
///
/// # Errors
///
/// If a reader sees other rows, or keeps the files of another shard.
pub fn readers_keep_their_own_files() -> Verdict {
    let host = Host::without_files(StoreOptions { compact_file_bytes_min: 64 << 10, ..options() })?;
    let mut host = host.copy(1, |volume| volume.limits().lacks_descriptors = true)?;
    // These rows leave the redb file oversized when they are converted.
    host.flush(THIRD, sized_puts(0..20, 0, 20_000))?;
    host.store.use_table_files();
    for group in [FIRST, SECOND] {
        host.flush(group, puts(0..100, 0))?;
        host.flush(group, deletes((0..100).step_by(7)))?;
    }
    let (own, others) = (host.tables_of(FIRST), host.tables_of(SECOND));
    let point = host.shard(FIRST).0.view().lasting();
    let pinned = host.shard(FIRST).0.view().pin_rows();
    let (export, rows) = host.export(FIRST)?;
    let sum = host.copy(2, |_| ())?.shard(FIRST).0.view().pin_rows().sum(None, u64::MAX);
    for round in 1..4 {
        [FIRST, SECOND].into_iter().try_for_each(|group| host.write(group, puts(0..100, round)))?;
    }
    ensure(host.tables_of(FIRST).is_disjoint(&own), Rule::Liveness, "levels are not merged")?;
    let is_freed = host.volume.tables().is_disjoint(&others);
    ensure(is_freed, Rule::Liveness, "a reader keeps the files of another shard")?;
    let is_same = pinned.sum(None, u64::MAX).map_err(failed)? == sum.map_err(failed)?;
    ensure(is_same, Rule::OneMoment, "pinned rows have changed")?;
    host.import(SECOND, (export, rows.clone()))?;
    drop(pinned);
    host.settle()?;
    ensure(host.volume.file.replacements() > 0, Rule::Liveness, "redb is not compacted")?;
    ensure(
        scan(&point, false).map_err(failed)? == rows,
        Rule::OneMoment,
        "a read point has changed",
    )?;
    drop(point);
    host.submit(FIRST, Vec::new());
    host.check_at_rest()?;
    host.crash()?.check()
}

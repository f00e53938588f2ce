//! Random writes, gifts, imports and faults, in combinations that the scripted scenes do not have.

use flotilla_storage::store::{RowChange, StoreOptions};
use flotilla_storage::{GroupId, KeyRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::host::{FIRST, Host, Verdict, cut, deletes, options, sized_puts};

fn changes(random: &mut StdRng) -> Vec<RowChange> {
    let start = random.random_range(0..200);
    let rows = start..start + random.random_range(1..150);
    let some = rows.clone().step_by(random.random_range(1..9));
    match random.random_range(0..20) {
        0 => vec![RowChange::DeleteRange(KeyRange::whole())],
        1..5 => vec![cut(rows)],
        5..9 => deletes(some),
        _ => sized_puts(some, random.random_range(0..999), random.random_range(0..400)),
    }
}

/// Does the pending work on a disk that fails or is nearly full.
fn suffer(mut host: Host, random: &mut StdRng) -> Verdict<Host> {
    let fault = random.random_range(0..5);
    match fault {
        0 => host.volume.fs.fail_after(random.random_range(0..150)),
        1 => host.volume.fs.fail_space_after(Some(random.random_range(0..100))),
        2 => host.volume.fs.fail_sync_after(random.random_range(0..20)),
        _ => host.volume.leave_free(random.random_range(0..60_000)),
    }
    host.work_until(|_| false)?;
    host.volume.fs.fail_space_after(None);
    host.volume.fs.fail_sync_after(u64::MAX);
    host.volume.leave_free(1 << 40);
    match random.random_range(0..4) {
        0 => host.kill(),
        end if end == 1 || fault == 0 => host.crash(),
        _ => host.settle().map(|()| host),
    }
}

/// The life of a store that switches to table files early on.
pub fn live(seed: u64) -> Verdict {
    let mut random = StdRng::seed_from_u64(seed);
    let mut host = Host::without_files(StoreOptions {
        compact_file_bytes_min: 64 << random.random_range(10..16),
        free_bytes_min: 32 << 10,
        levels_max: random.random_range(1..5),
        ..options()
    })?;
    host.write(FIRST, sized_puts(0..200, 0, 100))?;
    for new in (2..60).map(GroupId) {
        if new.0 > seed % 20 {
            host.store.use_table_files();
        }
        let groups = Vec::from_iter(host.shards.keys().copied());
        let [group, other] = [(); 2].map(|()| groups[random.random_range(0..groups.len())]);
        host.submit(group, changes(&mut random));
        match (random.random_range(0..12), host.store.gifts().first()) {
            (0, None) => host.give(group, new)?,
            (0 | 1, Some(taker)) => host.adopt(*taker)?,
            (2, _) if group != FIRST => host.remove(group)?,
            (3, _) => host.import(group, host.export(other)?)?,
            (4..7, _) => host = suffer(host, &mut random)?,
            _ => (0..random.random_range(0..4)).try_for_each(|_| host.turn().map(drop))?,
        }
        host.check()?;
    }
    host.store.gifts().into_iter().try_for_each(|taker| host.adopt(taker))?;
    host.submit(FIRST, Vec::new());
    host.check_at_rest()?;
    host.crash()?.check()
}

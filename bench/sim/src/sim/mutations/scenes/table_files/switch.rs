//! A store writes table files only once the previous release is no longer needed, and its disk has room.

use flotilla_storage::store::{Pages, StoreFile};
use redb::{Database, ReadableDatabase, TableDefinition};

use super::host::{FIRST, Host, SECOND, THIRD, Verdict, deletes, ensure, options, puts};
use crate::sim::judges::Rule;

/// The newest version of a store that releases without table files open.
const VERSION_WITH_LEVELS: u32 = 3;

/// The version of the store, read by redb alone.
fn version(host: &Host) -> Option<u32> {
    let pages = Pages::of_file(host.volume.copy(1).open().ok()?);
    let database = Database::builder().create_with_backend(pages).ok()?;
    let facts: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("store");
    let facts = database.begin_read().ok()?.open_table(facts).ok()?;
    Some(u32::from_le_bytes(facts.get("format").ok()??.value().try_into().ok()?))
}

fn check_not_switched(host: &Host, when: &str) -> Verdict {
    let is_old = version(host) == Some(VERSION_WITH_LEVELS) && host.volume.tables().is_empty();
    ensure(is_old, Rule::Promises, format_args!("the store switches to table files {when}"))
}

/// Shards with and without levels are written and imported before the upgrade. The process dies during their
/// conversion, and they are copied from a disk that takes no writes.
///
/// # Errors
///
/// If the previous release is locked out early or not at all, or rows differ.
pub fn files_wait_for_the_upgrade() -> Verdict {
    let mut host = Host::without_files(options())?;
    host.write(SECOND, puts(0..200, 0))?;
    host.shard(FIRST).0.use_levels();
    (1..3).try_for_each(|round| host.write(FIRST, puts(0..100, round)))?;
    host.write(FIRST, deletes((0..100).step_by(21)))?;
    host.import(THIRD, host.export(FIRST)?)?;
    host = host.kill()?;
    host.check_at_rest()?;
    check_not_switched(&host, "before the upgrade")?;

    host.store.use_table_files();
    host.volume.leave_free(host.store.live_bytes() / 2);
    host.flush(FIRST, Vec::new())?;
    check_not_switched(&host, "without room for them")?;

    host.volume.leave_free(1 << 30);
    host.submit(FIRST, Vec::new());
    host.work_until(|host| !host.tables_of(SECOND).is_empty())?;
    let is_refused = version(&host) > Some(VERSION_WITH_LEVELS);
    ensure(is_refused, Rule::Promises, "the previous release would open a store with files")?;

    let unwritable = host.copy(1, |volume| volume.fs.fail_space_after(Some(0)))?;
    unwritable.check()?;
    let mut restored = Host::with_files()?;
    for group in [FIRST, SECOND, THIRD] {
        restored.import(group, unwritable.export(group)?)?;
    }
    for mut host in [host.kill()?, restored.crash()?] {
        host.check_at_rest()?;
        let left = host.store.redb_live_bytes();
        ensure(left == 0, Rule::Liveness, format_args!("{left} bytes stay in redb"))?;
    }
    Ok(())
}

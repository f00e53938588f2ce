//! Each operation of a flush, a merge, an import and a conversion fails in turn: nothing acknowledged is lost, and no
//! file is left over.

use std::path::Path;

use flotilla_storage::fs::FileSystem;

use super::host::{FIRST, Host, SECOND, Verdict, case, cut, deletes, ensure, options, puts};
use super::volume::Access;
use crate::sim::judges::Rule;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Flush,
    Merge,
    Import,
    Conversion,
}

/// A kind of work, and the store on whose copies it is done.
struct Job {
    work: Work,
    origin: Host,
}

impl Job {
    fn new(work: Work) -> Verdict<Job> {
        let mut origin = Host::without_files(options())?;
        if work != Work::Conversion {
            origin.store.use_table_files();
        }
        origin.flush(FIRST, puts(0..if work == Work::Flush { 100 } else { 36 }, 0))?;
        if work == Work::Merge {
            origin.flush(FIRST, [puts(0..36, 1), deletes((0..36).step_by(7))].concat())?;
        }
        Ok(Job { work, origin })
    }

    /// Works until all is done, or the disk keeps failing.
    fn run(&self, host: &mut Host) -> Verdict {
        host.store.use_table_files();
        match self.work {
            Work::Flush => {
                host.submit(FIRST, [puts(100..122, 1), deletes(7..8), vec![cut(18..42)]].concat());
                host.submit(SECOND, puts(0..2, 1));
            }
            Work::Import => {
                if !host.try_import(FIRST, self.origin.export(FIRST)?)? {
                    // The swap may still happen, and the old handle would then hold the old files.
                    host.shards.remove(&FIRST);
                }
            }
            Work::Merge | Work::Conversion => {}
        }
        host.work_until(|_| false).map(drop)
    }
}

/// Plays each job with a fault after 0, 1, 2, … operations, until `play` returns that the fault came too late.
fn at_each_operation(fault: &str, play: impl Fn(&Job, Host, u64) -> Verdict<bool>) -> Verdict {
    for work in [Work::Flush, Work::Merge, Work::Import, Work::Conversion] {
        let (job, mut at) = (Job::new(work)?, 0);
        while case(format!("{fault} {at} of a {work:?}"), || {
            play(&job, job.origin.copy(at, |_| ())?, at)
        })? {
            at += 1;
        }
        ensure(at > 2, Rule::Liveness, format_args!("a {work:?} takes only {at} operations"))?;
    }
    Ok(())
}

/// The power fails at each write, sync, creation and removal; or the process dies there, and the power fails later.
///
/// # Errors
///
/// If rows are lost, or files are left over.
pub fn the_machine_stops_at_each_operation() -> Verdict {
    for is_kill in [false, true] {
        let fault = if is_kill { "a kill at operation" } else { "a power loss at operation" };
        at_each_operation(fault, |job, mut host, at| {
            host.volume.fs.fail_after(at);
            job.run(&mut host)?;
            let is_hit = host.volume.fs.is_down();
            if is_kill {
                host = host.kill()?;
                // This removes files, by a catalogue that may have been in the page cache only.
                host.turn()?;
            }
            host.crash()?.check_at_rest()?;
            Ok(is_hit)
        })?;
    }
    Ok(())
}

/// Each sync fails, and the store can then reopen its catalogue, only read it, or neither. Each write finds the disk full.
/// Then the faults are mixed at random.
///
/// # Errors
///
/// If rows are lost, files are left over, or the store does not recover with its disk.
pub fn the_disk_fails_at_each_operation() -> Verdict {
    for access in [Access::Denied, Access::ReadOnly, Access::ReadWrite] {
        at_each_operation(&format!("{access:?} after sync"), |job, mut host, at| {
            let before = host.volume.fs.sync_count();
            host.volume.fs.fail_sync_after(at);
            host.volume.limits().access = access;
            job.run(&mut host)?;
            let is_hit = host.volume.fs.sync_count() >= before + at;
            if access != Access::Denied {
                host.check()?;
            }
            // In the page cache the failed commit may have taken effect, and on the disk not.
            host.copy(at, |_| ())?.check()?;
            host.volume.limits().access = Access::ReadWrite;
            host.crash()?.check_at_rest()?;
            Ok(is_hit)
        })?;
    }
    at_each_operation("no space at write", |job, mut host, at| {
        host.volume.fs.fail_space_after(Some(at));
        job.run(&mut host)?;
        let is_hit = host.volume.fs.create(Path::new("/probe")).is_err();
        host.check()?;
        host.volume.fs.fail_space_after(None);
        host.write(SECOND, puts(0..1, 2))?;
        if host.shards.contains_key(&FIRST) {
            host.check_no_leftovers()?;
        }
        host.crash()?.check()?;
        Ok(is_hit)
    })?;
    (0..4).try_for_each(|seed| case(format!("seed {seed}"), || super::random::live(seed)))
}

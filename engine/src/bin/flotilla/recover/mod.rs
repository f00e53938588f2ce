//! `flotilla recover`: recovery after the permanent loss of most nodes, in the same cluster or as a
//! new one.

mod in_place;

use std::path::{Path, PathBuf};

use clap::Args;
use flotilla::backup::{RestoreOptions, Source, Survivor, recover};
use flotilla::server::admin::recover::RecoverOrder;
use flotilla::server::process::{Failure, complain};
use flotilla::settings::check_cluster_name;
use flotilla::splits::escape_range;
use serde_json::json;

use crate::context::destination::AdminAddr;
use crate::files::ownership::KeptOwner;
use crate::output::Format;
use crate::output::backup_messages::{
    failed, keys, restored_json, say_damage, say_missing, say_newest_write, say_start, time,
    when_interrupted, with_progress,
};

/// Recover after most copies of some shards are permanently lost. If most copies are left, use
/// `flotilla node replace` instead.
///
/// With --lost, the running nodes show the plan for each shard, and change nothing. Add --apply to
/// execute it: the lost nodes are given up, and each shard without a majority continues from its
/// best copy.
///
/// With --data-dir, a new cluster is made from the directory of one stopped node. That directory is
/// only read, so nothing is lost if the other nodes return after all.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The data directory of the surviving node. Stop the node first.
    #[arg(long, value_name = "DIR", required_unless_present = "lost", requires = "into")]
    data_dir: Option<PathBuf>,

    /// With --data-dir: the data directory to create. Its disk needs space for twice the data.
    #[arg(long, value_name = "NEW")]
    into: Option<PathBuf>,

    /// Ids of the lost nodes, separated by commas.
    #[arg(long, value_name = "ID", value_delimiter = ',', conflicts_with = "data_dir")]
    lost: Vec<u64>,

    /// With --lost: continue without the lost nodes. Switch them off first, so that they cannot
    /// keep running on their own.
    #[arg(long, requires = "lost")]
    apply: bool,

    /// With --apply: restart shards without a usable copy as empty shards. Their logs and damaged
    /// rows are deleted, so copy the directories first. Without this flag their keys stay
    /// unavailable.
    #[arg(long, requires = "apply")]
    begin_empty: bool,

    #[command(flatten)]
    admin: AdminAddr,

    /// With --data-dir: skip bad blocks, missing table files, and shards without a usable copy in the directory.
    /// The command lists their keys, and exits with code 3.
    #[arg(long)]
    partial: bool,

    /// With --data-dir: only show what the new cluster would contain. This still makes a temporary
    /// copy.
    #[arg(long)]
    dry_run: bool,

    /// With --data-dir: another name for the new cluster.
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,

    #[command(flatten)]
    format: Format,
}

impl RecoverArgs {
    /// Refuses flags of `--data-dir` recovery together with `--lost`, and the reverse, because they
    /// would have no effect.
    fn check(&self) -> Result<(), Failure> {
        let (own, other) = match self.data_dir {
            Some(_) => ("--data-dir", "--lost"),
            None => ("--lost", "--data-dir"),
        };
        let flags = [
            (self.dry_run, "--dry-run", "--data-dir", ": without --apply nothing is changed"),
            (self.partial, "--partial", "--data-dir", ": see --begin-empty"),
            (self.into.is_some(), "--into", "--data-dir", ""),
            (self.cluster_name.is_some(), "--cluster-name", "--data-dir", ""),
            (self.apply, "--apply", "--lost", ""),
            (self.begin_empty, "--begin-empty", "--lost", ": see --partial"),
        ];
        match flags.into_iter().find(|(is_given, _, way, _)| *is_given && *way == other) {
            Some((_, flag, _, hint)) => {
                Err(Failure::usage(format!("{flag} goes with {other}, not with {own}{hint}")))
            }
            None => Ok(()),
        }
    }
}

/// Runs `flotilla recover`.
pub fn run(args: &RecoverArgs) -> Result<(), Failure> {
    args.check()?;
    let (Some(data_dir), Some(into)) = (&args.data_dir, &args.into) else {
        let (apply, begin_empty) = (args.apply, args.begin_empty);
        let order = RecoverOrder { lost: args.lost.clone(), apply, begin_empty };
        return in_place::run(&order, args.admin.find()?, args.format);
    };
    let mut options = RestoreOptions::default();
    if let Some(name) = &args.cluster_name {
        check_cluster_name(name).map_err(Failure::usage)?;
        options = options.cluster_name(name.clone());
    }
    let place = into.display().to_string();
    when_interrupted(move || {
        complain(format_args!(
            "interrupted: repeat the command, or delete what it has left, {place} and {place}.copy"
        ));
    })?;
    if args.dry_run {
        return run_dry(data_dir, into, args.format);
    }
    let recovered =
        with_progress(|on_progress| recover(data_dir, into, args.partial, &options, on_progress));
    let recovered = recovered?;
    // Change the owner only after success: a directory that was refused may belong to another node.
    drop(KeptOwner::like(into, data_dir));
    let info = &recovered.info;
    let mut result = restored_json(info, info.keys);
    result["newest_write"] = recovered.newest_write.map(time).into();
    result["damaged"] = json!(recovered.damage);
    args.format.print(&result, || say!("recovered {} in {}", keys(info.keys), into.display()))?;
    say_newest_write(recovered.newest_write);
    say_damage(&recovered.damage);
    say_missing(&info.missing);
    say_start(args.cluster_name.as_ref().unwrap_or(&info.cluster_name), into, args.format);
    Ok(())
}

fn run_dry(data_dir: &Path, into: &Path, format: Format) -> Result<(), Failure> {
    let survivor = Survivor::open(data_dir, into, true);
    let survivor = survivor.map_err(|error| failed(&error))?;
    let source = survivor.take_cut().map_err(|error| failed(&error))?;
    let count: u64 = source.shards().iter().map(|shard| shard.keys_estimate).sum();
    let result = json!({
        "keys_estimate": count, "newest_write": survivor.newest_write().map(time), "damaged": survivor.damage(),
        "missing": source.missing().iter().map(escape_range).collect::<Vec<_>>(),
    });
    format.print(&result, || say!("{} has about {}", data_dir.display(), keys(count)))?;
    say_newest_write(survivor.newest_write());
    say_damage(&survivor.damage());
    say_missing(source.missing());
    Ok(())
}

//! `flotilla backup restore`: restores a backup into a new data directory or a running cluster.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use flotilla::backup::{
    BackupInfo, Cancelled, RestoreOptions, RestoreTarget, restore, restore_from, restore_into,
    restore_stream_into,
};
use flotilla::server::admin::restore::RemoteTarget;
use flotilla::server::process::{Failure, complain};
use flotilla::settings::{check_cluster_name, typed};
use flotilla::splits::{check_splits, even_splits, parse_key};
use serde_json::json;

use super::database::{OneDatabase, databases_in};
use super::spreading::SpreadingTarget;
use super::target::{BucketArgs, warn_of_unreadable};
use crate::client::target::db_number;
use crate::context::destination::{AdminAddr, Origin};
use crate::files::ownership::KeptOwner;
use crate::files::secret::ReadSecretArgs;
use crate::files::streams::{is_input, is_stdin};
use crate::output::Format;
use crate::output::backup_messages::{
    failed, keys, restored_json, say_missing, say_start, time, when_interrupted, with_progress,
};
use crate::transfer::into_databases;

/// Restore a backup as a new cluster, or into a running one.
///
/// With --data-dir, make the data directory of the first node of a new cluster. Start it with the command
/// that is printed, and let other nodes join with `--join`. Nodes of the old cluster are refused.
///
/// With --admin-addr or a context, restore into a running cluster that is empty, or under an unused
/// --prefix. Each database keeps its number. Requests for the restored keys are refused until the
/// restore is complete. After an interruption, repeat the command or end the restore with --cancel.
///
/// Keys keep their versions and expiry.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A backup folder or s3://BUCKET/FOLDER/ (its newest backup is restored), a backup file, a pipe, or - for standard
    /// input.
    #[arg(value_name = "TARGET", required_unless_present = "cancel")]
    target: Option<PathBuf>,

    /// The directory to create.
    #[arg(long, value_name = "DIR", conflicts_with = "admin_addr")]
    data_dir: Option<PathBuf>,

    #[command(flatten)]
    admin: AdminAddr,

    /// Add this prefix to each key, with \xNN escapes.
    #[arg(long, value_name = "PREFIX", conflicts_with = "data_dir")]
    prefix: Option<String>,

    /// Restore only this database.
    #[arg(long, value_name = "N", value_parser = db_number, conflicts_with = "data_dir")]
    db: Option<u8>,

    /// Load into the shards that the cluster has. Otherwise one with more nodes than copies first splits as the backup did.
    #[arg(long, conflicts_with = "data_dir")]
    keep_shards: bool,
    /// Cancel an interrupted restore into the running cluster, and delete the keys that it has
    /// restored.
    #[arg(long, conflicts_with_all = ["target", "prefix", "db", "data_dir"])]
    cancel: bool,

    /// How long to wait for each response.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = typed::seconds)]
    timeout: Duration,

    /// Split the key space evenly into N shards, instead of keeping the backup's shards.
    #[arg(long, value_name = "N", conflicts_with_all = ["split_at", "admin_addr"])]
    shards: Option<u32>,

    /// Split the key space at these keys, separated by commas, with \xNN escapes.
    #[arg(long, value_name = "KEYS", value_delimiter = ',', conflicts_with = "admin_addr")]
    split_at: Option<Vec<String>>,

    /// Another name for the new cluster.
    #[arg(long, value_name = "NAME", conflicts_with = "admin_addr")]
    cluster_name: Option<String>,

    #[command(flatten)]
    secret: ReadSecretArgs,
    #[command(flatten)]
    bucket: BucketArgs,

    #[command(flatten)]
    format: Format,
}

impl RestoreArgs {
    pub(super) fn run(&self) -> Result<(), Failure> {
        self.secret.apply()?;
        if let Some(target) = &self.target {
            self.bucket.apply(target)?;
            warn_of_unreadable(target)?;
        }
        match (&self.data_dir, &self.target) {
            (Some(directory), Some(target)) => self.make(target, directory),
            (None, Some(_)) if !self.has_cluster()? => Err(Failure::usage(
                "say where: --data-dir DIR makes a new cluster, --admin-addr HOST:PORT restores into a running one",
            )),
            (None, Some(target)) => self.load(target),
            (_, None) => self.cancel(),
        }
    }

    /// True if the user has named a running cluster, and has given no flag that applies only to a
    /// new cluster.
    fn has_cluster(&self) -> Result<bool, Failure> {
        let is_new =
            self.shards.is_some() || self.split_at.is_some() || self.cluster_name.is_some();
        Ok(!is_new && self.admin.find()?.origin != Origin::Default)
    }

    /// Restores the backup into a new data directory.
    fn make(&self, target: &Path, directory: &Path) -> Result<(), Failure> {
        let mut options = RestoreOptions::default();
        if let Some(shards) = self.shards {
            options = options.split_at(even_splits(shards).map_err(Failure::usage)?);
        }
        if let Some(keys) = &self.split_at {
            let keys = keys.iter().map(|key| parse_key(key)).collect::<Result<Vec<_>, _>>();
            let keys = keys.map_err(Failure::usage)?;
            check_splits(&keys).map_err(Failure::usage)?;
            options = options.split_at(keys);
        }
        if let Some(name) = &self.cluster_name {
            check_cluster_name(name).map_err(Failure::usage)?;
            options = options.cluster_name(name.clone());
        }
        let _owner = KeptOwner::of(directory);
        let info = with_progress(|on_progress| match is_stdin(target) {
            true => restore(io::stdin(), directory, &options, on_progress),
            false => restore_from(target, directory, &options, on_progress),
        })?;
        let (count, created) = (keys(info.keys), time(info.created));
        self.format.print(&restored_json(&info, info.keys), || {
            say!("restored {count}, as of {created}, in {}", directory.display());
        })?;
        say_missing(&info.missing);
        say_start(self.cluster_name.as_ref().unwrap_or(&info.cluster_name), directory, self.format);
        Ok(())
    }

    /// Restores into the running cluster.
    fn load(&self, target: &Path) -> Result<(), Failure> {
        let prefix = parse_key(self.prefix.as_deref().unwrap_or("")).map_err(Failure::usage)?;
        let mut cluster = self.cluster()?;
        cancel_when_interrupted(cluster.clone())?;
        if self.db.is_some() || !prefix.is_empty() {
            return self.load_databases(target, &prefix, &cluster);
        }
        let info = match self.keep_shards {
            true => read_into(&mut cluster, target)?,
            false => read_into(&mut SpreadingTarget::new(cluster), target)?,
        };
        self.say_restored(&info, info.keys, "");
        complain(
            "users were not restored: create them with `flotilla acl`. If this is a new cluster, give it a new backup folder",
        );
        self.format.print(&restored_json(&info, info.keys), || ())
    }

    /// Restores the databases one at a time, because under a prefix each database is a separate key
    /// range.
    fn load_databases(
        &self,
        target: &Path,
        prefix: &[u8],
        cluster: &RemoteTarget,
    ) -> Result<(), Failure> {
        let is_read_once = is_input(target);
        let databases = match self.db {
            Some(db) => [db].into(),
            None if is_read_once => [0].into(),
            None => databases_in(target).map_err(|error| failed(&error))?,
        };
        let (mut done, mut count, mut result) = (BTreeSet::new(), 0, json!(null));
        for db in if databases.is_empty() { [0].into() } else { databases } {
            let mut part = OneDatabase::new(cluster.clone(), db, prefix);
            let info = read_into(&mut part, target).map_err(|failure| match done.is_empty() {
                true => failure,
                false => {
                    let names = into_databases(done.iter());
                    Failure::runtime(format!(
                        "{failure}\nOther keys are restored{names}. Go on with --db {db}"
                    ))
                }
            })?;
            match part.keys {
                Some(keys) => self.say_restored(&info, keys, &into_databases([db].iter())),
                None => self.format.remark(format_args!(
                    "all keys of database {db} were there already: they are served now"
                )),
            }
            done.insert(db);
            count += part.keys.unwrap_or(0);
            result = restored_json(&info, count);
            if self.db.is_none() && is_read_once && !part.others.is_empty() {
                let others = into_databases(part.others.iter());
                return Err(Failure::runtime(format!(
                    "other keys belong{others}, and the backup can be read only once here: repeat this for each, with --db"
                )));
            }
        }
        self.format.print(&result, || ())
    }

    fn say_restored(&self, info: &BackupInfo, count: u64, databases: &str) {
        let below = self.prefix.as_ref().map(|prefix| format!(" below {prefix}"));
        let below = below.unwrap_or_default();
        let (id, name, keys) = (info.cluster_id >> 32, &info.cluster_name, keys(count));
        let created = time(info.created);
        self.format.remark(format_args!(
            "restored {keys} of {name} {id:08x}, as of {created}{below}{databases}"
        ));
        say_missing(&info.missing);
    }

    fn cancel(&self) -> Result<(), Failure> {
        let (name, words) = match self.cluster()?.cancel(None).map_err(|error| failed(&error))? {
            Cancelled::Deleted => {
                ("deleted", "the restore has ended, and what it had restored is deleted")
            }
            Cancelled::Opened => ("opened", "all keys were there already: they are served now"),
            Cancelled::None => ("none", "no backup is being restored"),
        };
        self.format.print(&json!({ "cancelled": name }), || say!("{words}"))
    }

    fn cluster(&self) -> Result<RemoteTarget, Failure> {
        let destination = self.admin.find()?;
        destination.announce();
        Ok(RemoteTarget::new(destination.addresses.clone(), self.timeout))
    }
}

/// Reads a backup into the target, which may add a prefix.
fn read_into(target: &mut dyn RestoreTarget, backup: &Path) -> Result<BackupInfo, Failure> {
    with_progress(|on_progress| match is_stdin(backup) {
        true => restore_stream_into(target, io::stdin(), &Bytes::new(), on_progress),
        false => restore_into(target, backup, &Bytes::new(), on_progress),
    })
}

/// Makes Ctrl-C cancel the restore and delete its keys, so that the key range serves requests
/// again.
fn cancel_when_interrupted(mut cluster: RemoteTarget) -> Result<(), Failure> {
    when_interrupted(move || {
        let cancelled =
            cluster.begun().map_or(Ok(Cancelled::None), |restore| cluster.cancel(Some(restore)));
        match cancelled {
            Ok(_) => complain(format_args!("interrupted: what was restored is removed again")),
            Err(error) => complain(format_args!(
                "interrupted, and the keys stay closed: {error}. Repeat the command, or end it with --cancel"
            )),
        }
    })
}

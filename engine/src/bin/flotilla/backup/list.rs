//! `flotilla backup list` and `flotilla backup verify`.

use std::collections::HashMap;
use std::io;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::Args;
use flotilla::backup::{
    BackupError, BackupFile, BackupInfo, list, list_unneeded, verify, verify_stream,
};
use flotilla::server::process::{Failure, complain};
use flotilla::splits::escape_key;
use indicatif::{HumanBytes, HumanCount};
use serde_json::json;

use super::target::{BucketArgs, keep_count, require_folder};
use crate::files::secret::ReadSecretArgs;
use crate::files::streams::{is_input, is_stdin};
use crate::output::backup_messages::{failed, info_json, keys, time};
use crate::output::{Format, print_json, tables};

/// A list reads at most this much to count the keys of files that have no note of them.
const COUNTED_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Args)]
pub struct TargetArgs {
    /// A folder with backups or s3://BUCKET/FOLDER/, one of its files, a pipe, or - for standard input.
    #[arg(value_name = "TARGET")]
    target: PathBuf,

    #[command(flatten)]
    format: Format,

    #[command(flatten)]
    secret: ReadSecretArgs,
    #[command(flatten)]
    bucket: BucketArgs,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    listed: TargetArgs,
    /// Mark the backups that are unneeded if the newest N stay. Only `create` deletes them.
    #[arg(long, value_name = "N", value_parser = keep_count)]
    keep_last: Option<NonZeroUsize>,
}

impl ListArgs {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let (listed, target) = (&self.listed, &self.listed.target);
        listed.prepare()?;
        self.keep_last.map_or(Ok(()), |_| require_folder(target))?;
        if is_stdin(target) {
            return listed.verify_stdin();
        }
        let mut files = list(target).map_err(|error| failed(&error))?;
        if files.is_empty() {
            complain("there are no backups in this folder");
        }
        if !is_input(target) {
            count_keys(&mut files);
        }
        let unneeded = self.keep_last.map(|count| list_unneeded(target, count)).transpose();
        listed.print(&files, "", unneeded.as_ref().ok().and_then(Option::as_deref))?;
        unneeded
            .map(drop)
            .map_err(|error| Failure::runtime(format!("nothing would be deleted: {error}")))
    }
}

/// Fills in the missing numbers of keys, from the newest backup on.
fn count_keys(files: &mut [BackupFile]) {
    let mut chain_bytes = HashMap::from([(None, 0)]);
    for file in files.iter() {
        if let Ok(info) = &file.info
            && let Some(of_base) = chain_bytes.get(&info.base)
        {
            chain_bytes.insert(Some(info.id), of_base + file.file_bytes);
        }
    }
    let mut budget = COUNTED_BYTES_MAX;
    for file in files.iter_mut().rev() {
        if let Ok(info) = &mut file.info
            && info.keys == 0
            && let Some(left) =
                chain_bytes.get(&Some(info.id)).and_then(|bytes| budget.checked_sub(*bytes))
        {
            budget = left;
            info.keys = verify(&file.path)
                .ok()
                .and_then(|mut it| it.pop()?.info.ok())
                .map_or(0, |it| it.keys);
        }
    }
}

impl TargetArgs {
    fn prepare(&self) -> Result<(), Failure> {
        self.secret.apply()?;
        self.bucket.apply(&self.target)
    }

    pub(super) fn verify(&self) -> Result<(), Failure> {
        self.prepare()?;
        if is_stdin(&self.target) {
            return self.verify_stdin();
        }
        let files = verify(&self.target).map_err(|error| failed(&error))?;
        self.print(&files, "whole", None)?;
        let clusters = files.iter().filter_map(|file| Some(file.info.as_ref().ok()?.cluster_id));
        if clusters.clone().min() != clusters.max() {
            complain(
                "warning: the backups are of several clusters, so a restore must name its file",
            );
        }
        let bad = files.iter().filter(|file| file.info.is_err()).count();
        match bad {
            0 => Ok(()),
            bad => Err(Failure::runtime(format!(
                "{bad} of {} backups cannot be restored",
                files.len()
            ))),
        }
    }

    fn verify_stdin(&self) -> Result<(), Failure> {
        let info = verify_stream(io::stdin()).map_err(|error| failed(&error))?;
        let mut view = info_json(&info);
        view["file"] = "-".into();
        self.format
            .print(&[view], || say!("whole: {}, as of {}", keys(info.keys), time(info.created)))
    }

    fn print(
        &self,
        files: &[BackupFile],
        sound: &str,
        unneeded: Option<&[BackupFile]>,
    ) -> Result<(), Failure> {
        let is_unneeded =
            |file: &BackupFile| unneeded.map(|all| all.iter().any(|it| it.path == file.path));
        if self.format.is_json() {
            let view = |file| {
                let mut view = file_json(file);
                is_unneeded(file).into_iter().for_each(|it| view["unneeded"] = it.into());
                view
            };
            return print_json(&files.iter().map(view).collect::<Vec<_>>());
        }
        let mut table =
            tables::table(&["file", "as of", "cluster", "#shards", "#keys", "#size", "has", ""]);
        for file in files {
            let name = file.path.file_name().unwrap_or(file.path.as_os_str()).to_string_lossy();
            let size = HumanBytes(file.file_bytes).to_string();
            let row = match &file.info {
                Ok(info) => [
                    name.into_owned(),
                    time(info.created),
                    format!("{} {:08x}", info.cluster_name, info.cluster_id >> 32),
                    info.shards.to_string(),
                    if info.keys > 0 { HumanCount(info.keys).to_string() } else { String::new() },
                    size,
                    content(info, files),
                    if is_unneeded(file) == Some(true) { "unneeded" } else { sound }.to_owned(),
                ],
                Err(error) => {
                    let [created, cluster, shards, keys, has] = Default::default();
                    let error = without_path(error).to_string();
                    [name.into_owned(), created, cluster, shards, keys, size, has, error]
                }
            };
            table.add_row(row);
        }
        say!("{table}");
        Ok(())
    }
}

/// Describes a backup's content for the list: all keys, the changes since its base backup, or the
/// number of missing shards.
fn content(info: &BackupInfo, files: &[BackupFile]) -> String {
    if !info.missing.is_empty() {
        return format!("not the keys of {} shards", info.missing.len());
    }
    let Some(base) = info.base else { return "all keys".to_owned() };
    let infos = files.iter().filter_map(|file| file.info.as_ref().ok());
    match infos.into_iter().find(|other| other.id == base) {
        Some(base) => format!("changes since {}", time(base.created)),
        None => "changes".to_owned(),
    }
}

/// Unlike [`BackupError::cause`], this still says which kind of file was mistaken for a backup.
pub(super) fn without_path(error: &BackupError) -> &BackupError {
    if let BackupError::File { error, .. } = error { error } else { error }
}

pub(super) fn file_json(file: &BackupFile) -> serde_json::Value {
    let mut view = match &file.info {
        Ok(info) => info_json(info),
        Err(error) => json!({ "error": error.to_string() }),
    };
    view["file"] = file.path.to_string_lossy().into();
    if let Ok(info) = &file.info {
        view["boundaries"] = info.boundaries.iter().map(|key| escape_key(key)).collect();
    }
    view["file_bytes"] = file.file_bytes.into();
    view
}

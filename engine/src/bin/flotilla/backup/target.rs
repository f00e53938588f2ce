//! What the backup commands do with the folder, file or bucket that they are given.

use std::num::NonZeroUsize;
use std::path::Path;

use clap::Args;
use flotilla::backup::{BucketOptions, is_url, list, use_bucket};
use flotilla::server::process::{Failure, complain};

use super::list::without_path;
use crate::output::backup_messages::failed;

/// The flag for buckets. Everything else about them comes from the environment.
#[derive(Debug, Args)]
pub struct BucketArgs {
    /// For a bucket, use the role of this machine or pod instead of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    /// AWS_ENDPOINT_URL and AWS_REGION name the server.
    #[arg(long)]
    s3_role: bool,
}

impl BucketArgs {
    /// Refuses a URL that cannot work, before any request.
    pub fn apply(&self, target: &Path) -> Result<(), Failure> {
        use_bucket(target, &BucketOptions::from_env().role(self.s3_role))
            .map_err(|error| failed(&error))
    }
}

pub fn is_folder(target: &Path) -> bool {
    let text = target.to_string_lossy();
    if is_url(target) { !text.ends_with(".backup") } else { text.ends_with('/') || target.is_dir() }
}

pub fn require_folder(target: &Path) -> Result<(), Failure> {
    let text = "--keep-last needs a folder: end its name with a slash";
    if is_folder(target) { Ok(()) } else { Err(Failure::usage(text)) }
}

/// Parses `--keep-last`.
pub fn keep_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.trim().parse().map_err(|_| "give a number of backups, at least 1")
}

/// Names the unreadable files of a folder that are older than a usable one. A newer one fails the command.
pub fn warn_of_unreadable(target: &Path) -> Result<(), Failure> {
    if !is_folder(target) {
        return Ok(());
    }
    let files = list(target).map_err(|error| failed(&error))?;
    for file in files.iter().rev().skip_while(|file| file.info.is_err()) {
        if let Err(error) = &file.info {
            complain(format_args!(
                "warning: {} cannot be read: {}",
                file.path.display(),
                without_path(error)
            ));
        }
    }
    Ok(())
}

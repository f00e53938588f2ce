//! Deletes the backups of a folder that are surely unneeded. It counts them, and reads no clock.
//!
//! Invariants:
//!
//! * No backup outlives its base, whenever the deleting ends.
//! * Nothing is deleted from a folder with an unreadable header, which hides a base, or with two clusters, one of which may be
//!   the empty successor of the other.

use super::BackupError;
use super::encryption::decrypted;
use super::folder::{BackupFile, generated_name, list_folder};
use crate::backup::storage::Location;
use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

/// One damaged file ends its whole chain, so there is always a second one.
const FULL_KEPT: usize = 2;

/// The backups in `folder` that [`delete_unneeded`] would delete now, the newest first. Blocks.
///
/// # Errors
///
/// [`BackupError`] if the folder or a header cannot be read, or the backups are of several clusters.
pub fn list_unneeded(
    folder: &Path,
    keep_last: NonZeroUsize,
) -> Result<Vec<BackupFile>, BackupError> {
    unneeded(list_folder(&Location::of(folder)?, decrypted)?, keep_last.get(), None)
}

/// Deletes old backups beside `new`, which has just been stored, and returns their paths. Blocks.
///
/// The newest `keep_last` backups stay, and the newest two full ones. So do partial backups and files whose names were not
/// generated, which count for neither, and the bases of all that stay. If `new` is partial, everything stays.
///
/// # Errors
///
/// As [`list_unneeded`], if `new` has found its base damaged, or if a file cannot be deleted.
/// The backups that remain are whole.
pub fn delete_unneeded(
    new: &BackupFile,
    keep_last: NonZeroUsize,
) -> Result<Vec<PathBuf>, BackupError> {
    if !new.has_all_shards() {
        return Ok(Vec::new());
    }
    // A damaged chain must not count in place of a sound one.
    if let Some(damage) = &new.replaced {
        return Err(BackupError::Refused(damage.to_string()));
    }
    let location = Location::of(&new.path)?;
    let files = unneeded(list_folder(&location, decrypted)?, keep_last.get(), new.id())?;
    for file in &files {
        file.stored.delete().map_err(|error| BackupError::from(error).at(&file.path))?;
    }
    if let Some((folder, _)) = &location.bucket {
        folder
            .delete_abandoned()
            .map_err(|error| BackupError::from(error).at(&folder.url_of("parts/")))?;
    }
    Ok(files.into_iter().map(|file| file.path).collect())
}

/// Selects among `files`, which begin with the oldest, so that a base comes before its changes. The backup `new` stays.
fn unneeded(
    files: Vec<BackupFile>,
    keep_last: usize,
    new: Option<u64>,
) -> Result<Vec<BackupFile>, BackupError> {
    let files = of_one_cluster(files)?;
    // Only backups that can be restored count, and each only once.
    let mut uncounted = HashSet::new();
    for file in files.iter().filter(|file| file.has_all_shards()) {
        if file.base().is_none_or(|base| uncounted.contains(&Some(base))) {
            uncounted.insert(file.id());
        }
    }
    let (mut count, mut full_count, mut needed, mut unneeded) =
        (0, 0, HashSet::from([new]), Vec::new());
    for file in files.into_iter().rev() {
        let is_ours = file.has_all_shards()
            && file.created().is_some_and(|it| file.path.ends_with(generated_name(it)));
        let is_full = file.base().is_none();
        let stays = !is_ours
            || count < keep_last
            || is_full && full_count < FULL_KEPT
            || needed.contains(&file.id());
        if is_ours && uncounted.remove(&file.id()) {
            (count, full_count) = (count + 1, full_count + usize::from(is_full));
        }
        if stays {
            needed.insert(file.base());
        } else {
            unneeded.push(file);
        }
    }
    Ok(unneeded)
}

/// Fails unless all headers are readable, and name the same cluster.
fn of_one_cluster(files: Vec<BackupFile>) -> Result<Vec<BackupFile>, BackupError> {
    let mut first = None;
    let check = |file: BackupFile| match file.info {
        Err(error) => Err(error.at(&file.path)),
        Ok(ref info) if *first.get_or_insert(info.cluster_id) != info.cluster_id => {
            let text = "it is of another cluster than the backups before it: give each cluster its own folder";
            Err(BackupError::Refused(text.to_owned()).at(&file.path))
        }
        Ok(_) => Ok(file),
    };
    files.into_iter().map(check).collect()
}

//! Chooses the name, the date and the base of a new backup.

use super::folder::{BackupFile, Chain, generated_name, list_unauthenticated};
use super::layers::Layers;
use super::{BackupError, BackupOptions, Source};
use crate::backup::storage::bucket::BucketFolder;
use crate::backup::storage::{Location, StoredFile};
use flotilla_storage::fs::{FileSystem, RealFs};
use std::io;
use std::path::{Path, PathBuf, is_separator};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// After this many incremental backups in a folder the next one is full, because a restore reads
/// the whole chain.
const CHANGES_MAX: usize = 30;

/// Where a new backup goes.
pub(super) struct Destination {
    pub(super) path: PathBuf,
    pub(super) bucket: Option<BucketFolder>,
    /// The backup's timestamp. In a folder it is later than that of every other backup, even if a
    /// clock was set back, because a restore picks the newest.
    pub(super) created: SystemTime,
    /// The path of the incomplete file on a disk, without its suffix.
    pub(super) unfinished: PathBuf,
    pub(super) base: Option<Chain>,
    /// Why the newest backup cannot be the base.
    pub(super) bad_base: Option<BackupError>,
    /// The files of a bucket that the new one replaces.
    pub(super) namesakes: Vec<Arc<dyn StoredFile>>,
}

/// Fails as [`create`](super::create()) would for a target that cannot be reached or used, before any rows are pinned.
///
/// # Errors
///
/// As [`create`](super::create()).
#[doc(hidden)]
pub fn check_target(target: &Path, options: BackupOptions) -> Result<(), BackupError> {
    let location = Location::of(target)?;
    match &location.bucket {
        Some((_, Some(_))) => namesakes(target, &location, options).map(drop),
        Some((_, None)) => neighbours(target, options).map(drop),
        None => Ok(()),
    }
}

/// The files with the name `target`, if they may be replaced.
fn namesakes(
    target: &Path,
    location: &Location,
    options: BackupOptions,
) -> Result<Vec<Arc<dyn StoredFile>>, BackupError> {
    let found = match &location.bucket {
        Some((folder, name)) => {
            folder.files(name.as_deref()).map_err(|it| BackupError::from(it).at(target))?
        }
        None => Vec::from_iter(location.file()),
    };
    if found.is_empty() || options.is_replacing {
        Ok(found)
    } else {
        Err(BackupError::Exists.at(target))
    }
}

/// The backups in the folder `target`, if the new one has their secret.
fn neighbours(target: &Path, options: BackupOptions) -> Result<Vec<BackupFile>, BackupError> {
    let others = list_unauthenticated(target)?;
    // If the secret opens one file, another that it does not open is damaged, and must not stop all backups.
    let has_same_secret =
        || options.is_encrypted && others.iter().any(|it| it.info.is_ok() && it.is_encrypted());
    if let Some(locked) = others.iter().find(|it| matches!(&it.info, Err(BackupError::Locked(_))))
        && !has_same_secret()
    {
        // Do not add a backup that can be read without the secret of the folder's other backups.
        let text = "it is encrypted, and the new backup is not, or with another secret: give the same --secret-file, or use another folder";
        return Err(BackupError::Locked(text.to_owned()).at(&locked.path));
    }
    Ok(others)
}

impl Destination {
    pub(super) fn of(
        target: &Path,
        source: &dyn Source,
        options: BackupOptions,
    ) -> Result<Destination, BackupError> {
        let location = Location::of(target)?;
        let bucket = location.bucket.as_ref().map(|it| it.0.clone());
        if bucket.is_none() && (target.to_string_lossy().ends_with(is_separator) || target.is_dir())
        {
            RealFs.create_dir_all(target).map_err(|error| BackupError::from(error).at(target))?;
        }
        let mut place = Destination {
            path: target.to_owned(),
            bucket,
            created: source.created(),
            unfinished: target.to_owned(),
            base: None,
            bad_base: None,
            namesakes: Vec::new(),
        };
        if !location.is_folder() {
            place.namesakes = namesakes(target, &location, options)?;
            if let Some((folder, Some(name))) = &location.bucket {
                place.path = folder.url_of(name);
            }
            return Ok(place);
        }
        let others = neighbours(target, options)?;
        let later =
            others.iter().filter_map(BackupFile::created).map(|it| it + Duration::from_millis(1));
        place.created = later.fold(place.created, SystemTime::max);
        let name = generated_name(place.created);
        place.path =
            place.bucket.as_ref().map_or_else(|| target.join(&name), |it| it.url_of(&name));
        place.unfinished = target.join("unfinished");
        if others.iter().any(|other| other.path == place.path) {
            return Err(BackupError::Exists.at(&place.path));
        }
        if !options.is_full && source.missing().is_empty() {
            match base(others, source, options) {
                Ok(base) => place.base = base,
                Err(error) if error.is_outage() => return Err(error),
                Err(error) => place.bad_base = Some(error),
            }
        }
        Ok(place)
    }

    fn base_files(&self) -> impl Iterator<Item = &BackupFile> {
        self.base.iter().flat_map(|chain| &chain.files)
    }

    pub(super) fn is_error_of_base(&self, error: &BackupError) -> bool {
        !error.is_outage()
            && matches!(error, BackupError::File { path, .. } if self.base_files().any(|it| it.path == *path))
    }

    /// Fails with [`io::ErrorKind::InvalidData`] if a file of the base is gone.
    pub(super) fn check_base(&self) -> io::Result<()> {
        for file in self.base_files() {
            if !file.stored.exists()? {
                let text = format!(
                    "its base {} was deleted or renamed meanwhile: repeat the backup",
                    file.path.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        }
        Ok(())
    }
}

/// The newest backup of a folder, if it can be the base of the new one. An error says why it cannot be read.
fn base(
    mut others: Vec<BackupFile>,
    source: &dyn Source,
    options: BackupOptions,
) -> Result<Option<Chain>, BackupError> {
    let newest = others.iter().rposition(|it| it.has_all_shards() || it.info.is_err());
    let Some(newest) = newest else { return Ok(None) };
    let chain = Chain::among(others.remove(newest), others)?;
    if chain.files.iter().any(|file| file.is_encrypted() != options.is_encrypted) {
        // Do not mix encrypted and plain files in a chain: a plain base would leave most keys
        // readable.
        return Ok(None);
    }
    let (changes, full) = chain.files.split_at(chain.files.len() - 1);
    let bytes = |files: &[BackupFile]| files.iter().map(|file| file.file_bytes).sum::<u64>();
    let is_short = changes.len() < CHANGES_MAX && bytes(changes) <= bytes(full);
    Ok((is_short && is_same_cluster_and_shards(&chain.open()?, source)).then_some(chain))
}

/// True if the backup in `layers` has the same cluster and the same shards as `source`.
pub(super) fn is_same_cluster_and_shards(layers: &Layers, source: &dyn Source) -> bool {
    let begin = layers.begin();
    let ranges = source.shards().iter().map(|shard| &shard.range);
    begin.cluster_id == source.cluster_id() && begin.shards.iter().eq(ranges)
}

//! A folder in a bucket. A file consists of the objects `parts/ID/000000`, `000001`, … and the marker `NAME.ID`.
//!
//! Invariants:
//!
//! * Ids are random, and no object ever changes, so writers need no lock and each request can be repeated.
//! * The marker is written last and deleted first. A file whose parts do not add up is unreadable, never absent.
//! * Parts stay while any object of the folder has their id in its name, so a marker may be copied or renamed.

use super::download::Download;
use super::{StoredFile, is_backup_name};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Parts without a marker are abandoned once the last of them is this much older than the newest marker.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

const MARKER_BYTES_MAX: u64 = 4096;

/// The requests to a bucket. They block, and are repeated while their failure may pass.
pub(in crate::backup) trait BucketClient: Debug + Send + Sync {
    /// The objects in the folder `prefix`, in any order, and if it `descends` those in its subfolders.
    fn list(&self, prefix: &str, descends: bool) -> io::Result<Vec<Object>>;

    fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes>;

    fn put(&self, key: &str, content: Bytes) -> io::Result<()>;

    /// Succeeds also if there is no such object.
    fn delete(&self, key: &str) -> io::Result<()>;
}

/// An object as a listing shows it.
#[derive(Clone, Debug)]
pub(in crate::backup) struct Object {
    pub(in crate::backup) key: String,
    pub(in crate::backup) bytes: u64,
    /// By the clock of the bucket.
    pub(in crate::backup) written: SystemTime,
}

/// The objects of a bucket that share a prefix.
#[derive(Clone, Debug)]
pub(in crate::backup) struct BucketFolder {
    pub(super) client: Arc<dyn BucketClient>,
    bucket: String,
    pub(super) prefix: String,
}

#[derive(Debug)]
struct BucketFile {
    folder: BucketFolder,
    path: PathBuf,
    /// The key of the marker, or of a whole file that another program has uploaded.
    key: String,
    /// The content, or why it cannot be read.
    content: Result<Content, String>,
}

#[derive(Debug)]
pub(super) struct Content {
    pub(super) parts: Vec<Object>,
    pub(super) note: Option<String>,
}

impl BucketFolder {
    pub(super) fn new(
        client: Arc<dyn BucketClient>,
        bucket: String,
        prefix: String,
    ) -> BucketFolder {
        BucketFolder { client, bucket, prefix }
    }

    pub(in crate::backup) fn url_of(&self, name: &str) -> PathBuf {
        format!("s3://{}/{}{name}", self.bucket, self.prefix).into()
    }

    /// All backups, or those with the name `only`, in the order in which they were stored.
    pub(in crate::backup) fn files(
        &self,
        only: Option<&str>,
    ) -> io::Result<Vec<Arc<dyn StoredFile>>> {
        let (mut objects, mut files) = (self.objects()?, Vec::new());
        objects.sort_by_key(|object| object.written);
        for object in objects {
            let (name, id) = name_and_id(&object.key);
            if !is_backup_name(name) || only.is_some_and(|only| only != name) {
                continue;
            }
            let content = match id {
                Some(id) => self.content(&object, id),
                None => Ok(Content { parts: vec![object.clone()], note: None }),
            };
            match content {
                // Retention has deleted it since the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(error),
                content => files.push(self.file(object.key, content.map_err(|it| it.to_string()))),
            }
        }
        Ok(files)
    }

    pub(super) fn file(
        &self,
        key: String,
        content: Result<Content, String>,
    ) -> Arc<dyn StoredFile> {
        let path = self.url_of(name_and_id(&key).0);
        Arc::new(BucketFile { folder: self.clone(), path, key, content })
    }

    fn objects(&self) -> io::Result<Vec<Object>> {
        self.client.list(&self.prefix, false)
    }

    fn content(&self, marker: &Object, id: &str) -> io::Result<Content> {
        let invalid = || io::Error::new(ErrorKind::InvalidData, "its marker is damaged");
        if !(1..=MARKER_BYTES_MAX).contains(&marker.bytes) {
            return Err(invalid());
        }
        let text = self.client.get(&marker.key, 0..marker.bytes)?;
        let mut lines = std::str::from_utf8(&text).map_err(|_| invalid())?.lines();
        let bytes = lines.next().and_then(|line| line.parse().ok()).ok_or_else(invalid)?;
        Ok(Content { parts: self.parts(id, bytes)?, note: lines.next().map(str::to_owned) })
    }

    pub(super) fn part_key(&self, id: &str, number: usize) -> String {
        format!("{}parts/{id}/{number:06}", self.prefix)
    }

    fn stored_parts(&self, id: &str) -> io::Result<Vec<Object>> {
        let mut parts = self.client.list(&format!("{}parts/{id}/", self.prefix), true)?;
        parts.retain(|part| self.id_of_part(&part.key).is_some());
        parts.sort_by(|one, other| (one.key.len(), &one.key).cmp(&(other.key.len(), &other.key)));
        Ok(parts)
    }

    fn id_of_part<'a>(&self, key: &'a str) -> Option<&'a str> {
        let (id, number) =
            key.strip_prefix(&self.prefix)?.strip_prefix("parts/")?.split_once('/')?;
        (is_id(id) && number.parse::<u64>().is_ok()).then_some(id)
    }

    /// The parts with this `id` in order, if they add up to `bytes`.
    pub(super) fn parts(&self, id: &str, bytes: u64) -> io::Result<Vec<Object>> {
        let parts = self.stored_parts(id)?;
        let found: u64 = parts.iter().map(|part| part.bytes).sum();
        if found == bytes {
            return Ok(parts);
        }
        let text = format!(
            "its parts in parts/{id}/ have {found} of {bytes} bytes: does a lifecycle rule delete objects?"
        );
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }

    pub(super) fn delete_parts(&self, id: &str) -> io::Result<()> {
        self.stored_parts(id)?.iter().try_for_each(|part| self.client.delete(&part.key))
    }

    /// Deletes the parts that killed writers have left.
    pub(in crate::backup) fn delete_abandoned(&self) -> io::Result<()> {
        let parts = self.client.list(&format!("{}parts/", self.prefix), true)?;
        let mut last_writes = BTreeMap::new();
        for (id, written) in
            parts.iter().filter_map(|it| Some((self.id_of_part(&it.key)?, it.written)))
        {
            let last = last_writes.entry(id).or_insert(written);
            *last = written.max(*last);
        }
        let objects = self.objects()?;
        let newest =
            objects.iter().filter(|it| name_and_id(&it.key).1.is_some()).map(|it| it.written).max();
        last_writes
            .retain(|id, last| Some(*last + ABANDONED_AFTER) < newest && !is_named(id, &objects));
        last_writes.into_keys().try_for_each(|id| self.delete_parts(id))
    }
}

impl StoredFile for BucketFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn bytes(&self) -> u64 {
        self.content.iter().flat_map(|it| &it.parts).map(|part| part.bytes).sum()
    }

    fn note(&self) -> Option<String> {
        self.content.as_ref().ok()?.note.clone()
    }

    fn open(&self, range_bytes: u64) -> io::Result<Box<dyn Read>> {
        let content = self.content.as_ref().map_err(|reason| io::Error::other(reason.clone()))?;
        Ok(Box::new(Download::new(self.folder.client.clone(), content.parts.clone(), range_bytes)))
    }

    fn exists(&self) -> io::Result<bool> {
        Ok(self.folder.objects()?.iter().any(|object| object.key == self.key))
    }

    fn delete(&self) -> io::Result<()> {
        self.folder.client.delete(&self.key)?;
        match name_and_id(&self.key).1 {
            Some(id) if !is_named(id, &self.folder.objects()?) => self.folder.delete_parts(id),
            _ => Ok(()),
        }
    }
}

pub(super) fn new_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn is_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_named(id: &str, objects: &[Object]) -> bool {
    objects.iter().any(|object| object.key.contains(id))
}

/// The name of an object's file, and its id if the object is a marker.
fn name_and_id(key: &str) -> (&str, Option<&str>) {
    let name = key.rsplit('/').next().unwrap_or(key);
    name.rsplit_once('.')
        .filter(|it| is_id(it.1))
        .map_or((name, None), |(name, id)| (name, Some(id)))
}

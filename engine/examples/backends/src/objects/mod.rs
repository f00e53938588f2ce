//! An `object_store` with conditional puts, ranges, multipart uploads, and atomic copy and rename.
//!
//! An object is a small record that names an immutable blob. A blob is uploaded chunk by chunk, so
//! it may be larger than a value or a transaction; one transaction then publishes it. Copies share
//! their blob, and the transaction that removes the last of them deletes it.
//!
//! | key in the bucket's keyspace | value |
//! | --- | --- |
//! | `objects/<path>` | the blob's id, its parts, and the attributes |
//! | `uploads/<blob id>` | an upload that is neither complete nor aborted |
//! | `blobs/<blob id>/chunks/<part id><offset>` | up to 256 KiB of data |
//! | `blobs/<blob id>/parts/<part id>` | the size of a part whose chunks are all written |
//! | `blobs/<blob id>/references` | the number of objects that name the blob |
//!
//! ```
//! use flotilla_backends::objects::Bucket;
//! use object_store::ObjectStoreExt;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let db = flotilla::Engine::temporary().await?;
//! let charts = Bucket::new(&db, "charts");
//! charts.put(&"draft".into(), "North Sea".into()).await?;
//! charts.rename_if_not_exists(&"draft".into(), &"final".into()).await?;
//! assert_eq!(charts.get_range(&"final".into(), 0..5).await?, "North");
//! # Ok(db.shutdown().await?)
//! # }
//! ```

mod blobs;
mod error;
mod listing;
mod records;
mod uploads;

use async_trait::async_trait;
use error::{Failure, generic, not_found};
use flotilla::typed::Typed;
use flotilla::{Engine, Keyspace, Transaction};
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::{DELIMITER, Path};
use object_store::{
    CopyMode, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, RenameOptions, RenameTargetMode, Result,
};
use records::{Id, Object, Upload};
use std::fmt;

/// Concurrent deletions share their syncs of the log.
const DELETIONS_AT_ONCE: usize = 16;

/// The objects in one keyspace. Any number of handles, on any nodes, may share it.
#[derive(Clone, Debug)]
pub struct Bucket {
    db: Engine,
    root: Keyspace,
    objects: Typed<Vec<u8>, Object>,
    uploads: Typed<Id, Upload>,
}

impl Bucket {
    /// The bucket in the keyspace `name`.
    pub fn new(db: &Engine, name: &str) -> Bucket {
        let root = db.keyspace(name);
        let (objects, uploads) =
            (root.keyspace("objects").typed(), root.keyspace("uploads").typed());
        Bucket { db: db.clone(), root, objects, uploads }
    }

    /// Stores an object's record, if the mode allows it to replace what is there.
    async fn link(
        &self,
        tx: &Transaction,
        path: &Path,
        object: &Object,
        mode: &PutMode,
    ) -> Result<(), Failure> {
        let e_tag = self.objects.at(tx).get(&key(path)).await?.map(|old| old.e_tag());
        match mode {
            PutMode::Create if e_tag.is_some() => {
                let source = "only a new object was allowed".into();
                return Err(Error::AlreadyExists { path: path.to_string(), source }.into());
            }
            PutMode::Update(expected) if e_tag.is_none() || e_tag != expected.e_tag => {
                let source = "the object is gone or has another ETag".into();
                return Err(Error::Precondition { path: path.to_string(), source }.into());
            }
            _ => {}
        }
        // In this order, because the old object may have the same blob.
        self.blob(object.blob).add_references(tx, 1).await?;
        self.unlink(tx, path).await?;
        self.objects.put_in(tx, &key(path), object);
        Ok(())
    }

    /// Removes an object's record, if there is one.
    async fn unlink(&self, tx: &Transaction, path: &Path) -> Result<(), flotilla::Error> {
        let Some(object) = self.objects.at(tx).get(&key(path)).await? else { return Ok(()) };
        self.objects.delete_in(tx, &key(path));
        self.blob(object.blob).add_references(tx, -1).await
    }

    async fn copy_in(
        &self,
        tx: &Transaction,
        from: &Path,
        to: &Path,
        mode: &PutMode,
    ) -> Result<(), Failure> {
        let object = self.objects.at(tx).get(&key(from)).await?.ok_or_else(|| not_found(from))?;
        self.link(tx, to, &Object { modified: chrono::Utc::now(), ..object }, mode).await
    }

    async fn remove(&self, path: &Path) -> Result<()> {
        self.db.transaction(|tx| async move { self.unlink(&tx, path).await }).await.map_err(generic)
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(
        &self,
        path: &Path,
        data: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let (blob, part) = (self.start_upload(path, &options.attributes).await?, rand::random());
        let result = match self.blob(blob).write_part(part, data).await {
            Ok(()) => self.complete_upload(path, blob, &[part], &options.mode).await,
            Err(error) => Err(error),
        };
        if result.is_err() {
            // If this fails too, `abort_uploads_before` frees the space.
            _ = self.abort_upload(blob).await;
        }
        result
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let blob = self.start_upload(path, &options.attributes).await?;
        Ok(Box::new(uploads::Writer::new(self, path, blob)))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        if options.version.is_some() {
            return Err(Error::NotSupported { source: "earlier versions are not kept".into() });
        }
        // The snapshot keeps the chunks readable if the object is replaced during the download.
        let view = match options.head {
            true => self.db.view(),
            false => self.db.snapshot(self.root.range(..)).await.map_err(generic)?.view(),
        };
        let object = self.objects.at(&view).get(&key(path)).await.map_err(generic)?;
        let object = object.ok_or_else(|| not_found(path))?;
        let meta = object.meta(path.clone());
        options.check_preconditions(&meta)?;
        let range = match options.range {
            _ if options.head => 0..0,
            Some(range) => range.as_range(meta.size).map_err(generic)?,
            None => 0..meta.size,
        };
        let data = self.blob(object.blob).read(&view, &object.parts, range.clone());
        Ok(GetResult {
            payload: GetResultPayload::Stream(data),
            meta,
            range,
            attributes: object.headers.into(),
            extensions: Default::default(),
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let deletions = paths.zip(stream::repeat(self.clone())).map(|(path, bucket)| async move {
            let path = path?;
            bucket.remove(&path).await.map(|()| path)
        });
        deletions.buffered(DELETIONS_AT_ONCE).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_from(&listing::folder(prefix), Vec::new())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_from(&listing::folder(prefix), listing::after(offset.as_ref()))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let options =
            PaginatedListOptions { delimiter: Some(DELIMITER.into()), ..Default::default() };
        Ok(self.list_paginated(Some(&listing::folder(prefix)), options).await?.result)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let mode = match options.mode {
            CopyMode::Overwrite => &PutMode::Overwrite,
            CopyMode::Create => &PutMode::Create,
        };
        let copy = |tx| async move { self.copy_in(&tx, from, to, mode).await };
        Ok(self.db.try_transaction(copy).await?)
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        let mode = match options.target_mode {
            RenameTargetMode::Overwrite => &PutMode::Overwrite,
            RenameTargetMode::Create => &PutMode::Create,
        };
        let rename = |tx| async move {
            self.copy_in(&tx, from, to, mode).await?;
            if from != to {
                self.unlink(&tx, from).await?;
            }
            Ok::<_, Failure>(())
        };
        Ok(self.db.try_transaction(rename).await?)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Flotilla({})", self.root.key("").escape_ascii())
    }
}

fn key(path: &Path) -> Vec<u8> {
    path.as_ref().into()
}

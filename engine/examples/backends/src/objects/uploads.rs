//! Uploads. Completing one and aborting it both remove its record in a transaction, so only one
//! of them takes effect. An abort is therefore safe after a completion whose outcome is unknown.

use super::Bucket;
use super::error::{Failure, generic, no_upload};
use super::records::{Id, Object, Part, Upload};
use async_trait::async_trait;
use chrono::{DateTime, Utc};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    Attributes, MultipartId, MultipartUpload, PutMode, PutMultipartOptions, PutPayload, PutResult,
    Result, UploadPart,
};

impl Bucket {
    /// Aborts the unfinished uploads that were started before `time`. Call it regularly, to free
    /// the space that crashed or cancelled writers have taken.
    pub async fn abort_uploads_before(&self, time: DateTime<Utc>) -> Result<()> {
        let mut uploads = self.uploads.scan(..);
        while let Some((blob, upload)) = uploads.next().await.transpose().map_err(generic)? {
            if upload.started < time {
                self.abort_upload(blob).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn start_upload(&self, path: &Path, attributes: &Attributes) -> Result<Id> {
        let (blob, headers) = (rand::random(), attributes.try_into()?);
        let upload = Upload { path: path.to_string(), started: Utc::now(), headers };
        self.uploads.put(&blob, &upload).await.map_err(generic)?;
        Ok(blob)
    }

    pub(super) async fn complete_upload(
        &self,
        path: &Path,
        blob: Id,
        ids: &[Id],
        mode: &PutMode,
    ) -> Result<PutResult> {
        let complete = |tx| async move {
            let upload = self.uploads.at(&tx).get(&blob).await?;
            let upload = upload.filter(|it| it.path == path.as_ref()).ok_or_else(no_upload)?;
            self.uploads.delete_in(&tx, &blob);

            let sizes = self.blob(blob).part_sizes.at(&tx).get_many(ids).await?;
            let parts: Option<Vec<Part>> =
                ids.iter().zip(sizes).map(|(&id, size)| Some(Part { id, size: size? })).collect();
            let parts = parts.ok_or_else(|| generic("a part is missing: await all parts first"))?;
            let object = Object { blob, parts, modified: Utc::now(), headers: upload.headers };
            self.link(&tx, path, &object, mode).await?;
            Ok::<_, Failure>(object.e_tag())
        };
        let e_tag = Some(self.db.try_transaction(complete).await?);
        Ok(PutResult { e_tag, version: None, extensions: Default::default() })
    }

    pub(super) async fn abort_upload(&self, blob: Id) -> Result<()> {
        let abort = |tx| async move {
            if self.uploads.at(&tx).get(&blob).await?.is_some() {
                self.uploads.delete_in(&tx, &blob);
                self.blob(blob).delete(&tx);
            }
            Ok(())
        };
        self.db.transaction(abort).await.map_err(generic)
    }
}

/// An upload by one writer, which remembers the order of its parts.
#[derive(Debug)]
pub struct Writer {
    bucket: Bucket,
    path: Path,
    blob: Id,
    parts: Vec<Id>,
}

impl Writer {
    pub fn new(bucket: &Bucket, path: &Path, blob: Id) -> Writer {
        Writer { bucket: bucket.clone(), path: path.clone(), blob, parts: Vec::new() }
    }
}

#[async_trait]
impl MultipartUpload for Writer {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let part = rand::random();
        self.parts.push(part);
        Box::pin(self.bucket.blob(self.blob).write_part(part, data))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.bucket.complete_upload(&self.path, self.blob, &self.parts, &PutMode::Overwrite).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.bucket.abort_upload(self.blob).await
    }
}

/// Uploads whose parts may come from several processes.
#[async_trait]
impl MultipartStore for Bucket {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.create_multipart_opts(path, PutMultipartOptions::default()).await
    }

    async fn create_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<MultipartId> {
        Ok(self.start_upload(path, &options.attributes).await?.to_string())
    }

    async fn put_part(
        &self,
        _: &Path,
        upload: &MultipartId,
        _index: usize,
        data: PutPayload,
    ) -> Result<PartId> {
        // Each attempt has its own id, so that the chunks of two attempts never mix.
        let part: Id = rand::random();
        self.blob(parse(upload)?).write_part(part, data).await?;
        Ok(PartId { content_id: part.to_string() })
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        upload: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        let parts = parts.iter().map(|part| parse(&part.content_id)).collect::<Result<Vec<_>>>()?;
        self.complete_upload(path, parse(upload)?, &parts, &PutMode::Overwrite).await
    }

    async fn abort_multipart(&self, _: &Path, upload: &MultipartId) -> Result<()> {
        self.abort_upload(parse(upload)?).await
    }
}

fn parse(id: &str) -> Result<Id> {
    id.parse().map_err(|_| generic(format!("{id:?} is not the id of an upload or a part")))
}

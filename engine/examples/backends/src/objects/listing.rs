//! Listings: scans of the objects' records, in the order of their paths. They read no blob.

use super::Bucket;
use super::error::generic;
use async_trait::async_trait;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::{DELIMITER, Path};
use object_store::{ListResult, ObjectMeta, Result};

impl Bucket {
    /// The objects whose paths begin with `prefix` and do not sort before `start`.
    pub(super) fn list_from(
        &self,
        prefix: &str,
        start: Vec<u8>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let end = after_all(prefix);
        let objects = self.objects.scan(start.clamp(prefix.into(), end.clone())..end);
        Box::pin(objects.map(|found| {
            let (path, object) = found.map_err(generic)?;
            Ok(object.meta(Path::parse(str::from_utf8(&path).map_err(generic)?)?))
        }))
    }
}

#[async_trait]
impl PaginatedListStore for Bucket {
    /// A page token is the path at which the next page begins.
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> Result<PaginatedListResult> {
        let prefix = prefix.unwrap_or_default();
        let start = options.page_token.map(Vec::from).or(options.offset.as_deref().map(after));
        let mut listing = self.list_from(prefix, start.unwrap_or_default());
        let (mut objects, mut common_prefixes, mut page_token) = (Vec::new(), Vec::new(), None);
        while let Some(object) = listing.try_next().await? {
            let path = object.location.as_ref();
            if Some(objects.len() + common_prefixes.len()) == options.max_keys {
                page_token = Some(path.to_owned());
                break;
            }
            if let Some(delimiter) = options.delimiter.as_deref().filter(|it| !it.is_empty())
                && let Some(at) = path[prefix.len()..].find(delimiter)
            {
                let common = &path[..prefix.len() + at + delimiter.len()];
                common_prefixes.push(Path::parse(common)?);
                // A new scan skips the folder, however many objects it has.
                listing = self.list_from(prefix, after_all(common));
            } else {
                objects.push(object);
            }
        }
        let result = ListResult { objects, common_prefixes, extensions: Default::default() };
        Ok(PaginatedListResult { result, page_token })
    }
}

/// The text with which all paths below `path` begin.
pub fn folder(path: Option<&Path>) -> String {
    let path = path.filter(|path| !path.as_ref().is_empty());
    path.map(|path| format!("{path}{DELIMITER}")).unwrap_or_default()
}

/// The first key after `path`.
pub fn after(path: &str) -> Vec<u8> {
    [path.as_bytes(), &[0]].concat()
}

/// A key just after all paths that begin with `prefix`: UTF-8 has no byte 0xff.
fn after_all(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xff]].concat()
}

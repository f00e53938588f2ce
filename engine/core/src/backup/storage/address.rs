//! Tells local paths from the URLs of buckets. Errors never quote a URL, since it may hold a secret.

use super::is_backup_name;
use crate::backup::error::BackupError;
use std::path::Path;

/// A folder or a file in a bucket.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BucketAddress {
    pub(super) bucket: String,
    /// The folder: empty, or with a slash at its end.
    pub(super) prefix: String,
    pub(super) file: Option<String>,
}

/// True if `target` is meant as a URL, whether or not backups can lie there.
#[doc(hidden)]
pub fn is_url(target: &Path) -> bool {
    !matches!(BucketAddress::parse(target), Ok(None))
}

impl BucketAddress {
    /// `None` for a local path.
    pub(super) fn parse(target: &Path) -> Result<Option<BucketAddress>, BackupError> {
        let refuse = |text: &str| Err(BackupError::Target(text.to_owned()));
        let text = target.to_string_lossy();
        // Files of variables leave quotes and line ends behind.
        let text = text.trim().trim_matches(['"', '\'']);
        let Some((scheme, rest)) = text.split_once(":/").filter(|it| is_scheme(it.0)) else {
            return Ok(None);
        };
        let rest = match (scheme.eq_ignore_ascii_case("s3"), rest.strip_prefix('/')) {
            (true, Some(rest)) => rest,
            (false, None) => return Ok(None),
            _ => {
                return refuse(
                    "this kind of URL is not supported: name a path, or s3://BUCKET/FOLDER/ with its server in \
                     AWS_ENDPOINT_URL. A local folder of such a name needs ./ before it",
                );
            }
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.contains(['@', ':']) || rest.contains('?') {
            return refuse(
                "write s3://BUCKET/FOLDER/ without keys, server or ?options: they belong in AWS_ACCESS_KEY_ID, \
                 AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and AWS_REGION",
            );
        }
        let mut names = Vec::from_iter(path.split('/').filter(|name| !name.is_empty()));
        if !is_word(bucket, "._-")
            || names.iter().any(|it| matches!(*it, "." | "..") || it.contains(char::is_control))
        {
            return refuse(
                "the bucket or the folder has no valid name: write s3://BUCKET/FOLDER/, without . and ..",
            );
        }
        let file =
            names.pop_if(|last| is_backup_name(last) && !path.ends_with('/')).map(str::to_owned);
        let prefix = names.iter().flat_map(|name| [name, "/"]).collect();
        Ok(Some(BucketAddress { bucket: bucket.to_owned(), prefix, file }))
    }
}

/// A single letter is a drive.
fn is_scheme(text: &str) -> bool {
    text.len() > 1 && is_word(text, "+.-:")
}

/// True for letters and digits, between which there may be `signs`.
pub(super) fn is_word(text: &str, signs: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_url_passes_for_a_path() {
        let parse = |text: &str| BucketAddress::parse(Path::new(text));
        for path in ["backups/", "./s3://bucket/", "C://backups", "host:/folder", "/mnt/a://b", "-"]
        {
            assert_eq!(parse(path).unwrap(), None, "{path}");
        }
        for (url, prefix, file) in [
            ("s3://b", "", None),
            ("S3://b/prod", "prod/", None),
            ("\"s3://b//prod/ü x/\"\r", "prod/ü x/", None),
            ("s3://b/prod/one.backup", "prod/", Some("one.backup")),
            ("s3://b/prod.backup/", "prod.backup/", None),
        ] {
            let found = parse(url).unwrap().unwrap();
            assert_eq!(
                (&*found.bucket, &*found.prefix, found.file.as_deref()),
                ("b", prefix, file)
            );
        }
        for url in [
            "gs://b/",
            "s3:https://b/",
            "s3:/b/",
            "s3://",
            "s3://b/../c",
            "s3://key:hid/den@b/",
            "s3://b/?key=hidden",
        ] {
            assert!(!parse(url).unwrap_err().to_string().contains("hid"), "{url}");
        }
    }
}

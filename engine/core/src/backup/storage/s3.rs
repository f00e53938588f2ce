//! Requests to S3 and compatible stores, by `object_store`.
//!
//! The retries are made here, because the library does not repeat a listing whose reply is cut, and would wait as long for a
//! mistyped server as for one that restarts.

use super::bucket::{BucketClient, Object};
use super::options::{BucketOptions, CREDENTIALS, NO_ENDPOINT};
use crate::background::wait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::HttpError;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};
use std::error::Error;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// How long a request is repeated.
const PATIENCE: Duration = Duration::from_secs(300);

/// The same for a server that has not answered yet, or was given up.
const FIRST_PATIENCE: Duration = Duration::from_secs(15);

/// Two parts at a time need 280 KB/s to arrive within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

const PAUSES: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(3);

/// Shorter credentials would match ordinary words.
const REDACTED_BYTES_MIN: usize = 6;

/// Callers have no runtime, or must not block on theirs.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(2).thread_name("bucket").enable_all().build()
});

struct S3Client {
    store: AmazonS3,
    options: BucketOptions,
    has_answered: AtomicBool,
}

/// A client with `options` that were checked.
pub(super) fn connect(
    bucket: &str,
    options: &BucketOptions,
) -> Result<Arc<dyn BucketClient>, String> {
    options.endpoint().map(reqwest::Url::parse).transpose().map_err(|_| NO_ENDPOINT)?;
    // reqwest panics without a provider. This fails if the program has chosen one.
    #[expect(deprecated, reason = "the other provider needs more than a C compiler to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT))
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_disable_bulk_delete(true);
    for (name, value) in &options.variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let store = builder.with_bucket_name(bucket).build().map_err(|error| {
        redacted(
            format!("{}: check the variables AWS_…, and that root certificates are installed or SSL_CERT_FILE exists", root_cause(&error)),
            options,
        )
    })?;
    Ok(Arc::new(S3Client { store, options: options.clone(), has_answered: AtomicBool::new(false) }))
}

impl S3Client {
    /// Sends a request about `key` until it succeeds, is refused, or patience ends, which gives [`ErrorKind::TimedOut`].
    fn ask<T: Send + 'static, F>(
        &self,
        key: &str,
        request: impl Fn(AmazonS3, Path) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let runtime = RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        let path = Path::parse(key).map_err(io::Error::other)?;
        let (patience, timeout) = if self.has_answered.load(Relaxed) {
            (PATIENCE, Duration::MAX)
        } else {
            (FIRST_PATIENCE, FIRST_PATIENCE)
        };
        let (until, mut pause) = (Instant::now() + patience, PAUSES.start);
        loop {
            let sent = request(self.store.clone(), path.clone());
            let (kind, text) = match wait(
                runtime.spawn(async move { tokio::time::timeout(timeout, sent).await }),
            )? {
                Ok(Ok(reply)) => {
                    self.has_answered.store(true, Relaxed);
                    return Ok(reply);
                }
                Ok(Err(error)) => explain(&error),
                Err(_) => unanswered("it stays silent"),
            };
            let text = redacted(text, &self.options);
            if kind != ErrorKind::TimedOut {
                return Err(io::Error::new(kind, text));
            }
            if Instant::now() + pause > until {
                self.has_answered.store(false, Relaxed);
                return Err(io::Error::new(kind, text));
            }
            tracing::warn!(reason = text, "a request to the bucket is repeated");
            std::thread::sleep(pause);
            pause = (pause * 2).min(PAUSES.end);
        }
    }
}

impl BucketClient for S3Client {
    fn list(&self, prefix: &str, descends: bool) -> io::Result<Vec<Object>> {
        let found = self.ask(prefix, |store, prefix| async move {
            match descends {
                true => store.list(Some(&prefix)).try_collect().await,
                false => Ok(store.list_with_delimiter(Some(&prefix)).await?.objects),
            }
        })?;
        let object = |it: ObjectMeta| Object {
            key: it.location.into(),
            bytes: it.size,
            written: it.last_modified.into(),
        };
        // Consoles store an empty object for the folder itself.
        Ok(found.into_iter().map(object).filter(|it| it.key.starts_with(prefix)).collect())
    }

    fn get(&self, key: &str, Range { start, end }: Range<u64>) -> io::Result<Bytes> {
        self.ask(key, |store, key| async move { store.get_range(&key, start..end).await })
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        self.ask(key, |store, key| {
            let content = content.clone().into();
            async move { store.put(&key, content).await.map(drop) }
        })
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        match self.ask(key, |store, key| async move { store.delete(&key).await }) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }
}

impl std::fmt::Debug for S3Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("S3Client").finish_non_exhaustive()
    }
}

/// The kind of an error, which is [`ErrorKind::TimedOut`] if it may pass, and its cause with the remedy. Of a reply only the code
/// and the message are shown, since the rest may quote the credentials.
fn explain(error: &object_store::Error) -> (ErrorKind, String) {
    let cause = root_cause(error);
    // The library offers the status only as text.
    let Some(status) = between(&cause, "status code: ", ":") else {
        return match causes(error).any(|it| it.is::<HttpError>()) {
            true if cause.contains("certificate") => (
                ErrorKind::Other,
                format!("{cause}: for a private authority, set SSL_CERT_FILE to its certificate"),
            ),
            true => unanswered(&cause),
            false => (
                ErrorKind::Other,
                format!(
                    "the reply is not that of a bucket: {cause}. Check AWS_ENDPOINT_URL and AWS_REGION"
                ),
            ),
        };
    };
    let code = between(&cause, "<Code>", "<").unwrap_or(status);
    let (kind, remedy) =
        match (status.split(' ').next().and_then(|it| it.parse().ok()).unwrap_or(0), code) {
            (_, "NoSuchBucket") => (ErrorKind::Other, "Create the bucket, or correct its name"),
            (_, "InvalidAccessKeyId") => (ErrorKind::Other, "Check AWS_ACCESS_KEY_ID"),
            (_, "SignatureDoesNotMatch") => (ErrorKind::Other, "Check AWS_SECRET_ACCESS_KEY"),
            (_, "ExpiredToken" | "InvalidToken") => (ErrorKind::Other, "Renew AWS_SESSION_TOKEN"),
            (_, "RequestTimeTooSkewed") => (ErrorKind::Other, "Set the clock of this machine"),
            (_, "AuthorizationHeaderMalformed" | "InvalidRegion") => {
                (ErrorKind::Other, "Check AWS_REGION")
            }
            (401 | 403, _) => {
                (ErrorKind::Other, "Check the keys, and their rights to list, get, put and delete")
            }
            (404, "NoSuchKey") => (ErrorKind::NotFound, "Has retention deleted it meanwhile?"),
            (507, _) => (ErrorKind::StorageFull, "Make room there"),
            (408 | 429 | 500 | 502.., _) | (_, "RequestTimeout") => {
                (ErrorKind::TimedOut, "Try again later")
            }
            _ => (ErrorKind::Other, "Check the bucket's limits, and AWS_ENDPOINT_URL"),
        };
    let message = between(&cause, "<Message>", "<")
        .map(|it| format!(" ({})", it.replace("&#39;", "'").trim_end_matches('.')));
    (kind, format!("the bucket answers {code}{}. {remedy}", message.unwrap_or_default()))
}

fn unanswered(cause: &str) -> (ErrorKind, String) {
    (
        ErrorKind::TimedOut,
        format!(
            "the server of the bucket does not answer: {cause}. Check AWS_ENDPOINT_URL and AWS_REGION"
        ),
    )
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn root_cause(error: &object_store::Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn redacted(text: String, options: &BucketOptions) -> String {
    let secrets = CREDENTIALS.iter().filter_map(|name| options.get(name));
    secrets
        .filter(|it| it.len() >= REDACTED_BYTES_MIN)
        .fold(text, |text, secret| text.replace(secret, "…"))
}

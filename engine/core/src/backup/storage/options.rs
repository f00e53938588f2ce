//! The endpoint and the credentials of each bucket that this process uses.
//!
//! Invariant: no client is built without keys unless a role was asked for, since it would turn to a metadata service.

use super::address::{BucketAddress, is_word};
use super::bucket::BucketClient;
#[cfg(feature = "s3")]
use super::s3::connect;
use crate::backup::error::BackupError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// The variables with credentials. The first two are needed.
pub(super) const CREDENTIALS: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_TOKEN"];

/// The variables that name the server, of which the first that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The clients of this process, by bucket.
pub(in crate::backup) static CLIENTS: Mutex<BTreeMap<String, Arc<dyn BucketClient>>> =
    Mutex::new(BTreeMap::new());

/// How to reach a bucket, in terms of the usual environment variables.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct BucketOptions {
    pub(super) variables: BTreeMap<String, String>,
    uses_role: bool,
}

impl BucketOptions {
    /// The variables of this process that begin with `AWS_`.
    pub fn from_env() -> BucketOptions {
        let all = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        all.filter(|it| it.0.starts_with("AWS_"))
            .fold(BucketOptions::default(), |options, (name, value)| {
                options.variable(&name, &value)
            })
    }

    /// Sets a variable, such as `AWS_ENDPOINT_URL`, `AWS_REGION`, `AWS_ACCESS_KEY_ID` or `AWS_SECRET_ACCESS_KEY`. White space and
    /// quotes around the value are ignored, and an empty one unsets it.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> BucketOptions {
        let unquoted = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
        let value = unquoted('"').or(unquoted('\'')).unwrap_or(value.trim());
        self.variables.insert(name.to_ascii_uppercase(), value.to_owned());
        self.variables.retain(|_, value| !value.is_empty());
        self
    }

    /// Without keys, uses the role of the machine, container or pod. That may ask the instance metadata service.
    #[must_use]
    pub fn role(self, uses_role: bool) -> BucketOptions {
        BucketOptions { uses_role, ..self }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    pub(super) fn endpoint(&self) -> Option<&str> {
        ENDPOINTS.iter().find_map(|name| self.get(name))
    }

    /// Says what is wrong without quoting a value.
    fn check(&self) -> Result<(), String> {
        if !self.uses_role && CREDENTIALS[..2].iter().any(|name| self.get(name).is_none()) {
            return Err("the bucket needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use the role of this \
                        machine with --s3-role. Profiles in ~/.aws are not read".to_owned());
        }
        let is_unprintable = |name: &&str| {
            self.get(name).is_some_and(|it| {
                it.contains(char::is_control) || *name != CREDENTIALS[1] && !it.is_ascii()
            })
        };
        let is_no_word = |name: &&str| self.get(name).is_some_and(|it| !is_word(it, "._-"));
        let invalid = CREDENTIALS.into_iter().find(is_unprintable);
        if let Some(name) =
            invalid.or(["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find(is_no_word))
        {
            return Err(format!("{name} has a character that cannot be part of it: copy it again"));
        }
        let Some(endpoint) = self.endpoint().map(str::to_ascii_lowercase) else { return Ok(()) };
        let allows_http = self
            .get("AWS_ALLOW_HTTP")
            .is_some_and(|it| ["true", "1", "yes", "y", "on"].contains(&&*it.to_ascii_lowercase()));
        let is_server = |rest: &str| is_word(rest.trim_start_matches(['[', ':']), "._-:]/");
        match endpoint.split_once("://").filter(|it| is_server(it.1)) {
            Some(("http", _)) if !allows_http => {
                Err("AWS_ENDPOINT_URL is plain HTTP, which others can read: use https://, or set AWS_ALLOW_HTTP=true".to_owned())
            }
            Some(("http" | "https", _)) => Ok(()),
            _ => Err(NO_ENDPOINT.to_owned()),
        }
    }
}

pub(super) const NO_ENDPOINT: &str =
    "AWS_ENDPOINT_URL must look like https://HOST:PORT, without keys";

/// Shows no values.
impl fmt::Debug for BucketOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketOptions")
            .field("variables", &self.variables.keys())
            .field("uses_role", &self.uses_role)
            .finish()
    }
}

/// Sets how this process reaches the bucket of `target`, a URL like `s3://bucket/prod/`. Other buckets get
/// [`BucketOptions::from_env`]. Sends no request, and does nothing for a local path.
///
/// # Errors
///
/// [`BackupError::Target`] if the URL or the options are invalid, or the feature `s3` is off.
pub fn use_bucket(target: impl AsRef<Path>, options: &BucketOptions) -> Result<(), BackupError> {
    BucketAddress::parse(target.as_ref())?
        .map_or(Ok(()), |it| register(&it.bucket, options).map(drop))
}

pub(super) fn client_of(bucket: &str) -> Result<Arc<dyn BucketClient>, BackupError> {
    let known = CLIENTS.lock().get(bucket).cloned();
    known.map_or_else(|| register(bucket, &BucketOptions::from_env()), Ok)
}

fn register(bucket: &str, options: &BucketOptions) -> Result<Arc<dyn BucketClient>, BackupError> {
    // A build without the feature says that first.
    if cfg!(feature = "s3") {
        options.check().map_err(BackupError::Target)?;
    }
    let client = connect(bucket, options).map_err(BackupError::Target)?;
    CLIENTS.lock().insert(bucket.to_owned(), client.clone());
    Ok(client)
}

#[cfg(not(feature = "s3"))]
fn connect(_: &str, _: &BucketOptions) -> Result<Arc<dyn BucketClient>, String> {
    Err("this build cannot reach buckets: switch on the feature s3, as in `cargo install --path engine --locked --features s3`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_refused_before_there_is_a_client() {
        let keys = BucketOptions::default()
            .variable(CREDENTIALS[0], "\"name\"\r")
            .variable(CREDENTIALS[1], "hidden\n");
        assert_eq!((keys.check(), keys.get(CREDENTIALS[0])), (Ok(()), Some("name")));
        assert!(BucketOptions::default().check().unwrap_err().contains("--s3-role"));
        assert_eq!(BucketOptions::default().role(true).check(), Ok(()));
        for (name, value, reason) in [
            (CREDENTIALS[1], " ", "needs credentials"),
            (CREDENTIALS[2], "hidden\nline", "AWS_SESSION_TOKEN"),
            ("AWS_REGION", "eu west", "AWS_REGION"),
            (ENDPOINTS[0], "HTTP://[::1]:9000", "AWS_ALLOW_HTTP"),
            (ENDPOINTS[1], "127.0.0.1:9000", "must look like"),
            (ENDPOINTS[2], "https://name:hidden@127.0.0.1", "without keys"),
        ] {
            let options = keys.clone().variable(name, value);
            let said = format!("{} {options:?}", options.check().unwrap_err());
            assert!(said.contains(reason) && !said.contains("hidden"), "{said}");
        }
    }
}

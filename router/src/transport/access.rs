//! What clients and operators need to be served: TLS, and a password.
//!
//! There may be several passwords, so that programs can move to a new one at their own pace.
//!
//! What is absent: users with different rights ([`users`](crate::metadata::user_list)), and the file with the passwords.

use crate::transport::tls::Tls;
use arc_swap::ArcSwap;
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// Interval of looking for new passwords.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// What clients and operators need to be served. The default: nothing.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// Encrypts connections.
    pub tls: Tls,
    /// The password of the user `default`; `None`: it needs none, unless the cluster's users say otherwise.
    pub password: Option<Password>,
}

/// Reads the present passwords.
pub type ReadPasswords = dyn Fn() -> io::Result<Vec<Vec<u8>>> + Send + Sync;

/// The passwords of the user `default`. Clones share them.
#[derive(Clone)]
pub struct Password(Arc<Passwords>);

struct Passwords {
    read: Arc<ReadPasswords>,
    /// Their SHA-256, so that they are not in memory. An attacker who can read that has everything anyway, so a slow
    /// hash would gain nothing.
    hashes: ArcSwap<Vec<[u8; 32]>>,
}

impl Password {
    /// Uses the passwords that `read` returns, now and later.
    ///
    /// # Errors
    ///
    /// That of `read`.
    pub fn new(read: Arc<ReadPasswords>) -> io::Result<Password> {
        let hashes = ArcSwap::from_pointee(hashes(&*read)?);
        Ok(Password(Arc::new(Passwords { read, hashes })))
    }

    /// True if `attempt` is one of them.
    pub fn is(&self, attempt: &[u8]) -> bool {
        // The hashes are compared, and not the passwords: the time tells nothing about those.
        self.0.hashes.load().contains(&hash(attempt))
    }

    /// Takes up new passwords soon after they are written, for as long as it is polled.
    pub async fn watch(self) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let read = self.0.read.clone();
            let Ok(read) = tokio::task::spawn_blocking(move || hashes(&*read)).await else {
                return;
            };
            match read {
                Ok(hashes) if hashes == **self.0.hashes.load() => {}
                Ok(hashes) => {
                    tracing::info!("took up new passwords");
                    self.0.hashes.store(Arc::new(hashes));
                }
                Err(error) => tracing::warn!(%error, "the former passwords stay valid"),
            }
        }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// The SHA-256 of a password.
pub fn hash(password: &[u8]) -> [u8; 32] {
    digest(&SHA256, password).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn hashes(read: &ReadPasswords) -> io::Result<Vec<[u8; 32]>> {
    Ok(read()?.iter().map(|password| hash(password)).collect())
}

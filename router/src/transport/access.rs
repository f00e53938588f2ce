//! Access protection for the ports of clients and operators: TLS and passwords.
//!
//! Several passwords may be valid at once, so that applications can switch to a new one at their
//! own pace.
//!
//! What is absent: users with different rights ([`users`](crate::metadata::user_list)), and the file with the passwords.

use crate::transport::tls::Tls;
use arc_swap::ArcSwap;
use ring::digest::{SHA256, digest};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// Interval at which the passwords are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS and password that clients and operators need to connect. By default neither is needed.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// Encrypts connections.
    pub tls: Tls,
    /// The password of the user `default`. With `None` that user needs no password, unless the
    /// cluster's user list says otherwise.
    pub password: Option<Password>,
}

/// Reads the present passwords.
pub type ReadPasswords = dyn Fn() -> io::Result<Vec<Vec<u8>>> + Send + Sync;

/// The passwords of the user `default`. Clones share them.
#[derive(Clone)]
pub struct Password(Arc<Passwords>);

struct Passwords {
    read: Arc<ReadPasswords>,
    /// The SHA-256 hashes of the passwords, so that the plain text is not kept in memory. An
    /// attacker who can read memory has everything anyway, so a slow hash would gain nothing.
    hashes: ArcSwap<Vec<[u8; 32]>>,
}

impl Password {
    /// Uses the passwords that `read` returns, now and later.
    ///
    /// # Errors
    ///
    /// The error of `read`.
    pub fn new(read: Arc<ReadPasswords>) -> io::Result<Password> {
        let hashes = ArcSwap::from_pointee(hashes(&*read)?);
        Ok(Password(Arc::new(Passwords { read, hashes })))
    }

    /// True if `attempt` is one of the valid passwords.
    pub fn is(&self, attempt: &[u8]) -> bool {
        // Compare hashes instead of passwords, so that the timing reveals nothing about the
        // passwords.
        self.0.hashes.load().contains(&hash(attempt))
    }

    /// Reloads the passwords periodically, for as long as the future is polled.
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

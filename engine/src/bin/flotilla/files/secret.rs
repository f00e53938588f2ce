//! The secret with which backups and exports are encrypted.

use std::path::Path;

use clap::Args;
use flotilla::backup::{refuse_plain, use_secret};
use flotilla::server::login::secret;
use flotilla::server::process::{Failure, complain};

const VARIABLE: &str = "FLOTILLA_SECRET_FILE";

/// The flag that names the encryption secret.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// File with the password or the key with which the backup or export is encrypted.
    #[arg(long, value_name = "FILE", env = VARIABLE)]
    secret_file: Option<String>,
}

/// The flags for the encryption secret of a command that reads backups or exports.
#[derive(Debug, Args)]
pub struct ReadSecretArgs {
    #[command(flatten)]
    secret: SecretArgs,

    /// With --secret-file, also read unencrypted files. They are not authenticated: anyone may have
    /// written them.
    #[arg(long)]
    allow_plain: bool,
}

impl ReadSecretArgs {
    /// Sets the secret for all files that this process reads. With a secret, unencrypted files are
    /// refused unless `--allow-plain` is given.
    pub fn apply(&self) -> Result<(), Failure> {
        if self.secret.apply()? && !self.allow_plain {
            refuse_plain();
        }
        Ok(())
    }
}

impl SecretArgs {
    /// Sets the secret for all files that this process reads and writes. Returns false if there is
    /// no secret.
    pub fn apply(&self) -> Result<bool, Failure> {
        let Some(file) = self.secret_file.as_ref().filter(|file| !file.is_empty()) else {
            // An empty flag overrides the environment variable. If that is not set, the empty flag
            // is probably a mistake.
            if self.secret_file.is_some() && std::env::var_os(VARIABLE).is_none() {
                complain("--secret-file is empty: nothing is encrypted or authenticated");
            }
            return Ok(false);
        };
        use_secret(&secret(Path::new(file))?);
        Ok(true)
    }
}

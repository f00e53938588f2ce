//! The secret with which backups and exports are encrypted.

use std::path::Path;

use clap::Args;
use flotilla::backup::{refuse_plain, use_secret};
use flotilla::server::login::secret;
use flotilla::server::process::{Failure, complain};

const VARIABLE: &str = "FLOTILLA_SECRET_FILE";

/// Names the secret.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// File with the password or the key with which the backup or export is encrypted.
    #[arg(long, value_name = "FILE", env = VARIABLE)]
    secret_file: Option<String>,
}

/// Names the secret of a command that reads backups or exports.
#[derive(Debug, Args)]
pub struct ReadSecretArgs {
    #[command(flatten)]
    secret: SecretArgs,

    /// With a secret, also read files that are not encrypted. Anyone may have written these.
    #[arg(long)]
    allow_plain: bool,
}

impl ReadSecretArgs {
    /// Uses the secret for what this process reads. With one, plain files are refused unless they are allowed.
    pub fn apply(&self) -> Result<(), Failure> {
        if self.secret.apply()? && !self.allow_plain {
            refuse_plain();
        }
        Ok(())
    }
}

impl SecretArgs {
    /// Uses the secret for what this process reads and writes. False: there is none.
    pub fn apply(&self) -> Result<bool, Failure> {
        let Some(file) = self.secret_file.as_ref().filter(|file| !file.is_empty()) else {
            // An empty name is the way to turn the variable off. Without the variable it is likely a mistake.
            if self.secret_file.is_some() && std::env::var_os(VARIABLE).is_none() {
                complain("--secret-file is empty: nothing is encrypted or authenticated");
            }
            return Ok(false);
        };
        use_secret(&secret(Path::new(file))?);
        Ok(true)
    }
}

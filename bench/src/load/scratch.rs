//! Temporary directories for data.

use std::path::Path;

use anyhow::Context;
use tempfile::TempDir;

/// A new directory whose name begins with `prefix`, below `parent` or the system's temporary
/// directory. It is removed when dropped.
///
/// # Errors
///
/// If the directory cannot be created.
pub fn scratch_directory(prefix: &str, parent: Option<&Path>) -> anyhow::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(prefix);
    match parent {
        None => builder.tempdir().context("cannot make a temporary directory"),
        Some(parent) => builder
            .tempdir_in(parent)
            .with_context(|| format!("cannot make a directory in {}", parent.display())),
    }
}

//! Why settings could not be loaded.

use super::check::Invalid;
use super::typed::visible;
use std::path::PathBuf;

/// Why settings could not be loaded. Every text names the file, variable or flag.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The file is not TOML, or a value is invalid for its key.
    #[error("{}: {message}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem and its position.
        message: String,
    },
    /// The file has an unknown key.
    #[error("{}: unknown key `{key}`; known here are: {known}", path.display())]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The key with its section.
        key: String,
        /// The valid keys of that section, or the names of the sections.
        known: String,
    },
    /// A key of the file belongs to another section.
    #[error("{}: `{key}` is at the wrong place: write it {place}", path.display())]
    MisplacedKey {
        /// The file.
        path: PathBuf,
        /// The key with the section in which it was found.
        key: String,
        /// The section to which the key belongs.
        place: String,
    },
    /// An environment variable has an invalid value.
    #[error("environment variable {variable}={}: {message}", visible(value))]
    Variable {
        /// The variable.
        variable: String,
        /// The value of the environment variable.
        value: String,
        /// The problem.
        message: String,
    },
    /// A flag has an invalid value.
    #[error("{flag} {}: {message}", visible(value))]
    Flag {
        /// The flag.
        flag: String,
        /// The value that was given for the flag.
        value: String,
        /// The problem.
        message: String,
    },
    /// Each value is valid, but together they are not.
    #[error(transparent)]
    Invalid(#[from] Invalid),
}

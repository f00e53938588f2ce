//! Flotilla's errors as those of `object_store`.

use object_store::Error;
use object_store::path::Path;

/// The error of a transaction's closure. It must convert from Flotilla's error, and Rust allows
/// that conversion only for a type of this crate.
pub struct Failure(Error);

impl From<flotilla::Error> for Failure {
    fn from(error: flotilla::Error) -> Failure {
        Failure(generic(error))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure(error)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        failure.0
    }
}

pub fn generic(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "Flotilla", source: source.into() }
}

pub fn not_found(path: &Path) -> Error {
    Error::NotFound { path: path.to_string(), source: "there is no such object".into() }
}

pub fn no_upload() -> Error {
    generic("the upload is unknown, complete or aborted: start a new one")
}

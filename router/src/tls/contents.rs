//! The files with a node's certificates: what they are called, and what they must contain.
//!
//! What is absent: reading them, and creating them (`flotilla cert`).

use super::expiry::expiry;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::time::SystemTime;

/// The certificate of the node, and those between it and the authority. The names are those of the files in a secret of
/// Kubernetes.
pub const CERTIFICATE: &str = "tls.crt";
/// The private key of the certificate.
pub const KEY: &str = "tls.key";
/// The authorities that the node trusts; several while they are exchanged.
pub const AUTHORITIES: &str = "ca.crt";

/// Why certificates cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} {problem}")]
pub struct CertsError {
    /// The name of the file.
    pub file: &'static str,
    /// What is wrong with it.
    pub problem: String,
}

impl CertsError {
    /// Key and certificate do not belong together, or are of an unsupported kind.
    pub(super) fn unusable(error: &rustls::Error) -> CertsError {
        let problem = match error {
            rustls::Error::InconsistentKeys(_) => format!("does not belong to {CERTIFICATE}"),
            other => format!("cannot be used: {other}"),
        };
        CertsError { file: KEY, problem }
    }
}

/// The bytes of the three files.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// [`CERTIFICATE`].
    pub certificate: Vec<u8>,
    /// [`KEY`].
    pub key: Vec<u8>,
    /// [`AUTHORITIES`].
    pub authorities: Vec<u8>,
}

/// The parsed files.
pub(super) struct Certificates {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) authorities: RootCertStore,
    /// The end of the validity of the first one.
    pub(super) expires: SystemTime,
}

impl Contents {
    pub(super) fn parse(&self) -> Result<Certificates, CertsError> {
        let chain = certificates(CERTIFICATE, &self.certificate)?;
        let unreadable = || "has no readable certificate".to_owned();
        let expires = expiry(&chain[0])
            .ok_or_else(|| CertsError { file: CERTIFICATE, problem: unreadable() })?;
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| CertsError {
            file: KEY,
            problem: format!("has no private key: {error}"),
        })?;
        Ok(Certificates { chain, key, authorities: store(&self.authorities)?, expires })
    }
}

/// The authorities in the file of that name.
pub(super) fn store(pem: &[u8]) -> Result<RootCertStore, CertsError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(AUTHORITIES, pem)? {
        store.add(certificate).map_err(|error| CertsError {
            file: AUTHORITIES,
            problem: format!("has a certificate that is none of an authority: {error}"),
        })?;
    }
    Ok(store)
}

fn certificates(
    file: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, CertsError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|error| CertsError { file, problem: format!("is no PEM file: {error}") })?;
    if found.is_empty() {
        return Err(CertsError { file, problem: "has no certificate".to_owned() });
    }
    Ok(found)
}

//! The files with a node's certificates: what they are called, and what they must contain.
//!
//! What is absent: reading them, and creating them (`flotilla cert`).

use super::algorithms::unsupported_key;
use super::expiry::expiry;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SigningKey;
use std::sync::Arc;
use std::time::SystemTime;

/// The file with the node's certificate and the intermediate certificates up to the certificate
/// authority. The file names are those of a Kubernetes TLS secret.
pub const CERTIFICATE: &str = "tls.crt";
/// The file with the private key of the certificate.
pub const KEY: &str = "tls.key";
/// The file with the certificate authorities that the node trusts. It has several during a CA
/// rotation.
pub const AUTHORITIES: &str = "ca.crt";

/// Why certificates cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} {problem}")]
pub struct CertsError {
    /// The name of the file.
    pub file: &'static str,
    /// What is wrong with the file.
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

/// The contents of the certificate, key and CA files.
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
    /// The CA certificates themselves, with their validity periods, which `RootCertStore` drops.
    pub(super) authority_certificates: Vec<CertificateDer<'static>>,
    /// When the first certificate of the chain expires.
    pub(super) expires: SystemTime,
}

impl Contents {
    pub(super) fn parse(&self) -> Result<Certificates, CertsError> {
        let chain = certificates(CERTIFICATE, &self.certificate)?;
        let unreadable = || "has no readable certificate".to_owned();
        let expires = expiry(&chain[0])
            .ok_or_else(|| CertsError { file: CERTIFICATE, problem: unreadable() })?;
        let key = private_key(&self.key).map_err(|problem| CertsError { file: KEY, problem })?;
        signer(&key).map_err(|problem| CertsError { file: KEY, problem })?;
        let authorities = store(&self.authorities)?;
        let authority_certificates = certificates(AUTHORITIES, &self.authorities)?;
        Ok(Certificates { chain, key, authorities, authority_certificates, expires })
    }
}

/// Normalizes a PEM file by undoing what editors and `cat` do to it: UTF-16, byte order marks,
/// carriage returns, indentation, and a missing newline between two sections. PEM parsers silently
/// skip a section whose first line has any of these.
pub fn plain_pem(file: &[u8]) -> Vec<u8> {
    // PEM is ASCII. Dropping all other bytes and NULs removes byte order marks and turns UTF-16
    // into ASCII.
    let letters = file.iter().filter(|byte| byte.is_ascii() && **byte != 0);
    let text: String = letters.map(|byte| char::from(*byte)).collect();
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain(*b"\n")).collect()
}

/// The key in a PEM file, as PKCS#8, PKCS#1 or SEC1.
///
/// # Errors
///
/// A message that says what is wrong and what to do, phrased to follow the file's name.
pub fn signing_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>, String> {
    signer(&private_key(pem)?)
}

fn signer(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, String> {
    rustls::crypto::ring::sign::any_supported_type(key)
        .map_err(|_| unsupported_key(key.secret_der()))
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let pem = plain_pem(pem);
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        match String::from_utf8_lossy(&pem).contains("ENCRYPTED") {
            true => {
                "is encrypted: `openssl pkey -in FILE` prints it without its passphrase".to_owned()
            }
            false => format!("has no private key in PEM format ({error})"),
        }
    })
}

/// Parses the certificate authorities in the contents of `ca.crt`.
pub(super) fn store(pem: &[u8]) -> Result<RootCertStore, CertsError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(AUTHORITIES, pem)? {
        store.add(certificate).map_err(|error| CertsError {
            file: AUTHORITIES,
            problem: format!("has a certificate that is not a valid CA certificate: {error}"),
        })?;
    }
    Ok(store)
}

fn certificates(
    file: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, CertsError> {
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(&plain_pem(pem))
            .collect::<Result<_, _>>()
            .map_err(|error| CertsError { file, problem: format!("is not a PEM file: {error}") })?;
    if found.is_empty() {
        return Err(CertsError { file, problem: "has no certificate in PEM format".to_owned() });
    }
    Ok(found)
}

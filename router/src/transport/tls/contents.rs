//! The files with a node's certificates: what they are called, and what they must contain.
//!
//! What is absent: reading them, and creating them (`flotilla cert`).

use super::expiry::expiry;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SigningKey;
use std::sync::Arc;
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
    /// The same with their times of validity, which the store drops.
    pub(super) authority_certificates: Vec<CertificateDer<'static>>,
    /// The end of the validity of the first one.
    pub(super) expires: SystemTime,
}

impl Contents {
    pub(super) fn parse(&self) -> Result<Certificates, CertsError> {
        let chain = certificates(CERTIFICATE, &self.certificate)?;
        let unreadable = || "has no readable certificate".to_owned();
        let expires = expiry(&chain[0])
            .ok_or_else(|| CertsError { file: CERTIFICATE, problem: unreadable() })?;
        let key = private_key(&self.key).map_err(|problem| CertsError { file: KEY, problem })?;
        let authorities = store(&self.authorities)?;
        let authority_certificates = certificates(AUTHORITIES, &self.authorities)?;
        Ok(Certificates { chain, key, authorities, authority_certificates, expires })
    }
}

/// A PEM file without what editors and `cat` do to it: UTF-16, byte order marks, carriage returns, indentation, and a
/// missing line end between two parts. PEM parsers silently skip a part whose first line has any of these.
pub fn plain_pem(file: &[u8]) -> Vec<u8> {
    // PEM is ASCII. Without the other bytes, marks are gone and UTF-16 has become ASCII too.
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
/// What is wrong and what to do, as the words that follow the name of the file.
pub fn signing_key(pem: &[u8]) -> Result<Arc<dyn SigningKey>, String> {
    rustls::crypto::ring::sign::any_supported_type(&private_key(pem)?).map_err(|_| {
        "has a key of an unsupported kind: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519".to_owned()
    })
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
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(&plain_pem(pem))
            .collect::<Result<_, _>>()
            .map_err(|error| CertsError { file, problem: format!("is no PEM file: {error}") })?;
    if found.is_empty() {
        return Err(CertsError { file, problem: "has no certificate in PEM format".to_owned() });
    }
    Ok(found)
}

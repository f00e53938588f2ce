//! Explains keys and signatures that the cryptography provider does not support. rustls reports them only as a failure
//! to parse, or as lists of bytes.

use rustls::{CertificateError, Error};

/// The object identifiers, in DER, of unsupported keys that common tools create.
const KEY_KINDS: [(&[u8], &str); 6] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "P-521"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "secp256k1"),
    (b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01", "Brainpool"),
    (b"\x06\x03\x2b\x65\x71", "Ed448"),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "DSA"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
];

/// Cause and remedy of an error for which [`is_unsupported_signature`] holds.
pub(super) const UNSUPPORTED_SIGNATURE: &str = "an authority has signed the certificate or an intermediate with an \
    unsupported algorithm, such as P-521, Ed448, SHA-1, or ECDSA with SHA-512: have it signed with Ed25519, or with \
    SHA-256 or SHA-384 and a key of RSA, P-256 or P-384";

/// What is wrong with a private key in DER that the provider refuses, phrased to follow the file's name.
pub(super) fn unsupported_key(key: &[u8]) -> String {
    let found = KEY_KINDS.iter().find(|(id, _)| key.windows(id.len()).any(|it| it == *id));
    let kind = found.map_or("or size".to_owned(), |(_, name)| format!("({name})"));
    format!(
        "has a key of an unsupported kind {kind}: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519"
    )
}

pub(super) fn is_unsupported_signature(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        )
    )
}

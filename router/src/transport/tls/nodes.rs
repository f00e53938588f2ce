//! How nodes verify each other's certificates.
//!
//! A node certificate has the URI `flotilla://CLUSTER/node`, or `flotilla://CLUSTER/node/3` if it
//! is bound to one node. Host names are ignored, because they change. The form without an id exists
//! because a joining node has no id yet.
//!
//! Expired certificates are accepted for another month, and certificates that are not yet valid
//! immediately. A restart at night must not cost the quorum, and clocks are compared over these
//! very connections.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;

/// For how long an expired certificate still works.
const GRACE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Verifies the certificates of other nodes, on both incoming and outgoing connections.
#[derive(Debug)]
pub(super) struct Verifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    callers: Arc<dyn ClientCertVerifier>,
    /// The URI that identifies any node of the cluster.
    name: String,
}

impl Verifier {
    pub(super) fn new(
        roots: &Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        cluster: &str,
    ) -> Result<Verifier, Error> {
        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        let algorithms = provider.signature_verification_algorithms;
        Ok(Verifier { roots: roots.clone(), algorithms, callers, name: name_of(cluster) })
    }

    /// Verifies the certificate of a node.
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        self.check_name(end_entity)
    }

    /// Verifies that an authority has signed a certificate for a server, whatever its names.
    pub(super) fn verify_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        leniently(now, |now| self.verify_chain_at(end_entity, intermediates, now))
    }

    /// Verifies the certificate chain strictly, as clients do: the whole chain must be valid at
    /// `now`.
    pub(super) fn verify_chain_at(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
    }

    /// Refuses certificates that the authority has issued to anyone but nodes of this cluster.
    pub(super) fn check_name(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        match names(certificate)?.iter().any(|name| place(&self.name, name).is_some()) {
            true => Ok(()),
            false => Err(Error::InvalidCertificate(CertificateError::NotValidForName)),
        }
    }
}

/// The certificate URI that identifies any node of `cluster`.
pub(super) fn name_of(cluster: &str) -> String {
    format!("flotilla://{cluster}/node")
}

/// The URI names in a certificate.
pub(super) fn names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, Error> {
    let parsed = webpki::EndEntityCert::try_from(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    Ok(parsed.valid_uri_names().map(str::to_owned).collect())
}

/// Parses the node id from the certificate URI `name`, given the cluster's generic node URI `any`.
/// Returns 0 if the certificate is valid for all nodes, and `None` if it is not a node URI of the
/// cluster.
fn place(any: &str, name: &str) -> Option<u64> {
    match name.strip_prefix(any)? {
        "" => Some(0),
        rest => rest.strip_prefix('/')?.parse().ok().filter(|node| *node > 0),
    }
}

/// The node of `cluster` to which `certificate` is bound, if it is bound to a single node.
pub(super) fn node_of(certificate: &CertificateDer<'_>, cluster: &str) -> Option<u64> {
    let (names, any) = (names(certificate).ok()?, name_of(cluster));
    let places: Vec<u64> = names.iter().filter_map(|name| place(&any, name)).collect();
    places.iter().min().copied().filter(|node| *node > 0)
}

/// Verifies a certificate at `now`, or else at the end of its validity if it expired recently, or
/// at the start if it is not yet valid.
fn leniently<T>(now: UnixTime, verify: impl Fn(UnixTime) -> Result<T, Error>) -> Result<T, Error> {
    match verify(now) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }))
            if now.as_secs().saturating_sub(not_after.as_secs()) <= GRACE.as_secs() =>
        {
            verify(not_after)
        }
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before, ..
        })) => verify(not_before),
        verified => verified,
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.callers.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified =
            leniently(now, |now| self.callers.verify_client_cert(end_entity, intermediates, now))?;
        self.check_name(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_that_of_one_node_or_of_all() {
        let any = name_of("shop");
        assert_eq!(place(&any, "flotilla://shop/node"), Some(0));
        assert_eq!(place(&any, "flotilla://shop/node/3"), Some(3));
        for other in [
            "flotilla://shop2/node",
            "flotilla://shop/node/0",
            "flotilla://shop/node/",
            "flotilla://shop/nodes",
            "flotilla://shop/client/3",
            "https://shop/node",
        ] {
            assert_eq!(place(&any, other), None, "{other}");
        }
    }
}

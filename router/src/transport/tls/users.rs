//! Client certificates: a certificate with the URI `flotilla://CLUSTER/user/NAME` logs the client
//! in as that user.
//!
//! Clients need no certificate, and a certificate from another authority is ignored, since programs
//! may send whichever they have.

use super::nodes::names;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// Accepts any client certificate, and determines the user that it names.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    known: Arc<dyn ClientCertVerifier>,
    /// The URI prefix before a user's name in certificates of this cluster.
    prefix: String,
}

impl ClientVerifier {
    pub(super) fn new(
        roots: &Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        cluster: &str,
    ) -> Result<ClientVerifier, Error> {
        let known = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        let algorithms = provider.signature_verification_algorithms;
        Ok(ClientVerifier { algorithms, known, prefix: format!("flotilla://{cluster}/user/") })
    }

    /// The user that a certificate names, if an authority of the cluster has signed it and it has not expired.
    pub(super) fn user_of(&self, chain: &[CertificateDer<'_>]) -> Option<String> {
        let (first, others) = chain.split_first()?;
        self.known.verify_client_cert(first, others, UnixTime::now()).ok()?;
        let names = names(first).ok()?;
        let mut users = names.iter().filter_map(|name| name.strip_prefix(&self.prefix));
        users.next().filter(|name| !name.is_empty()).map(str::to_owned)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.known.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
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

//! TLS of a node's connections: to other nodes, to clients, and to operators.
//!
//! A node has a certificate, its key, and the certificate authorities that it trusts: see
//! [`contents`]. Nodes use mutual TLS with each other ([`nodes`]). Clients verify the node's
//! certificate, and may present a user certificate ([`users`]). A node verifies its own certificate
//! as its peers will ([`own_certificate`]), also before it switches to a new one ([`renewal`]).
//!
//! Invariants:
//!
//! * An open connection is never closed because certificates changed: requests in flight would have an
//!   unknown outcome.
//! * Whether plain text is permitted too is decided once, at the start. While it is, a wrong certificate cannot
//!   split a cluster: nodes fall back to plain text.
//! * Bytes that were given to a session count as possibly delivered.
//!
//! What is absent: passwords, and the files with the certificates.

mod algorithms;
mod contents;
mod expiry;
mod nodes;
mod own_certificate;
mod renewal;
mod stream;
mod users;

pub use contents::{AUTHORITIES, CERTIFICATE, CertsError, Contents, KEY, plain_pem, signing_key};
pub use own_certificate::{Check, Holder, Objection};
pub use stream::{Detached, ReadHalf, Stream, WriteHalf, explain};

use crate::transport::sockets;
use arc_swap::ArcSwap;
use contents::Certificates;
use flotilla_shard::NodeId;
use own_certificate::OwnCertificate;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};
use stream::Session;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use users::ClientVerifier;

/// The first byte of a TLS handshake. No other protocol of the node begins with it.
const HANDSHAKE: u8 = 0x16;
/// How long a client may take for its handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Timeout for a TLS handshake with a peer before falling back to plain text, where that is
/// permitted.
const ATTEMPT_MAX: Duration = Duration::from_secs(1);

/// Reads the present certificates.
pub type ReadCerts = dyn Fn() -> Result<Contents, CertsError> + Send + Sync;

/// How a node protects its connections. The default is plain text. Clones share their certificates.
#[derive(Clone, Default)]
pub struct Tls(Option<Arc<TlsState>>);

struct TlsState {
    read: Arc<ReadCerts>,
    cluster: String,
    permits_plain: bool,
    current: ArcSwap<Configs>,
    /// See [`Tls::warnings`].
    warnings: ArcSwap<Vec<String>>,
}

/// The TLS configurations derived from the current certificates.
struct Configs {
    contents: Contents,
    own: OwnCertificate,
    /// The server configuration for incoming connections from other nodes.
    nodes: Arc<ServerConfig>,
    /// The client configuration for outgoing connections to other nodes.
    calls: Arc<ClientConfig>,
    /// The server configuration for clients and operators.
    clients: Arc<ServerConfig>,
    /// Maps client certificates to users.
    guests: Arc<ClientVerifier>,
}

/// Who connects to a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Nodes of the same cluster, which must present a certificate.
    Nodes,
    /// Clients and operators.
    Clients,
}

impl Tls {
    /// Uses the certificates that `read` returns, now and on later reloads, for a node of
    /// `cluster`. With `permits_plain`, the node's ports accept plain text too, and its outgoing
    /// connections fall back to it.
    ///
    /// # Errors
    ///
    /// [`CertsError`], which names the file.
    pub fn new(
        read: Arc<ReadCerts>,
        cluster: &str,
        permits_plain: bool,
    ) -> Result<Tls, CertsError> {
        let current = Configs::new(read()?, cluster)?;
        current.log_objections();
        let certified = TlsState {
            read,
            cluster: cluster.to_owned(),
            permits_plain,
            current: ArcSwap::from_pointee(current),
            warnings: ArcSwap::default(),
        };
        Ok(Tls(Some(Arc::new(certified))))
    }

    /// True if plain text is refused.
    pub fn is_required(&self) -> bool {
        self.0.as_ref().is_some_and(|certified| !certified.permits_plain)
    }

    /// True if the node has certificates.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// The earliest expiry among the node's certificate, its intermediates and its certificate
    /// authority.
    pub fn expires(&self) -> Option<SystemTime> {
        Some(self.0.as_ref()?.current.load().own.expires())
    }

    /// A warning for the operator if the node's certificate chain expires soon.
    pub fn reminder(&self) -> Option<String> {
        self.0.as_ref()?.current.load().own.reminder()
    }

    /// All reasons for which other nodes or clients would refuse the certificate now, if `node`
    /// presented it.
    pub fn objections(&self, node: Option<NodeId>) -> Vec<Objection> {
        self.0.as_ref().map(|it| it.current.load().own.objections(node)).unwrap_or_default()
    }

    /// True if the node has a certificate, and that is not valid for `host`, a name or an address.
    pub fn lacks_host(&self, host: &str) -> bool {
        self.0.as_ref().is_some_and(|it| !it.current.load().own.names_host(host))
    }

    /// Completes the TLS handshake of an accepted connection, if it begins one. A plain-text
    /// connection is returned as it is: if that is not permitted, the caller refuses it in the
    /// port's own protocol.
    ///
    /// # Errors
    ///
    /// If the other side closes the connection, takes too long, or does not show a certificate that this node trusts.
    pub async fn accept(&self, stream: TcpStream, callers: Callers) -> io::Result<Stream> {
        match timeout(HANDSHAKE_MAX, self.is_called(&stream)).await?? {
            true => self.shake_hands(stream, callers).await,
            false => Ok(Stream::Plain(stream)),
        }
    }

    /// Waits for the first byte of a connection. True if it begins a TLS session.
    ///
    /// # Errors
    ///
    /// The operating system's error.
    pub async fn is_called(&self, stream: &TcpStream) -> io::Result<bool> {
        let mut first = [0];
        Ok(self.is_on() && stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE)
    }

    /// Completes the handshake of a connection that begins a TLS session.
    ///
    /// # Errors
    ///
    /// As [`Tls::accept`].
    pub async fn shake_hands(&self, stream: TcpStream, callers: Callers) -> io::Result<Stream> {
        let Some(certified) = &self.0 else { return Ok(Stream::Plain(stream)) };
        let current = certified.current.load_full();
        let config = match callers {
            Callers::Nodes => &current.nodes,
            Callers::Clients => &current.clients,
        };
        let accepting = TlsAcceptor::from(config.clone()).accept(stream.into());
        let session = timeout(HANDSHAKE_MAX, accepting).await?.map_err(explain)?;
        let mut session = Session::new(session.into(), &certified.cluster);
        if callers == Callers::Clients {
            session.find_user(&current.guests);
        }
        Ok(session.into())
    }

    /// Connects to another node of the cluster, with `TCP_NODELAY` set.
    ///
    /// # Errors
    ///
    /// The operating system's error; or if the other side shows no certificate that this node trusts, while plain text
    /// is not permitted.
    pub async fn dial(&self, address: impl ToSocketAddrs + Clone) -> io::Result<Stream> {
        let stream = sockets::dial(address.clone()).await?;
        let Some(certified) = &self.0 else { return Ok(Stream::Plain(stream)) };
        let connecting = certified.connect(stream);
        if !certified.permits_plain {
            return connecting.await;
        }
        match timeout(ATTEMPT_MAX, connecting).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(_)) | Err(_) => Ok(Stream::Plain(sockets::dial(address).await?)),
        }
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            None => f.write_str("plain text"),
            Some(certified) => write!(f, "certificates for {}", certified.cluster),
        }
    }
}

impl TlsState {
    async fn connect(&self, stream: TcpStream) -> io::Result<Stream> {
        let config = self.current.load().calls.clone();
        // Nodes are known by their certificates, not by host names: addresses change.
        let nobody = ServerName::try_from("node.invalid").expect("a valid name");
        let session = TlsConnector::from(config).connect(nobody, stream.into()).await;
        let session = session.map_err(explain)?;
        Ok(Session::new(session.into(), &self.cluster).into())
    }
}

impl Configs {
    fn new(contents: Contents, cluster: &str) -> Result<Configs, CertsError> {
        let certificates = contents.parse()?;
        let unusable = |error: rustls::Error| CertsError::unusable(&error);
        let provider = provider();
        let roots = Arc::new(certificates.authorities.clone());
        let verifier = nodes::Verifier::new(&roots, &provider, cluster).map_err(unusable)?;
        let verifier = Arc::new(verifier);
        let own = OwnCertificate::new(&certificates, verifier.clone(), &provider, cluster);
        let Certificates { chain, key, .. } = certificates;
        let mut nodes = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        // Send no session tickets: connections between nodes are long-lived, and a ticket would be
        // an extra write.
        nodes.send_tls13_tickets = 0;
        let calls = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        let guests = Arc::new(ClientVerifier::new(&roots, &provider, cluster).map_err(unusable)?);
        let clients = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_client_cert_verifier(guests.clone())
            .with_single_cert(chain, key)
            .map_err(unusable)?;
        let [nodes, clients] = [nodes, clients].map(Arc::new);
        let calls = Arc::new(calls);
        Ok(Configs { contents, own, nodes, calls, clients, guests })
    }

    fn log_objections(&self) {
        for objection in self.own.objections(None) {
            tracing::warn!("the certificate {objection}");
        }
    }
}

/// The cryptography provider for rustls.
#[expect(
    deprecated,
    reason = "the provider with post-quantum algorithms needs more than a C compiler to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The configuration of a program that connects to nodes as a client, and trusts these `authorities`, the contents of
/// the file [`AUTHORITIES`].
///
/// # Errors
///
/// [`CertsError`] if the certificate authorities cannot be used.
pub fn client(authorities: &[u8]) -> Result<Arc<ClientConfig>, CertsError> {
    client_with(&Contents { authorities: authorities.to_vec(), ..Contents::default() })
}

/// As [`client`], with the certificate of a user if there is one.
///
/// # Errors
///
/// As [`client`].
pub fn client_with(contents: &Contents) -> Result<Arc<ClientConfig>, CertsError> {
    let unusable = |error: rustls::Error| CertsError::unusable(&error);
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(unusable)?
        .with_root_certificates(contents::store(&contents.authorities)?);
    if contents.certificate.is_empty() {
        return Ok(Arc::new(config.with_no_client_auth()));
    }
    let Certificates { chain, key, .. } = contents.parse()?;
    Ok(Arc::new(config.with_client_auth_cert(chain, key).map_err(unusable)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use rcgen::{CertificateParams, IsCa, Issuer, KeyPair, SanType};

    /// Certificate files for `uri`, signed by a newly created certificate authority.
    fn files(uri: &str) -> Contents {
        let [authority, node] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authorities = params.self_signed(&authority).unwrap().pem();
        let issuer = Issuer::new(params, authority);
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
        let certificate = params.signed_by(&node, &issuer).unwrap().pem();
        let [certificate, key, authorities] =
            [certificate, node.serialize_pem(), authorities].map(String::into_bytes);
        Contents { certificate, key, authorities }
    }

    #[test]
    fn new_files_are_taken_up_unless_they_are_worse() {
        let own = files("flotilla://shop/node");
        let present = Arc::new(Mutex::new(own.clone()));
        let read = present.clone();
        let tls = Tls::new(Arc::new(move || Ok(read.lock().clone())), "shop", false).unwrap();
        let certified = tls.0.unwrap();
        let renewed = |contents: Contents| {
            *present.lock() = contents;
            certified
                .renewed(Holder::ANY)
                .map(|configs| configs.is_some())
                .map_err(|(_, error)| error.file)
        };
        assert_eq!(renewed(own.clone()), Ok(false), "nothing is new");
        let other = files("flotilla://shop/node");
        assert_eq!(renewed(other.clone()), Ok(true));
        // Certificate and key are replaced one after the other.
        let half = Contents { certificate: other.certificate.clone(), ..own.clone() };
        assert_eq!(renewed(half), Err(KEY));
        let stranger = Contents { authorities: own.authorities, ..other };
        assert_eq!(renewed(stranger), Err(CERTIFICATE));
        assert_eq!(renewed(files("flotilla://bank/node")), Err(CERTIFICATE));
    }
}

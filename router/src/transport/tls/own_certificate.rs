//! Verifies a node's own certificate as its peers and clients would, and finds when its chain
//! expires.
//!
//! Open connections hide a bad certificate until the next restart. So the certificate is verified
//! when it is loaded: in both roles of a connection between nodes, and as clients do.
//!
//! What is absent: host names, which only clients know, and authorities that others trust and this node does not.

use super::algorithms::{UNSUPPORTED_SIGNATURE, is_unsupported_signature};
use super::contents::{AUTHORITIES, CERTIFICATE, Certificates};
use super::expiry::{expiry, issuer_and_subject};
use super::nodes::{Verifier, name_of, node_of};
use flotilla_shard::NodeId;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Operators are warned this long before the certificate chain expires, as by the alert
/// `FlotillaCertificateEnds`.
const REMINDER: Duration = Duration::from_secs(14 * DAY.as_secs());

/// No verifier follows a longer chain.
const CHAIN_MAX: usize = 8;

/// The node that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The node's id, if it has one already.
    pub node: Option<NodeId>,
    /// True if the node connects to other nodes.
    pub has_peers: bool,
}

impl Holder {
    /// A node about which nothing is known: it has no id, and may have peers.
    pub const ANY: Holder = Holder { node: None, has_peers: true };
}

/// One of the checks that a node's certificate must pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// An authority of the cluster has signed the certificate, for use by a server.
    AsServer,
    /// An authority of the cluster has signed the certificate for use by a client, the role in
    /// which a node connects to other nodes.
    AsClient,
    /// The certificate has the URI of the cluster's nodes.
    Cluster,
    /// The certificate is not bound to another node.
    Node,
    /// The whole certificate chain is valid now. Only clients are that strict.
    Time,
}

/// Why peers or clients will refuse a certificate. Its text has the file, the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objection {
    /// The check that failed.
    pub check: Check,
    /// The cause and the remedy.
    pub reason: String,
}

impl Objection {
    /// The text without the name of the file.
    pub fn problem(&self) -> String {
        let others = if self.check == Check::Time { "clients" } else { "other nodes" };
        format!("is refused by {others}: {}", self.reason)
    }
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CERTIFICATE} {}", self.problem())
    }
}

/// The part of a certificate chain that expires first.
#[derive(Clone, Copy, Debug)]
struct End {
    at: SystemTime,
    part: &'static str,
    remedy: &'static str,
}

/// The certificate of this node.
pub(super) struct OwnCertificate {
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<Verifier>,
    cluster: String,
    end: End,
}

impl OwnCertificate {
    pub(super) fn new(
        certificates: &Certificates,
        verifier: Arc<Verifier>,
        provider: &Arc<CryptoProvider>,
        cluster: &str,
    ) -> OwnCertificate {
        let end = first_expiry(certificates, provider);
        let (chain, cluster) = (certificates.chain.clone(), cluster.to_owned());
        OwnCertificate { chain, verifier, cluster, end }
    }

    /// The earliest expiry among the certificate, its intermediates and its certificate authority.
    pub(super) fn expires(&self) -> SystemTime {
        self.end.at
    }

    /// All reasons for which peers or clients would refuse the certificate now.
    pub(super) fn objections(&self, node: Option<NodeId>) -> Vec<Objection> {
        let (own, others, now) = (&self.chain[0], &self.chain[1..], UnixTime::now());
        let as_server = self.verifier.verify_chain(own, others, now).err();
        let as_client = self.verifier.verify_client_cert(own, others, now).err();
        let unnamed = self.verifier.check_name(own).err();
        // A cause that is common to both roles is reported once.
        let as_client = as_client.filter(|it| ![&as_server, &unnamed].contains(&&Some(it.clone())));
        let unnamed = unnamed.map(|_| {
            let (name, cluster) = (name_of(&self.cluster), &self.cluster);
            format!(
                "it lacks the name (URI) {name}: have it issued with that name, or use `flotilla cert node \
                 --cluster-name {cluster}`"
            )
        });
        let ids = node_of(own, &self.cluster).zip(node).filter(|(named, node)| *named != node.0);
        let for_another = ids.map(|(named, node)| {
            format!(
                "it is for node {named} only, and this is node {node}: use the folder of this node, or `flotilla cert \
                 node --id {node}`"
            )
        });
        let found = [
            (Check::AsServer, as_server.map(|error| reason(&error, "serverAuth"))),
            (Check::AsClient, as_client.map(|error| reason(&error, "clientAuth"))),
            (Check::Cluster, unnamed),
            (Check::Node, for_another),
            (Check::Time, self.untimely(now)),
        ];
        let objection =
            |(check, reason): (Check, Option<String>)| Some(Objection { check, reason: reason? });
        found.into_iter().filter_map(objection).collect()
    }

    fn untimely(&self, now: UnixTime) -> Option<String> {
        let End { at, part, remedy } = self.end;
        if at <= SystemTime::now() {
            return Some(format!("{part} has ended: {remedy}"));
        }
        match self.verifier.verify_chain_at(&self.chain[0], &self.chain[1..], now) {
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext {
                not_before,
                ..
            })) => Some(format!(
                "it is valid only in {} seconds: wait, or correct the clock of this machine or of the authority",
                not_before.as_secs().saturating_sub(now.as_secs())
            )),
            _ => None,
        }
    }

    /// A warning if a part of the certificate chain expires soon.
    pub(super) fn reminder(&self) -> Option<String> {
        let End { at, part, remedy } = self.end;
        let left = at.duration_since(SystemTime::now()).ok().filter(|left| *left < REMINDER)?;
        let when = match left.as_secs() / DAY.as_secs() {
            0 | 1 => format!("{} minutes", left.as_secs() / 60),
            days => format!("{days} days"),
        };
        Some(format!("{part} ends in {when}, and clients refuse this node then: {remedy}"))
    }

    /// True if clients that connect to `host`, a name or an address, accept the certificate for
    /// that host.
    pub(super) fn names_host(&self, host: &str) -> bool {
        let parsed = webpki::EndEntityCert::try_from(&self.chain[0]).ok();
        let both = parsed.zip(ServerName::try_from(host).ok());
        both.is_some_and(|(parsed, host)| parsed.verify_is_valid_for_subject_name(&host).is_ok())
    }

    /// The host names of this certificate for which `next` is not valid.
    pub(super) fn hosts_missing_in(&self, next: &OwnCertificate) -> Vec<String> {
        let Ok(parsed) = webpki::EndEntityCert::try_from(&self.chain[0]) else { return Vec::new() };
        // Test a wildcard name with an arbitrary label in place of the `*`.
        let is_missing = |name: &&str| !next.names_host(&name.replace('*', "any"));
        parsed.valid_dns_names().filter(is_missing).map(str::to_owned).collect()
    }
}

/// Cause and remedy of an error in the role that needs the extended key usage `usage`.
fn reason(error: &Error, usage: &str) -> String {
    use CertificateError::{
        BadSignature, ExpiredContext, InvalidPurpose, InvalidPurposeContext, UnknownIssuer,
    };
    match error {
        Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => format!(
            "it or an intermediate lacks the extended key usage {usage}, and nodes are servers and clients of each \
             other: have it issued with serverAuth and clientAuth"
        ),
        Error::InvalidCertificate(UnknownIssuer) => format!(
            "no authority in {AUTHORITIES} has signed it: append its intermediates to {CERTIFICATE}, or its authority \
             to {AUTHORITIES} on all nodes"
        ),
        // The provider does not tell a key that is too short from a wrong signature.
        Error::InvalidCertificate(BadSignature) => format!(
            "no authority in {AUTHORITIES} has signed it, or one with an RSA key of less than 2048 bits: append the \
             right authority to {AUTHORITIES} on all nodes, or have it signed with a longer key"
        ),
        _ if is_unsupported_signature(error) => UNSUPPORTED_SIGNATURE.to_owned(),
        Error::InvalidCertificate(ExpiredContext { .. }) => {
            "it or an intermediate ended more than 30 days ago: renew it".to_owned()
        }
        other => format!("{other}: have another one issued, or use `flotilla cert node`"),
    }
}

/// Finds the part of the chain that expires first, following the issuers up from the node's
/// certificate. Other authorities in the file do not count, since an old one may remain there after
/// a CA rotation.
fn first_expiry(certificates: &Certificates, provider: &Arc<CryptoProvider>) -> End {
    let Certificates { chain, authority_certificates: authorities, expires, .. } = certificates;
    let subject = |it: &CertificateDer<'_>| issuer_and_subject(it).map(|names| names.1.to_vec());
    // Two authorities may have one name and different keys.
    let signers: Vec<_> = authorities.iter().filter(|it| has_signed(it, chain, provider)).collect();
    let is_namesake = |it: &&CertificateDer<'static>| {
        !signers.contains(it) && signers.iter().any(|signer| subject(signer) == subject(it))
    };
    let intermediate =
        ("an intermediate certificate in tls.crt", "get a new chain from its authority");
    let authority =
        ("the authority in ca.crt", "exchange it, beginning with `flotilla cert ca --next`");
    let issuers: Vec<_> = (chain[1..].iter().map(|it| (it, intermediate)))
        .chain(authorities.iter().filter(|it| !is_namesake(it)).map(|it| (it, authority)))
        .collect();
    let (part, remedy) = ("the certificate in tls.crt", "renew it with `flotilla cert renew`");
    let (mut first, mut current) = (End { at: *expires, part, remedy }, &chain[0]);
    for _ in 0..CHAIN_MAX {
        let names = issuer_and_subject(current).filter(|(issuer, subject)| issuer != subject);
        let Some((issuer, _)) = names else { break };
        let named = issuers.iter().filter(|(it, _)| subject(it).is_some_and(|it| it == issuer));
        let ends = named.filter_map(|(it, words)| Some((expiry(it)?, *it, *words)));
        // Verifiers try every matching issuer, so the one that expires last counts.
        let Some((at, next, (part, remedy))) = ends.max_by_key(|(at, ..)| *at) else { break };
        if at < first.at {
            first = End { at, part, remedy };
        }
        current = next;
    }
    first
}

/// True if `chain` is valid with `authority` as the only trusted root.
fn has_signed(
    authority: &CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
    provider: &Arc<CryptoProvider>,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone()).is_ok()
        && Verifier::new(&Arc::new(roots), provider, "")
            .and_then(|verifier| verifier.verify_chain(&chain[0], &chain[1..], UnixTime::now()))
            .is_ok()
}

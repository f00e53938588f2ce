//! A certificate authority (CA), created by `flotilla cert ca` or by other tools.
//!
//! rcgen reads only PKCS#8 keys, and encodes the issuer's name anew, which loses repeated attributes such as `DC=`.
//! Verifiers compare that name byte by byte. So rcgen only drafts a certificate: the authority's own bytes replace the
//! issuer, and rustls signs the result.

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use flotilla::server::certs::AUTHORITIES;
use flotilla::server::process::Failure;
use flotilla_router::transport::tls::{plain_pem, signing_key};
use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use rustls::sign::Signer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::Pem;

/// The file name of the certificate authority's private key.
pub const AUTHORITY_KEY: &str = "ca.key";

const ALGORITHMS: [(SignatureScheme, AlgorithmIdentifier); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ED25519, alg_id::ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
];

/// Positions in the signed part of a certificate (RFC 5280, section 4.1).
const ALGORITHM_FIELD: usize = 2;
const ISSUER_FIELD: usize = 3;

/// A certificate authority with its signing key.
pub struct Authority {
    /// The contents of `ca.crt`, which may contain other authorities too.
    pub trusted: Vec<u8>,
    /// Whole days until the authority's certificate expires.
    pub days_left: i64,
    /// The authority's subject name, in DER.
    name: Vec<u8>,
    key_id: Option<Vec<u8>>,
    signer: Box<dyn Signer>,
    algorithm: AlgorithmIdentifier,
}

impl Authority {
    /// Reads `ca.key` in `folder`, and finds its certificate in `ca.crt`.
    pub fn read(folder: &Path) -> Result<Authority, Failure> {
        let (file, key_file) = (folder.join(AUTHORITIES), folder.join(AUTHORITY_KEY));
        let trusted = plain_pem(&read(&file)?);
        let key = signing_key(&read(&key_file)?)
            .map_err(|problem| Failure::usage(format!("{} {problem}", key_file.display())))?;
        let pems = parse(&file, &trusted)?;
        let all = pems.iter().map(|pem| pem.parse_x509().map_err(|error| invalid(&file, error)));
        let public = key.public_key();
        let own = (all.collect::<Result<Vec<_>, _>>()?.into_iter())
            .filter(|it| public.as_ref().is_some_and(|key| key.as_ref() == it.public_key().raw))
            .max_by_key(|it| it.validity().not_after);
        let Some(own) = own else {
            return Err(Failure::usage(format!(
                "{} does not belong to any certificate in {}, so nobody would accept what it signs: bring the \
                 authority's own key, or create a new authority with `flotilla cert ca --next`",
                key_file.display(),
                file.display()
            )));
        };
        let days_left = check(&own).map_err(|problem| invalid(&file, problem))?;
        let choose = |(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm));
        let chosen = ALGORITHMS.into_iter().find_map(choose);
        let (signer, algorithm) = chosen.ok_or_else(|| invalid(&key_file, "it cannot sign"))?;
        let key_id = own.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let name = own.subject().as_raw().to_vec();
        Ok(Authority { trusted, days_left, name, key_id, signer, algorithm })
    }

    /// Signs a certificate for the key `pair` with these parameters, and returns it as PEM.
    pub fn sign(&self, mut params: CertificateParams, pair: &KeyPair) -> Result<String, Failure> {
        let mut issuer = CertificateParams::default();
        if let Some(id) = &self.key_id {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.clone());
            params.use_authority_key_identifier_extension = true;
        }
        let draft = params.signed_by(pair, &Issuer::new(issuer, pair)).map_err(Failure::runtime)?;
        let mut fields = elements(&elements(draft.der())?[0])?;
        let algorithm = sequence(&[self.algorithm.as_ref().to_vec()]);
        fields[ALGORITHM_FIELD].clone_from(&algorithm);
        fields[ISSUER_FIELD].clone_from(&self.name);
        let signed = sequence(&fields);
        let signature = self.signer.sign(&signed).map_err(Failure::runtime)?;
        let signature =
            yasna::construct_der(|der| der.write_bitvec_bytes(&signature, signature.len() * 8));
        // A PEM line has 64 characters, which encode 48 bytes.
        let certificate = sequence(&[signed, algorithm, signature]);
        let lines: Vec<_> = certificate.chunks(48).map(|it| BASE64_STANDARD.encode(it)).collect();
        Ok(format!(
            "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
            lines.join("\n")
        ))
    }
}

/// Checks that an authority may sign certificates and is valid now. Returns the days until it
/// expires.
fn check(authority: &X509Certificate<'_>) -> Result<i64, String> {
    let name = authority.subject();
    let is_leaf = authority.basic_constraints().ok().flatten().is_some_and(|it| !it.value.ca);
    let usage = authority.key_usage().ok().flatten();
    if is_leaf || usage.is_some_and(|usage| !usage.value.key_cert_sign()) {
        return Err(format!(
            "`{name}` may not sign certificates: use an authority (CA:TRUE, keyCertSign), such as one of `flotilla cert ca`"
        ));
    }
    let validity = authority.validity();
    validity.time_to_expiration().map(|left| left.whole_days()).ok_or_else(|| {
        format!(
            "`{name}` is valid only from {} to {}: create a new authority with `flotilla cert ca --next`",
            validity.not_before, validity.not_after
        )
    })
}

/// The elements of a sequence in DER.
fn elements(sequence: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    yasna::parse_der(sequence, |der| der.collect_sequence_of(|element| element.read_der()))
        .map_err(Failure::runtime)
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|der| {
        der.write_sequence(|der| elements.iter().for_each(|it| der.next().write_der(it)));
    })
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(|error| {
        let advice = "create an authority with `flotilla cert ca`, or name its folder with --certs";
        Failure::usage(format!("cannot read {}: {error}: {advice}", path.display()))
    })
}

/// Parses the certificates in `pem`, the contents of the file `path`. Skips private keys.
pub fn parse(path: &Path, pem: &[u8]) -> Result<Vec<Pem>, Failure> {
    let all: Result<Vec<_>, _> = Pem::iter_from_buffer(&plain_pem(pem)).collect();
    let mut all = all.map_err(|error| invalid(path, error))?;
    all.retain(|pem| pem.label == "CERTIFICATE");
    Ok(all)
}

/// The failure for a file with wrong contents.
pub fn invalid(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("cannot use {}: {error}", path.display()))
}
